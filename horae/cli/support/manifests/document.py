"""A document of a manifest, and the lines of its fields."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

import msgspec


class ManifestError(Exception):
    """A manifest cannot be read. Each argument is a message with a location and a reason."""


class Document(msgspec.Struct, frozen=True, kw_only=True):
    """One job in a manifest. `place` is its 1-based position; `lines` maps dotted field paths to line numbers."""

    file: str
    place: str
    body: Any
    lines: Mapping[str, int] = frozendict()
    defaults: Sequence[Document] = ()
    """The documents whose fields were merged into `body`, nearest first."""
    has_team: bool = True
    """False if neither the file nor its defaults name a team, so that any in `body` comes from the caller."""

    def at(self, path: str) -> str:
        """Format the location of a field, such as 'jobs.yaml:2:target.url (line 14)'. It may be in the defaults."""
        if path not in self.lines and (shared := next((one for one in self.defaults if path in one.lines), None)):
            return shared.at(path)
        nearest = path
        while nearest and nearest not in self.lines:
            nearest = nearest[: max(nearest.rfind("."), nearest.rfind("["), 0)]
        line = self.lines.get(nearest)
        where = f"{self.file}:{self.place}" + (f":{path}" if path else "")
        return where if line is None else f"{where} (line {line})"


class Lines(Mapping[str, int]):
    """The line of each field. Finding them takes a second pass over the text, which waits until one is needed."""

    def __init__(self, find: Callable[[], Mapping[str, int]]) -> None:
        self._find = find

    @cached_property
    def _found(self) -> Mapping[str, int]:
        return self._find()

    def __getitem__(self, path: str) -> int:
        return self._found[path]

    def __iter__(self) -> Iterator[str]:
        return iter(self._found)

    def __len__(self) -> int:
        return len(self._found)
