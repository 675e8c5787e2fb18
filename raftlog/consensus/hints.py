"""A queue of hints: the applier's shortcuts for committed entries (DESIGN.md, "Hints"). Any of them may be dropped."""


class Hints:
    """Hints by the index of their entry."""

    def __init__(self) -> None:
        self._by_index: dict[int, bytes] = {}
        self.size_bytes = 0

    def add(self, index: int, hint: bytes, bytes_max: int) -> None:
        """Keep a hint, unless all of them would exceed `bytes_max`."""
        if index not in self._by_index and self.size_bytes + len(hint) <= bytes_max:
            self._by_index[index] = hint
            self.size_bytes += len(hint)

    def pop(self, index: int) -> bytes:
        """Remove and return the hint of an entry, or b"" if it has none."""
        hint = self._by_index.pop(index, b"")
        self.size_bytes -= len(hint)
        return hint

    def take_all(self) -> dict[int, bytes]:
        taken, self._by_index, self.size_bytes = self._by_index, {}, 0
        return taken
