"""What becomes of runs, live, as users of the scheduler see it. They take it from interface.py."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Literal, NamedTuple, Protocol

from statemachine.protocol.events import RunChange

ENTRY_END = 2**62
"""A number beyond all: the place is behind the whole entry."""


class EventPlace(NamedTuple):
    """Where a watcher is: behind change `number` of the log's entry at an index. The same on every node."""

    applied_index: int
    number: int


@dataclass(frozen=True, kw_only=True, slots=True)
class RunEvent:
    """A change, and the place behind it."""

    place: EventPlace
    change: RunChange


@dataclass(frozen=True, kw_only=True, slots=True)
class EventGap:
    """Changes after `after` are not known here any more (None: the watcher named no place); what follows is complete
    from `place` on."""

    after: EventPlace | None
    place: EventPlace


class EventScheduler(Protocol):
    """The part of a scheduler that tells what becomes of runs."""

    def run_events(self, *, after: EventPlace | None = None) -> AsyncIterator[RunEvent | EventGap]:
        """Every change of a run of the cluster that this node applies, from `after` on, or from now. The first is a gap
        unless all that came after the place is known; there is one, too, when a watcher is too slow. Never ends."""
        ...


CompletionOutcome = Literal["succeeded", "failed"]
COMPLETION_TEXT_LENGTH_MAX = 1000
"""Of the detail of a completion and the progress of a heartbeat; longer ones are cut."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Completion:
    """What a target says of the end of an attempt. `output` becomes the attempt's log, which THIS node keeps."""

    outcome: CompletionOutcome
    detail: str | None = None
    output: bytes | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class Heartbeat:
    """Until when the target has to be heard again, or the attempt ends timed_out. None: the node that called it has not
    told the cluster of its 202 yet; its lease begins then."""

    until_ms: int | None


@dataclass(frozen=True, kw_only=True, slots=True)
class RunLog:
    """The kept output of one attempt. A line in it says where something is missing."""

    attempt: int
    output: bytes
    cut_bytes: int = 0
    """How much of what was put out is not kept."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LogPiece:
    """A part of an attempt's output; `offset` is where it begins in all that the attempt put out. A piece that begins
    later than the one before it ends says that what lies between is not kept."""

    offset: int
    data: bytes
