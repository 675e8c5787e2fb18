"""Let a due run through, park it, or skip it, as runs/overlap_policy.py decides.

A run of any kind is *active* from when it is let through until it finishes, including retry delays and lost sessions.
Blocked runs are *parked* in release order, until promotion.py lets them through. See early_release.py for the ticks of
idle jobs.
"""

from itertools import islice, takewhile

from msgspec.structs import replace

from statemachine.model.job_spec import concurrency_limit
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, NEARBY_TICKS_MAX
from statemachine.model.records import (
    FINAL_STATES,
    FanOut,
    Job,
    Run,
    RunKind,
    RunState,
    SkipReason,
    Wait,
    WaitsFor,
    has_concurrency_limit,
)
from statemachine.model.transitions import Transition
from statemachine.runs.cancel import stop_for
from statemachine.runs.deadlines import backfill_deadline_fields, missed_start_deadline
from statemachine.runs.lifecycle import RUN_ID_AT, activate, change, deactivate, skip, with_wait
from statemachine.runs.overlap.blocked import note_blocked
from statemachine.runs.overlap.early_release import take_back
from statemachine.runs.overlap.promotion import due_run, promote
from statemachine.runs.overlap_policy import DueRun, Verdict, decide
from statemachine.runs.scopes import (
    PARKED_SCAN_MAX,
    Blockers,
    active_ids,
    is_backlog_full,
    is_being_counted,
    parked_ids,
    read_blockers,
)
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.runs.ticks.misfires import (
    can_catch_up,
    demote_if_belated,
    is_missed,
    is_skipped_by_resume,
    may_misfire,
    misfire_reason,
)
from statemachine.runs.ticks.overdue import clear_overdue_ticks, give_way, is_overdue
from statemachine.runs.ticks.rows import pinned_node
from statemachine.store.apply_context import ApplyContext
from statemachine.store.interruptions import read_cluster_pauses
from statemachine.store.keys import is_backfill_id, is_tick, overlap_scope
from statemachine.store.unfinished import candidate_ids, reads_left, unfinished_run
from statemachine.store.walks import queue_walk
lazy from statemachine.upgrade.version_7 import run_scans


def apply_overlap_policy(ctx: ApplyContext, run: Run) -> None:
    """Queue, park or skip a run that is due."""
    job = ctx.job(run.job_id)
    if job is None or is_superseded(ctx, run):
        if supersede(ctx, run):
            apply_overlap_policy(ctx, ctx.listed_run(run.run_id))
    elif reason := reason_not_to_start(ctx, run):
        skip(ctx, run, reason)
    elif job.all_nodes and run.kind is not RunKind.NODE:
        change(ctx, run, Transition.RELEASE, waits_for=WaitsFor.NODE_RUNS, fan_out=FanOut())
    elif may_misfire(run):
        _admit_tick(ctx, job, run)
    else:
        _admit(ctx, job, run)


def reason_not_to_start(ctx: ApplyContext, run: Run) -> str | None:
    """Return the reason to skip an unstarted run, whatever the job's other runs do, or None."""
    if run.due_ms <= ctx.scheduling.skip_until_ms and is_skipped_by_resume(ctx, run):
        return SkipReason.PAUSED.value
    if run.start_by_ms is not None and missed_start_deadline(ctx, run):
        return SkipReason.DEADLINE.value
    return None


# Ticks


def _admit_tick(ctx: ApplyContext, job: Job, tick: Run) -> None:
    """Settle what is missed or overdue first, so that no tick is skipped for a run that is not going to start."""
    if is_missed(ctx, job, tick) and (reason := misfire_reason(ctx, job, tick)):
        skip(ctx, tick, reason)
        return
    if job.misfire_policy == "catch_up":
        _admit(ctx, job, replace(tick, catch_up=tick.catch_up or _must_catch_up(ctx, job, tick)))
        return
    _clear_stale_blockers(ctx, job, overlap_scope(tick))
    clear_overdue_ticks(ctx, job, pinned_node(tick))
    _admit(ctx, job, ctx.listed_run(tick.run_id))  # It may have inherited a place in line.


def _clear_stale_blockers(ctx: ApplyContext, job: Job, scope: str) -> None:
    """End the oldest active runs if they are missed or give way, and let the parked runs move up."""
    waiting = [run.run_id for run in _oldest_active_runs(ctx, scope) if run.state is RunState.QUEUED]
    has_left = [_leaves_if_stale(ctx, job, ctx.listed_run(run_id)) for run_id in waiting]
    if any(has_left):
        promote(ctx, scope)


