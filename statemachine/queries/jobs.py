"""What can be asked of the state about jobs in lists: the part of a snapshot that goes through many of them."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import msgspec

from statemachine.model.limits import JOB_ID_LENGTH_MAX, TEAM_LENGTH_MAX
from statemachine.model.records import Job
from statemachine.protocol.codec import decode_job, decoder_of
from statemachine.queries.teams import TeamQueries
from statemachine.store.keys import SEPARATOR, pair_key, pair_prefix, split_waiting_key, team_prefix


class NamedJob(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The leading fields of a Job: enough for sorting, at a tenth of the decoding cost."""

    job_id: str
    name: str
    team: str


_decode_named = decoder_of(NamedJob)


class JobQueries(TeamQueries):
    """Of one transaction, as all of a snapshot."""

    def jobs(
        self, team: str | None = None, name: str | None = None, after_id: str | None = None, limit: int | None = 50
    ) -> list[Job]:
        """Return live jobs in order of id, starting after `after_id`, optionally filtered by team and exact name."""
        return list(islice(self.jobs_after(team, name, after_id), limit))

    def jobs_after(
        self, team: str | None = None, name: str | None = None, after_id: str | None = None
    ) -> Iterator[Job]:
        """Yield the same jobs as `jobs`, without a limit."""
        if team is not None and len(team) > TEAM_LENGTH_MAX:
            return
        after = (after_id or "")[:JOB_ID_LENGTH_MAX]
        job_ids = self._job_ids(team, after) if name is None else self._named_ids(team, name, after)
        for job_id in job_ids:
            yield decode_job(self._job_bytes(job_id))

    def quarantined_jobs(self, after_id: str | None = None) -> Iterator[Job]:
        """Yield the live quarantined jobs in order of id, starting after `after_id`."""
        start = (after_id or "")[:JOB_ID_LENGTH_MAX].encode() + SEPARATOR
        for key, _ in self._scan_prefix(self._tables.quarantine, b"", start):
            value = self._transaction.get(key, db=self._tables.jobs)
            if value is not None:
                yield decode_job(value)

    def named_jobs(self, team: str | None = None) -> Iterator[NamedJob]:
        """Yield the id and name of each live job, optionally of one team, in order of id."""
        if team is not None and len(team) > TEAM_LENGTH_MAX:
            return
        for job_id in self._job_ids(team, ""):
            yield _decode_named(self._job_bytes(job_id))

    def waiting_run_ids(self) -> Iterator[str]:
        """Yield the ids of the runs in the ready queue, in key order."""
        for key, _ in self._scan_prefix(self._tables.waiting, b""):
            yield split_waiting_key(key)[3]

    def _job_bytes(self, job_id: str) -> bytes:
        value: bytes | None = self._transaction.get(job_id.encode(), db=self._tables.jobs)
        assert value is not None, "a listed job must exist"
        return value

    def _job_ids(self, team: str | None, after_id: str) -> Iterator[str]:
        table = self._tables.jobs if team is None else self._tables.team_jobs
        prefix = b"" if team is None else team_prefix(team)
        for key, _ in self._scan_prefix(table, prefix, prefix + after_id.encode() + SEPARATOR):
            yield key[len(prefix) :].decode()

    def _named_ids(self, team: str | None, name: str, after_id: str) -> list[str]:
        prefix = pair_prefix(name) if team is None else pair_key(name, team)
        found = [value.decode() for _, value in self._scan_prefix(self._tables.job_names, prefix)]
        return sorted(job_id for job_id in found if job_id > after_id)
