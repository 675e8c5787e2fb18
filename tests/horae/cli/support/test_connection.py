"""The server, CA and token that a command uses, as TLS servers see them."""

import json
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import NamedTuple

import click
import pytest
from click.testing import CliRunner

from horae.cli.main import main
from horae.cli.support.api import call
from horae.cli.support.connection import server_option
from horae_sdk import AsyncClient
from node.base.access_keys import is_cluster_token
from node.base.clock import SystemClock
from node.launcher.ports import PortBlock
from tests.support.certificates import Authority

SECRET = b"s" * 32
REVOKE = ("token", "revoke", "01JD")


class Node(NamedTuple):
    url: str
    tokens: list[str]
    """The token of each request, or "" if it had none."""


type Start = Callable[[Authority | None], Node]


@pytest.fixture(autouse=True)
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file that stands for /etc/horae/horae.toml. It does not exist yet."""
    for name in ("HORAE_URL", "HORAE_CONTEXT", "HORAE_TOKEN", "HORAE_CACERT", "HORAE_CLUSTER_SECRET_FILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setattr("horae.cli.support.member.SYSTEM_CONFIG", tmp_path / "horae.toml")
    return tmp_path / "horae.toml"


@pytest.fixture(autouse=True)
def down(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """An address at which nothing listens. It is also the default server."""
    block = PortBlock(1)
    address = f"127.0.0.1:{block.ports[0]}"
    monkeypatch.setattr("horae.cli.support.connection.DEFAULT_SERVER", f"http://{address}")
    yield address
    block.release()


@pytest.fixture
def ca(tmp_path: Path) -> Authority:
    return Authority(tmp_path, "ca")


@pytest.fixture
def start() -> Iterator[Start]:
    """A function that starts a server with a certificate from the authority, or without TLS."""

    def start(authority: Authority | None) -> Node:
        tokens: list[str] = []

        class Handler(BaseHTTPRequestHandler):
            def respond(self) -> None:
                tokens.append(self.headers.get("Authorization", "").removeprefix("Bearer "))
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                login = dict.fromkeys(("url", "verifier", "redirect_uri"), "")
                body = json.dumps(login | {"token": "session", "name": "ann", "roles": {}}).encode()
                self.send_response_only(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_POST = do_DELETE = respond  # noqa: N815

        server = stack.enter_context(HTTPServer(("127.0.0.1", 0), Handler))
        if authority is not None:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(*authority.issue("node"))
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        stack.callback(server.shutdown)
        return Node(f"{'https' if authority else 'http'}://127.0.0.1:{server.server_port}", tokens)

    with ExitStack() as stack:
        yield start


def horae(*arguments: str, exit_code: int = 0, **environment: str) -> str:
    result = CliRunner(env=environment).invoke(main, list(arguments), catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output


def install_member(config: Path, url: str) -> None:
    config.with_name("secret").write_bytes(SECRET)
    files = 'cluster_secret_file = "secret"\ntls_ca = "ca.pem"\ntls-ca-key = "ca.key"'
    config.write_text(f'http = "0.0.0.0:1"\nadvertise_http = "{url.partition("://")[2]}"\n{files}')


def sign_in(folder: Path, url: str, ca_file: Path | str, name: str = "prod") -> None:
    (folder / name).write_text(f"token-of-{name}")
    horae("context", "set", name, "--server", url, "--token-file", str(folder / name), "--ca-file", str(ca_file))


def is_bootstrap(token: str) -> bool:
    return is_cluster_token(SECRET, token, SystemClock().wall_ms() / 1000)


def test_member_is_used_unless_something_selects_another_cluster(config: Path, ca: Authority, start: Start) -> None:
    own, other = start(ca), start(None)
    install_member(config, own.url)
    horae(*REVOKE)
    horae(*REVOKE, HORAE_TOKEN="given")
    horae(*REVOKE, HORAE_URL=other.url)
    sign_in(config.parent, other.url, "")
    horae(*REVOKE)
    assert is_bootstrap(own.tokens[0])
    assert own.tokens[1:] == ["given"]
    assert other.tokens == ["", "token-of-prod"]


def test_members_token_is_not_sent_to_another_process_on_its_port(config: Path, ca: Authority, start: Start) -> None:
    stranger = start(Authority(config.parent, "stranger"))
    install_member(config, stranger.url)
    horae(*REVOKE, exit_code=3)
    assert stranger.tokens == []


def test_members_token_is_renewed_during_a_long_command(
    config: Path, ca: Authority, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def work(client: AsyncClient) -> None:
        later_ms = SystemClock().wall_ms() + 3_600_000
        monkeypatch.setattr(SystemClock, "wall_ms", lambda self: later_ms)
        await client.whoami()

    @click.command()
    @server_option
    def slow(server: str) -> None:
        call(server, work)

    own = start(ca)
    install_member(config, own.url)
    CliRunner().invoke(slow, catch_exceptions=False)
    assert is_bootstrap(own.tokens[-1])


def test_dev_node_is_suggested_only_on_a_machine_without_a_node(config: Path, ca: Authority, down: str) -> None:
    assert "horae dev" in horae(*REVOKE, exit_code=3)
    install_member(config, f"https://{down}")
    stopped = horae(*REVOKE, exit_code=3)
    config.with_name("secret").unlink()
    without_secret = horae(*REVOKE, exit_code=3)
    config.write_text("not TOML")
    for output in (stopped, without_secret, horae(*REVOKE, exit_code=3)):
        assert str(config) in output and "horae dev" not in output
    assert "horae dev" not in horae(*REVOKE, "--server", down, exit_code=3)


def test_bootstrap_defaults_to_the_secret_of_the_machines_node(config: Path) -> None:
    assert "--cluster-secret-file" in horae("token", "bootstrap", exit_code=2)
    config.write_text('cluster_secret_file = "keys"')
    config.with_name("keys").write_bytes(SECRET)
    assert is_bootstrap(horae("token", "bootstrap").strip())
    config.with_name("other").write_bytes(b"o" * 32)
    assert not is_bootstrap(
        horae("token", "bootstrap", HORAE_CLUSTER_SECRET_FILE=str(config.with_name("other"))).strip()
    )


@pytest.mark.slow
@pytest.mark.parametrize("has_context", [True, False])
def test_token_reaches_unlisted_servers_that_its_own_ca_verifies(
    has_context: bool, config: Path, ca: Authority, start: Start, down: str
) -> None:
    listed, unlisted = f"https://{down}", start(ca)
    if has_context:
        sign_in(config.parent, listed, ca.file)
    else:
        install_member(config, listed)
    horae(*REVOKE, "--server", f"{listed},{unlisted.url}")
    horae(*REVOKE, "--server", unlisted.url)
    horae(*REVOKE, HORAE_URL=unlisted.url, HORAE_CACERT=str(ca.file))
    horae(*REVOKE, "--server", f"{listed},{unlisted.url}", HORAE_TOKEN="given")
    *own, given = unlisted.tokens
    assert (len(own), given) == (3, "given")
    assert all(token == "token-of-prod" if has_context else is_bootstrap(token) for token in own)


def test_context_that_lists_one_of_the_servers_precedes_the_current_one(
    tmp_path: Path, ca: Authority, start: Start, down: str
) -> None:
    listed, unlisted = start(ca), start(ca)
    sign_in(tmp_path, f"https://{down}", ca.file)
    sign_in(tmp_path, listed.url, ca.file, "staging")
    horae(*REVOKE, "--server", f"{unlisted.url},{listed.url}")
    assert unlisted.tokens == ["token-of-staging"]
    assert json.loads(horae("whoami", "--server", unlisted.url))["context"] == "prod"


def trust(authority: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the authority one of the system's CAs."""
    monkeypatch.setattr("horae_sdk._requests.system_cas", lambda: ssl.create_default_context(cafile=authority.file))


