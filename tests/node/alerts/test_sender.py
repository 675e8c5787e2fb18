"""The real Apprise plugins against real servers."""

import asyncio
import json
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from aiosmtpd.smtp import AuthResult
from msgspec.structs import replace

from executor.http.dialer import Dialer
from executor.http.egress import EgressRules
from executor.http.proxy import parse_proxy
from node.alerts.destinations import EMAIL, SERVICES, service_of
from node.alerts.message import Message, body_of, log_text
from node.alerts.sender import AlertSender
from tests.support.alerts import PAGERDUTY, SLACK, TEAMS, MailServer, Services, mail_server
from tests.support.executor.proxy import tinyproxy
from tests.support.executor.servers import FakeResolver

pytestmark = pytest.mark.slow

HOSTILE = "<!channel> @everyone <@U123> <at>ceo</at> <users/all> [click](https://evil.example) ``` </pre>"
MESSAGE = Message(
    title=f"[Horae] t/{HOSTILE} failed",
    severity="failure",
    incident="horae-A",
    facts={"Job": "A", "Reason": HOSTILE},
    link="https://horae.example/ui/runs/1",
    log="ünï <&>\n" * 300 + f"{HOSTILE}\nthe last line",
)
CHATS = [
    SLACK,
    TEAMS,
    *(
        pytest.param(url, marks=pytest.mark.long)
        for url in (
            "slack://T0123/B0456/SlackToken789/#ops",
            "https://discord.com/api/webhooks/1234/DiscordToken",
            "https://chat.googleapis.com/v1/spaces/AAA/messages?key=K&token=T",
            "mmosts://chat.example.com/MattermostToken",
            "tgram://123456789:TelegramToken/1234",
        )
    ),
]
PUSH = ["ntfys://chat.example.com/topic", "gotifys://chat.example.com/Token", "pover://user@token"]


def test_every_service_is_tested() -> None:
    urls = [PAGERDUTY, *PUSH, *(url if isinstance(url, str) else str(url.values[0]) for url in CHATS)]
    assert {EMAIL, *map(service_of, urls)} == set(SERVICES)


@pytest.mark.parametrize("url", CHATS)
async def test_chat_message_has_the_end_of_the_log_and_no_live_markup(services: Services, url: str) -> None:
    assert await AlertSender(services).send(url, MESSAGE) is None
    [(_, _, body)] = services.requests
    text = json.dumps(json.loads(body), ensure_ascii=False)
    assert MESSAGE.link in text and "the last line" in text and "github" not in text
    assert not [live for live in ("<!channel", "@everyone", "<@U", "<at>", "<users/", "](", "``` ") if live in text]


@pytest.mark.long
@pytest.mark.parametrize("url", PUSH)
async def test_push_message_has_the_end_of_the_log(services: Services, url: str) -> None:
    assert await AlertSender(services).send(url, MESSAGE) is None
    [(_, _, body)] = services.requests
    assert b"the last line" in body.replace(b"+", b" ")


async def test_ntfy_message_never_falls_back_to_the_public_server(services: Services) -> None:
    sender = AlertSender(services)
    urls = "ntfys://chat.example.com?to=alerts", "ntfys://chat.example.com:port/alerts"
    sent, mistyped = await asyncio.gather(*(sender.send(url, MESSAGE) for url in urls))
    assert sent is None and "is not valid for ntfy://" in str(mistyped)
    assert len(services.bodies("chat.example.com")) == len(services.requests) == 1
    with pytest.raises(ValueError, match="must name a server and a topic"):
        service_of("ntfy://alerts")


@pytest.mark.parametrize("style", ["text", "markdown", "slack", "card", "html"])
def test_body_fits_the_limit_of_the_service(style: Any) -> None:
    body = body_of(MESSAGE, style, 1000)
    assert 900 < len(body.encode()) <= 1000 and "the last line" in body


def test_control_characters_are_removed_from_the_log() -> None:
    assert log_text(b"\x1b[31mred\x1b[0m\0\tx\r\n\xff\n") == "red\tx\n\ufffd"


