"""A document of a manifest, and the lines of its fields."""

import re
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

SHOWN_PATH_LENGTH_MAX = 300
_STEP = re.compile(r"\[[^.[]*|[^.[]+")


class ManifestError(Exception):
    """A manifest cannot be read. Each argument is a message with a location and a reason."""


class Lines(msgspec.Struct, gc=False):
    """The line of a field, and the lines of the fields inside it.

    This is a tree, because a table of whole paths would repeat a long key for each value below it.
    """

    line: int | None = None
    inside: dict[str, Lines] = {}

    def add(self, key: str, line: int) -> Lines:
        """Record a member, or a list's item such as `[2]`, and return its lines."""
        field = self
        for step in _STEP.findall(key):  # A path does not say which of its dots are part of a key.
            field = field.inside.setdefault(step, Lines(line))
        return field

    def nearest(self, path: str) -> tuple[Lines, bool]:
        """Return the field at a path, or else its nearest parent, and whether it is the field itself."""
        field = self
        for step in _STEP.findall(path):
            if step not in field.inside:
                return field, False
            field = field.inside[step]
        return field, True


type FindLines = Callable[[], Lines]
"""Finding the lines takes a second pass over the text, which waits until one is needed."""


class Document(msgspec.Struct, frozen=True, kw_only=True):
    """One job in a manifest. `place` is its 1-based position."""

    file: str
    place: str
    body: Any
    lines: FindLines = Lines
    defaults: Sequence[Document] = ()
    """The documents whose fields were merged into `body`, nearest first."""
    has_team: bool = True
    """False if neither the file nor its defaults name a team, so that any in `body` comes from the caller."""

    @property
    def line(self) -> int:
        return self.lines().line or 1

    def at(self, path: str) -> str:
        """Format the location of a field, such as 'jobs.yaml:2:target.url (line 14)'. It may be in the defaults."""
        source = next((one for one in (self, *self.defaults) if one.lines().nearest(path)[1]), self)
        field, _ = source.lines().nearest(path)
        shown = path if len(path) <= SHOWN_PATH_LENGTH_MAX else f"{path[:SHOWN_PATH_LENGTH_MAX]}…"
        where = f"{source.file}:{source.place}" + (f":{shown}" if path else "")
        return where if field.line is None else f"{where} (line {field.line})"
