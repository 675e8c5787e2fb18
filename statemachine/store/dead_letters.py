"""List dead runs from the per-team index."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge

from statemachine.model.limits import TEAM_LENGTH_MAX
from statemachine.store.checksums import Transaction
from statemachine.store.keys import AFTER_SEPARATOR, SEPARATOR, team_prefix
from statemachine.store.tables import Tables


def dead_run_ids(transaction: Transaction, tables: Tables, team: str | None, before_id: str) -> Iterator[str]:
    """Yield dead run ids below `before_id`, newest first, optionally of one team."""
    if team is not None and len(team) > TEAM_LENGTH_MAX:
        return iter(())
    teams = _teams(transaction, tables) if team is None else [team]
    return merge(*(_of_team(transaction, tables, name, before_id.encode()) for name in teams), reverse=True)


def _teams(transaction: Transaction, tables: Tables) -> list[str]:
    """Return the teams that have dead runs, with one seek per team."""
    teams: list[str] = []
    cursor = transaction.cursor(db=tables.dead_runs)
    found = cursor.first()
    while found:
        teams.append(cursor.key().split(SEPARATOR, 1)[0].decode())
        found = cursor.set_range(teams[-1].encode() + AFTER_SEPARATOR)
    return teams


def _of_team(transaction: Transaction, tables: Tables, team: str, end: bytes) -> Iterator[str]:
    prefix = team_prefix(team)
    for key, _ in transaction.rows_before(prefix, prefix + end, db=tables.dead_runs):
        yield key[len(prefix) :].decode()