async def test_mail_is_sent_with_starttls_and_a_password(services: Services) -> None:
    def authenticate(*arguments: Any) -> AuthResult:
        return AuthResult(success=arguments[-1].password == b"p@ss", handled=False)

    options = {"tls_context": services.tls, "require_starttls": True, "auth_required": True}
    async with mail_server(authenticator=authenticate, **options) as mail:
        url = f"mailtos://u:{{}}@127.0.0.1:{mail.port}?from=horae@example.com"
        message = replace(MESSAGE, log="ü\n.\nRCPT TO:<x@evil.example>")
        sends = [AlertSender(smtp_url=url.format(word)).send("a+b@example.com", message) for word in ("p%40ss", "bad")]
        assert await asyncio.gather(*sends) == [None, "the mail server rejected the user name or password (SMTP 535)"]
    [sent] = mail.messages
    assert mail.recipients == [["a+b@example.com"]]
    assert (sent["Subject"], sent["Auto-Submitted"]) == (MESSAGE.title, "auto-generated")
    assert sent.get_content_type() == "text/plain" and message.log in sent.get_content().replace("\r\n", "\n")


async def test_errors_name_the_cause_but_not_the_url(services: Services, mail: MailServer) -> None:
    services.responses["hooks.slack.com"] = 404, "no_service", {}
    services.responses["events.pagerduty.com"] = 307, "", {"Location": "https://discord.com/"}
    sender = AlertSender(services, mail.url)
    expected = {
        SLACK: "HTTP 404 Not Found: no_service",
        PAGERDUTY: "HTTP 307 Temporary Redirect",
        "nobody@example.com": "the mail server rejected the recipient (SMTP 550)",
        "tgram://x1:hunter2": "the URL is not valid for tgram://; see Apprise's documentation for its format",
    }
    assert await asyncio.gather(*(sender.send(url, MESSAGE) for url in expected)) == list(expected.values())
    assert services.bodies("discord.com") == []


async def test_untrusted_certificate_is_rejected(services: Services, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SSL_CERT_FILE")
    assert "certificate is not trusted" in str(await AlertSender(services).send(SLACK, MESSAGE))


async def test_egress_rules_apply_to_the_resolved_address(mail: MailServer) -> None:
    sender = AlertSender(Dialer(EgressRules(allow_loopback=False), FakeResolver("127.0.0.1")))
    for url in (SLACK, f"mailto://example.com:{mail.port}?smtp=rebound.example&from=a@example.com"):
        assert "is a loopback address" in str(await sender.send(url, MESSAGE))
    assert mail.messages == []


async def test_mail_and_https_go_through_the_proxy(services: Services, mail: MailServer, tmp_path: Path) -> None:
    with tinyproxy(tmp_path) as proxy:
        rules = EgressRules(proxy=parse_proxy(proxy.url))
        sender = AlertSender(Dialer(rules, FakeResolver("127.0.0.1")), mail.url)
        urls = "ops@example.com", f"mmosts://chat.example.com:{services.port}/token"
        assert await asyncio.gather(*(sender.send(url, MESSAGE) for url in urls)) == [None, None]
        assert sorted(proxy.requests()) == sorted(f"CONNECT 127.0.0.1:{port}" for port in (mail.port, services.port))


async def test_silent_server_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"mailto://127.0.0.1:{server.getsockname()[1]}?from=a@example.com"
        assert await AlertSender(timeout_s=0.7).send(url, MESSAGE) == "no response within 0.7 s"


def test_confined_process_cannot_connect_or_start_programs() -> None:
    code = """
import os, socket, subprocess
from node.alerts.apprise_process import Failures, confine
confine(None, Failures())
for action in (
    lambda: socket.socket().connect(("127.0.0.1", 9)),
    lambda: socket.socket(type=socket.SOCK_DGRAM).sendto(b"x", ("127.0.0.1", 9)),
    lambda: socket.getaddrinfo("localhost", 9),
    lambda: subprocess.run("true"),
):
    try:
        action()
    except PermissionError:
        print("denied")
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == ["denied"] * 4
