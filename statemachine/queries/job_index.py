"""Read the indexes that list jobs."""

from collections.abc import Iterator
from typing import Any

from statemachine.jobs.indexes import decode_indexed_fields, job_id_by_name
from statemachine.model.limits import JOB_ID_LENGTH_MAX
from statemachine.model.records import FINAL_STATES, RunState
from statemachine.queries.job_filters import JobFilters
from statemachine.queries.run_index import RunIndex
from statemachine.store.keys import (
    KEY_BYTES_MAX,
    SEPARATOR,
    U64,
    bounded_team,
    due_key,
    job_id_of,
    name_key,
    pair_prefix,
    team_prefix,
)
from statemachine.store.shelves import encoded_job, live_ids_from

NameEntry = tuple[bytes, str]
"""A position in name order, and the id of the job there. Positions start with `name_key`."""

_AFTER_ALL = b"\xff" * (KEY_BYTES_MAX + 1)


class JobIndex(JobFilters):
    """The ids of live jobs in the order of an index. A `team` of None means all teams."""

    def by_id(self, team: str | None, after_id: str | None = None) -> Iterator[str]:
        if team is None:
            start = (after_id or "")[:JOB_ID_LENGTH_MAX].encode() + SEPARATOR
            return map(bytes.decode, live_ids_from(self._transaction, self._tables, start))
        return self._ids(self._tables.team_jobs, team_prefix(bounded_team(team)), after_id)

    def by_source(self, source: str, after_id: str | None = None) -> Iterator[str]:
        return self._ids(self._tables.source_jobs, pair_prefix(source), after_id)

    def by_calendar(self, calendar: str, after_id: str | None = None) -> Iterator[str]:
        return self._ids(self._tables.calendar_jobs, calendar.encode() + SEPARATOR, after_id)

    def paused(self, after_id: str | None = None) -> Iterator[str]:
        return self._ids(self._tables.paused_jobs, b"", after_id)

    def paused_count(self) -> int:
        return self._transaction.count(self._tables.paused_jobs)

    def pause_ends(self, after: tuple[int, str] = (0, "")) -> Iterator[tuple[int, str, str]]:
        """Yield (`paused_until_ms`, job id, team) for the timed pauses, in order, starting after `after`."""
        start = U64.pack(after[0]) + after[1].encode() + b"\0"
        for key, team in self._transaction.rows(b"", start, db=self._tables.pause_ends):
            yield U64.unpack_from(key)[0], key[U64.size :].decode(), team.decode()

    def maybe_unfinished(self) -> Iterator[str]:
        """Yield the id of every unfinished job, in no order, with repeats and with some other jobs.

        Such a job has a next tick, is paused or quarantined, or has a run that has not ended.
        """
        id_offset = len(due_key(0, 0, ""))
        yield from (key[id_offset:].decode() for key, _ in self._rows(self._tables.due, b""))
        yield from self.paused()
        yield from self._ids(self._tables.quarantine, b"", None)
        run_ids = RunIndex(self._transaction, self._tables).unfinished(set(RunState) - FINAL_STATES)
        yield from map(job_id_of, filter(None, run_ids))

    def unfinished_count(self) -> int:
        """Return the approximate number of jobs that have a tick left, in constant time."""
        return self._transaction.count(self._tables.due) + self.paused_count()

    def is_live(self, team: str | None, job_id: str) -> bool:
        """Return whether the job exists and is the team's."""
        if team is None:
            return encoded_job(self._transaction, self._tables, job_id) is not None
        key = team_prefix(bounded_team(team)) + job_id.encode()
        return self._transaction.get(key, db=self._tables.team_jobs) is not None

    def named(self, team: str | None, name: str) -> list[str]:
        """Return the sorted ids of the jobs with exactly this name."""
        if team is not None:
            job_id = job_id_by_name(self._transaction, self._tables, bounded_team(team), name)
            return [] if job_id is None else [job_id.decode()]
        return sorted(job_id.decode() for _, job_id in self._rows(self._tables.names, name_key(name)))

    def by_name(
        self, team: str | None, prefix: bytes = b"", after: bytes | None = None, *, descending: bool = False
    ) -> Iterator[NameEntry]:
        """Yield the entries whose position starts with `prefix`, from the one that follows `after`."""
        table, scope = (
            (self._tables.names, b"") if team is None else (self._tables.team_names, team_prefix(bounded_team(team)))
        )
        if descending:
            rows = self._rows_before(table, scope + prefix, _AFTER_ALL if after is None else scope + after)
        else:
            rows = self._rows(table, scope + prefix, b"" if after is None else scope + after + SEPARATOR)
        for key, job_id in rows:
            yield key[len(scope) :], job_id.decode()

    def name_entry(self, team: str | None, job_id: str) -> NameEntry | None:
        """Compute a live job's entry in `by_name(team)`, without using the index. None if it is another team's."""
        job = decode_indexed_fields(encoded_job(self._transaction, self._tables, job_id))
        if team not in (None, job.team):
            return None
        return name_key(job.name) + (job.team.encode() if team is None else b""), job_id

    def _ids(self, table: Any, prefix: bytes, after_id: str | None) -> Iterator[str]:
        start = prefix + (after_id or "")[:JOB_ID_LENGTH_MAX].encode() + SEPARATOR
        return (key[len(prefix) :].decode() for key, _ in self._rows(table, prefix, start))

    def _rows(self, table: Any, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._transaction.rows(prefix[:KEY_BYTES_MAX], start[:KEY_BYTES_MAX], db=table)

    def _rows_before(self, table: Any, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        yield from self._transaction.rows_before(prefix, min(prefix + _AFTER_ALL, end)[:KEY_BYTES_MAX], db=table)
