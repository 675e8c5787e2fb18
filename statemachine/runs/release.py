"""Handle the timers and deadlines of runs, and create manual runs."""

import re

from statemachine.access.grants import missing_grant
from statemachine.access.idempotency import find_idempotency_entry, store_idempotency_entry
from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.records import IdempotencyEntry, Job, Run, RunKind, RunState
from statemachine.model.transitions import Transition
from statemachine.protocol.commands import Deadline, PlainReply, Release, Reply, RunNow, RunReply
from statemachine.runs.attempts.reports import expire_lease
from statemachine.runs.deadlines import enforce, start_by_ms
from statemachine.runs.lifecycle import UNCLAIMED, attempt_policy, change, create, deadline_ms, timer_ms
from statemachine.runs.misdated import ready_ms
from statemachine.runs.overlap.admission import apply_overlap_policy
from statemachine.runs.overlap.early_release import is_out_of_order
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_health import watch_overdue
from statemachine.store.keys import NONCE_PATTERN, RunKey, run_id_of

_NONCE = re.compile(NONCE_PATTERN, re.ASCII)


def release(ctx: ApplyContext, command: Release) -> Reply:
    """Handle a run's timer: release a scheduled run or a retry, or time out a detached attempt."""
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    if run.token != command.token:
        return PlainReply(code="fenced")
    if run.lease is not None:
        return expire_lease(ctx, run)
    if run.state not in (RunState.RETRYING, RunState.SCHEDULED):
        return PlainReply(code="illegal_state", detail=run.state.value)
    if ctx.clock_ms is not None and timer_ms(run) > ctx.clock_ms + CLOCK_SKEW_MAX_MS:
        return PlainReply(code="clock_off")
    if is_out_of_order(ctx, run):
        return PlainReply(code="out_of_order")
    release_run(ctx, run)
    return PlainReply()


def release_run(ctx: ApplyContext, run: Run) -> None:
    """Release a scheduled run or a retry."""
    if run.state is RunState.RETRYING:
        _retry(ctx, run)
    else:
        apply_overlap_policy(ctx, run)


def deadline(ctx: ApplyContext, command: Deadline) -> Reply:
    """End a run whose deadline has passed."""
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    run = _with_current_limits(ctx, run)
    if deadline_ms(run) != command.at_ms:
        return PlainReply(code="no_deadline")
    if ctx.clock_ms is None or ctx.clock_ms < command.at_ms:
        return PlainReply(code="clock_off")
    enforce(ctx, run)
    return PlainReply()


def _with_current_limits(ctx: ApplyContext, run: Run) -> Run:
    """Update a queued run that no scan has reached since an edit, which may have extended its deadline."""
    if run.state is RunState.QUEUED and is_superseded(ctx, run):
        supersede(ctx, run)
    return ctx.listed_run(run.run_id)


def run_now(ctx: ApplyContext, command: RunNow) -> Reply:
    """Create a manual run that is due now, and apply the overlap policy."""
    if _NONCE.fullmatch(command.nonce) is None:
        return PlainReply(code="malformed", detail="nonce may contain only letters, digits, '_' and '-'")
    job = ctx.job(command.job_id)
    if job is None:
        return PlainReply(code="unknown_job")
    entry = find_idempotency_entry(ctx, job.team, command.idempotency_key)
    if entry is not None:
        code = "existing" if entry.is_for(command.body_digest) else "idempotency_conflict"
        return RunReply(code=code, run_id=entry.run_id)
    if denial := missing_grant(ctx.transaction, ctx.tables, job):
        return RunReply(code="target_not_granted", detail=denial)
    run_id = run_id_of(job.job_id, command.now_ms, RunKind.MANUAL, command.nonce)
    if ctx.run(run_id) is None:
        if ctx.is_clock_skewed(command.now_ms):
            return RunReply(code="clock_off")
        if command.overlap_policy == "replace" and not ctx.has_bulk_budget(job.team):
            return RunReply(code="backlog")  # It may end every parked run, which cannot be postponed.
        key = RunKey(command.now_ms, job.job_id, RunKind.MANUAL, command.nonce)
        ctx.rows(key.job_id).add(key)
        apply_overlap_policy(ctx, create(ctx, _manual_run(job, run_id, command)))
        watch_overdue(ctx, job, run_id, command.now_ms)
        _store_key(ctx, job, run_id, command)
    return RunReply(run_id=run_id)


def _store_key(ctx: ApplyContext, job: Job, run_id: str, command: RunNow) -> None:
    entry = IdempotencyEntry(digest=command.body_digest, job_id=job.job_id, created_ms=ctx.now_ms, run_id=run_id)
    store_idempotency_entry(ctx, job.team, command.idempotency_key, entry)


def _retry(ctx: ApplyContext, run: Run) -> None:
    fields = UNCLAIMED | {"attempt": run.attempt + 1, "finished_ms": None, "retry_at_ms": None}
    fields["release_ms"] = ready_ms(ctx, run)
    run = change(ctx, run, Transition.RELEASE, retries=run.retries + 1, **fields)
    if ctx.job(run.job_id) is not None and is_superseded(ctx, run):  # No node may serve its old lane.
        supersede(ctx, run)


def _manual_run(job: Job, run_id: str, command: RunNow) -> Run:
    return Run(
        run_id=run_id,
        job_id=job.job_id,
        job_version=job.version,
        team=job.team,
        kind=RunKind.MANUAL,
        due_ms=command.now_ms,
        release_ms=command.now_ms,
        priority=job.priority,
        state=RunState.SCHEDULED,
        **attempt_policy(job),
        args=command.args,
        overlap_policy=command.overlap_policy,
        start_by_ms=start_by_ms(job, command.now_ms),
        created_ms=command.now_ms,
    )
