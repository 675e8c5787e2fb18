"""Decide which ticks were missed while they had a run, because no node could start it.

The ticker applies the misfire policy to ticks that it fires late. A tick that was fired in time is missed if its run
then waits for longer than `misfire_grace_s` during an *absence*: an outage of the cluster, or a period in which no
matching member or worker pool took runs. Waiting for a slot, a quota, a group or another run is never a misfire.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from itertools import islice, takewhile
from typing import NamedTuple

from statemachine.model.limits import (
    CLOCK_SKEW_MAX_MS,
    LAST_HEARD_MAX_MS,
    LATER_TICKS_SCAN_MAX,
    TASK_WORKER_SILENT_MS,
    TIME_MS_MAX,
)
from statemachine.model.records import AttemptOutcome, Job, Run, RunKind, RunState, Session, SkipReason
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import may_give_way
from statemachine.store.interruptions import read_outages
from statemachine.store.keys import is_tick, node_run_id, row_prefix, row_run_id, tick_row_key

NO_NODE = f"{SkipReason.MISFIRE.value}: no node was available to run it"
SUPERSEDED = f"{NO_NODE}, and only the latest missed tick runs"
TOO_OLD = f"{NO_NODE} within misfire_window_s"

_ANY_TYPE = ""
"""Stands for all target types in a row of `absences`."""


class _Absence(NamedTuple):
    """A period in which runs could not start. `until_ms` is None while it lasts."""

    since_ms: int
    until_ms: int | None


_decode = decoder_of(dict[str, _Absence])


# Recording absences


def track_absences(ctx: ApplyContext) -> None:
    """Update the last absence of the members and worker pools that this apply has changed."""
    for node, before, session in ctx.changed_sessions():
        if session is None:
            ctx.transaction.delete(node.encode(), db=ctx.tables.absences)
            continue
        if before is None or before.incarnation != session.incarnation:  # It may have restarted unnoticed.
            _update(ctx, node, {_ANY_TYPE}, _last_heard_ms(ctx, before.wall_ms) if before and before.live else 0)
        _update(ctx, node, _unavailable_types(session), _last_heard_ms(ctx, ctx.nodes[node].wall_ms))
    for pool_id, was_available, heard_ms in ctx.workers.changed_availability():
        pool = ctx.workers.pools.get(pool_id)
        if pool is None:
            ctx.transaction.delete(pool_id.encode(), db=ctx.tables.absences)
            continue
        if not was_available:
            _update(ctx, pool_id, {_ANY_TYPE}, 0)
        _update(ctx, pool_id, set() if pool.totals.available else {_ANY_TYPE}, _last_heard_ms(ctx, heard_ms))


def _unavailable_types(session: Session) -> set[str]:
    return set(session.down) if session.is_available else {_ANY_TYPE, *session.down}


def _last_heard_ms(ctx: ApplyContext, reported_ms: int) -> int:
    return min(max(reported_ms, ctx.now_ms - LAST_HEARD_MAX_MS), ctx.now_ms)


def _update(ctx: ApplyContext, name: str, unavailable: Set[str], since_ms: int) -> None:
    """Begin an absence for each of these target types that has none, and end those of the other types."""
    stored = _read(ctx, name)
    current = {kind for kind, absence in stored.items() if absence.until_ms is None}
    if current != unavailable:
        if _ANY_TYPE in current:  # A node that returns without a target type has lacked it since it left.
            since_ms = stored[_ANY_TYPE].since_ms
        begun = {kind: _Absence(since_ms, None) for kind in unavailable - current}
        ended = {kind: _Absence(stored[kind].since_ms, ctx.now_ms) for kind in current - unavailable}
        value = encode(dict(sorted((stored | begun | ended).items())))
        ctx.transaction.put(name.encode(), value, db=ctx.tables.absences)


def _read(ctx: ApplyContext, name: str) -> dict[str, _Absence]:
    return ctx.transaction.load(name.encode(), ctx.tables.absences, _decode) or {}


# Finding the absence that concerns a run


def _node_absence(ctx: ApplyContext, job: Job, node: str | None, after_ms: int) -> _Absence | None:
    """Return the last period in which the node, or all that match the job, were absent, if it ends after `after_ms`."""
    kind, found = job.target_type, []
    if kind == "task":  # It needs a worker instead (tasks/waits.py).
        return None
    for absence in _absences(ctx, job, kind) if node is None else [_own_absence(ctx, node, kind)]:
        if absence is None or (absence.until_ms is not None and absence.until_ms <= after_ms):
            return None
        found.append(absence)
    ends_ms = [absence.until_ms for absence in found if absence.until_ms is not None]
    return _Absence(max((absence.since_ms for absence in found), default=0), min(ends_ms, default=None))


def _absences(ctx: ApplyContext, job: Job, kind: str) -> Iterator[_Absence | None]:
    for node, node_state in ctx.nodes.items():
        session = node_state.session
        if session.slots and session.kind_slots.get(kind) != 0 and job.run_on.items() <= session.tags.items():
            yield _last_absence(ctx, node, kind)
    for pool_id, pool in ctx.workers.pools.items():
        if pool.team in (None, job.team) and pool.kind_slots.get(kind) != 0 and pool.matches(job.run_on):
            yield _last_absence(ctx, pool_id, kind)


def _last_absence(ctx: ApplyContext, name: str, kind: str) -> _Absence | None:
    found = [absence for key, absence in _read(ctx, name).items() if key in (_ANY_TYPE, kind)]
    return max(found, key=lambda one: (one.until_ms is None, one.until_ms, -one.since_ms), default=None)


def _own_absence(ctx: ApplyContext, node: str, kind: str) -> _Absence | None:
    """Return the last absence of a node run's node. A single worker has no row, so only a current one is known."""
    worker = ctx.workers.get(node)
    if worker is None:
        return _last_absence(ctx, node, kind)
    session = worker.session
    return None if session.live and kind not in session.down else _Absence(session.renewed_ms, None)


