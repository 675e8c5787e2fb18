"""Redrive dead runs.

A redriven run uses the job's current version, because the job has often been fixed since. It keeps its id, attempts and
fencing token. Redriving a parent redrives its dead node runs, and redriving a node run reopens its parent.
"""

from typing import Any

from msgspec.structs import replace

from statemachine.access.grants import missing_grant
from statemachine.dead.changes import dead_list
from statemachine.model.records import FanOut, Job, Run, RunKind, RunState
from statemachine.model.transitions import Transition
from statemachine.protocol.commands import PlainReply, Redrive, Reply
from statemachine.runs.abort import QUARANTINED
from statemachine.runs.lifecycle import UNCLAIMED, attempt_policy, change
from statemachine.runs.misdated import ready_ms
from statemachine.runs.overlap.admission import apply_overlap_policy
from statemachine.runs.scopes import is_backlog_full
from statemachine.runs.supersede import has_moved
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import overlap_scope, parent_id_of

PARENT_ENDED = "parent_ended"
"""The detail of the reply for a node run whose parent was cancelled or is no longer stored."""
NOT_CONFIRMED = "not_confirmed"
"""The detail of the reply for a run that has died or was dismissed after `as_of`."""
MOVED = "moved"
"""The detail of the reply for the run of a one-off job that has since been given another time."""

_AFRESH: dict[str, Any] = {
    **dict.fromkeys(("reason", "finished_ms", "retry_at_ms", "log_bytes", "fan_out", "inherited_ms")),
    **dict.fromkeys(("start_by_ms", "end_by_ms")),
    **dict.fromkeys(("losses", "backoffs", "outage_retries"), 0),
    **dict.fromkeys(("exclusive", "catch_up"), False),
}
"""Field values that clear a dead run's result, its time limits, what it has used up, and its place in line."""


def redrive(ctx: ApplyContext, command: Redrive) -> Reply:
    """Restart a dead run. It may wait for other runs of the job, but is never skipped for overlap."""
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    if run.state is not RunState.DEAD:
        return PlainReply(code="illegal_state", detail=run.state.value)
    if command.as_of is not None and not dead_list(ctx).is_listed(run, command.as_of):
        return PlainReply(code="illegal_state", detail=NOT_CONFIRMED)
    job = ctx.job(run.job_id)
    if job is None:
        return PlainReply(code="unknown_job")
    if denial := missing_grant(ctx.transaction, ctx.tables, job):
        return PlainReply(code="target_not_granted", detail=denial)
    if has_moved(ctx, job, run):
        return PlainReply(code="illegal_state", detail=MOVED)
    if is_backlog_full(ctx, overlap_scope(run)):
        return PlainReply(code="backlog")
    if run.fan_out is not None and run.fan_out.total:
        # A quarantine may have interrupted the creation of its node runs.
        _reopen(
            ctx, run, run.fan_out if run.fan_out.step == "create" else replace(run.fan_out, step="redrive", after="")
        )
        return PlainReply()
    if run.kind is RunKind.NODE:
        parent = ctx.run(parent_id_of(run.run_id))
        if parent is None or parent.fan_out is None or parent.stop or parent.state is RunState.CANCELLED:
            return PlainReply(code="illegal_state", detail=PARENT_ENDED)
        if parent.state is RunState.DEAD:
            _reopen(ctx, parent, parent.fan_out)
    restart(ctx, run, job)
    return PlainReply()


def _reopen(ctx: ApplyContext, parent: Run, fan_out: FanOut) -> None:
    retries = parent.retries + 1  # The archive tells the copies of a run apart by this number.
    change(ctx, parent, Transition.FAN_OUT, fan_out=fan_out, reason=None, finished_ms=None, retries=retries)


def restart(ctx: ApplyContext, run: Run, job: Job) -> None:
    """Restart a dead run under the job's current version, and apply the overlap policy."""
    attempt = _next_attempt(run)
    scheduled = change(
        ctx,
        run,
        Transition.REDRIVE,
        **UNCLAIMED,
        **_AFRESH,
        job_version=job.version,
        priority=job.priority,
        attempt=attempt,
        **attempt_policy(job, attempt),
        retries=run.retries + 1,
        is_redriven=True,
        release_ms=max(ready_ms(ctx, run), ctx.now_ms),
        overlap_policy=None if job.overlap_policy == "allow" else "queue_all",
    )
    apply_overlap_policy(ctx, scheduled)


def _next_attempt(run: Run) -> int:
    """Return the number of a dead run's next attempt. The number of an attempt that never started is reused."""
    # A quarantine ends a claimed attempt without recording it, although its target may have been called.
    if run.reason == QUARANTINED and run.claimed_ms is not None:
        return run.attempt + 1
    return run.attempts[-1].attempt + 1 if run.attempts else 1
