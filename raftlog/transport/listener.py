"""The listening socket for peer connections."""

import selectors
import socket
from collections.abc import Callable

from raftlog.base.addresses import Address, numeric_target, prepare, stream_socket
from raftlog.transport.log_throttle import ThrottledLog

LISTEN_BACKLOG = 64
ACCEPT_PAUSE_S = 0.5
"""Pause after accept() fails, usually from running out of file descriptors, so that the loop does not spin."""


class Listener:
    """A listener that passes each socket and its remote host to `accepted`. Raises OSError if it cannot bind."""

    def __init__(
        self,
        listen: Address,
        selector: selectors.BaseSelector,
        clock: Callable[[], float],
        warnings: ThrottledLog,
        accepted: Callable[[socket.socket, str], None],
    ) -> None:
        self._selector = selector
        self._clock = clock
        self._warnings = warnings
        self._accepted = accepted
        self._resume_s: float | None = None
        """The time to resume accepting, or None if not paused."""
        self._sock = _bound(listen)
        self._watch()

    def turn(self, now_s: float) -> None:
        if self._resume_s is not None and now_s >= self._resume_s:
            self._resume_s = None
            self._watch()

    def next_turn_s(self) -> float:
        return float("inf") if self._resume_s is None else self._resume_s

    def close(self) -> None:
        if self._resume_s is None:
            self._selector.unregister(self._sock)
        self._sock.close()

    def _watch(self) -> None:
        self._selector.register(self._sock, selectors.EVENT_READ, self._on_ready)

    def _on_ready(self, mask: int) -> None:
        try:
            sock, remote = self._sock.accept()
        except BlockingIOError, InterruptedError, ConnectionAbortedError:
            return
        except OSError as error:
            self._pause(error)
            return
        prepare(sock)
        self._accepted(sock, remote[0])

    def _pause(self, error: OSError) -> None:
        self._warnings.warning(f"cannot accept connections: {error.strerror}; retrying in {ACCEPT_PAUSE_S:g} s")
        self._selector.unregister(self._sock)
        self._resume_s = self._clock() + ACCEPT_PAUSE_S


def _bound(listen: Address) -> socket.socket:
    target = numeric_target(listen)
    sock = stream_socket(target.family if target else socket.AF_INET)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(tuple(listen))
        sock.listen(LISTEN_BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock
