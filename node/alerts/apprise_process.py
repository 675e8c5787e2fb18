"""A process that sends one alert through Apprise. Its standard input is a socket to the node (protocol.py).

It cannot resolve names, open connections or start programs. The node opens each connection for it, so the egress rules
and the proxy apply exactly as they do to HTTP targets. Apprise's log messages contain credentials, and are discarded.

These restrictions guard against Apprise's features. They are not a sandbox for hostile code.
"""

import importlib
import logging
import os
import re
import resource
import signal
import smtplib
import socket
import ssl
import sys
from http import HTTPStatus
from typing import Any

import msgspec
lazy import requests  # noqa: TID251 (Apprise's HTTP client)
lazy import urllib3.util.connection
lazy from apprise import AppriseAsset, NotifyType

from node.alerts.destinations import EMAIL, NTFY, Service, check_parameters, service_of
from node.alerts.message import body_of, title_of
from node.alerts.protocol import PACKET_BYTES_MAX, TIMEOUT_S, Connect, Done, Send

MEMORY_BYTES_MAX = 192 * 1024**2
"""Bounds the effect of an endless response. The process needs about 40 MiB."""
NICENESS = 5
FORBIDDEN_EVENTS = (
    *("socket.connect", "socket.bind", "socket.sendto", "socket.get"),
    *("subprocess.", "os.system", "os.exec", "os.posix_spawn", "os.fork"),
)
"""Prefixes of audit events."""
HARMLESS_EVENTS = ("socket.gethostname", "socket.getservbyname")
_ERROR_CODE = re.compile(r'(?:\A|"error": ?")([a-z]+(?:_[a-z]+){1,5})(?:\Z|")')
"""An error code in a response, such as Slack's channel_not_found."""


class Failures(logging.Handler):
    """The cause of the last failure. Apprise itself returns only False."""

    last = "the service did not accept the message; check the URL's credentials and recipients"

    def emit(self, record: logging.LogRecord) -> None:
        """Record the exception that Apprise is handling, if any."""
        error = sys.exception()
        while error is not None and not isinstance(error, ssl.SSLError | smtplib.SMTPException):
            error = error.__context__
        match error:
            case ssl.SSLCertVerificationError():
                self.last = f"the server's TLS certificate is not trusted: {error.verify_message}"
            case ssl.SSLError():
                self.last = f"the TLS handshake failed: {error.reason}"
            case smtplib.SMTPAuthenticationError():
                self.last = f"the mail server rejected the user name or password (SMTP {error.smtp_code})"
            case smtplib.SMTPRecipientsRefused():
                self.last = f"the mail server rejected the recipient (SMTP {next(iter(error.recipients.values()))[0]})"
            case smtplib.SMTPResponseException():
                self.last = f"the mail server rejected the message (SMTP {error.smtp_code})"
            case smtplib.SMTPNotSupportedError():
                self.last = "the mail server does not offer STARTTLS or authentication; check the URL's port and mode"
            case smtplib.SMTPException():
                self.last = "the mail server closed the connection, or does not support the URL's mode"

    def note_response(self, status: int, body: bytes) -> None:
        code = _ERROR_CODE.search(body[:1024].decode(errors="replace"))
        if status >= 300 or code:
            phrase = next((f" {known.phrase}" for known in HTTPStatus if known == status), "")
            self.last = f"HTTP {status}{phrase}" + (f": {code[1]}" if code else "")


