"""The node's slots, and its queue of due claims that wait for one.

Claims made ahead of time can far outnumber the slots, so the node repeats the dispatcher's order: the team with the
fewest slots relative to its weight first; within a team by priority, then by release time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from itertools import count

from executor.registry import REGISTRY
from node.worker.assignment import ClaimedAttempt
from node.worker.timers import Rank, StartQueue, rank_of
from statemachine.model.fair_share import admits, headroom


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
        self._held: dict[str | tuple[str, str], int] = {}
        """Occupied slots by team, and by (team, target type with a limit)."""

    def count(self, attempt: ClaimedAttempt, change: int) -> None:
        """Occupy (+1) or release (-1) a slot."""
        team, kind, held = attempt.team, attempt.kind, self._held
        self._used += change
        self.used_by_kind[kind] = self.used_by_kind.get(kind, 0) + change
        for key in (team, (team, kind)) if kind in self._limits else (team,):
            if count := held.get(key, 0) + change:
                held[key] = count
            else:
                del held[key]

    def team_max(self, kind: str) -> int:
        """Return the slots that one team can occupy with this kind."""
        limit = min(self._limits.get(kind, self._total), self._total)
        return limit - headroom(limit)

    def has_free(self, kind: str) -> bool:
        """Return whether a slot for this kind is free, reserved or not."""
        return self._used < self._total and self.used_by_kind.get(kind, 0) < self._limits.get(kind, self._total)

    def admit(self, attempt: ClaimedAttempt) -> bool:
        """Return whether the attempt's team may take another slot for its target type."""
        team, kind = attempt.team, attempt.kind
        if not admits(self._total, self._used, self._held.get(team, 0), attempt.weight):
            return False
        limit = self._limits.get(kind)
        return limit is None or admits(limit, self.used_by_kind.get(kind, 0), self.held_by(team, kind), attempt.weight)

    def held_by(self, team: str, kind: str) -> int:
        """Count the team's slots; only those of this kind if the kind has its own limit."""
        return self._held.get((team, kind) if kind in self._limits else team, 0)


class Backlog:
    """Fair queue of attempts waiting for a slot. Bounded by the session's `slots` and `ahead` limits."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._queues: dict[str, OrderedDict[str, StartQueue[ClaimedAttempt]]] = {}
        """Waiting attempts by target type, then by team in round-robin order."""
        self._turns: dict[str, int] = {}
        """Sequence number at which each waiting team arrived or was last served."""
        self._sequence = count()
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[ClaimedAttempt]:
        """Yield all waiting attempts, in no particular order."""
        return (attempt for teams in self._queues.values() for queue in teams.values() for _, attempt in queue)

    def teams_with(self, count: int) -> set[str]:
        """Return the teams with at least `count` waiting attempts of one target type."""
        if self._length < count:
            return set()
        return {team for teams in self._queues.values() for team, queue in teams.items() if queue.size >= count}

    def push(self, attempt: ClaimedAttempt) -> None:
        team = attempt.team
        if attempt.kind not in self._queues:
            self._queues[attempt.kind] = OrderedDict()
        teams = self._queues[attempt.kind]
        if team not in teams:
            teams[team] = StartQueue()
            self._turns.setdefault(team, next(self._sequence))
        teams[team].push(rank_of(attempt.claim, attempt.arrived_due), attempt)
        self._length += 1

    def pop(self) -> ClaimedAttempt | None:
        """Remove and return the next attempt that the slots admit, or None. The caller occupies the slot."""
        team = next(iter(self._turns)) if len(self._turns) == 1 else min(self._candidates(), default=("",))[-1]
        best = None
        for teams in self._queues.values():
            queue = teams.get(team)
            if queue and self._slots.admit(queue.first()) and (best is None or _order(queue) < _order(best)):
                best = queue
        if best is None:
            return None
        attempt = best.pop()
        self._length -= 1
        self._turns[team] = next(self._sequence)
        self._queues[attempt.kind].move_to_end(team)
        if not best.size:
            self._drop_if_empty(attempt.kind, team)
        return attempt

    def remove(self, matches: Callable[[ClaimedAttempt], bool]) -> list[ClaimedAttempt]:
        """Remove and return the matching attempts."""
        taken = [attempt for attempt in self if matches(attempt)]
        for kind, team in {(attempt.kind, attempt.team) for attempt in taken}:
            kept = StartQueue[ClaimedAttempt]()
            for rank, attempt in self._queues[kind][team]:
                if not matches(attempt):
                    kept.push(rank, attempt)
            self._queues[kind][team] = kept
            self._drop_if_empty(kind, team)
        self._length -= len(taken)
        return taken

    def _candidates(self) -> Iterator[tuple[float, int, str]]:
        """Yield (slots held / weight, turn, team) for the teams that may start an attempt.

        A team that holds no slot has the lowest possible load, so the search of each target type stops there.
        """
        slots = self._slots
        for kind in filter(slots.has_free, self._queues):
            for team, queue in self._queues[kind].items():
                if slots.admit(queue.first()):
                    held = slots.held_by(team, kind)
                    yield held / queue.first().weight, self._turns[team], team
                    if not held:
                        break

    def _drop_if_empty(self, kind: str, team: str) -> None:
        if not self._queues[kind][team].size:
            del self._queues[kind][team]
            if not any(team in teams for teams in self._queues.values()):
                del self._turns[team]


def _order(queue: StartQueue[ClaimedAttempt]) -> tuple[Rank, str]:
    return queue.first_rank, queue.first().claim.run_id
