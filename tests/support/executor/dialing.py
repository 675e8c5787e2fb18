"""A stand-in for the network beyond loopback."""

import errno
import ipaddress
import socket
from collections.abc import Callable, Sequence

import pytest
from aiohappyeyeballs import AddrInfoType, start_connection

from executor.http import dialer


@pytest.fixture
def dialed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """List the outside addresses that pass the egress rules, and fail them as unreachable instead of connecting."""
    addresses: list[str] = []

    async def connect(
        found: Sequence[AddrInfoType], *, socket_factory: Callable[[AddrInfoType], socket.socket], **options: float
    ) -> socket.socket:
        def loopback_socket(info: AddrInfoType) -> socket.socket:
            created, address = socket_factory(info), str(info[4][0])
            if ipaddress.ip_address(address).is_loopback:
                return created
            created.close()
            addresses.append(address)
            raise OSError(errno.ENETUNREACH, "no route")

        return await start_connection(found, socket_factory=loopback_socket, **options)

    monkeypatch.setattr(dialer, "start_connection", connect)
    return addresses
