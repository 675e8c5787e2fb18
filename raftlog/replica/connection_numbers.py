"""Which connection to which peer is open. A message of another one (it was replaced, or is over) is nobody's."""

from __future__ import annotations


class ConnectionNumbers:
    """A peer's connections are numbered from 1. The numbers go on when it comes back."""

    def __init__(self) -> None:
        self._last: dict[str, int] = {}
        self._open: set[str] = set()

    def open(self, peer: str) -> int:
        """A connection in the place of any other."""
        self._open.add(peer)
        number = self._last[peer] = self.last(peer) + 1
        return number

    def close(self, peer: str, number: int) -> bool:
        """Whether that was the open one."""
        was_open = self.is_open(peer, number)
        if was_open:
            self._open.discard(peer)
        return was_open

    def is_open(self, peer: str, number: int) -> bool:
        return peer in self._open and number == self._last[peer]

    def last(self, peer: str) -> int:
        """The number of the last one; 0: there was none."""
        return self._last.get(peer, 0)
