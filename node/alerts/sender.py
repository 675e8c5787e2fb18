"""Send alerts, each in its own Apprise process (apprise_process.py), which is killed when its time is up."""

import asyncio
import os
import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec

import msgspec

from executor.base.helper_process import CHANNEL, HelperProcess, module_command
from executor.base.masking import masked
from executor.base.text import one_line
from executor.http.connection import RequestFailed
from executor.http.dialer import Dialer
from executor.http.egress import EgressRules
from executor.http.urls import InvalidUrl
from node.alerts.destinations import EMAIL, is_address, service_of
from node.alerts.message import Message
from node.alerts.protocol import PACKET_BYTES_MAX, TIMEOUT_S, Connect, Done, Send

MODULE = "node.alerts.apprise_process"
INHERITED_VARIABLES = ("PYTHON", "SSL_CERT_", "LD_LIBRARY_PATH", "TZ")
"""Prefixes of the environment variables that the process gets. The others may hold credentials or proxy settings."""
NO_APPRISE = (
    "needs Apprise, which is not installed on this node; run `pip install '.[notify]'` in each member's Horae checkout"
)
NO_SMTP = (
    "needs a mail server, and this node has none; ask the operator to set --smtp-url on every member, or use a "
    "mailtos:// URL"
)

_HOST = re.compile(r"[\w.:-]{1,253}", re.ASCII)


def check_smtp_url(url: str) -> None:
    """Raise ValueError unless plain addresses can be sent through `url`."""
    if not url.startswith(("mailto://", "mailtos://")) or service_of(url) is not EMAIL:
        raise ValueError("must be like mailtos://USER:PASSWORD@smtp.example.com:587?from=horae@example.com")
    if "@" not in url and "%40" not in url:
        raise ValueError("has no sender address; append ?from=horae@example.com")
    if find_spec("apprise") is None:
        raise ValueError(NO_APPRISE)


class AlertSender:
    """The sender of a node. `smtp_url` is the operator's mail server for plain addresses."""

    def __init__(
        self, dialer: Dialer | None = None, smtp_url: str | None = None, *, timeout_s: float = TIMEOUT_S
    ) -> None:
        self._dialer = dialer or Dialer(EgressRules())
        self._smtp_url = smtp_url
        self._timeout_s = timeout_s
        self._has_apprise = find_spec("apprise") is not None

    def close(self) -> None:
        self._dialer.close()

    def unavailable(self, destination: str) -> str | None:
        """Return why this node cannot send to the destination, as a field error, or None."""
        if not self._has_apprise:
            return NO_APPRISE
        return NO_SMTP if self._smtp_url is None and is_address(destination) else None

    async def send(self, destination: str, message: Message) -> str | None:
        """Send a message to a valid address or URL. Return None on success, or a reason without credentials."""
        if (reason := self.unavailable(destination)) is not None:
            return f"the destination {reason}"
        recipient = destination if is_address(destination) else None
        url = destination if recipient is None else self._smtp_url
        assert url is not None
        try:
            async with asyncio.timeout(self._timeout_s):
                error = await self._run(Send(url=url, recipient=recipient, message=message))
        except TimeoutError:
            error = f"no response within {self._timeout_s:g} s"
        except RequestFailed as failure:
            error = str(failure)
        except InvalidUrl, UnicodeError:
            error = "the host or port of the URL is not valid"
        except OSError as failure:
            error = f"cannot run Apprise: {failure.strerror}"
        # An error may name the host, which is a token if the URL is malformed.
        return None if error is None else masked(one_line(error), [url.partition("://")[2]])

    async def _run(self, request: Send) -> str | None:
        loop = asyncio.get_running_loop()
        with _apprise_process() as channel:
            await loop.sock_sendall(channel, msgspec.msgpack.encode(request))
            while packet := await loop.sock_recv(channel, PACKET_BYTES_MAX):
                match msgspec.msgpack.decode(packet, type=Connect | Done):
                    case Done(error):
                        return error
                    case Connect(host, port):
                        if not (_HOST.fullmatch(host) and 0 < port < 2**16):
                            raise InvalidUrl
                        with await self._dialer.connect(host, port) as connection:
                            socket.send_fds(channel, [b"\0"], [connection.fileno()])
        return "the Apprise process exited unexpectedly"


@contextmanager
def _apprise_process() -> Iterator[socket.socket]:
    """Start the process, yield the socket to it, and kill it afterwards. Raise OSError."""
    process = HelperProcess(
        module_command(MODULE),
        stdin=CHANNEL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        channel_type=socket.SOCK_SEQPACKET,
        environment={name: value for name, value in os.environ.items() if name.startswith(INHERITED_VARIABLES)},
    )
    try:
        yield process.channel
    finally:
        process.kill()
