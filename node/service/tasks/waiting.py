"""Let polls wait until the local replica has a due run for them.

Of an application's polls, only the first in line watches its queues, on behalf of all. It *reserves* due rows for a
poll that can take them and ends that poll's wait, so one due run causes one proposal per node, and the other polls cost
nothing. A reservation is only a hint: the state machine decides who gets a run.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from math import inf
from weakref import WeakValueDictionary

from node.interface.tasks import PollRequest
from node.service.core.base import BaseService, Dependencies
from statemachine.model.tasks import is_at_quota
from statemachine.protocol.codec import decode_event
from statemachine.protocol.events import PollLogged, TasksReady
from statemachine.queries.task_index import TaskIndex
from statemachine.store.apply_context import POLLS
from statemachine.store.keys import SEPARATOR
from statemachine.store.tasks import QueueRow

RECHECK_S = 1.0
"""Events can be lost, and none reports the end of a cluster pause."""
QUOTA_RECHECK_S = 0.1
STALE_S = 5.0
"""A poll stops waiting once the replica is this stale, so that its worker finds another node."""


@dataclass(eq=False)
class _Poll:
    request: PollRequest
    timeout: asyncio.Timeout
    rows: set[bytes] = field(default_factory=set)
    """The keys that are reserved for it."""

    def takes(self, row: QueueRow) -> bool:
        queues = self.request.queues
        return len(self.rows) < self.request.capacity and (not queues or row.queue in queues)

    def end(self) -> None:
        if not self.timeout.expired():
            self.timeout.reschedule(0)


@dataclass(eq=False)
class _Application:
    """The open polls of one application on this node."""

    team: str
    key: bytes
    polls: dict[str, _Poll] = field(default_factory=dict)
    """The waiting poll of each worker."""
    by_task: defaultdict[str, dict[_Poll, None]] = field(default_factory=lambda: defaultdict(dict))
    """The waiting polls that know each task, oldest first."""
    line: asyncio.Lock = field(default_factory=asyncio.Lock)
    reserved: set[bytes] = field(default_factory=set)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def wake(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()

    @contextmanager
    def waiting(self, poll: _Poll) -> Iterator[None]:
        worker, tasks = poll.request.worker, set(poll.request.tasks)
        self.polls[worker] = poll
        for task in tasks:
            self.by_task[task][poll] = None
        try:
            yield
        finally:
            if self.polls.get(worker) is poll:
                del self.polls[worker]
            for task in tasks:
                del self.by_task[task][poll]
                if not self.by_task[task]:
                    del self.by_task[task]

    def takers(self, row: QueueRow) -> Iterator[_Poll]:
        """Yield the polls that can take a row's lane. Each is yielded until it is full."""
        for poll in self.by_task.get(row.task[len(self.key) : -1].decode(), ()):
            while poll.takes(row):
                yield poll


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
        state = self._applications.setdefault(application, _Application(team, application))
        poll = _Poll(request, asyncio.timeout(wait_s))
        try:
            with suppress(TimeoutError):
                async with poll.timeout:
                    with state.waiting(poll):
                        self._reserve_rows(state)
                        if not poll.rows:
                            await self._watch(state)
            yield bool(poll.rows)
        finally:
            if poll.rows:
                state.reserved -= poll.rows
                state.wake()

    def end_all(self) -> None:
        """Make every poll stop waiting."""
        for state in self._applications.values():
            for poll in state.polls.values():
                poll.end()

    def _end(self, application: bytes, worker: str, sequence: int) -> None:
        state = self._applications.get(application)
        if state is not None and (poll := state.polls.get(worker)) and poll.request.sequence <= sequence:
            poll.end()

    async def _watch(self, state: _Application) -> None:
        """Wait in line, and then serve all polls of the application. Only the end of this poll's wait ends this."""
        async with state.line:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._reserve_rows(state)):
                        await state.changed.wait()

    def _reserve_rows(self, state: _Application) -> float:
        """End the waits of the polls that can take a due row. Return the seconds until it is worth looking again."""
        now_ms = self._clock.wall_ms()
        with self._reads.open_at(0) as (view, read):
            if read.stale_s > STALE_S:
                for poll in state.polls.values():
                    poll.end()
            if view.scheduling().pause is not None:
                return RECHECK_S
            if is_at_quota(view.team(state.team), view.team_use(state.team).held):
                return QUOTA_RECHECK_S
            index = view.task_index
            next_times_ms = [_reserve_lane(state, index, head, now_ms) for head in index.lane_heads(state.key)]
        return min(RECHECK_S, (min(next_times_ms, default=inf) - now_ms) / 1000)

    def _on_events(self, _index: int, bodies: Sequence[bytes]) -> None:
        for event in map(decode_event, bodies):
            if isinstance(event, PollLogged):
                self._end(event.application, event.worker, event.sequence)
            elif isinstance(event, TasksReady):
                for application in dict.fromkeys(task.rsplit(SEPARATOR, 2)[0] + SEPARATOR for task in event.tasks):
                    if (state := self._applications.get(application)) is not None:
                        state.wake()


def _reserve_lane(state: _Application, index: TaskIndex, head: QueueRow, now_ms: int) -> float:
    """Reserve a lane's due rows. Return the time of its next row, if that is all that keeps it from being taken."""
    if head.queue_ms > now_ms:
        return head.queue_ms
    rows = None
    for poll in state.takers(head):
        rows = rows or (row for row in index.next_rows(head) if row.key not in state.reserved)
        if (row := next(rows, None)) is None:
            break
        if row.queue_ms > now_ms:
            return row.queue_ms
        if not poll.rows:
            poll.end()
        poll.rows.add(row.key)
        state.reserved.add(row.key)
    return inf
