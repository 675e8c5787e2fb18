"""Create, update and delete jobs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Any

import msgspec

from statemachine.access.grants import GrantKey, grant_key, missing_grant
from statemachine.access.idempotency import completion_key, find_idempotency_entry, store_idempotency_entries
from statemachine.jobs.calendars import add_calendar_refs, remove_calendar_refs, unknown_calendar
from statemachine.jobs.completed import runs_used_before_deletion
from statemachine.jobs.groups import count_attempts_in_group, has_unknown_group
from statemachine.jobs.indexes import index_jobs, job_id_by_name, team_name_key, unindex_job
from statemachine.jobs.skips import record_moved_tick, revisits_skipped_range
from statemachine.jobs.validation import job_error
from statemachine.jobs.versions import archive, repeated_reply, replay_idempotent, store_idempotency_key
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, FIRE_AHEAD_MAX_MS
from statemachine.model.records import (
    PAUSE_FIELDS,
    IdempotencyEntry,
    Job,
    RunState,
    has_concurrency_limit,
    has_same_timeline,
    is_same_definition,
    is_same_for_runs,
)
from statemachine.protocol.codec import encode_all
from statemachine.protocol.commands import CreateJobs, CreateJobsReply, DeleteJob, JobReply, PutJob
from statemachine.protocol.events import JobDeleted, JobUpdated
from statemachine.recovery.quarantine import clear_quarantine
from statemachine.runs.finished_queue import maybe_request_completion_check
from statemachine.runs.max_runs import delete_budget, start_budget
from statemachine.runs.overlap import mark_active_runs
from statemachine.runs.release import retry_at_once, skip_timed_runs
from statemachine.runs.scopes import has_active_runs
from statemachine.runs.supersede import has_moved, supersede
from statemachine.runs.withdrawals import withdraw_for_edit
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.errors import best_effort
from statemachine.store.job_health import forget_health, index_health, read_health, read_stats
from statemachine.store.keys import prefixes_in, run_id_of
from statemachine.store.schedule_cursor import (
    clear_next_due,
    first_unrecorded,
    last_version,
    notify_bucket_owner,
    set_first_ticks,
    set_next_due,
)
from statemachine.store.tables import Tables
from statemachine.successes import forget_successes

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
        or _update_rejection(ctx, command)
        or _replace(ctx, command)
    )


def put_rejection(ctx: ApplyContext, command: PutJob, added: int) -> JobReply | None:
    """Return why `put_job` would fail once the team has `added` more jobs, or None. A new job's id is not checked."""
    if rejection := _malformed(command) or _rejection(ctx, command, set()):
        return rejection
    if command.expected_version:
        return _update_rejection(ctx, command)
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


def _hides_active_runs(transaction: Transaction, tables: Tables, before: Job, job: Job) -> bool:
    """Return whether new runs would not see the active ones, because overlap is checked per job or per node."""
    is_rescoped = before.all_nodes != job.all_nodes and has_concurrency_limit(job)
    return is_rescoped and has_active_runs(transaction, tables, job.job_id)


