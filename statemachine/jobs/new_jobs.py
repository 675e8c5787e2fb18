"""Check and index the jobs that one command creates.

A batch visits each table once, in key order, instead of searching it again for every job.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from statemachine.jobs.indexes import index_jobs, job_id_by_name, team_name_key
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, FIRE_AHEAD_MAX_MS
from statemachine.model.records import Job
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import prefixes_in
from statemachine.store.schedule_cursor import last_version, notify_bucket_owner, set_first_ticks

SCANNED_AHEAD_MAX_MS = FIRE_AHEAD_MAX_MS + CLOCK_SKEW_MAX_MS
"""No bucket owner has scanned the `due` index further ahead than this, so a later tick needs no event."""


class NewJobs:
    """The new jobs of one command. `candidates` are the valid jobs that it may add. Call `finish` at the end."""

    def __init__(self, ctx: ApplyContext, candidates: Sequence[Job]) -> None:
        self._ctx = ctx
        self._added: list[Job] = []
        self._added_names: set[tuple[str, str]] = set()
        tables, ids = ctx.tables, [job.job_id.encode() for job in candidates]
        self._suspect_ids = self._prefixes_in(tables.jobs, ids) | self._prefixes_in(tables.job_archive, ids)
        """The ids that may be in use. All others are certainly free."""
        names = [team_name_key(job.team, job.name) for job in candidates]
        self._may_have_taken_names = bool(self._prefixes_in(tables.team_names, names))

    def is_id_taken(self, job_id: str) -> bool:
        """Return whether a live or deleted job has this id."""
        ctx = self._ctx
        return job_id.encode() in self._suspect_ids and (
            ctx.job(job_id) is not None or last_version(ctx.transaction, ctx.tables, job_id) is not None
        )

    def is_name_taken(self, job: Job) -> bool:
        ctx = self._ctx
        return (job.team, job.name) in self._added_names or (
            self._may_have_taken_names and job_id_by_name(ctx.transaction, ctx.tables, job.team, job.name) is not None
        )

    def add(self, job: Job) -> None:
        self._ctx.put_job(job)
        self._ctx.freed.discard(job.job_id)  # A new job has no parked runs to look for.
        self._added.append(job)
        self._added_names.add((job.team, job.name))
        self._suspect_ids.add(job.job_id.encode())

    def finish(self) -> None:
        """Count, index and schedule the added jobs."""
        if self._added:
            self._ctx.count("jobs", len(self._added))
            index_jobs(self._ctx, self._added)
            set_first_ticks(self._ctx, self._added)
            self._notify_owners()

    def _notify_owners(self) -> None:
        """Tell each bucket owner the earliest first tick of its new jobs. It scans for the others from there."""
        ctx = self._ctx
        until_ms = ctx.now_ms + SCANNED_AHEAD_MAX_MS
        ticks = [(ms, job.job_id) for job in self._added if (ms := job.first_due_ms) is not None and ms <= until_ms]
        earliest = {ctx.owner_of(job_id): (job_id, due_ms) for due_ms, job_id in sorted(ticks, reverse=True)}
        for job_id, due_ms in earliest.values():
            notify_bucket_owner(ctx, job_id, due_ms)

    def _prefixes_in(self, table: Any, prefixes: Iterable[bytes]) -> set[bytes]:
        return prefixes_in(self._ctx.transaction.cursor(db=table), prefixes)
