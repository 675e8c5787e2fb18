"""The numbers of jobs by health, for each team and for all teams together."""

from collections.abc import Mapping
from struct import Struct

from statemachine.model.health import HEALTHS, Health
from statemachine.store.checksums import Transaction
from statemachine.store.keys import team_prefix
from statemachine.store.tables import Tables

COUNTED_HEALTHS = tuple(health for health in HEALTHS if health != "new")
"""The jobs that are not counted are new."""

_COUNTS = Struct(f">{len(COUNTED_HEALTHS)}Q")


def read_health_counts(transaction: Transaction, tables: Tables, team: str | None) -> dict[Health, int]:
    """Return the numbers of indexed jobs in COUNTED_HEALTHS, of one team or of all."""
    value = transaction.get(team_prefix(team or ""), bytes(_COUNTS.size), db=tables.health_counts)
    return dict(zip(COUNTED_HEALTHS, _COUNTS.unpack(value), strict=True))


class HealthCounts:
    """The counts that an apply changes. Each row is written once, however many jobs are paused or deleted."""

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self._changed: dict[str, dict[Health, int]] = {}

    def add(self, changes: Mapping[tuple[str, Health], int]) -> None:
        """Change the counts by team and health. The team "" stands for all."""
        for (team, health), change in changes.items():
            if team not in self._changed:
                self._changed[team] = read_health_counts(self._transaction, self._tables, team)
            counts = self._changed[team]
            if health in counts:  # A wrong count must not make a job impossible to delete.
                counts[health] = max(counts[health] + change, 0)

    def flush(self) -> None:
        table = self._tables.health_counts
        for team, counts in self._changed.items():
            if any(counts.values()):
                self._transaction.put(team_prefix(team), _COUNTS.pack(*counts.values()), db=table)
            else:
                self._transaction.delete(team_prefix(team), db=table)
