"""What becomes of runs, for those who watch: the log's events, kept for a while so that a watcher may come back.

Places are named by the log (index, and how manieth of its changes), so a watcher may come back to another node. Nothing
is asked for before somebody watches.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Sequence
from itertools import islice

from node.interface import Unavailable
from node.interface.runs import ENTRY_END, EventGap, EventPlace, RunEvent
from raftlog.base.errors import LogError
from raftlog.base.interface import Log, LogStatus
from statemachine.protocol.codec import decode_event
from statemachine.protocol.events import RunsChanged
from statemachine.store.apply_context import WATCHERS

KEPT_BYTES_MAX = 8 * 1024 * 1024
"""Of events: some tens of thousands of runs."""
BARRIER_TIMEOUT_S = 5.0


class _Entry:
    """The changes of one entry of the log; read when somebody wants them."""

    def __init__(self, index: int, bodies: Sequence[bytes]) -> None:
        self.index = index
        self.bytes = sum(map(len, bodies))
        self._bodies = bodies
        self._events: list[RunEvent] | None = None

    def events(self) -> list[RunEvent]:
        if self._events is None:
            told = [decode_event(body) for body in self._bodies]
            changes = [change for event in told if isinstance(event, RunsChanged) for change in event.changes]
            numbered = enumerate(changes, 1)
            self._events = [RunEvent(place=EventPlace(self.index, at), change=change) for at, change in numbered]
        return self._events


class RunEvents:
    """Of one node. `kept_bytes_max`: how much is kept for those who come back."""

    def __init__(self, log: Log, *, kept_bytes_max: int = KEPT_BYTES_MAX) -> None:
        self._log = log
        self._kept_bytes_max = kept_bytes_max
        self._entries: list[_Entry] = []
        self._bytes = 0
        self._complete_from: int | None = None
        """All changes of entries after this index are kept; None before anybody has watched."""
        self._starting = asyncio.Lock()
        self._listens = False
        self._news = asyncio.Event()
        self._copies = log.status.snapshots_received

    async def follow(self, after: EventPlace | None) -> AsyncIterator[RunEvent | EventGap]:
        """See EventScheduler.run_events. Raises Unavailable when it cannot begin."""
        await self._start()
        if after is None:
            after = EventPlace(self._last_index(), ENTRY_END)
            yield EventGap(after=None, place=after)
        elif (reached := await self._maybe_reached(after)) is not None:
            gap = EventGap(after=after, place=reached)
            after = gap.place
            yield gap
        while True:
            if self._is_gone(after):
                gap = EventGap(after=after, place=EventPlace(self._known_from(), ENTRY_END))
                after = gap.place
                yield gap
            events = self._behind(after)
            if not events:
                self._news.clear()
                await self._news.wait()
            else:
                await asyncio.sleep(0)  # a consumer that filters out every event would never yield
            for event in events:
                after = event.place
                yield event

    async def _start(self) -> None:
        """The log tells in order, so whatever is behind a barrier that was asked for now will be told."""
        async with self._starting:
            if self._complete_from is not None:
                return
            if not self._listens:  # else an earlier watcher found no quorum
                self._listens = True
                self._log.on_status(self._on_status)
                self._log.subscribe(WATCHERS, self._on_events)
            self._complete_from = await self._barrier()
            self._entries = [entry for entry in self._entries if entry.index > self._complete_from]

    async def _maybe_reached(self, place: EventPlace) -> EventPlace | None:
        """How far the cluster is, if it was never at this place: one of another cluster, or made up. Who waited there
        would hear nothing, perhaps for years. It may well be ahead of this node alone."""
        if place <= EventPlace(self._last_index(), ENTRY_END):
            return None
        applied_index = await self._barrier()
        return EventPlace(applied_index, ENTRY_END) if place.applied_index > applied_index else None

    async def _barrier(self) -> int:
        try:
            return await self._log.read_index(timeout_s=BARRIER_TIMEOUT_S)
        except LogError as error:
            raise Unavailable from error

    def _on_events(self, index: int, bodies: Sequence[bytes]) -> None:
        entry = _Entry(index, bodies)
        self._entries.append(entry)
        self._bytes += entry.bytes
        if self._bytes > self._kept_bytes_max:
            self._forget_oldest()
        self._news.set()

    def _forget_oldest(self) -> None:
        """A half at once, so that forgetting costs little."""
        count = (len(self._entries) + 1) // 2
        if self._complete_from is not None:
            self._complete_from = self._entries[count - 1].index
        del self._entries[:count]
        self._bytes = sum(entry.bytes for entry in self._entries)

    def _on_status(self, status: LogStatus) -> None:
        """What came with a copy of another node's state was never told."""
        if status.snapshots_received != self._copies:
            self._copies = status.snapshots_received
            if self._complete_from is not None:
                self._complete_from = status.applied_index
            self._entries, self._bytes = [], 0
            self._news.set()

    def _known_from(self) -> int:
        assert self._complete_from is not None, "watching has begun"
        return self._complete_from

    def _last_index(self) -> int:
        return self._entries[-1].index if self._entries else self._known_from()

    def _is_gone(self, place: EventPlace) -> bool:
        return place < EventPlace(self._known_from(), ENTRY_END)

    def _behind(self, place: EventPlace) -> list[RunEvent]:
        """The changes of the first entry that has any behind this place."""
        first = bisect_left(self._entries, place.applied_index, key=lambda entry: entry.index)
        for entry in islice(self._entries, first, None):
            events = [event for event in entry.events() if event.place > place]
            if events:
                return events
        return []
