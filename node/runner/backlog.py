"""The node's slots, and its queues of due claims that wait for a slot or for their destination's limit.

Claims made ahead of time can far outnumber the slots, so the node repeats the dispatcher's order: the team with the
fewest slots relative to its weight first; within a team by priority, then by release time.
"""

import heapq
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import count, islice

from executor.base import watchdog
from executor.registry import REGISTRY
from node.runner.assignment import ClaimedAttempt, FlowKey
from node.runner.concurrency_limit import WINDOW_INITIAL, ConcurrencyLimit
from node.runner.timers import Rank, StartQueue, rank_of
from statemachine.model.fair_share import admits, headroom

DESTINATIONS_KEPT_MAX = 10_000
"""Destinations whose limits are remembered while they are idle: about 10 MB."""
TURN_CALLS = 8
"""Calls in a team's turn at a destination while connections are scarce. The next team may need a handshake."""


class Slots:
    """The occupied slots by team and target type. Some are kept free for teams that use few.

    There are `total` slots, and `by_kind` sets lower limits for some target types.
    """

    def __init__(self, total: int, by_kind: Mapping[str, int]) -> None:
        self._total = total
        self._limits = dict(by_kind)
        for kind, registration in REGISTRY.items():
            if (limit := registration.slots_max) is not None and limit < by_kind.get(kind, total):
                self._limits[kind] = limit
        self.used_by_kind: dict[str, int] = {}
        self._used = 0
        self._held: dict[str | FlowKey | tuple[str, str], int] = {}
        """Occupied slots by team, by flow, and by (team, target type with a limit)."""
        self._flows_at: dict[str | None, int] = {}
        """The number of flows that occupy slots, by destination."""

    def count(self, attempt: ClaimedAttempt, change: int) -> None:
        """Occupy slots of the attempt's team and target type, or release them if `change` is negative."""
        team, kind, held = attempt.team, attempt.kind, self._held
        self._used += change
        self.used_by_kind[kind] = self.used_by_kind.get(kind, 0) + change
        for key in (team, attempt.flow, (team, kind)) if kind in self._limits else (team, attempt.flow):
            if count := held.get(key, 0) + change:
                held[key] = count
            else:
                del held[key]
        if attempt.flow not in held or held[attempt.flow] == change:
            destination = attempt.flow[2]
            if flows := self._flows_at.pop(destination, 0) + (1 if change > 0 else -1):
                self._flows_at[destination] = flows

    def team_max(self, kind: str) -> int:
        """Return the slots that one team can occupy with this kind."""
        limit = min(self._limits.get(kind, self._total), self._total)
        return limit - headroom(limit)

    def room(self, attempt: ClaimedAttempt) -> int:
        """Return how many slots the attempt's team may take at once for its target type. Reserved ones go singly."""
        team, kind = attempt.team, attempt.kind
        room = _room(self._total, self._used, self._held.get(team, 0), attempt.weight)
        if (limit := self._limits.get(kind)) is None:
            return room
        return min(room, _room(limit, self.used_by_kind.get(kind, 0), self.held_by(team, kind), attempt.weight))

    def held_in(self, flow: FlowKey) -> int:
        return self._held.get(flow, 0)

    def is_crowded_out(self, flow: FlowKey) -> bool:
        """Return whether the flow has no slot, and the calls to its destination belong to only a few others."""
        return flow not in self._held and self._flows_at.get(flow[2], 0) < WINDOW_INITIAL

    def held_by(self, team: str, kind: str) -> int:
        """Count the team's slots; only those of this kind if the kind has its own limit."""
        return self._held.get((team, kind) if kind in self._limits else team, 0)


def _room(capacity: int, used: int, held: int, weight: int) -> int:
    unreserved = capacity - used - headroom(capacity)
    return unreserved if unreserved > 0 else admits(capacity, used, held, weight)


