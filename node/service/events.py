"""The stream of run events, with a buffer that lets clients resume.

Positions are (Raft log index, change number), so a client can resume on another node. The node subscribes to events
only when the first client connects.
"""

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Sequence
from itertools import islice

from node.interface.errors import Unavailable
from node.interface.runs import ENTRY_END, EventGap, EventPlace, RunEvent
from raftlog.base.errors import LogError
from raftlog.base.interface import Log, LogStatus
from statemachine.protocol.codec import decode_event
from statemachine.protocol.events import RunsChanged
from statemachine.store.apply_context import WATCHERS

KEPT_BYTES_MAX = 8 * 1024 * 1024
"""Buffer size: enough for tens of thousands of runs."""
BARRIER_TIMEOUT_S = 5.0


class _Entry:
    """The changes of one Raft log entry, decoded on first use."""

    def __init__(self, index: int, bodies: Sequence[bytes]) -> None:
        self.index = index
        self.bytes = sum(map(len, bodies))
        self._bodies = bodies
        self._events: list[RunEvent] | None = None

    def events(self) -> list[RunEvent]:
        if self._events is None:
            decoded = [decode_event(body) for body in self._bodies]
            changes = [change for event in decoded if isinstance(event, RunsChanged) for change in event.changes]
            numbered = enumerate(changes, 1)
            self._events = [RunEvent(place=EventPlace(self.index, at), change=change) for at, change in numbered]
        return self._events


class RunEvents:
    """State changes of all runs in the cluster."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._entries: list[_Entry] = []
        self._bytes = 0
        self._complete_from: int | None = None
        """The buffer has every change after this index. None until the first client connects."""
        self._starting = asyncio.Lock()
        self._subscribed = False
        self._changed = asyncio.Event()
        self._snapshots_received = log.status.snapshots_received

    async def follow(self, *, after: EventPlace | None = None) -> AsyncIterator[RunEvent | EventGap]:
        """Yield changes endlessly, from `after` or from now. Raise Unavailable if the stream cannot start.

        An EventGap comes first if there is no `after`, and wherever events have expired before they were read.
        """
        await self._start()
        if after is None:
            after = EventPlace(self._last_index(), ENTRY_END)
            yield EventGap(after=None, place=after)
        elif (reached := await self._position_if_ahead(after)) is not None:
            gap = EventGap(after=after, place=reached)
            after = gap.place
            yield gap
        while True:
            if self._has_expired(after):
                gap = EventGap(after=after, place=EventPlace(self._known_from(), ENTRY_END))
                after = gap.place
                yield gap
            events = self._events_after(after)
            if not events:
                self._changed.clear()
                await self._changed.wait()
            else:
                await asyncio.sleep(0)  # a consumer that filters out every event would never yield
            for event in events:
                after = event.place
                yield event

    async def _start(self) -> None:
        """Subscribe, then get a read index. Events arrive in order, so none after that index can be missed."""
        async with self._starting:
            if self._complete_from is not None:
                return
            if not self._subscribed:  # an earlier client may have subscribed and then found no quorum
                self._subscribed = True
                self._log.on_status(self._on_status)
                self._log.subscribe(WATCHERS, self._on_events)
            self._complete_from = await self._barrier()
            self._entries = [entry for entry in self._entries if entry.index > self._complete_from]

    async def _position_if_ahead(self, place: EventPlace) -> EventPlace | None:
        """Return the cluster's position if `place` is beyond it, otherwise None.

        Such a position is invented or from another cluster, and a client would wait for it indefinitely. A position
        that is
        only ahead of this node is valid.
        """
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
        if self._bytes > KEPT_BYTES_MAX:
            self._drop_oldest()
        self._changed.set()

    def _drop_oldest(self) -> None:
        """Drop the older half of the buffer at once, to amortize the cost."""
        count = (len(self._entries) + 1) // 2
        if self._complete_from is not None:
            self._complete_from = self._entries[count - 1].index
        del self._entries[:count]
        self._bytes = sum(entry.bytes for entry in self._entries)

    def _on_status(self, status: LogStatus) -> None:
        """Reset the buffer after a Raft snapshot is installed, because the entries it replaces produce no events."""
        if status.snapshots_received != self._snapshots_received:
            self._snapshots_received = status.snapshots_received
            if self._complete_from is not None:
                self._complete_from = status.applied_index
            self._entries, self._bytes = [], 0
            self._changed.set()

    def _known_from(self) -> int:
        assert self._complete_from is not None, "the subscription has started"
        return self._complete_from

    def _last_index(self) -> int:
        return self._entries[-1].index if self._entries else self._known_from()

    def _has_expired(self, place: EventPlace) -> bool:
        return place < EventPlace(self._known_from(), ENTRY_END)

    def _events_after(self, place: EventPlace) -> list[RunEvent]:
        """Return the changes after `place` from the first entry that has any."""
        first = bisect_left(self._entries, place.applied_index, key=lambda entry: entry.index)
        for entry in islice(self._entries, first, None):
            events = [event for event in entry.events() if event.place > place]
            if events:
                return events
        return []
