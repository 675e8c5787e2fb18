"""Encoding and decoding of run logs as server-sent events.

    id: 2:1042                                   attempt 2; resume at byte 1042
    event: log
    data: {"attempt":2,"offset":1030,"text":"twelve bytes"}

Output that is not valid UTF-8 is sent as `base64` instead of `text`. A character is never split across events.

The SDK has its own decoder, because neither package may import the other. httpx-sse could replace neither: it buffers
an event without a limit, and reads only httpx's responses.
"""

import base64
import codecs
import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from node.interface.runs import LogPiece

HEARTBEAT = b": still here\n\n"
EVENT_BYTES_MAX = 1024 * 1024
"""Maximum size of a received event: six times that of the largest event the server sends."""
_POSITION = re.compile(r"(?:([0-9]{1,9}):)?([0-9]{1,15})\Z")


@dataclass(frozen=True, kw_only=True, slots=True)
class Position:
    """A reader's position: an attempt (None for the requested one) and a byte offset in its output."""

    attempt: int | None = None
    offset: int = 0

    def __str__(self) -> str:
        return f"{self.offset}" if self.attempt is None else f"{self.attempt}:{self.offset}"


START = Position()


def parse_position(text: str) -> Position | None:
    """Parse an event ID or a bare offset. Return None if the text is neither."""
    found = _POSITION.match(text)
    if found is None:
        return None
    return Position(attempt=int(found[1]) if found[1] else None, offset=int(found[2]))


@dataclass(frozen=True, kw_only=True, slots=True)
class Event:
    name: str
    data: Any
    id: str | None = None


def encoded(event: Event) -> bytes:
    head = f"event: {event.name}\n" if event.id is None else f"id: {event.id}\nevent: {event.name}\n"
    return head.encode() + b"data: " + msgspec.json.encode(event.data) + b"\n\n"


class PieceEncoder:
    """Encoder of one attempt's consecutive output pieces as `log` events."""

    def __init__(self, attempt: int, offset: int) -> None:
        self._attempt = attempt
        self.offset = offset
        """The offset up to which output has been encoded."""
        self._rest = b""
        """The first bytes of an incomplete UTF-8 character."""

    def events(self, piece: LogPiece) -> Iterator[Event]:
        cut_bytes = piece.offset - self.offset - len(self._rest)
        if cut_bytes > 0:
            yield from self.flush()
        data = self._rest + piece.data
        complete_bytes = len(data) - _incomplete_bytes(data)
        self._rest = data[complete_bytes:]
        if complete_bytes:
            yield self._event(data[:complete_bytes], cut_bytes)

    def flush(self) -> Iterator[Event]:
        """Yield the buffered bytes of an incomplete character, when no more of it will arrive."""
        rest, self._rest = self._rest, b""
        if rest:
            yield self._event(rest, 0)

    def _event(self, data: bytes, cut_bytes: int) -> Event:
        offset = self.offset + cut_bytes
        self.offset = offset + len(data)
        body: dict[str, Any] = {"attempt": self._attempt, "offset": offset} | _as_json(data)
        if cut_bytes:
            body["cut_bytes"] = cut_bytes
        return Event(name="log", data=body, id=f"{self._attempt}:{self.offset}")


def _as_json(data: bytes) -> dict[str, str]:
    try:
        return {"text": data.decode()}
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def _incomplete_bytes(data: bytes) -> int:
    """Return the number of trailing bytes that form an incomplete UTF-8 character."""
    decoder = codecs.getincrementaldecoder("utf-8")(errors="ignore")
    decoder.decode(data[-3:])
    return len(decoder.getstate()[0])


# Decoding


def piece_of(event: Event) -> LogPiece:
    """Return the output in a `log` event. Raises ValueError."""
    try:
        text, packed = event.data.get("text"), event.data.get("base64")
        data = base64.b64decode(packed, validate=True) if text is None else text.encode()
        return LogPiece(offset=int(event.data["offset"]), data=data)
    except (AttributeError, TypeError, KeyError, UnicodeEncodeError) as error:
        raise ValueError("the event contains no output") from error


async def read_events(chunks: AsyncIterator[bytes]) -> AsyncIterator[Event | None]:
    """Yield the events of a stream, and None for each heartbeat. Raises ValueError for a malformed stream."""
    buffered = b""
    async for chunk in chunks:
        *blocks, buffered = (buffered + chunk).split(b"\n\n")
        if len(buffered) > EVENT_BYTES_MAX:
            raise ValueError(f"an event is longer than {EVENT_BYTES_MAX} bytes")
        for block in blocks:
            yield decoded(block)


def decoded(block: bytes) -> Event | None:
    """Decode one event, or return None for a heartbeat. Raises ValueError."""
    fields: dict[str, str] = {}
    for line in block.decode().split("\n"):
        name, _, value = line.partition(":")
        fields[name] = value.removeprefix(" ")
    if "event" not in fields:
        return None
    try:
        data = msgspec.json.decode(fields.get("data", "null"))
    except msgspec.DecodeError as error:
        raise ValueError(f"an event has invalid JSON data: {error}") from None
    return Event(name=fields["event"], data=data, id=fields.get("id"))
