"""Release timers: hold this node's claims until their attempts are due.

Claims are grouped by release time, so a burst needs no timer per run. Events are only hints: the claims are also
reconciled with the state periodically (`Reconciled`), so a lost event delays a run but never loses it.

A claim is identified by (run id, fencing token). A read of the state may lag behind this node's own reports, so a
finished claim is remembered until a read no longer shows it. Otherwise it would start twice.
"""

import heapq
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence, Set
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from statemachine.protocol.events import RunClaimed
from statemachine.store.ready_queue import PRIORITIES

DUE_MAX = 512
"""Claims returned per step, so that results are reported while the rest of a burst starts."""
GROUP_MS = 50
"""Claims that are released within the same interval of this length start together, when the last of them is due.
Waking up for each one would cost more than its attempt. A whole second ends an interval, so its claims never wait.
"""

Rank = tuple[int, int, int, bool]


class ClaimKey(NamedTuple):
    """Identity of a claim. The fencing token increases with every claim."""

    run_id: str
    token: int


class Claimed(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Event: the state machine assigned a claim to this node at log index `index`."""

    index: int
    claim: RunClaimed


class Finished(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Event: the cluster responded to a claim's result or withdrawal."""

    key: ClaimKey


@dataclass(frozen=True, kw_only=True, slots=True)
class Superseded:
    """Event: a job was updated or deleted. Unstarted claims of versions before `version` are withdrawn."""

    job_id: str
    version: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Stopped:
    """Event: a claim was asked to stop. If it has not started, it is withdrawn. If it has, it is killed if `kills`."""

    key: ClaimKey
    kills: bool = True


@dataclass(frozen=True, kw_only=True, slots=True)
class SessionLost:
    """Event: this node's session ended, so none of its claims may start."""

    incarnation: int


@dataclass(frozen=True, kw_only=True, slots=True)
class ShuttingDown:
    """Event: the node is shutting down or draining. Unstarted claims are withdrawn until `on` is False,
    including any that arrive later.
    """

    on: bool = True


@dataclass(frozen=True, kw_only=True, slots=True)
class Paused:
    """Event: the cluster was paused. Unstarted claims are withdrawn."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Reconciled:
    """Event: the session's claims in the state at `index`. `unknown` lists those that the timers do not have."""

    index: int
    shown: Set[ClaimKey]
    unknown: Sequence[RunClaimed] = ()
    stopped: Sequence[ClaimKey] = ()
    """Claims that were asked to stop, in case the event was lost."""
    superseded: Sequence[Superseded] = ()


TimerEvent = Claimed | Finished | Superseded | Stopped | SessionLost | ShuttingDown | Paused | Reconciled


class Due(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a step: claims to start, in order, and unstarted claims to withdraw.

    `superseded` and `stopped` claims will not run. `returned` claims are requeued because of a shutdown or a pause.
    """

    start: Sequence[RunClaimed] = ()
    superseded: Sequence[RunClaimed] = ()
    stopped: Sequence[RunClaimed] = ()
    returned: Sequence[RunClaimed] = ()
    adopted: Sequence[RunClaimed] = ()
    """Claims that an earlier session has started. They must not start again."""


def rank_of(claim: RunClaimed, arrived_due: bool) -> Rank:
    """Return a claim's place in the order of starts: by priority, release time and tick.

    Among equals, a claim that was due when it arrived goes first, because further runs wait for its session slot.
    A claim under a group's `max_per_s` precedes all others, because it cannot start later.
    """
    if claim.turn is not None and claim.turn.until_ms is not None:
        return -PRIORITIES, claim.release_ms, claim.due_ms, False
    return -claim.priority, claim.release_ms, claim.due_ms, not arrived_due


class StartQueue[T]:
    """Items in order of rank, and of arrival within a rank. A heap would compare all the equal ranks of a burst."""

    __slots__ = ("_groups", "_heap", "size")

    def __init__(self) -> None:
        self._groups: dict[Rank, deque[T]] = {}
        self._heap: list[tuple[Rank, deque[T]]] = []
        self.size = 0

    def __iter__(self) -> Iterator[tuple[Rank, T]]:
        """Yield all items in order."""
        return ((rank, item) for rank, group in sorted(self._heap) for item in group)

    def push(self, rank: Rank, item: T) -> None:
        group = self._groups.get(rank)
        if group is None:
            group = self._groups[rank] = deque()
            heapq.heappush(self._heap, (rank, group))
        group.append(item)
        self.size += 1

    @property
    def first_rank(self) -> Rank:
        return self._heap[0][0]

    def first(self) -> T:
        return self._heap[0][1][0]

    def pop_first(self, count: int) -> list[T]:
        """Remove and return up to `count` items of the first rank."""
        rank, group = self._heap[0]
        items = [group.popleft() for _ in range(min(count, len(group)))]
        if not group:
            heapq.heappop(self._heap)
            del self._groups[rank]
        self.size -= len(items)
        return items

    def remove(self, matches: Callable[[T], bool]) -> list[T]:
        """Remove and return the matching items."""
        if taken := [item for group in self._groups.values() for item in group if matches(item)]:
            kept = [(rank, item) for rank, item in self if not matches(item)]
            self._groups, self._heap, self.size = {}, [], 0
            for rank, item in kept:
                self.push(rank, item)
        return taken


class _Held(msgspec.Struct, gc=False):
    index: int
    claim: RunClaimed
    started: bool = False
    """True once `step` has returned the claim, or if it must never do so."""


class _Group(msgspec.Struct):
    """The claims that become due at `release_ms`, by team."""

    release_ms: int
    teams: dict[str, StartQueue[_Held]] = {}
    counts: dict[int, int] = {}
    """The number of claims by their own release time."""


def _interval_end_ms(release_ms: int) -> int:
    return release_ms + -release_ms % GROUP_MS


class ReleaseTimers:
    """Timers for the claims of one session at a time."""

    def __init__(self) -> None:
        self.session: int | None = None
        self.started_until_ms: dict[int, int] = {}
        """For the last session that lapsed, the latest release time of an unfinished claim that may have started."""
        self._held: dict[ClaimKey, _Held] = {}
        self._future: dict[int, _Group] = {}
        """Groups by the end of their interval."""
        self._release_times: list[int] = []
        """A heap of the keys of `_future`."""
        self._due: OrderedDict[str, StartQueue[_Held]] = OrderedDict()
        """Queues by team, in order of turn."""
        self._due_ms = 0
        """The latest release time in `_due`."""
        self._done: dict[ClaimKey, int] = {}
        self.arrived_due: set[ClaimKey] = set()
        """Claims that were not made ahead of time. Each uses a slot of the session until its result is committed."""
        self._now_ms = 0
        self._adopted: list[RunClaimed] = []
        self._shutting_down = False
        self._reconciled_index = 0

    def __len__(self) -> int:
        return len(self._held)

    def open(self, session: int) -> None:
        """Switch to a new session and drop the claims of the previous one."""
        self._clear()
        self.session = session

    def contains(self, key: ClaimKey) -> bool:
        """Return whether the claim is held, or finished but still visible in the state."""
        return key in self._held or key in self._done

    def next_release_ms(self) -> int | None:
        """Return the earliest time at which a claim may be due. Can be too early if that claim was dropped."""
        if self._due:
            return self._due_ms
        return self._future[self._release_times[0]].release_ms if self._release_times else None

    def count(self, release_ms: int) -> int:
        """Count the claims for a future release time, including those that were dropped."""
        group = self._future.get(_interval_end_ms(release_ms))
        return 0 if group is None else group.counts.get(release_ms, 0)

    def upcoming(self, release_ms: int) -> Iterator[RunClaimed]:
        """Yield the claims that start together with those for a future release time. Teams take turns."""
        group = self._future.get(_interval_end_ms(release_ms))
        queues = deque(map(iter, () if group is None else group.teams.values()))
        while queues:
            if (entry := next(queue := queues.popleft(), None)) is not None:
                queues.append(queue)
                if not entry[1].started:
                    yield entry[1].claim

    def step(self, now_ms: int, events: Sequence[TimerEvent] = ()) -> Due:
        """Process `events` and return up to DUE_MAX due claims. Each claim is returned only once."""
        self._now_ms = now_ms
        versions: dict[str, int] = {}
        stopped: list[RunClaimed] = []
        is_paused = False
        for event in events:
            if isinstance(event, Superseded):
                versions[event.job_id] = max(versions.get(event.job_id, 0), event.version)
            elif isinstance(event, Stopped):
                stopped += self._withhold_one(event.key)
            elif isinstance(event, Paused):
                is_paused = True
            else:
                self._handle(event)
        superseded = self._withhold(lambda claim: claim.job_version < versions.get(claim.job_id, 0)) if versions else ()
        returned = self._withhold(lambda claim: True) if self._shutting_down or is_paused else ()
        start, adopted, self._adopted = self._pop_due(now_ms), tuple(self._adopted), []
        return Due(start=start, superseded=superseded, stopped=stopped, returned=returned, adopted=adopted)

    def _handle(self, event: TimerEvent) -> None:
        match event:
            case Claimed():
                if event.index > self._reconciled_index:
                    self._hold(event.index, event.claim)
            case Finished():
                if event.key in self._held:
                    self._done[event.key] = self._drop(event.key).index
            case SessionLost() if event.incarnation == self.session:
                started_ms = (held.claim.release_ms for held in self._held.values() if held.started)
                self.started_until_ms = {event.incarnation: max(started_ms, default=0)}
                self._clear()
                self.session = None
            case ShuttingDown():
                self._shutting_down = event.on
            case Reconciled():
                self._reconcile(event)
            case _:
                pass

    def _hold(self, index: int, claim: RunClaimed) -> None:
        key = ClaimKey(claim.run_id, claim.token)
        if claim.session != self.session or key in self._held or key in self._done:
            return
        held = self._held[key] = _Held(index, claim, started=claim.attempt_lease is not None)
        if held.started:
            self._adopted.append(claim)
            return
        if arrived_due := claim.release_ms <= self._now_ms:
            self.arrived_due.add(key)
        self._schedule(rank_of(claim, arrived_due), held)

    def _drop(self, key: ClaimKey) -> _Held:
        held = self._held.pop(key)
        held.started = True
        self.arrived_due.discard(key)
        return held

    def _schedule(self, rank: Rank, held: _Held) -> None:
        release_ms, team = held.claim.release_ms, held.claim.team
        end_ms = release_ms if release_ms <= self._now_ms else _interval_end_ms(release_ms)
        if (group := self._future.get(end_ms)) is None:
            group = self._future[end_ms] = _Group(release_ms)
            heapq.heappush(self._release_times, end_ms)
        group.release_ms = max(group.release_ms, release_ms)
        group.counts[release_ms] = group.counts.get(release_ms, 0) + 1
        if team not in group.teams:
            group.teams[team] = StartQueue()
        group.teams[team].push(rank, held)

    def _withhold(self, matches: Callable[[RunClaimed], bool]) -> list[RunClaimed]:
        """Mark the matching unstarted claims so that they never start, and return them for withdrawal."""
        taken = []
        for held in self._held.values():
            if not held.started and matches(held.claim):
                held.started = True
                taken.append(held.claim)
        return taken

    def _withhold_one(self, key: ClaimKey) -> list[RunClaimed]:
        held = self._held.get(key)
        if held is None or held.started:
            return []
        held.started = True
        return [held.claim]

    def _reconcile(self, event: Reconciled) -> None:
        """Add the claims that only the state has, and drop those that it no longer has."""
        if event.index < self._reconciled_index:
            return
        self._reconciled_index = event.index
        for key in [
            key for key, held in self._held.items() if not held.started and self._is_gone(key, held.index, event)
        ]:
            self._drop(key)
        for key in [key for key, index in self._done.items() if self._is_gone(key, index, event)]:
            del self._done[key]
        for claim in event.unknown:
            self._hold(event.index, claim)

    @staticmethod
    def _is_gone(key: ClaimKey, index: int, event: Reconciled) -> bool:
        """Return whether the claim was removed from the state. Always False if the read is older than the claim."""
        return index <= event.index and key not in event.shown

    def _pop_due(self, now_ms: int) -> list[RunClaimed]:
        """Take due claims from the teams in turn."""
        if not now_ms:  # The node is fenced.
            return []
        self._sort_due(now_ms)
        due: list[RunClaimed] = []
        while self._due and len(due) < DUE_MAX:
            share = max((DUE_MAX - len(due)) // len(self._due), 1)
            team, queue = self._due.popitem(last=False)
            for held in queue.pop_first(share):
                if not held.started:
                    held.started = True
                    due.append(held.claim)
            if queue.size:
                self._due[team] = queue
        return due

    def _sort_due(self, now_ms: int) -> None:
        if now_ms < self._due_ms:  # The clock went back: nothing may start early.
            for queue in self._due.values():
                for rank, held in queue:
                    self._schedule(rank, held)
            self._due.clear()
            self._due_ms = 0
        while self._release_times and self._future[self._release_times[0]].release_ms <= now_ms:
            group = self._future.pop(heapq.heappop(self._release_times))
            self._due_ms = max(self._due_ms, group.release_ms)
            for team, queue in group.teams.items():
                if self._due.setdefault(team, queue) is not queue:
                    for rank, held in queue:
                        self._due[team].push(rank, held)

    def _clear(self) -> None:
        self._held.clear()
        self._future.clear()
        self._release_times.clear()
        self._due.clear()
        self._done.clear()
        self.arrived_due.clear()