@dataclass(slots=True, eq=False)
class _Destination:
    limit: ConcurrencyLimit = field(default_factory=ConcurrencyLimit)
    waiting: int = 0
    blocked: OrderedDict[_Flow, None] = field(default_factory=OrderedDict)
    """The flows that found no room, in order of turn."""


@dataclass(slots=True, eq=False)
class _Flow:
    """One team's waiting attempts for one target type and destination. It is either ready or blocked."""

    key: FlowKey
    destination: _Destination | None
    queue: StartQueue[ClaimedAttempt] = field(default_factory=StartQueue)
    rank: Rank | None = None
    number: int = -1
    """The rank and number of its current entry in a heap of ready flows. Its other entries are obsolete."""
    is_new: bool = True
    extra_turns: int = 0


@dataclass(slots=True)
class _Team:
    turn: int
    """Sequence number at which the team arrived or was last served."""
    ready: dict[str, list[tuple[Rank, int, _Flow]]] = field(default_factory=dict)
    """A heap for each target type."""


class Backlog:
    """Fair queue of due attempts. Bounded by the session's `slots` and `ahead` limits."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._flows: dict[FlowKey, _Flow] = {}
        self._teams: dict[str, _Team] = {}
        """The teams that have ready flows."""
        self._destinations: OrderedDict[str, _Destination] = OrderedDict()
        self._limited: dict[_Destination, None] = {}
        """The destinations whose waiting attempts have exceeded their room."""
        self._sequence = count()
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[ClaimedAttempt]:
        """Yield all waiting attempts, in no particular order."""
        return (attempt for flow in self._flows.values() for _, attempt in flow.queue)

    def without_slot(self) -> Iterator[ClaimedAttempt]:
        """Yield the attempts that do not wait for their destination."""
        return (attempt for flow in self._flows.values() if flow.rank is not None for _, attempt in flow.queue)

    def is_small(self, destination: str | None) -> bool:
        """Return whether a destination has turned out to take only a few calls at a time."""
        known = self._destinations.get(destination or "")
        return known is not None and known.limit.is_small

    def push(self, attempt: ClaimedAttempt) -> None:
        key = attempt.flow
        rank, flow = rank_of(attempt.claim, attempt.arrived_due), self._flows.get(key)
        if flow is None:
            flow = self._flows[key] = _Flow(key, None if key[2] is None else self._destination(key[2]))
        flow.queue.push(rank, attempt)
        self._length += 1
        if flow.destination is not None:
            flow.destination.waiting += 1
            attempt.limit = flow.destination.limit
        if flow.queue.size == 1 or (flow.rank is not None and rank < flow.rank):
            self._make_ready(flow)

    def extend_turn(self, attempt: ClaimedAttempt) -> None:
        """Offer the place of an answered call to its own flow, which has a connection now."""
        flow = self._flows.get(attempt.flow)
        if flow is not None and flow.destination is not None and flow.rank is None:
            flow.extra_turns = (flow.extra_turns + 1) % TURN_CALLS
            flow.destination.blocked.move_to_end(flow, last=not flow.extra_turns)

    def batches(self, total: int, now_s: float, wall_s: float) -> Iterator[list[ClaimedAttempt]]:
        """Remove and yield up to `total` attempts that may start, in batches of one team, target type and destination.

        The caller counts each batch in the slots and in its `limit` before it asks for the next.
        """
        self._unblock(now_s, wall_s)
        turns = [(self._load(name), team.turn, name) for name, team in self._teams.items()]
        heapq.heapify(turns)
        while turns and total > 0:
            name = heapq.heappop(turns)[2]
            if watchdog.pause_s(name) or (found := self._first_flow(name)) is None:
                continue
            flow, slots = found
            # Flows that compete for something get equal parts of it.
            share = (len(turns) + 1) * sum(map(len, self._teams[name].ready.values()))
            if room := min(total, slots, self._room(flow, now_s, wall_s)):
                batch = flow.queue.pop_first(max(room // share, 1))
                total, flow.is_new, self._teams[name].turn = total - len(batch), False, next(self._sequence)
                self._note_removed(flow, len(batch))
                yield batch
            else:
                assert flow.destination is not None
                flow.rank, flow.number, flow.destination.blocked[flow] = None, -1, None
            heapq.heappush(turns, (self._load(name), self._teams[name].turn, name))

    def remove(self, matches: Callable[[ClaimedAttempt], bool]) -> list[ClaimedAttempt]:
        """Remove and return the matching attempts."""
        taken: list[ClaimedAttempt] = []
        for flow in list(self._flows.values()):
            if removed := flow.queue.remove(matches):
                self._note_removed(flow, len(removed))
                taken += removed
        return taken

    def _destination(self, name: str) -> _Destination:
        destinations = self._destinations
        for old_name, old in list(islice(destinations.items(), 2 * (len(destinations) > DESTINATIONS_KEPT_MAX))):
            if old.waiting or old.limit.in_flight or old.limit.reserved:
                destinations.move_to_end(old_name)
            else:
                del destinations[old_name]
        return destinations.setdefault(name, destinations.pop(name) if name in destinations else _Destination())

    def _make_ready(self, flow: _Flow) -> None:
        name, kind, _ = flow.key
        flow.rank, flow.number = flow.queue.first_rank, next(self._sequence)
        team = self._teams.get(name) or self._teams.setdefault(name, _Team(flow.number))
        heapq.heappush(team.ready.setdefault(kind, []), (flow.rank, flow.number, flow))

    def _unblock(self, now_s: float, wall_s: float) -> None:
        for destination in self._limited:
            limit = destination.limit
            limit.note_backlog(now_s, wall_s)
            # Equal shares also give a place back to the team that has just freed it, and so has a connection.
            for flow in heapq.nsmallest(limit.room(now_s), destination.blocked, self._held_in):
                del destination.blocked[flow]
                self._make_ready(flow)

    def _held_in(self, flow: _Flow) -> int:
        return self._slots.held_in(flow.key)

    def _load(self, name: str) -> float:
        """Return the team's slots relative to its weight, and drop the obsolete entries before its first flows."""
        ready, loads = self._teams[name].ready, []
        for kind, heap in list(ready.items()):
            while heap and heap[0][1] != heap[0][2].number:
                heapq.heappop(heap)
            if heap:
                loads.append(self._slots.held_by(name, kind) / heap[0][2].queue.first().weight)
            else:
                del ready[kind]
        return min(loads, default=0)

    def _first_flow(self, name: str) -> tuple[_Flow, int] | None:
        """Return the team's first ready flow that has free slots, and their number."""
        if not (ready := self._teams[name].ready):
            del self._teams[name]
        for _, _, flow in sorted([heap[0] for heap in ready.values()]):
            if room := self._slots.room(flow.queue.first()):
                return flow, room
        return None

    def _room(self, flow: _Flow, now_s: float, wall_s: float) -> int:
        if (destination := flow.destination) is None:
            return flow.queue.size
        if destination not in self._limited and destination.waiting > destination.limit.room(now_s):
            self._limited[destination] = None
            destination.limit.note_backlog(now_s, wall_s)
        if (room := destination.limit.room(now_s)) > 0 or not flow.is_new:
            return max(room, 0)
        # A flow's first call does not wait for other teams' calls, which may be stuck.
        return int(self._slots.is_crowded_out(flow.key) or (bool(destination.blocked) and room > -WINDOW_INITIAL))

    def _note_removed(self, flow: _Flow, removed: int) -> None:
        self._length -= removed
        if not flow.queue.size:
            flow.number = -1
            del self._flows[flow.key]
        elif flow.rank is not None:
            self._make_ready(flow)
        if (destination := flow.destination) is not None:
            destination.waiting -= removed
            if not flow.queue.size:
                destination.blocked.pop(flow, None)
            if not destination.waiting and destination in self._limited:
                del self._limited[destination]
                destination.limit.end_backlog()
