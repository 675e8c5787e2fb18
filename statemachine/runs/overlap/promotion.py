"""Let parked runs through once the runs that block them have ended.

Whatever ends an active run promotes the parked ones in the same apply, so a crash cannot block a job. A scope with
parked runs therefore has an active run, waits for a walk to count its active runs, or is recorded as postponed because
its team has used up the apply's budget.
"""

from collections.abc import Iterable
from itertools import islice

from statemachine.model.job_spec import concurrency_limit
from statemachine.model.limits import POSTPONED_SCOPES_MAX
from statemachine.model.misfire_policy import TOO_OLD
from statemachine.model.records import Job, Run, WaitsFor
from statemachine.model.transitions import Transition
from statemachine.runs.abort import abort_run
from statemachine.runs.deadlines import backfill_deadline_fields
from statemachine.runs.destinations import resume_backoff
from statemachine.runs.lifecycle import RUN_ID_AT, activate, change, skip
from statemachine.runs.overlap_policy import DueRun, has_room
from statemachine.runs.scopes import (
    PARKED_SCAN_MAX,
    count_active,
    job_id_of_scope,
    node_scopes,
    parked_ids,
    parked_keys_of_job,
)
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.runs.ticks.misfires import is_past_window, was_fired_late
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import PAUSED_SCOPE, U64
from statemachine.store.tables import POSTPONED_KEY


def due_run(job: Job, run: Run) -> DueRun:
    """Return the facts about a run that its overlap policy depends on."""
    policy = run.overlap_policy or job.overlap_policy
    limit = concurrency_limit(job, policy)
    return DueRun(policy, limit, is_catching_up=run.catch_up, may_overtake=run.overlap_policy == "allow")


def promote_freed(ctx: ApplyContext) -> None:
    """Promote the parked runs that are no longer blocked, for each scope in `ctx.freed`."""
    if not ctx.freed:
        return
    if not ctx.transaction.count(ctx.tables.parked):
        ctx.freed.clear()
        return
    for job_id in sorted(ctx.freed & ctx.redefined):
        ctx.freed.update(node_scopes(ctx, job_id))
    # The ticks of a resumed job return to their scopes first, so that no later run overtakes them.
    paused = [scope for scope in ctx.freed if scope.endswith(PAUSED_SCOPE)]
    _promote_all(ctx, paused)
    _promote_all(ctx, ctx.freed.difference(paused))
    ctx.freed.clear()


def _promote_all(ctx: ApplyContext, scopes: Iterable[str]) -> None:
    for scope in ctx.each(sorted(scopes), job_id_of_scope):
        if ctx.is_quarantined(job_id_of_scope(scope)):
            abort_parked(ctx, job_id_of_scope(scope))
        else:
            promote(ctx, scope)


def promote(ctx: ApplyContext, scope: str) -> None:
    """Queue a scope's parked runs in order while its limit allows, and supersede those of older versions."""
    others = None
    while (run_id := next(parked_ids(ctx, scope), None)) is not None:
        run = ctx.listed_run(run_id)
        job = ctx.job(run.job_id)
        if not ctx.has_bulk_budget(run.team):
            _postpone(ctx, scope)
            return
        if job is None or is_superseded(ctx, run):
            supersede(ctx, run)
        elif run.waits_for is WaitsFor.RESUME:
            return
        elif _is_too_old_to_catch_up(ctx, job, run):
            skip(ctx, run, TOO_OLD)
        else:
            others = others or count_active(ctx, scope)
            if not has_room(due_run(job, run), others):
                return
            _let_through(ctx, job, run)
            others = others._replace(active=others.active + 1, is_catching_up=others.is_catching_up or run.catch_up)
        ctx.charge_bulk(run.team, run)


def _is_too_old_to_catch_up(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether a tick that was fired in time has left its misfire window behind the job's older runs."""
    is_unjudged = run.catch_up and not run.has_started and not was_fired_late(ctx, job, run)
    return is_unjudged and is_past_window(ctx, job, run)


def _let_through(ctx: ApplyContext, job: Job, run: Run) -> None:
    # The time for which the run was parked counts neither as lateness nor against its grace.
    fields = {"release_ms": max(run.release_ms, ctx.now_ms)} | backfill_deadline_fields(ctx, job, run)
    active = activate(ctx, change(ctx, run, Transition.PROMOTE, **fields))
    resume_backoff(ctx, job, active)


def resume_postponed(ctx: ApplyContext) -> None:
    """Add the scopes that have been postponed for longest to `ctx.freed`."""
    for key, _ in list(islice(ctx.transaction.rows(POSTPONED_KEY, db=ctx.tables.meta), POSTPONED_SCOPES_MAX)):
        ctx.transaction.delete(key, db=ctx.tables.meta)
        ctx.freed.add(key[len(POSTPONED_KEY) + U64.size :].decode())


def _postpone(ctx: ApplyContext, scope: str) -> None:
    """Leave the scope's parked runs to a later maintenance step."""
    ctx.transaction.put(POSTPONED_KEY + U64.pack(ctx.now_ms) + scope.encode(), b"", db=ctx.tables.meta)


def abort_parked(ctx: ApplyContext, job_id: str) -> None:
    """Abort the parked runs of a quarantined job."""
    for key in list(islice(parked_keys_of_job(ctx, job_id), PARKED_SCAN_MAX)):
        run_id = RUN_ID_AT["parked"](key)
        if (run := ctx.run(run_id)) is not None:
            if not ctx.has_bulk_budget(run.team):
                _postpone(ctx, job_id)
                return
            ctx.charge_bulk(run.team, run)
        ctx.items += 1
        ctx.transaction.delete(key, db=ctx.tables.parked)
        abort_run(ctx, run_id)
