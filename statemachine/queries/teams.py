"""What can be asked of the state about teams, lanes and slow targets; and how it is asked."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import Any

from statemachine.model.limits import RUNS_SCAN_MAX, TEAM_LENGTH_MAX
from statemachine.model.records import Run, Team
from statemachine.protocol.codec import decode_run, decode_target_score, decode_team
from statemachine.store.keys import LANE_END, UNMATCHED_START, need_of, split_waiting_key, team_prefix
from statemachine.store.tables import Tables
from statemachine.store.usage import TeamUse, read_use


class TeamQueries:
    """A part of Snapshot, whose docstring says how long it is good for."""

    def __init__(self, transaction: Any, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables

    def team(self, team: str) -> Team | None:
        """Return the team's settings, or None if it uses the defaults."""
        if not 1 <= len(team) <= TEAM_LENGTH_MAX:
            return None
        value = self._get(self._tables.teams, team.encode())
        return None if value is None else decode_team(value)

    def team_use(self, team: str) -> TeamUse:
        return read_use(self._transaction, self._tables, team[:TEAM_LENGTH_MAX] or " ")

    def team_names(self, after: str | None = None) -> Iterator[str]:
        """Yield, in order and starting after `after`, the teams that have settings, jobs or claims."""
        start = b"" if after is None else team_prefix(after[:TEAM_LENGTH_MAX])
        tables = (self._tables.teams, self._tables.team_use)
        last = None
        for key, _ in merge(*(self._scan_prefix(table, b"", start) for table in tables)):
            if key != last:
                yield key.decode()
            last = key

    def needs_waiting(self) -> Iterator[tuple[bytes, Run]]:
        """Yield each need that has waiting runs, with one of them. Runs that wait for a missing tag are left out."""
        cursor = self._transaction.cursor(db=self._tables.waiting)
        found = cursor.first()
        while found and (key := cursor.key()) < UNMATCHED_START:
            value = self._get(self._tables.runs, split_waiting_key(key)[3].encode())
            assert value is not None, "a waiting run must exist"
            yield need_of(key), decode_run(value)
            found = cursor.set_range(need_of(key) + LANE_END)

    def need_depth(self, need: bytes, limit: int) -> int:
        """Count the runs that wait with this need, up to the limit."""
        return sum(1 for _ in islice(self._scan_prefix(self._tables.waiting, need), limit))

    def unmatched_depth(self, limit: int) -> int:
        """Count the runs that wait for a tag that no node has, up to the limit."""
        return sum(1 for _ in islice(self._scan_prefix(self._tables.waiting, b"", UNMATCHED_START), limit))

    def slow_targets(self) -> list[str]:
        """Return the names of slow targets, once per team, among the first RUNS_SCAN_MAX scores."""
        rows = islice(self._scan_prefix(self._tables.targets, b""), RUNS_SCAN_MAX)
        scores = [decode_target_score(value) for _, value in rows]
        return sorted(score.target for score in scores if score.slow)

    # --- how

    def _get(self, table: Any, key: bytes) -> bytes | None:
        value: bytes | None = self._transaction.get(key, db=table)
        return value

    def _scan_prefix(self, table: Any, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows whose keys start with `prefix`, in order, from the key `start`."""
        cursor = self._transaction.cursor(db=table)
        if cursor.set_range(max(prefix, start)):
            for entry in cursor:
                if not entry[0].startswith(prefix):
                    return
                yield entry
