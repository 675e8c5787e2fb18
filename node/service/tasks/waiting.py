"""Let polls wait until the local replica has a due run for them.

Of the polls that ask for the same tasks, only the first in line watches the queue. It *reserves* the rows that it
expects to get and leaves the line, so one due run causes one proposal per node, however many workers are idle. A
reservation is only a hint: the state machine decides who gets a run.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from node.interface.tasks import PollRequest
from node.service.core.base import BaseService, Dependencies
from statemachine.model.tasks import is_at_quota
from statemachine.protocol.codec import decode_event
from statemachine.protocol.events import PollLogged, TasksReady
from statemachine.store.apply_context import POLLS
from statemachine.store.keys import SEPARATOR

RECHECK_S = 1.0
"""Events can be lost, and none reports the end of a cluster pause."""
QUOTA_RECHECK_S = 0.1
STALE_S = 5.0
"""A poll stops waiting once the replica is this stale, so that its worker finds another node."""


@dataclass(eq=False)
class _Poll:
    sequence: int
    timeout: asyncio.Timeout

    def end(self) -> None:
        if not self.timeout.expired():
            self.timeout.reschedule(0)


@dataclass(eq=False)
class _Application:
    """The open polls of one application on this node."""

    polls: dict[str, _Poll] = field(default_factory=dict)
    """The waiting poll of each worker."""
    lines: WeakValueDictionary[frozenset[str], asyncio.Lock] = field(default_factory=WeakValueDictionary)
    reserved: set[bytes] = field(default_factory=set)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def wake(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()


class WaitingPolls(BaseService):
    """The polls that wait on this node. An `application` is an `application_key`."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self._applications: WeakValueDictionary[bytes, _Application] = WeakValueDictionary()
        self._is_subscribed = False

    @asynccontextmanager
    async def reserve(self, team: str, application: bytes, request: PollRequest, wait_s: float) -> AsyncIterator[bool]:
        """Wait for due runs, and yield whether there are any. They stay reserved until the block ends."""
        if not self._is_subscribed:
            self._is_subscribed = True
            self._deps.log.subscribe(POLLS, self._on_events)
        self._end(application, request.worker, request.sequence)
        state = self._applications.setdefault(application, _Application())
        poll, rows = _Poll(request.sequence, asyncio.timeout(wait_s)), set[bytes]()
        try:
            with suppress(TimeoutError):
                async with poll.timeout:
                    state.polls[request.worker] = poll
                    async with state.lines.setdefault(frozenset(request.tasks), asyncio.Lock()):
                        rows = await self._watch(team, application, request, state)
                        state.reserved |= rows
        finally:
            if state.polls.get(request.worker) is poll:
                del state.polls[request.worker]
        try:
            yield bool(rows)
        finally:
            if rows:
                state.reserved -= rows
                state.wake()

    def end_all(self) -> None:
        """Make every poll stop waiting."""
        for state in self._applications.values():
            for poll in state.polls.values():
                poll.end()

    def _end(self, application: bytes, worker: str, sequence: int) -> None:
        state = self._applications.get(application)
        if state is not None and (poll := state.polls.get(worker)) and poll.sequence <= sequence:
            poll.end()

    async def _watch(self, team: str, application: bytes, request: PollRequest, state: _Application) -> set[bytes]:
        """Return the keys of due rows that are not reserved, or none if this node has lost the cluster."""
        while True:
            rows, now_ms, sleep_s = set[bytes](), self._clock.wall_ms(), RECHECK_S
            with self._reads.open_at(0) as (view, read):
                for row in view.task_index.next_rows(application, request.tasks, now_ms):
                    if row.queue_ms > now_ms:
                        sleep_s = min(sleep_s, (row.queue_ms - now_ms) / 1000)
                    elif row.key not in state.reserved:
                        rows.add(row.key)
                        if len(rows) == request.capacity:
                            break
                if rows and view.scheduling().pause is None:
                    if not is_at_quota(view.team(team), view.team_use(team).held):
                        return rows
                    sleep_s = QUOTA_RECHECK_S
            if read.stale_s > STALE_S:
                return set()
            with suppress(TimeoutError):
                async with asyncio.timeout(sleep_s):
                    await state.changed.wait()

    def _on_events(self, _index: int, bodies: Sequence[bytes]) -> None:
        for event in map(decode_event, bodies):
            if isinstance(event, PollLogged):
                self._end(event.application, event.worker, event.sequence)
            elif isinstance(event, TasksReady):
                for application in dict.fromkeys(task.rsplit(SEPARATOR, 2)[0] + SEPARATOR for task in event.tasks):
                    if (state := self._applications.get(application)) is not None:
                        state.wake()
