"""Mask secret values in run logs and error details.

This prevents accidents, such as a target that echoes its request or environment. It cannot stop a job's author, who can
encode a secret in any way.
"""

import base64
import html
import json
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from io import BytesIO
from itertools import chain, compress, count, groupby, islice, zip_longest
from operator import ne
from typing import ClassVar
from urllib.parse import quote
from weakref import WeakValueDictionary

from yarl import URL

from executor.base.escaping import escaped_forms
from executor.base.interface import OutputSink
from executor.base.pacing import call_paced
from executor.base.text import DETAIL_CHARS_MAX, printable_line

MASK = "***"
CHARS_MIN = 4
"""Shorter values are not masked: they would match everywhere."""
PART_CHARS = 8
"""A fragment of a secret value is masked if it has at least this many characters."""
PART_SEARCH_CHARS = 32 * 1024
"""Only this many characters of the secret values and their encodings are checked for fragments in an error."""
LINES_MAX = 128
"""Maximum lines of multi-line secrets that are also masked one by one, because loggers prefix or indent lines."""
ANCHOR_BYTES = 64
"""Output is masked once it matches this many leading bytes of a secret, so no more than this is ever buffered."""
CUT = "…"
UNPACED_VALUES_MAX, UNPACED_CHARS_MAX = 4, 1024
"""Up to this many secrets, of this total length, are cheap enough to mask without waiting for the CPU budget."""


class SecretValue:
    """A secret value and its encodings. They are computed once, and shared for as long as anything refers to them."""

    _known: ClassVar[WeakValueDictionary[str, SecretValue]] = WeakValueDictionary()

    def __init__(self, text: str) -> None:
        self.text = text

    @classmethod
    def of(cls, text: str) -> SecretValue:
        return cls._known.get(text) or cls._known.setdefault(text, cls(text))

    @cached_property
    def encodings(self) -> list[str]:
        return list(_encodings(self.text)) if len(self.text) >= CHARS_MIN else []

    @cached_property
    def patterns(self) -> set[tuple[bytes, bytes]]:
        return _patterns(self.encodings)


class Masks:
    """The texts to mask for some secret values. They are computed on first use, and shared like a `SecretValue`."""

    _known: ClassVar[WeakValueDictionary[tuple[str, ...], Masks]] = WeakValueDictionary()

    def __init__(self, values: tuple[str, ...]) -> None:
        self.values = values
        self.is_expensive = not _are_cheap(values)
        self._secrets = [SecretValue.of(value) for value in values]

    @classmethod
    def of(cls, values: Iterable[str]) -> Masks:
        key = tuple(values)
        return cls._known.get(key) or cls._known.setdefault(key, cls(key))

    def texts(self) -> list[str]:
        """Return the secret values, followed by their encodings (such as base64), all of which must be masked."""
        encoded = zip_longest(*(secret.encodings for secret in self._secrets), fillvalue="")
        return [form for form in dict.fromkeys(chain(*encoded, self._lines())) if len(form) >= CHARS_MIN]

    def _lines(self) -> Iterator[str]:
        lines = (line.strip() for value in self.values for line in value.split("\n", LINES_MAX))
        return islice((line for line in lines if len(line) >= PART_CHARS), LINES_MAX)

    @cached_property
    def patterns(self) -> list[tuple[bytes, bytes]]:
        """Each of `texts` as bytes, with its first ANCHOR_BYTES, in sorted order."""
        return sorted(
            set[tuple[bytes, bytes]]().union(*(one.patterns for one in self._secrets), _patterns(self._lines()))
        )

    @cached_property
    def anchors(self) -> list[bytes]:
        return [anchor for _, anchor in self.patterns]

    @cached_property
    def first_bytes(self) -> frozenset[int]:
        return frozenset(anchor[0] for anchor in self.anchors)


def _patterns(texts: Iterable[str]) -> set[tuple[bytes, bytes]]:
    forms = (text.encode() for text in texts if len(text) >= CHARS_MIN)
    return {(form, form[:ANCHOR_BYTES]) for form in forms}


def masked(text: str, values: Sequence[str]) -> str:
    """Mask the secret `values` in a one-line error, and fragments of them, since the error may be truncated."""
    forms = Masks.of(values).texts()
    searched = "\0".join(forms)[:PART_SEARCH_CHARS]
    spans = [
        (at, at + PART_CHARS) for at in range(len(text) - PART_CHARS + 1) if text[at : at + PART_CHARS] in searched
    ]
    for form in forms:
        start = text.find(form[:PART_CHARS])
        while start >= 0:
            end = start + _prefix_length(form, text[start:])
            spans.append((start, end))
            start = text.find(form[:PART_CHARS], end)
        sizes = range(CHARS_MIN, min(PART_CHARS, len(form)))
        spans += [(len(text) - 1 - size, len(text) - 1) for size in sizes if text.endswith(form[:size] + CUT)]
    hidden = {at for start, end in spans for at in range(start, end)}
    runs = groupby(range(len(text)), key=hidden.__contains__)
    return "".join(MASK if is_hidden else "".join(text[at] for at in run) for is_hidden, run in runs)


async def masked_paced(text: str, values: Sequence[str]) -> str:
    """Like `masked`, but wait for the CPU budget if the secrets are large: hundreds of attempts may fail at once."""
    if _are_cheap(values):
        return masked(text, values)
    return await call_paced(lambda: masked(text, values))


def is_expensive(output: OutputSink | None) -> bool:
    """Return True if even a short write to `output` must wait for the CPU budget, because it masks large secrets."""
    return isinstance(output, MaskedOutput) and output.is_expensive


