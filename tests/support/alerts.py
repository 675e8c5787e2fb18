"""Real servers for alerts: a mail server, and an HTTPS server that stands in for the hosts of the chat services."""

import asyncio
import email
import email.policy
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from aiosmtpd.smtp import SMTP

from executor.http.connection import ConnectFailed
from executor.http.dialer import Dialer
from executor.http.egress import EgressRules
from tests.support.certificates import Authority

TEAMS_HOST = "prod-1.westus.logic.azure.com"
HOSTS = ("hooks.slack.com", "events.pagerduty.com", TEAMS_HOST, "discord.com", "api.telegram.org")
HOSTS += ("chat.googleapis.com", "api.pushover.net", "chat.example.com")
SLACK = "https://hooks.slack.com/services/T0123/B0456/SlackToken789"
TEAMS = (
    f"https://{TEAMS_HOST}:443/workflows/0123abcd/triggers/manual/paths/invoke"
    "?api-version=2016-06-01&sp=%2Ftriggers%2Fmanual%2Frun&sv=1.0&sig=TeamsSignature"
)
PAGERDUTY = "pagerduty://PagerDutyKey0123@horae"


class MailServer:
    """An aiosmtpd handler that keeps the messages. It rejects the recipient nobody@example.com."""

    def __init__(self) -> None:
        self.port = 0
        self.is_refusing = False
        self.messages: list[Any] = []
        self.recipients: list[list[str]] = []

    @property
    def url(self) -> str:
        return f"mailto://127.0.0.1:{self.port}?from=horae@example.com"

    async def handle_RCPT(self, server: Any, session: Any, envelope: Any, address: str, options: Any) -> str:  # noqa: N802
        if self.is_refusing or address == "nobody@example.com":
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:  # noqa: N802
        self.messages.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
        self.recipients.append(envelope.rcpt_tos)
        return "250 OK"


@asynccontextmanager
async def mail_server(**options: Any) -> AsyncIterator[MailServer]:
    """Run a mail server. `options` are those of aiosmtpd's SMTP class."""
    mail = MailServer()
    loop = asyncio.get_running_loop()
    async with await loop.create_server(lambda: SMTP(mail, hostname="mail", **options), "127.0.0.1", 0) as server:
        mail.port = server.sockets[0].getsockname()[1]
        yield mail


class Services(Dialer):
    """A record of the requests to HOSTS, and the dialer that takes their port 443 to the local server."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        super().__init__(EgressRules())
        self.tls = tls
        self.port = 0
        self.requests: list[tuple[str, str, bytes]] = []
        """Host, path with query, and body."""
        self.responses: dict[str, tuple[int, str, dict[str, str]]] = {}
        """Status, text and headers by host. The default is success."""

    async def connect(self, host: str, port: int) -> socket.socket:
        if host in HOSTS:
            return await super().connect("127.0.0.1", self.port)
        if host == "127.0.0.1":
            return await super().connect(host, port)
        raise ConnectFailed(f"cannot resolve {host}: it is not one of the test's hosts")

    def bodies(self, host: str) -> list[bytes]:
        return [body for requested, _, body in self.requests if requested == host]

    async def handle(self, request: web.Request) -> web.Response:
        host = request.url.host or ""
        self.requests.append((host, request.path_qs, await request.read()))
        status, text, headers = self.responses.get(host, (200, "ok", {}))
        return web.Response(status=status, text=text, headers=headers)


@pytest.fixture
async def mail() -> AsyncIterator[MailServer]:
    async with mail_server() as server:
        yield server


@pytest.fixture
async def services(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Services]:
    authority, tls = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.issue("services", "127.0.0.1", *HOSTS))
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
    found, app = Services(tls), web.Application()
    app.router.add_route("*", "/{path:.*}", found.handle)
    server = TestServer(app)
    await server.start_server(ssl=tls)
    found.port = server.port or 0
    yield found
    await server.close()
