"""Requests to the node on this machine, authenticated with its cluster secret."""

import asyncio
import shlex
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path

import click
import httpx
import msgspec

from horae.cli.cluster.install.directory import SYSTEM_DIRECTORY, file_errors
from horae.cli.cluster.install.join_token import JoinToken
from horae.cli.commands.serve import read_settings
from horae.cli.support.api import ClusterUnavailable, CommandFailed, format_rejection
from horae.cli.support.member import read_secret_file
from horae.cli.support.output import format_time, sanitize
from horae.server.authority import fingerprint
from horae.server.bind_policy import is_wildcard
from horae.server.own_certificate import load_authority
from horae_sdk import AsyncClient, ClientError, NoQuorum, Refused, Unreachable
from node.base.access_keys import CLUSTER_TOKEN_S, cluster_token
from node.base.clock import SystemClock
from node.base.config import split_address
from node.interface.joining import INVITE_PATH, Invitation, InviteRequest
from raftlog.base.addresses import Address
from raftlog.transport.tls_files import TlsFilesError

POLL_S = 0.1
REMIND_S = 10.0
RETRY_S = 15.0
"""Time for which a request outlasts an election, or a node that is still starting."""

type Work[T] = Callable[[AsyncClient], Awaitable[T]]


def call_node[T](address: Address, token: str, tls: ssl.SSLContext, work: Work[T], retry_s: float = RETRY_S) -> T:
    """Run `work` against one node, as nodes call each other: without a proxy or a context. Raises ClientError."""

    async def run() -> T:
        async with httpx.AsyncHTTPTransport(verify=tls) as transport:
            url = f"https://{address}"
            return await work(AsyncClient(url, token=token, cluster_id="", retry_s=retry_s, transport=transport))

    return asyncio.run(run())


def post[T](path: str, body: msgspec.Struct, kind: type[T]) -> Work[T]:
    """Return a request of node/interface/joining.py, which the SDK does not offer."""

    async def send(client: AsyncClient) -> T:
        response = await client._json("POST", path, body=msgspec.to_builtins(body), repeatable=False)
        return msgspec.convert(response, kind)

    return send


def failure(error: ClientError) -> click.ClickException:
    if isinstance(error, Refused) and not isinstance(error, NoQuorum):
        return CommandFailed(format_rejection(error))
    return ClusterUnavailable(sanitize(error.detail))


class LocalNode:
    """The node that runs with the configuration file `config`. Raises CommandFailed or UsageError."""

    def __init__(self, config: Path) -> None:
        with file_errors():
            config.open("rb").close()
        self._directory = config.parent
        self.settings = settings = read_settings(config)
        if settings.tls_ca is None or settings.tls_ca_key is None:
            raise CommandFailed(f"{config} has no tls_ca_key, so its node admits none. See docs/runbooks/members.md.")
        try:
            self._ca = load_authority(settings.tls_ca, settings.tls_ca_key).certificate
        except TlsFilesError as error:
            raise CommandFailed(str(error)) from None
        self._tls = ssl.create_default_context(cafile=settings.tls_ca)
        self._secret = read_secret_file(settings.cluster_secret_file).cluster_secret.primary
        host, port = split_address("http", settings.http)
        self._address = Address("localhost" if is_wildcard(host) else host, port)
        self._tls.check_hostname = not is_wildcard(host)  # The CA's constraints may exclude the name localhost.

    def call[T](self, work: Work[T]) -> T:
        """Raises CommandFailed or ClusterUnavailable."""
        try:
            return self._call(work, RETRY_S)
        except ClientError as error:
            raise failure(error) from None

    def _call[T](self, work: Work[T], retry_s: float) -> T:
        token = cluster_token(self._secret, SystemClock().wall_ms() // 1000 + CLUSTER_TOKEN_S)
        return call_node(self._address, token, self._tls, work, retry_s)

    def wait_until_member(self, timeout_s: float, has_exited: Callable[[], bool] = bool) -> str | None:
        """Wait until the node is ready and votes. Otherwise, return the last reason why it does not."""
        clock = SystemClock().monotonic
        deadline_s, remind_s, said = clock() + timeout_s, clock() + REMIND_S, ""
        while reason := self._why_no_member():
            if clock() > deadline_s or has_exited():
                return reason
            if clock() > remind_s and reason != said:
                remind_s, said = clock() + REMIND_S, reason
                click.echo(f"Waiting: {reason}", err=True)
            asyncio.run(asyncio.sleep(POLL_S))
        return None

    def _why_no_member(self) -> str | None:
        async def role(client: AsyncClient) -> str | None:
            await client.ready()
            nodes = (await client.cluster())["nodes"]
            return next((node["role"] for node in nodes if node["node"] == self.settings.node_id), None)

        try:
            is_member = self._call(role, retry_s=0) in ("leader", "follower")
        except ClientError as error:
            if isinstance(error, Unreachable) and error.certificate_rejected:
                raise CommandFailed(f"The CA's certificates are not valid here: {error.detail}") from None
            return sanitize(error.detail)
        return None if is_member else "the leader has not accepted the node as a member; the node's log says why"

    def invite(self, request: InviteRequest) -> Invitation:
        return self.call(post(INVITE_PATH, request, Invitation))

    def show(self, invitation: Invitation, *, systemd: bool) -> None:
        """Print the command that uses a join token. Only the command goes to standard output."""
        token = JoinToken(invitation.token, fingerprint(self._ca))
        words = ["horae", "cluster", "join", ",".join(invitation.servers), "--token", token.text]
        machines = "one more machine" if invitation.nodes == 1 else f"each of {invitation.nodes} more machines"
        click.echo(f"Run this on {machines} before {format_time(invitation.expires_at)}:\n", err=True)
        click.echo(shlex.join(words + ["--systemd"] * systemd))
        where = "signed in as an admin"
        if self._directory == SYSTEM_DIRECTORY:
            where = f"as root on a member, or {where}"
        click.echo("\nKeep it private: it obtains the cluster's keys.", err=True)
        click.echo(f"To withdraw it, run `horae token revoke {invitation.token_id}` {where}.", err=True)
