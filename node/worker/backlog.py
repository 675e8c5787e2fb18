"""The node's queue of due claims that wait for a slot.

Claims made ahead of time can far outnumber the slots, so the node repeats the dispatcher's order: the team with the
fewest slots relative to its weight first; within a team by priority, then by release time.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Callable, Iterator
from itertools import count

from node.worker.assignment import ClaimedAttempt
from node.worker.slots import Slots

Entry = tuple[int, int, str, int, ClaimedAttempt]


class Backlog:
    """Fair queue of attempts waiting for a slot. Bounded by the session's `slots` and `ahead` limits."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._heaps: dict[str, OrderedDict[str, list[Entry]]] = {}
        """Waiting attempts by target type, then by team in round-robin order."""
        self._turns: dict[str, int] = {}
        """Sequence number at which each waiting team arrived or was last served."""
        self._sequence = count()
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[ClaimedAttempt]:
        """Yield all waiting attempts, in no particular order."""
        return (entry[-1] for teams in self._heaps.values() for heap in teams.values() for entry in heap)

    def teams_with(self, count: int) -> set[str]:
        """Return the teams with at least `count` waiting attempts of one target type."""
        if self._length < count:
            return set()
        return {team for teams in self._heaps.values() for team, heap in teams.items() if len(heap) >= count}

    def push(self, attempt: ClaimedAttempt) -> None:
        claim, team = attempt.claim, attempt.team
        if attempt.kind not in self._heaps:
            self._heaps[attempt.kind] = OrderedDict()
        heap = self._heaps[attempt.kind].setdefault(team, [])
        heapq.heappush(heap, (-claim.priority, claim.release_ms, claim.run_id, claim.token, attempt))
        self._turns.setdefault(team, next(self._sequence))
        self._length += 1

    def pop(self) -> ClaimedAttempt | None:
        """Remove and return the next attempt that the slots admit, or None. The caller occupies the slot."""
        team = next(iter(self._turns)) if len(self._turns) == 1 else min(self._candidates(), default=("",))[-1]
        best = None
        for teams in self._heaps.values():
            heap = teams.get(team)
            if heap and self._slots.admit(heap[0][-1]) and (best is None or heap[0] < best[0]):
                best = heap
        if best is None:
            return None
        attempt = heapq.heappop(best)[-1]
        self._length -= 1
        self._turns[team] = next(self._sequence)
        self._heaps[attempt.kind].move_to_end(team)
        if not best:
            self._drop_if_empty(attempt.kind, team)
        return attempt

    def remove(self, matches: Callable[[ClaimedAttempt], bool]) -> list[ClaimedAttempt]:
        """Remove and return the matching attempts."""
        taken = [attempt for attempt in self if matches(attempt)]
        for kind, team in {(attempt.kind, attempt.team) for attempt in taken}:
            heap = self._heaps[kind][team]
            heap[:] = [entry for entry in heap if not matches(entry[-1])]
            heapq.heapify(heap)
            self._drop_if_empty(kind, team)
        self._length -= len(taken)
        return taken

    def _candidates(self) -> Iterator[tuple[float, int, str]]:
        """Yield (slots held / weight, turn, team) for the teams that may start an attempt.

        A team that holds no slot has the lowest possible load, so the search of each target type stops there.
        """
        slots = self._slots
        for kind in filter(slots.has_free, self._heaps):
            for team, heap in self._heaps[kind].items():
                if slots.admit(heap[0][-1]):
                    held = slots.held_by(team, kind)
                    yield held / heap[0][-1].weight, self._turns[team], team
                    if not held:
                        break

    def _drop_if_empty(self, kind: str, team: str) -> None:
        if not self._heaps[kind][team]:
            del self._heaps[kind][team]
            if not any(team in teams for teams in self._heaps.values()):
                del self._turns[team]