def _leaves_if_stale(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Judge a waiting run by its job's current definition. Return whether it has left its place.

    A run adopts an edit only when it is visited. Until then, it would block a tick to which it has to give way.
    """
    if is_superseded(ctx, run) and not supersede(ctx, run):
        return True
    return end_if_stale(ctx, job, ctx.listed_run(run.run_id))


def _oldest_active_runs(ctx: ApplyContext, scope: str) -> list[Run]:
    return [ctx.listed_run(run_id) for run_id in islice(active_ids(ctx, scope), NEARBY_TICKS_MAX)]


def end_if_stale(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """End a queued tick that is missed or gives way, or move a late one back. Return whether it has changed."""
    if not is_missed(ctx, job, run):
        return give_way(ctx, job, run) or demote_if_belated(ctx, job, run)
    if reason := misfire_reason(ctx, job, run):
        skip(ctx, run, reason)
        return True
    if job.misfire_policy != "catch_up":
        return give_way(ctx, job, run)
    if run.catch_up or not can_catch_up(ctx, job, run):
        return False
    deactivate(ctx, run)
    # A promotion has moved the release time, by which parked runs are ordered.
    rearmed = change(ctx, run, Transition.REARM, catch_up=True, exclusive=False, release_ms=run.first_release_ms)
    apply_overlap_policy(ctx, rearmed)
    return True


def _must_catch_up(ctx: ApplyContext, job: Job, tick: Run) -> bool:
    """Return whether a tick of a `catch_up` job waits its turn, whatever the job's overlap policy."""
    if is_missed(ctx, job, tick) or _was_held_by_cluster_pause(ctx, job, tick):
        return True
    scope = overlap_scope(tick)
    # Fire stops a job long before its backlog is full, but not for the sake of one node of an `all_nodes` job.
    return is_behind(ctx, job, scope) and not is_backlog_full(ctx, scope)


def is_behind(ctx: ApplyContext, job: Job, scope: str) -> bool:
    """Return whether one of the scope's oldest active runs is overdue or missed."""
    for run in _oldest_active_runs(ctx, scope):
        # After an outage, a missed run stays claimed until its node's old session has expired.
        if is_overdue(ctx, job, run) or (run.started_ms is None and is_missed(ctx, job, run)):
            return True
    return False


def _was_held_by_cluster_pause(ctx: ApplyContext, job: Job, tick: Run) -> bool:
    """Return whether a cluster pause, however short, has delayed a tick that an overlap policy could then drop."""
    if job.overlap_policy == "allow":
        return False
    if ctx.scheduling.pause is not None:
        return True
    ends_ms = (pause.until_ms or 0 for pause in read_cluster_pauses(ctx.transaction, ctx.tables))
    # An end in the future is from before the clock was set back.
    return any(tick.ready_ms < end_ms <= ctx.now_ms + CLOCK_SKEW_MAX_MS for end_ms in ends_ms)


# Runs of every kind


def _admit(ctx: ApplyContext, job: Job, run: Run) -> None:
    """Carry out the verdict of the overlap policy."""
    due = due_run(job, run)
    if not has_concurrency_limit(job):
        if due.policy == "allow" and not run.catch_up:
            released = change(ctx, run, Transition.RELEASE, **backfill_deadline_fields(ctx, job, run))
            if is_being_counted(ctx, job.job_id):  # The walk may have passed it.
                count_if_active(ctx, released, due_only=True)
            return
        _count_active_runs(ctx, job)
    verdict, blockers = _decide(ctx, run, due)
    if verdict is Verdict.START:
        change(ctx, activate(ctx, run), Transition.RELEASE, **backfill_deadline_fields(ctx, job, run))
        return
    if verdict is Verdict.REPLACE:
        replaced = _replace(ctx, job, run, blockers)
        _park(ctx, _with_place_of(run, replaced), blockers)
        return
    if verdict is Verdict.WAIT:
        _park(ctx, run, blockers)
    else:
        blocker_id = blockers.first_parked_id if due.policy == "queue_one" else None
        _skip_for(ctx, run, blocker_id or blockers.first_id)
    note_blocked(ctx, job, run, blockers.first_active_id)


def _decide(ctx: ApplyContext, run: Run, due: DueRun) -> tuple[Verdict, Blockers]:
    """Return the verdict on a due run, and the runs that it rests on."""
    scope = overlap_scope(run)
    blockers = read_blockers(ctx, scope)
    early_keys = _take_back_early_releases(ctx, run, blockers)
    for key in early_keys:
        blockers = blockers.without(key)
    verdict = decide(due, blockers.counts)
    if verdict is Verdict.START and early_keys:
        # A node may hold an early run. It blocks this one until the node has withdrawn it.
        is_free = decide(due, read_blockers(ctx, scope).counts) is Verdict.START
        verdict = Verdict.START if is_free else Verdict.WAIT
    return verdict, blockers


def _take_back_early_releases(ctx: ApplyContext, run: Run, blockers: Blockers) -> list[bytes]:
    """Take back the active ticks that were released early and are due after `run`. Return their keys."""

    def is_taken_back(key: bytes) -> bool:
        return take_back(ctx, ctx.listed_run(RUN_ID_AT["active_by_job"](key)), other=run)

    tick_keys = (key for key in reversed(blockers.active_keys) if key.count(b"-") == 1)
    return list(takewhile(is_taken_back, tick_keys))


def _skip_for(ctx: ApplyContext, run: Run, other_id: str | None) -> None:
    """Skip a run that another one blocks or replaces."""
    skip(ctx, replace(run, displaced_by=other_id), f"{SkipReason.OVERLAP.value}: {other_id}")


def _park(ctx: ApplyContext, run: Run, blockers: Blockers) -> None:
    wait = Wait(cause="overlap", at_ms=ctx.now_ms, about=blockers.first_id or "")
    change(ctx, run, Transition.PARK, waits=with_wait(run, wait))
    ctx.freed.add(overlap_scope(run))


def _replace(ctx: ApplyContext, job: Job, run: Run, blockers: Blockers) -> list[Run]:
    """End the parked runs, and stop enough active runs to make room for `run`. Return them as they were.

    Each run of a backfill is for its own tick, so only another backfill run replaces it.
    """

    def is_replaced(run_id: str) -> bool:
        return is_backfill_id(run.run_id) or not is_backfill_id(run_id)

    replaced = []
    for run_id in list(filter(is_replaced, islice(parked_ids(ctx, overlap_scope(run)), PARKED_SCAN_MAX))):
        parked = ctx.listed_run(run_id)
        replaced.append(parked)
        ctx.charge_bulk(job.team, parked)
        if parked.attempts:  # A retry or a redrive. `skipped` would deny that the work ran.
            stop_for(ctx, parked, run.run_id)
        else:
            _skip_for(ctx, parked, run.run_id)
    remaining = [run_id for run_id in blockers.active_ids if not ctx.is_stopping(run_id)]
    surplus = len(remaining) + 1 - (concurrency_limit(job, "replace") or 1)
    for run_id in islice(filter(is_replaced, remaining), max(surplus, 0)):
        active = ctx.listed_run(run_id)
        replaced.append(active)
        ctx.charge_bulk(job.team, active)
        stop_for(ctx, active, run.run_id)
    return replaced


def _with_place_of(run: Run, replaced: list[Run]) -> Run:
    """Return the run with the best place in line of the waiting runs that it replaces.

    Otherwise a job that replaces its run every minute would never reach the head of a queue that is two minutes long.
    """
    places_ms = [one.place_ms for one in replaced if one.state is RunState.QUEUED]
    place_ms = min(places_ms, default=run.place_ms)
    return replace(run, inherited_ms=place_ms) if place_ms < run.place_ms else run


def _count_active_runs(ctx: ApplyContext, job: Job) -> None:
    """Index the active runs of a job without a limit, for a run that has its own. A walk takes over a long count."""
    if ctx.version < 8:
        run_scans.mark_active_runs(ctx, job, due_only=True)
        return
    if is_being_counted(ctx, job.job_id):
        return
    for run_id in candidate_ids(ctx, job.job_id):
        if not reads_left(ctx, job.team):
            queue_walk(ctx, job, counts_active=True)
            return
        if run := unfinished_run(ctx, job.team, run_id):
            count_if_active(ctx, run, due_only=True)


def count_if_active(ctx: ApplyContext, run: Run, *, due_only: bool) -> Run:
    """Index a run that was released without a concurrency limit as active, and return it as stored."""
    if run.exclusive or not _is_active(run):
        return run
    if run.release_ms <= ctx.now_ms:
        return activate(ctx, run)
    if due_only:
        return run
    # It was dispatched ahead, so it must not block or be replaced by a run that is due first.
    return activate(ctx, replace(run, rearm_release_ms=run.release_ms) if is_tick(run) else run)


def _is_active(run: Run) -> bool:
    is_released = run.state not in FINAL_STATES and run.state is not RunState.SCHEDULED
    return is_released and not (run.parked or run.fan_out)
