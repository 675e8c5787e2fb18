"""The Unix socket server of the Raft process. It stops when its only client, the node process, disconnects."""

import logging
import os
import selectors
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftlog.base.wire import LOCAL_FRAME_BYTES_MAX
from raftlog.ipc.protocol import short_address
from raftlog.ipc.service import LogService
from raftlog.replica.disk_pressure import DiskMonitor
from raftlog.transport.framed_socket import FramedSocket

logger = logging.getLogger(__name__)

CLIENT_WAIT_S: Final = 30.0
"""The Raft process exits if no client connects within this time, because the node process has probably died."""
OUTGOING_BYTES_MAX: Final = 128 * 1024 * 1024
"""Maximum bytes buffered for a stopped or busy node process. Beyond this it cannot keep up, and the node exits."""


class LogServer(LogService):
    """A `LogService` on a Unix socket. Raises OSError if the socket cannot be created."""

    def __init__(
        self, path: Path, *, node: DiskMonitor, selector: selectors.BaseSelector, clock: Callable[[], float]
    ) -> None:
        self.finished: str | None = None
        """The reason for the Raft process to exit, or None while it should keep running."""
        super().__init__(node=node, clock=clock)
        self._path = path
        self._selector = selector
        self._connect_deadline_s = clock() + CLIENT_WAIT_S
        self._client: FramedSocket | None = None
        self._listener = _listener(path)
        selector.register(self._listener, selectors.EVENT_READ, self._on_accept)

    # --- called by the driver ----------------------------------------------------------------------------------------

    def turn(self) -> None:
        if self._client is None and self.finished is None and self._clock() >= self._connect_deadline_s:
            self.finished = f"no node process connected within {CLIENT_WAIT_S:g} s"

    def next_turn_s(self) -> float:
        return self._connect_deadline_s if self._client is None else float("inf")

    def close(self) -> None:
        """Close the socket and delete its file."""
        if self._client is not None:
            self._client.close("the Raft process is exiting")
        self._selector.unregister(self._listener)
        self._listener.close()
        with suppress(OSError):  # The disk may have failed. The next start replaces the file.
            self._path.unlink()

    # --- socket callbacks --------------------------------------------------------------------------------------------

    def _on_accept(self, mask: int) -> None:
        try:
            sock, _ = self._listener.accept()
        except OSError as error:
            logger.warning("cannot accept on %s: %s", self._path, error.strerror)
            return
        if self._client is not None or self.finished:
            logger.warning("rejected a second client on %s: only one node process may connect", self._path)
            sock.close()
            return
        sock.setblocking(False)
        self._client = FramedSocket(
            sock,
            self._selector,
            self,
            frame_bytes_max=LOCAL_FRAME_BYTES_MAX,
            outgoing_bytes_max=OUTGOING_BYTES_MAX,
        )
        self.attach(self._client)

    def bytes_received(self) -> None:
        """Do nothing: this socket needs no idle timeout, because it closes when the node process exits."""

    def socket_closed(self, reason: str, *, rejected: bool) -> None:
        self.finished = self.finished or f"the node process disconnected: {reason}"


def _listener(path: Path) -> socket.socket:
    """Bind the socket. A stale socket file is replaced, which is safe under the data directory lock."""
    path.unlink(missing_ok=True)
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        with short_address(path) as address:
            mask = os.umask(0o177)  # a chmod after bind would leave the file briefly accessible
            try:
                sock.bind(address)
            finally:
                os.umask(mask)
        sock.listen(1)
    except OSError:
        sock.close()
        raise
    return sock
