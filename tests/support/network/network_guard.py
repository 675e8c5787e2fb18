"""An audit hook that refuses connections, datagrams and name lookups that could leave the machine.

Importing the module installs it. The refused call raises OSError before anything is sent, and is appended to a file,
so that the test fails even if the error is caught or happens in another process.

It cannot see:
- native clients (obstore, grpcio's channels, uvloop's datagrams), and programs that are not Python;
- a Python process that does not inherit PYTHONPATH, such as a job's command or the standalone binary;
- `getnameinfo`, and the lookup of a name that is given straight to a socket's `connect`, `bind` or `sendto`,
  or to uvloop's `sock_connect` or `create_server`. That lookup precedes the event.

Every Python that a test starts loads this file, so it uses no new syntax and imports nothing until a socket is used.
"""

import os
import sys

REPORT_VARIABLE = "TEST_NETWORK_REPORT"
"""Holds the path of the file that lists the refused calls."""
OWN_HOSTS_VARIABLE = "TEST_NETWORK_OWN_HOSTS"
"""Holds a regular expression for the names and addresses in network namespaces that the test has made."""
IPV4_MAPPED = bytes(10) + b"\xff\xff"


def check_destination(host: str) -> None:
    address = _packed(host)
    is_ipv4_loopback = len(address) == 4 and address[0] == 127
    is_ipv6_loopback = address == bytes(15) + b"\1"
    is_unspecified = address in (bytes(4), bytes(16))  # Linux takes it for loopback.
    if not (is_ipv4_loopback or is_ipv6_loopback or is_unspecified or host in ("", "localhost")):
        _refuse("traffic to", host)


def check_lookup(host: str | bytes | None, flags: int = 0) -> None:
    import _socket

    name = os.fsdecode(host or "localhost")
    if not (name == "localhost" or _packed(name) or flags & _socket.AI_NUMERICHOST):
        _refuse("a lookup of", name)


def check_reverse_lookup(host: str) -> None:
    if host not in ("127.0.0.1", "::1", "localhost"):  # /etc/hosts need not list the other loopback addresses.
        _refuse("a reverse lookup of", host)


def _packed(host: str) -> bytes:
    """Return the 4 or 16 bytes of an IP address, or nothing for a name."""
    import _socket

    try:
        if ":" in host:
            return _socket.inet_pton(_socket.AF_INET6, host.partition("%")[0]).removeprefix(IPV4_MAPPED)
        return _socket.inet_aton(host)
    except OSError:
        return b""


def _refuse(action: str, host: str) -> None:
    import errno
    import re

    if re.fullmatch(os.environ.get(OWN_HOSTS_VARIABLE, ""), host):
        return
    message = f"{action} {host!r} could leave the machine"
    if REPORT_VARIABLE in os.environ:
        with open(os.environ[REPORT_VARIABLE], "a") as report:  # noqa: PTH123
            report.write(f"{message}, in process {os.getpid()}: {' '.join(sys.orig_argv)[:200]!r}\n")
    raise OSError(errno.ENETUNREACH, message)


def _on_send(sock, address) -> None:
    import _socket

    if address is not None and sock.family in (_socket.AF_INET, _socket.AF_INET6):
        check_destination(os.fsdecode(address[0]))


def _on_getaddrinfo(host, *_) -> None:
    caller = sys._getframe(2)  # socket.getaddrinfo, whose flags are not part of the event
    check_lookup(host, caller.f_locals.get("flags", 0))


def _guard_uvloop() -> None:
    """Add the checks to the methods of uvloop that call libuv, which raises no events."""
    loop = getattr(sys.modules.get("uvloop"), "Loop", None)
    if loop is None or "getaddrinfo" in vars(loop):
        return

    async def getaddrinfo(self, host, port, **options):
        check_lookup(host, options.get("flags", 0))
        return await super(loop, self).getaddrinfo(host, port, **options)

    async def create_connection(self, factory, host=None, port=None, **options):
        check_destination(os.fsdecode(host or ""))
        return await super(loop, self).create_connection(factory, host, port, **options)

    loop.getaddrinfo, loop.create_connection = getaddrinfo, create_connection


_HANDLERS = {
    "socket.connect": _on_send,
    "socket.sendto": _on_send,
    "socket.sendmsg": _on_send,
    "socket.getaddrinfo": _on_getaddrinfo,
    "socket.gethostbyname": check_lookup,
    "socket.gethostbyaddr": check_reverse_lookup,
    "sys.set_asyncgen_hook_firstiter": _guard_uvloop,  # An event loop starts to run.
}


def _audit(event: str, arguments: tuple) -> None:
    if event in _HANDLERS:
        _HANDLERS[event](*arguments)


sys.addaudithook(_audit)