def delete_rejection(ctx: ApplyContext, command: DeleteJob) -> JobReply | None:
    """Return the reply with which `delete_job` would reject the command, or None."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    if command.expected_version not in (None, job.version):
        return JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
    return None


def delete_job(ctx: ApplyContext, command: DeleteJob) -> JobReply:
    """Delete a job. Its last version is archived for its run history."""
    if rejection := delete_rejection(ctx, command):
        return rejection
    job = ctx.job(command.job_id)
    assert job is not None
    remove_job(ctx, job, is_completed=False)
    if job.quarantine is None:
        skip_timed_runs(ctx, job)
    return JobReply(job_id=job.job_id, version=job.version)


def remove_job(ctx: ApplyContext, job: Job, *, is_completed: bool) -> None:
    """Delete a live job, and supersede its unstarted runs."""
    if job.quarantine is None:
        clear_next_due(ctx, job)
    with best_effort():  # The rows of a quarantined job may be damaged.
        if (next_ms := first_unrecorded(ctx.transaction, ctx.tables, job)) is not None:
            job = msgspec.structs.replace(job, stopped_ms=next_ms)
    remove_idle_job(ctx, job, is_completed=is_completed)
    ctx.freed.add(job.job_id)
    ctx.redefined.add(job.job_id)


def remove_idle_job(ctx: ApplyContext, job: Job, *, is_completed: bool) -> None:
    """Delete a live job that has no next tick and no unfinished run."""
    forget_health(ctx, job)
    if job.quarantine is not None:
        job = clear_quarantine(ctx, job)
    delete_budget(ctx, job)
    if job.uses_previous_success:
        forget_successes(ctx, job.job_id)
    _unindex(ctx, job)
    ctx.drop_job(job.job_id)
    archive(ctx, msgspec.structs.replace(job, deleted_ms=ctx.now_ms, is_completed=is_completed))
    ctx.count("jobs", -1)
    ctx.usage[job.team].jobs -= 1
    ctx.emit(EVERY_NODE, JobDeleted(job_id=job.job_id))


def restore_job(ctx: ApplyContext, job: Job) -> bool:
    """Undo `remove_job` for a job without a next tick. Return False if it has lost its name, group or a calendar."""
    is_taken = job_id_by_name(ctx.transaction, ctx.tables, job.team, job.name) is not None
    if (
        is_taken
        or unknown_calendar(ctx.transaction, ctx.tables, job)
        or has_unknown_group(ctx.transaction, ctx.tables, job)
    ):
        return False
    if job.max_runs is not None:
        start_budget(ctx, job, runs_used_before_deletion(ctx.transaction, ctx.tables, job))
    ctx.put_job(job := msgspec.structs.replace(job, deleted_ms=None, is_completed=False))
    index_jobs(ctx, [job])
    add_calendar_refs(ctx, job)
    index_health(ctx, [(job, "new", read_health(ctx.transaction, ctx.tables, job))])
    ctx.count("jobs")
    ctx.usage[job.team].jobs += 1
    return True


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

    def create(self, creates: Sequence[PutJob]) -> list[JobReply]:
        """Return the reply to each create, as if they were applied one by one."""
        errors = list(map(_malformed, creates))
        valid = [create for create, error in zip(creates, errors, strict=True) if error is None]
        ids = [create.job.job_id.encode() for create in valid]
        names = [team_name_key(create.job.team, create.job.name) for create in valid]
        tables = self._ctx.tables
        self._suspect_ids = self._prefixes_in(tables.jobs, ids) | self._prefixes_in(tables.job_archive, ids)
        self._taken_names = self._prefixes_in(tables.team_names, names)
        results = map(self._create, valid, ids, names)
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
        self._suspect_ids.add(job_id)
        self._taken_names.add(name)
        if command.runs_used and job.max_runs is not None:
            start_budget(ctx, job, command.runs_used)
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
        ctx.transaction.insert_all([job.job_id.encode() for job in jobs], encode_all(jobs), db=ctx.tables.jobs)
        ctx.count("jobs", len(jobs))
        index_jobs(ctx, jobs)
        set_first_ticks(ctx, jobs)
        if self._keys:
            store_idempotency_entries(ctx, self._keys)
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


def _update_rejection(ctx: ApplyContext, command: PutJob) -> JobReply | None:
    job, before = command.job, ctx.job(command.job.job_id)
    if before is None:
        return JobReply(code="unknown_job")
    if before.version != command.expected_version:
        return JobReply(code="version_conflict", job_id=job.job_id, version=before.version)
    if before.team != job.team:
        return JobReply(code="malformed", detail="the team of a job cannot be changed")
    if before.name != job.name and job_id_by_name(ctx.transaction, ctx.tables, job.team, job.name) is not None:
        return JobReply(code="name_taken")
    if _hides_active_runs(ctx.transaction, ctx.tables, before, job):
        return JobReply(code="runs_active")
    if command.unless_started and _may_have_started(ctx, before):
        return JobReply(code="already_started")
    if not _is_accounted_for(ctx, before, command) or revisits_skipped_range(ctx, before, job.first_due_ms):
        return JobReply(code="not_due", job_id=job.job_id, version=before.version)
    return None


def _replace(ctx: ApplyContext, command: PutJob) -> JobReply:
    job = command.job
    before = _end_timeline(ctx, job)
    change = "describe" if is_same_for_runs(job, before) and not is_same_definition(job, before) else "edit"
    pause = {name: getattr(before, name) for name in PAUSE_FIELDS}
    job = msgspec.structs.replace(job, change=change, updated_by=ctx.caller, **pause)
    if job.max_runs is None:
        delete_budget(ctx, before)
    if before.uses_previous_success and not job.uses_previous_success:
        forget_successes(ctx, job.job_id)
    _unindex(ctx, before)
    archive(ctx, before)
    ctx.put_job(job)
    index_jobs(ctx, [job])
    add_calendar_refs(ctx, job)
    next_ms = job.first_due_ms if job.paused_ms is None else None
    if next_ms is not None:
        set_next_due(ctx, job, next_ms)
        notify_bucket_owner(ctx, job.job_id, next_ms)
    _skip_moved_run(ctx, before, job)
    maybe_request_completion_check(ctx, job)
    if has_concurrency_limit(job) and not has_concurrency_limit(before):
        mark_active_runs(ctx, job)
    if job.group not in (None, before.group):
        count_attempts_in_group(ctx, job)
    if (job.target, job.run_on) != (before.target, before.run_on):  # A backoff or Retry-After was for the old ones.
        retry_at_once(ctx, job)
    store_idempotency_key(ctx, job, command)
    ctx.emit(EVERY_NODE, JobUpdated(job_id=job.job_id, version=job.version))
    return JobReply(job_id=job.job_id, version=job.version, next_ms=next_ms)


def _end_timeline(ctx: ApplyContext, job: Job) -> Job:
    """Stop firing the version that `job` replaces, take back what it has fired ahead, and return it."""
    if not has_same_timeline(job, ctx.listed_job(job.job_id)):
        withdraw_for_edit(ctx, job)
    before = ctx.listed_job(job.job_id)  # A refund of `max_runs` may have changed it.
    tick_ms = first_unrecorded(ctx.transaction, ctx.tables, before)
    clear_next_due(ctx, before)
    if tick_ms is not None and tick_ms <= job.updated_ms and _moves_tick(before, job, tick_ms):
        record_moved_tick(ctx, before, tick_ms)
    return before


def _moves_tick(before: Job, job: Job, tick_ms: int) -> bool:
    """Return whether the tick is a one-off job's time, and the edit gives it another."""
    return tick_ms == before.run_at_ms and job.run_at_ms not in (None, tick_ms)