def _node_of(run: Run) -> str | None:
    return run.node if run.kind is RunKind.NODE else None


def has_no_node(ctx: ApplyContext, job: Job, run: Run | None = None) -> bool:
    """Return whether no node can start the job's runs, or this run, now."""
    node = None if run is None else _node_of(run)
    return _node_absence(ctx, job, node, TIME_MS_MAX) is not None


def silent_until_ms(ctx: ApplyContext) -> int:
    """Return the time after which a task's worker must have been seen to count as alive."""
    return ctx.age_cutoff_ms(TASK_WORKER_SILENT_MS)


def has_worker(ctx: ApplyContext, key: bytes) -> bool:
    """Return whether a live worker knows the task with this key."""
    task = ctx.tasks[key]
    return task.running > 0 or task.seen_ms > silent_until_ms(ctx)


# The policy


def may_misfire(run: Run) -> bool:
    """Return whether the run is a tick that has never started. Retries, redrives and requested runs are not."""
    return is_tick(run) and not run.has_started


def is_missed(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether an unclaimed run has waited for longer than its job's grace during an absence."""
    grace_ms = ctx.grace_ms(job, run.first_release_ms(job))
    if ctx.now_ms - run.due_ms <= grace_ms or not may_misfire(run) or run.waits_for_group or run.destination_wait:
        return False
    ready_ms = max(run.first_release_ms(job), run.created_ms, 0 if run.turn is None else run.release_ms)
    outages = [_Absence(one.since_ms, one.until_ms) for one in read_outages(ctx.transaction, ctx.tables)[-1:]]
    # An OpenSession can be dated ahead of the commands after it. A later time is from before the clock was set back.
    latest_ms = ctx.now_ms + CLOCK_SKEW_MAX_MS
    for since_ms, until_ms in filter(None, (_node_absence(ctx, job, _node_of(run), ready_ms), *outages)):
        from_ms, to_ms = since_ms if since_ms <= latest_ms else 0, ctx.now_ms if until_ms is None else until_ms
        # An attempt that was due while its node was still alive has probably begun, so it is redelivered.
        may_have_begun = ready_ms <= from_ms and any(one.outcome is AttemptOutcome.LOST for one in run.attempts)
        if max(from_ms, ready_ms) + grace_ms < to_ms <= latest_ms and not may_have_begun:
            return True
    return False


def misfire_reason(ctx: ApplyContext, job: Job, run: Run) -> str | None:
    """Return the reason to skip a missed run, or None if the job's misfire policy lets it run."""
    if job.misfire_policy == "skip":
        return NO_NODE
    if job.misfire_window_s is not None and ctx.now_ms - run.first_release_ms(job) > job.misfire_window_s * 1000:
        return TOO_OLD
    return SUPERSEDED if job.misfire_policy == "run_once" and _is_next_tick_missed(ctx, job, run) else None


def is_outdated(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the misfire policy ends a run that waits for its destination. The newest tick keeps waiting."""
    release_ms = run.first_release_ms(job)
    late_ms, grace_ms = ctx.now_ms - release_ms, ctx.grace_ms(job, release_ms)
    if late_ms <= grace_ms or not may_give_way(run):
        return False
    if job.misfire_window_s is not None and late_ms > job.misfire_window_s * 1000:
        return True
    until_ms = ctx.now_ms - (grace_ms if job.misfire_policy == "run_once" else 0)
    return job.misfire_policy != "catch_up" and _has_later_tick(ctx, run, until_ms)


def _has_later_tick(ctx: ApplyContext, run: Run, until_ms: int) -> bool:
    """Return whether one of the last few ticks up to `until_ms` follows the run, and has run or still may."""
    prefix, end = row_prefix(run.job_id, scheduled=True), tick_row_key(run.job_id, until_ms + 1)
    keys = (key for key, _ in ctx.transaction.rows_before(prefix, end, db=ctx.tables.job_runs))
    later = islice(takewhile(tick_row_key(run.job_id, run.due_ms).__lt__, keys), LATER_TICKS_SCAN_MAX)
    runs = filter(None, (ctx.run(row_run_id(run.job_id, key)) for key in later))
    return any(one.state not in (RunState.SKIPPED, RunState.CANCELLED) for one in runs)


def can_catch_up(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether a missed run can still go first, because no later tick has started or is about to."""
    return all(
        later.state is RunState.SCHEDULED
        or (later.state is RunState.QUEUED and (later.parked or later.catch_up or is_missed(ctx, job, later)))
        for later in _later_ticks(ctx, job, run)
    )


def _is_next_tick_missed(ctx: ApplyContext, job: Job, run: Run) -> bool:
    later = next(_later_ticks(ctx, job, run), None)
    if later is None:
        return False
    # The ticker has already applied the policy to a tick that it fired late.
    release_ms = later.first_release_ms(job)
    is_fired_late = later.created_ms - release_ms > ctx.grace_ms(job, release_ms)
    return later.state is RunState.SKIPPED or is_fired_late or is_missed(ctx, job, later)


def _later_ticks(ctx: ApplyContext, job: Job, run: Run) -> Iterator[Run]:
    """Yield the runs of the next few ticks, except those that were dropped for another reason than a misfire."""
    prefix, node = row_prefix(job.job_id, scheduled=True), _node_of(run)
    rows = ctx.transaction.rows(prefix, tick_row_key(job.job_id, run.due_ms + 1), db=ctx.tables.job_runs)
    run_ids = (row_run_id(job.job_id, key) for key, _ in islice(rows, LATER_TICKS_SCAN_MAX))
    for later in filter(None, (ctx.run(one if node is None else node_run_id(one, node)) for one in run_ids)):
        is_dropped = later.state in (RunState.SKIPPED, RunState.CANCELLED)
        if not is_dropped or str(later.reason).startswith(SkipReason.MISFIRE):
            yield later
