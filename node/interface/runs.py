"""What becomes of runs, live, as users of the scheduler see it. They take it from interface.py."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from statemachine.protocol.events import RunChange as RunChange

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