def confine(node: socket.socket, failures: Failures) -> None:
    """Route the connections of smtplib and requests through the node, and forbid all others."""

    def connect(address: Any, *_: Any, **__: Any) -> socket.socket:
        host = str.strip(address[0], "[]")  # Apprise passes a subclass of str, which msgspec does not encode.
        node.send(msgspec.msgpack.encode(Connect(host, int(address[1]))))
        connection = socket.socket(fileno=socket.recv_fds(node, 1, 1)[1][0])
        connection.settimeout(TIMEOUT_S)
        return connection

    def send_once(session: requests.Session, request: Any, **options: Any) -> requests.Response:
        # Redirects are not followed: they would pass credentials on, or turn the POST into a GET that succeeds.
        response = send(session, request, **options | {"allow_redirects": False, "timeout": TIMEOUT_S})
        failures.note_response(response.status_code, response.content)
        return response

    def audit(event: str, _: Any) -> None:
        if event.startswith(FORBIDDEN_EVENTS) and event not in HARMLESS_EVENTS:
            raise PermissionError(event)

    send = requests.Session.send
    requests.Session.send = send_once  # type: ignore[method-assign,assignment]
    socket.create_connection = urllib3.util.connection.create_connection = connect
    trusted = ssl.get_default_verify_paths()  # the system's CAs, as for HTTP targets, instead of certifi's
    os.environ.update(NETRC=os.devnull, REQUESTS_CA_BUNDLE=trusted.cafile or trusted.capath or "")
    sys.addaudithook(audit)


def load_plugin(service: Service, request: Send) -> Any:
    """Return the service's plugin. Apprise's plugin discovery is not used, so no other plugin can be selected."""
    module, _, name = service.plugin.rpartition(".")
    kind = getattr(importlib.import_module(f"apprise.plugins.{module}"), name)
    url, message = request.url.replace("/#", "/%23"), request.message
    settings = kind.parse_native_url(url) if url.startswith("https://") else kind.parse_url(url)
    if service is NTFY and not settings["qsd"].get("mode"):
        # Apprise would guess the mode. If it guesses `cloud`, the log goes to a public topic on ntfy.sh.
        settings = kind.parse_url(f"{url}{'&' if '?' in url else '?'}mode=private")
    check_parameters(service, settings["qsd"])  # again, in case Apprise splits the URL differently
    settings |= {"include_image": False, "avatar": False, "overflow": "truncate"}
    if service is EMAIL:
        settings |= {"format": "text", "headers": {"Auto-Submitted": "auto-generated"}}
    if request.recipient is not None:
        settings["targets"] = [request.recipient]
    if service.style == "incident":
        details = message.facts | ({"Log": message.log} if message.log else {})
        settings |= {"action": "map", "dedup": message.incident, "click": message.link, "details": details}
        settings["source"] = settings["source"] or message.facts.get("Node", "Horae")
        settings["component"] = settings["component"] or message.facts.get("Job", "Horae")
    asset = AppriseAsset(app_id="Horae", app_desc="Horae", app_url=message.link, image_url_mask="", image_url_logo="")
    return kind(**settings, asset=asset)


def deliver(request: Send, failures: Failures) -> str | None:
    """Send the message. Return None on success, or else the reason."""
    service, message = service_of(request.url), request.message
    try:
        plugin = load_plugin(service, request)
    except Exception:  # Its text may contain the URL.
        return f"the URL is not valid for {service.schemes[0]}://; see Apprise's documentation for its format"
    title = title_of(message, service.style)
    if service.style == "incident":
        title, body = "", title
    else:
        body = body_of(message, service.style, plugin.body_maxlen - len(title.encode()) - 16)
    is_sent = plugin.notify(title=title, body=body, notify_type=NotifyType(message.severity))
    return None if is_sent else failures.last


def main() -> None:
    signal.alarm(TIMEOUT_S + 1)  # in case the node has died
    os.nice(NICENESS)
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    node, failures = socket.socket(fileno=0), Failures()
    request = msgspec.msgpack.decode(node.recv(PACKET_BYTES_MAX), type=Send)
    logging.basicConfig(level=logging.DEBUG, handlers=[failures])
    host = socket.gethostname()
    socket.getfqdn = lambda name="": host if "." in host else f"{host}.localdomain"  # for EHLO, without a lookup
    confine(node, failures)
    try:
        error = deliver(request, failures)
    except Exception as unexpected:
        error = f"Apprise failed with {type(unexpected).__name__}"
    node.send(msgspec.msgpack.encode(Done(error)))


if __name__ == "__main__":
    main()