def _may_have_started(ctx: ApplyContext, job: Job) -> bool:
    """Return whether it is too late to move a one-off job. A claim counts, because only its holder knows."""
    run = ctx.run(run_id := run_id_of(job.job_id, job.run_at_ms or 0))
    if run is None:  # It was archived, or never fired.
        return read_stats(ctx.transaction, ctx.tables, job.job_id).last_success_run_id == run_id
    return run.state in (RunState.CLAIMED, RunState.RUNNING, RunState.SUCCEEDED)


def _skip_moved_run(ctx: ApplyContext, before: Job, job: Job) -> None:
    """End the waiting run of a one-off job that has a new time, so that it cannot block the new run."""
    run = None if before.run_at_ms is None else ctx.run(run_id_of(job.job_id, before.run_at_ms))
    if run and run.state in (RunState.SCHEDULED, RunState.QUEUED, RunState.RETRYING) and has_moved(ctx, job, run):
        supersede(ctx, run)


def _is_accounted_for(ctx: ApplyContext, before: Job, command: PutJob) -> bool:
    """Return whether the update keeps the job's first unfired tick, if its time has come.

    The proposer read the cursor earlier, and a refund of `max_runs` may have moved it back since.
    """
    tick_ms = first_unrecorded(ctx.transaction, ctx.tables, before)
    if tick_ms is None or tick_ms >= command.now_ms or _moves_tick(before, command.job, tick_ms):
        return True
    return command.job.first_due_ms is not None and command.job.first_due_ms <= tick_ms


def _unindex(ctx: ApplyContext, job: Job) -> None:
    remove_calendar_refs(ctx, job)
    unindex_job(ctx, job)