def _are_cheap(values: Sequence[str]) -> bool:
    return len(values) <= UNPACED_VALUES_MAX and sum(map(len, values)) <= UNPACED_CHARS_MAX


class MaskedOutput:
    """An OutputSink that masks secret values, even those split across writes. Call `close` after the last write."""

    def __init__(self, output: OutputSink | BytesIO, values: Sequence[str] | Masks) -> None:
        self._output = output
        self._masks = values if isinstance(values, Masks) else Masks.of(values)
        self.values = self._masks.values
        self.is_expensive: bool = self._masks.is_expensive or (isinstance(output, MaskedOutput) and output.is_expensive)
        self._held = b""
        """Output that is not written yet, because it may be the start of a secret."""
        self._held_masked = 0
        """Bytes of `_held` that belong to an earlier match."""
        self._matching: dict[bytes, int] = {}
        """Bytes matched so far, for each encoding of a secret that may continue in the next write."""
        self._ends_with_mask = False

    def write(self, data: bytes) -> None:
        if not data:
            return
        text = self._held + data
        until = self._undecided_from(text)
        if until == len(data) == len(text) and not self._matching and not self._has_anchor(text):
            self._ends_with_mask = False
            self._output.write(data)
            return
        matching, self._matching = self._matching, {}
        spans = [(0, self._follow(text, len(self._held), form, matched)) for form, matched in matching.items()]
        self._emit(text, spans, until)

    def skip(self, size: int) -> None:
        self.close()
        if not isinstance(self._output, BytesIO):
            self._output.skip(size)

    def close(self) -> None:
        """Write the buffered output. If it is the start of a secret and has at least PART_CHARS bytes, mask it."""
        if self._held:
            self._emit(self._held, [(0, len(self._held))] if len(self._held) >= PART_CHARS else [], len(self._held))

    def _undecided_from(self, text: bytes) -> int:
        patterns, first_bytes = self._masks.patterns, self._masks.first_bytes
        for start in range(max(len(text) - ANCHOR_BYTES + 1, 0), len(text)):
            if text[start] in first_bytes:
                place = bisect_left(patterns, (text[start:] + b"\0",))  # the first one that is greater
                if place < len(patterns) and patterns[place][0].startswith(text[start:]):
                    return start
        return len(text)

    def _has_anchor(self, text: bytes) -> bool:
        return len(text) >= CHARS_MIN and max(map(text.find, self._masks.anchors), default=-1) >= 0

    def _matches(self, text: bytes, before: int) -> Iterator[tuple[int, int]]:
        for form, anchor in self._masks.patterns:
            start = text.find(anchor)
            while 0 <= start < before:
                end = self._follow(text, start, form, 0)
                yield start, end
                start = text.find(anchor, end - len(anchor) // 2)  # the next occurrence may overlap this one

    def _follow(self, text: bytes, start: int, form: bytes, matched: int) -> int:
        """Return the index in `text` at which `text[start:]` first differs from `form[matched:]`, or either ends."""
        expected = form[matched : matched + len(text) - start]
        if not text.startswith(expected, start):
            return start + _prefix_length(expected, text[start : start + len(expected)])
        if matched + len(expected) < len(form):
            self._matching.setdefault(form, matched + len(expected))
        return start + len(expected)

    def _emit(self, text: bytes, spans: list[tuple[int, int]], until: int) -> None:
        """Write `text[:until]`, replacing each group of adjacent matches with one mask, and buffer the rest."""
        result, position = bytearray(), 0
        for start, end in sorted([(0, self._held_masked), *spans, *self._matches(text, until), (until, until)]):
            if start > position:
                result += text[position:start]
                self._ends_with_mask = False
            if end > start and not self._ends_with_mask:
                result += MASK.encode()
                self._ends_with_mask = True
            position = max(position, end)
        self._held, self._held_masked = text[until:], position - until
        self._output.write(bytes(result))


def _prefix_length[Text: (bytes, str)](first: Text, second: Text) -> int:
    differences = compress(count(), map(ne, first, second, strict=False))
    return next(differences, min(len(first), len(second)))


def _encodings(value: str) -> Iterator[str]:
    yield from (value, value.strip(), printable_line(value[:DETAIL_CHARS_MAX]))
    yield value.lower()  # URL parsers lowercase host names
    percent = quote(value, safe="")
    yield from (percent, percent.replace("%2F", "/"), percent.replace("%20", "+"))
    sent = URL(f"/x{percent.replace('%2F', '/')}?{percent}")  # a server may normalize the escapes
    yield from (sent.raw_path[2:], sent.raw_query_string, URL.build(path=f"/{value}").raw_path[1:])
    escaped = json.dumps(value)[1:-1]
    yield from (escaped, escaped.replace("/", "\\/"), json.dumps(value, ensure_ascii=False)[1:-1])
    yield from (repr(value)[1:-1], html.escape(value), value.replace("'", "'\\''"))
    data = value.encode()
    yield data.hex()
    yield base64.b64encode(data).decode()
    for shift in range(3):  # inside a longer base64 text, such as Basic credentials, the value has any alignment
        inner = base64.b64encode(bytes(shift) + data).decode()[(4 * shift + 2) // 3 : 4 * (shift + len(data)) // 3]
        yield from (inner, inner.replace("+", "-").replace("/", "_"))
    for form in escaped_forms(value):  # a response that quotes the request escapes it a second time
        yield from (form, json.dumps(form)[1:-1], json.dumps(form, ensure_ascii=False)[1:-1], html.escape(form))
    yield percent.replace("%", "%25")
