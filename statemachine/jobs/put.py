"""Check a job that is put, and create it. update.py replaces an existing one."""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Any

import msgspec

from statemachine.access.grants import GrantKey, grant_key, missing_grant
from statemachine.access.idempotency import find_idempotency_entry, store_idempotency_entries
from statemachine.jobs.calendars import add_calendar_refs, unknown_calendar
from statemachine.jobs.completed import completion_key
from statemachine.jobs.fire import advance
from statemachine.jobs.groups import has_unknown_group
from statemachine.jobs.indexes import index_jobs, job_id_by_name, team_name_key
from statemachine.jobs.update import update_job, update_rejection
from statemachine.jobs.validation import job_error
from statemachine.jobs.versions import repeated_reply, replay_idempotent
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, FIRE_AHEAD_MAX_MS
from statemachine.model.records import (
    IdempotencyEntry,
    Job,
)
from statemachine.protocol.commands import CreateJobs, CreateJobsReply, FireItem, FireRun, JobReply, PutJob
from statemachine.runs.finished_queue import maybe_request_completion_check
from statemachine.runs.max_runs import start_budget
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import prefixes_in
from statemachine.store.schedule_cursor import (
    last_version,
    notify_bucket_owner,
    set_first_ticks,
)
from statemachine.store.shelves import first_shelf
from statemachine.successes import start_mark

SCANNED_AHEAD_MAX_MS = FIRE_AHEAD_MAX_MS + CLOCK_SKEW_MAX_MS
"""A later tick needs no event: only bursts are read further ahead, and those are read again every few seconds."""


def put_job(ctx: ApplyContext, command: PutJob) -> JobReply:
    """Create or replace a job."""
    if not command.expected_version:
        return _NewJobs(ctx).create((command,))[0]
    return (
        _malformed(command)
        or replay_idempotent(ctx, command.job.team, command)
        or _rejection(ctx, command, set())
        or update_rejection(ctx, command)
        or update_job(ctx, command)
    )


def put_rejection(ctx: ApplyContext, command: PutJob, added: int) -> JobReply | None:
    """Return why `put_job` would fail once the team has `added` more jobs, or None. A new job's id is not checked."""
    if rejection := _malformed(command) or _rejection(ctx, command, set()):
        return rejection
    if command.expected_version:
        return update_rejection(ctx, command)
    job, team = command.job, ctx.team_record(command.job.team)
    if job_id_by_name(ctx.transaction, ctx.tables, job.team, job.name) is not None:
        return JobReply(code="name_taken")
    is_full = team is not None and team.max_jobs is not None and ctx.usage[job.team].jobs + added >= team.max_jobs
    return JobReply(code="jobs_limit") if is_full else None


def create_jobs(ctx: ApplyContext, command: CreateJobs) -> CreateJobsReply:
    """Create each job independently of the others."""
    if any(map(attrgetter("expected_version"), command.creates)):
        return CreateJobsReply(code="malformed", detail="expected_version must be 0", replies=())
    ctx.items += len(command.creates)
    return CreateJobsReply(replies=tuple(_NewJobs(ctx).create(command.creates)))


def _malformed(command: PutJob) -> JobReply | None:
    error = job_error(command.job)
    if error is None and command.job.version != command.expected_version + 1:
        error = "job.version must be expected_version + 1"
    return None if error is None else JobReply(code="malformed", detail=error)


def _rejection(ctx: ApplyContext, command: PutJob, granted: set[GrantKey]) -> JobReply | None:
    """Return the reply that rejects a create and an update alike, or None. `granted` caches the grants found."""
    job = command.job
    if (grant := grant_key(job)) not in granted:
        if denial := missing_grant(ctx.transaction, ctx.tables, job):
            return JobReply(code="target_not_granted", detail=denial)
        granted.add(grant)
    if job.exclude_calendars and (unknown := unknown_calendar(ctx.transaction, ctx.tables, job)):
        return JobReply(code="unknown_calendar", detail=unknown)
    if job.group is not None and has_unknown_group(ctx.transaction, ctx.tables, job):
        return JobReply(code="unknown_group", detail=job.group)
    if ctx.is_clock_skewed(command.now_ms):
        # The proposer's skewed clock computed the first tick, so earlier ticks could be lost.
        return JobReply(code="clock_off")
    return None


def _due_tick(ctx: ApplyContext, job: Job) -> FireItem | None:
    """Return the item that fires a new one-off whose time has come, which saves it a second entry in the log.

    Return None if the ticker has to fire it: only a node evaluates jitter, calendars and the misfire policy.
    """
    due_ms = job.run_at_ms
    if due_ms is None or due_ms != job.first_due_ms or ctx.version < 8:
        return None
    is_punctual = 0 <= ctx.now_ms - due_ms <= job.misfire_grace_s * 1000
    has_time_rules = job.jitter_s or job.exclude_calendars or job.moves
    if has_time_rules or not is_punctual or ctx.scheduling.pause is not None:
        return None
    run = FireRun(due_ms=due_ms, release_ms=due_ms)
    return FireItem(job_id=job.job_id, expected_ms=due_ms, version=job.version, epoch=0, runs=(run,), next_ms=None)


