"""A run log, and the decoding of a followed one, which arrives as server-sent events."""

import base64
import json
from dataclasses import dataclass
from typing import Any

EVENT_BYTES_MAX = 1024 * 1024
"""Maximum size of an event: six times that of the largest event the server sends."""


@dataclass(frozen=True, kw_only=True)
class StoredLog:
    """The output of an attempt. If it is cut, a marker line replaces the `cut_bytes` bytes of its middle."""

    output: bytes
    cut_bytes: int


@dataclass(frozen=True, kw_only=True)
class LogPiece:
    """Output of an attempt, and its byte offset in the attempt's log."""

    offset: int
    data: bytes


@dataclass(frozen=True, kw_only=True)
class LogEvent:
    """An event of a followed run log."""

    name: str
    data: dict[str, Any]
    id: str | None = None
    piece: LogPiece | None = None
    """The output carried by a `log` event."""
    cut_bytes: int = 0
    """Bytes of output before this piece that were dropped by truncation."""


class EventDecoder:
    """An incremental decoder of one stream."""

    def __init__(self) -> None:
        self._buffered = b""

    def feed(self, chunk: bytes) -> list[LogEvent]:
        """Return the events that `chunk` completes, without heartbeats. Raises ValueError for a malformed stream."""
        *blocks, self._buffered = (self._buffered + chunk).split(b"\n\n")
        if len(self._buffered) > EVENT_BYTES_MAX:
            raise ValueError(f"an event is longer than {EVENT_BYTES_MAX} bytes")
        return [event for event in map(_decode, blocks) if event is not None]


def _decode(block: bytes) -> LogEvent | None:
    lines = (line.partition(":") for line in block.decode().split("\n"))
    fields = {name: value.removeprefix(" ") for name, _, value in lines}
    if "event" not in fields:
        return None
    data = json.loads(fields.get("data", "null"))
    if not isinstance(data, dict):
        raise ValueError("the event's data is not an object")
    piece = _piece(data) if fields["event"] == "log" else None
    return LogEvent(
        name=fields["event"], data=data, id=fields.get("id"), piece=piece, cut_bytes=data.get("cut_bytes", 0)
    )


def _piece(data: dict[str, Any]) -> LogPiece:
    try:
        output = data["text"].encode() if "text" in data else base64.b64decode(data["base64"], validate=True)
        return LogPiece(offset=int(data["offset"]), data=output)
    except (AttributeError, TypeError, KeyError) as error:
        raise ValueError("the event contains no output") from error
