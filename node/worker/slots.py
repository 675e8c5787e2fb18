"""Count a node's occupied slots by team and target type, and keep some free for teams that use few."""

from __future__ import annotations

from collections.abc import Mapping

from executor.registry import REGISTRY
from node.worker.assignment import ClaimedAttempt
from statemachine.model.fair_share import admits


class Slots:
    """Slot accounting for `total` slots. `by_kind` sets lower limits for some target types."""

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