@pytest.mark.slow
def test_token_reaches_no_server_that_its_own_ca_has_not_verified(
    tmp_path: Path, ca: Authority, start: Start, down: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    other_ca = Authority(tmp_path, "other")
    listed, stranger, plain = f"https://{down}", start(other_ca), start(None)
    sign_in(tmp_path, listed, ca.file)
    for others in ("", f",{listed}"):
        horae(*REVOKE, "--server", stranger.url + others, exit_code=3)
        horae(*REVOKE, "--server", stranger.url + others, HORAE_CACERT=str(other_ca.file))
        horae(*REVOKE, "--server", plain.url + others)
    horae("context", "set", "prod", "--ca-file", "")
    trust(other_ca, monkeypatch)
    horae(*REVOKE, "--server", f"{stranger.url},{listed}")
    assert (stranger.tokens, plain.tokens) == ([""] * 3, [""] * 2)


def test_current_contexts_ca_does_not_hide_a_cluster_with_a_system_ca(
    tmp_path: Path, ca: Authority, start: Start, down: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    public_ca = Authority(tmp_path, "public")
    trust(public_ca, monkeypatch)
    public = start(public_ca)
    sign_in(tmp_path, f"https://{down}", ca.file)
    horae(*REVOKE, "--server", public.url, HORAE_TOKEN="given")
    result = CliRunner().invoke(main, ["login", "--server", public.url], input="code", catch_exceptions=False)
    assert result.exit_code == 0, result.output
    horae(*REVOKE, "--server", public.url)
    assert public.tokens == ["given", "", "", "session"]


def test_remedy_for_an_unknown_ca_starts_with_the_ca(ca: Authority, start: Start) -> None:
    [finding] = json.loads(horae("doctor", "--server", start(ca).url, exit_code=3))["findings"]
    assert "HORAE_CACERT" in finding["remedy"].partition(". ")[0]
