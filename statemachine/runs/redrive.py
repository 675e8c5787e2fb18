"""Redrive dead runs.

A redriven run uses the job's current version, because the job has often been fixed since. It keeps its id, attempts and
fencing token.
"""

from __future__ import annotations

from statemachine.access.grants import missing_grant
from statemachine.model.records import Job, Run, RunState
from statemachine.model.transitions import Transition
from statemachine.protocol.commands import PlainReply, Redrive, Reply
from statemachine.runs.lifecycle import UNCLAIMED, attempt_policy, change
from statemachine.runs.overlap import apply_overlap_policy, is_backlog_full
from statemachine.store.apply_context import ApplyContext


def redrive(ctx: ApplyContext, command: Redrive) -> Reply:
    """Restart a dead run. It may wait for other runs of the job, but is never skipped for overlap."""
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    if run.state is not RunState.DEAD:
        return PlainReply(code="illegal_state", detail=run.state.value)
    job = ctx.job(run.job_id)
    if job is None:
        return PlainReply(code="unknown_job")
    if denial := missing_grant(ctx.transaction, ctx.tables, job):
        return PlainReply(code="target_not_granted", detail=denial)
    if is_backlog_full(ctx, job.job_id):
        return PlainReply(code="backlog")
    apply_overlap_policy(ctx, _restart(ctx, run, job))
    return PlainReply()


def _restart(ctx: ApplyContext, run: Run, job: Job) -> Run:
    return change(
        ctx,
        run,
        Transition.REDRIVE,
        **UNCLAIMED,
        job_version=job.version,
        priority=job.priority,
        reason=None,
        attempt=run.attempt + 1,
        **attempt_policy(job, run.attempt + 1),
        retries=run.retries + 1,
        losses=0,
        release_ms=max(run.release_ms, ctx.now_ms),
        finished_ms=None,
        retry_at_ms=None,
        log_bytes=None,
        exclusive=False,
        catch_up=False,
        overlap_policy=None if job.overlap_policy == "allow" else "queue_all",
        start_by_ms=None,
        end_by_ms=None,
    )