class _NewJobs:
    """The creates of one command. It visits each table once, instead of searching it again for every job."""

    def __init__(self, ctx: ApplyContext) -> None:
        self._ctx = ctx
        self._granted: set[GrantKey] = set()
        self._suspect_ids: set[bytes] = set()
        """The ids that may be in use. All others are certainly free."""
        self._taken_names: set[bytes] = set()
        """The keys of `team_names` that are in use."""
        self._keys: dict[tuple[str, str], IdempotencyEntry] = {}
        self._added: list[Job] = []
        self._shelves: list[bytes | None] = []

    def create(self, creates: Sequence[PutJob]) -> list[JobReply]:
        """Return the reply to each create, as if they were applied one by one."""
        errors = list(map(_malformed, creates))
        valid = [create for create, error in zip(creates, errors, strict=True) if error is None]
        ids = [create.job.job_id.encode() for create in valid]
        names = [team_name_key(create.job.team, create.job.name) for create in valid]
        tables = self._ctx.tables
        self._suspect_ids = set()
        for table in (tables.jobs, tables.shelves, tables.job_archive):
            self._suspect_ids |= self._prefixes_in(table, ids)
        self._taken_names = self._prefixes_in(tables.team_names, names)
        results = map(self._create, valid, ids, names, strict=False)
        replies = [error or next(results) for error in errors]
        if self._added:
            self._store()
        return replies

    def _create(self, command: PutJob, job_id: bytes, name: bytes) -> JobReply:
        ctx, job, key = self._ctx, command.job, command.idempotency_key
        if key is not None and (entry := self._keys.get((job.team, key)) or find_idempotency_entry(ctx, job.team, key)):
            return repeated_reply(ctx, entry, command)
        if rejection := _rejection(ctx, command, self._granted):
            return rejection
        if job_id in self._suspect_ids:
            taken = ctx.job(job.job_id)
            if taken is not None or last_version(ctx.transaction, ctx.tables, job.job_id) is not None:
                version = None if taken is None else taken.version
                return JobReply(code="version_conflict", job_id=job.job_id, version=version)
        if name in self._taken_names:
            return JobReply(code="name_taken")
        if job.is_put_by_name and (entry := find_idempotency_entry(ctx, job.team, completion_key(job))):
            return JobReply(code="existing", job_id=entry.job_id)
        use, team = ctx.usage[job.team], ctx.team_record(job.team)
        if team is not None and team.max_jobs is not None and use.jobs >= team.max_jobs:
            return JobReply(code="jobs_limit", detail=f"team {job.team} has reached its limit of {team.max_jobs} jobs")
        use.jobs += 1
        job = msgspec.structs.replace(job, updated_by=ctx.caller)
        ctx.add_job(job)
        self._added.append(job)
        self._shelves.append(first_shelf(command))
        self._suspect_ids.add(job_id)
        self._taken_names.add(name)
        if command.runs_used and job.max_runs is not None:
            start_budget(ctx, job, command.runs_used)
        if command.previous_success_ms is not None and job.uses_previous_success:
            start_mark(ctx, job.job_id, command.previous_success_ms)
        if job.first_due_ms is None:
            maybe_request_completion_check(ctx, job)
        if job.exclude_calendars:
            add_calendar_refs(ctx, job)
        if key is not None:
            entry = IdempotencyEntry(digest=command.body_digest, job_id=job.job_id, created_ms=ctx.now_ms)
            self._keys[job.team, key] = entry
        return JobReply(job_id=job.job_id, version=job.version, next_ms=job.first_due_ms)

    def _store(self) -> None:
        """Store, count, index and schedule the added jobs."""
        ctx, jobs = self._ctx, self._added
        ctx.insert_jobs(jobs, self._shelves)
        ctx.count("jobs", len(jobs))
        index_jobs(ctx, jobs)
        if self._keys:
            store_idempotency_entries(ctx, self._keys)
        waiting = []
        for job in jobs:
            if item := _due_tick(ctx, job):
                advance(ctx, job, item)  # The tick never enters the `due` index, so no ticker can fire it again.
            else:
                waiting.append(job)
        set_first_ticks(ctx, waiting)
        self._notify_owners(waiting)

    def _notify_owners(self, jobs: Sequence[Job]) -> None:
        """Tell each bucket owner the earliest first tick of its new jobs. It scans for the others from there."""
        ctx = self._ctx
        until_ms = ctx.now_ms + SCANNED_AHEAD_MAX_MS
        ticks = [(ms, job.job_id) for job in jobs if (ms := job.first_due_ms) is not None and ms <= until_ms]
        earliest = {ctx.owner_of(job_id): (job_id, due_ms) for due_ms, job_id in sorted(ticks, reverse=True)}
        for job_id, due_ms in earliest.values():
            notify_bucket_owner(ctx, job_id, due_ms)

    def _prefixes_in(self, table: Any, prefixes: Iterable[bytes]) -> set[bytes]:
        return prefixes_in(self._ctx.transaction.cursor(db=table), prefixes)
