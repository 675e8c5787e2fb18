"""Overlap: whether a run whose time has come may begin beside the others of its job, and what becomes of it if not.

Judged against all runs of the job, whatever made them. A run counts as active from its release until it is final, a
retry's wait and a lost session included: so whatever ends it, by whatever command, frees its place in the same apply,
and no crash can block a job for ever. What is held back is parked, in order of release; `promote_freed` lets it go.
Nothing is ever parked without an active run of the job.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Any, NamedTuple

from statemachine.model.concurrency import is_judged, limit_of
from statemachine.model.limits import OVERLAP_SCAN_MAX, OVERLAP_SCAN_MIN, PARKED_MAX
from statemachine.model.records import FINAL_STATES, Job, OverlapPolicy, Run, RunState, SkipReason
from statemachine.model.transitions import Move
from statemachine.recovery.quarantine import abort_run
from statemachine.runs.cancel import stop
from statemachine.runs.deadlines import is_late_to_begin
from statemachine.runs.lifecycle import CATCHING_UP, activate, active_key, change, skip
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import SEPARATOR, U64, parked_prefix
from statemachine.store.recent_runs import is_over_budget, newest_runs

REPLACED = "replaced"


def judge(ctx: ApplyContext, run: Run) -> None:
    """Decide what becomes of a run whose time has come."""
    job = ctx.job(run.job_id)
    if job is None or is_superseded(ctx, run):
        supersede(ctx, run)
        return
    if is_late_to_begin(ctx, run):
        skip(ctx, run, SkipReason.DEADLINE.value)
        return
    policy = run.overlap_policy or job.overlap_policy
    if not is_judged(job):
        if policy == "allow" and not run.catch_up:
            change(ctx, run, Move.RELEASE)
            return
        mark_active_runs(ctx, job, due_only=True)
    limit, standing = limit_of(job, policy), _standing_of(ctx, job.job_id)
    in_order = _is_in_order(ctx, run, job, standing)
    is_next = standing.parked is None or (limit is None and not in_order)
    if is_next and _may_go(run, limit, standing):
        change(ctx, activate(ctx, run), Move.RELEASE)
    elif policy == "replace" and not in_order:
        _replace(ctx, job, run, standing)
    elif run.catch_up or _may_park(ctx, run, policy, standing, in_order=in_order):
        _park(ctx, run)
    else:
        cause = standing.parked if policy == "queue_one" and standing.parked is not None else standing.cause
        skip(ctx, run, f"{SkipReason.OVERLAP.value}: {cause}")


def promote_freed(ctx: ApplyContext) -> None:
    """Let go what is not held back any more, of every job of which something ended since the last time."""
    if not ctx.freed:
        return
    for job_id in ctx.each(sorted(ctx.freed)):
        if ctx.is_quarantined(job_id):
            abort_parked(ctx, job_id)
        else:
            _promote(ctx, job_id)
    ctx.freed.clear()


def abort_parked(ctx: ApplyContext, job_id: str) -> None:
    """Abort the parked runs of a quarantined job."""
    prefix = parked_prefix(job_id)
    for key, _ in list(_under(ctx, ctx.tables.parked, prefix)):
        ctx.items += 1
        ctx.transaction.delete(key, db=ctx.tables.parked)
        abort_run(ctx, key[len(prefix) + U64.size :].decode())


def mark_active_runs(ctx: ApplyContext, job: Job, *, due_only: bool = False) -> None:
    """The job's runs are judged from now on: let that see the released runs that it made before."""
    limit = OVERLAP_SCAN_MIN if is_over_budget(ctx, job.team) else OVERLAP_SCAN_MAX
    for run in newest_runs(ctx, job, limit):
        if _is_active(run) and not run.exclusive and not (due_only and run.release_ms > ctx.now_ms):
            activate(ctx, run)


def _is_active(run: Run) -> bool:
    return run.state not in FINAL_STATES and run.state is not RunState.SCHEDULED and not run.parked


class _Standing(NamedTuple):
    """What stands in the way of one more run of a job."""

    active: list[bytes]
    """Keys of the active runs in `active_by_job`, the earliest due first."""
    is_catching_up: bool
    """Whether one of them makes a missed tick good."""
    parked: str | None
    """The first that is parked."""

    @property
    def cause(self) -> str | None:
        """The run that a skip names."""
        return _active_id(self.active[0]) if self.active else self.parked


def _standing_of(ctx: ApplyContext, job_id: str) -> _Standing:
    active = dict(_under(ctx, ctx.tables.active_by_job, parked_prefix(job_id)))
    return _Standing(list(active), CATCHING_UP in active.values(), next(parked_ids(ctx, job_id), None))


def _active_id(key: bytes) -> str:
    return key.partition(SEPARATOR)[2].decode()


def _is_in_order(ctx: ApplyContext, run: Run, job: Job, standing: _Standing) -> bool:
    """Whether the run has its place in a row of ticks that are made good one after another, whatever the policy. One
    that somebody asked for with `allow` has not."""
    if run.catch_up:
        return True
    if run.overlap_policy == "allow":
        return False
    return standing.is_catching_up or (job.misfire_policy == "catch_up" and _awaits_catching_up(ctx, run.job_id))


def _awaits_catching_up(ctx: ApplyContext, job_id: str) -> bool:
    """Whether a missed tick is held back. It need not be the first: a run of another policy may be before it."""
    return any(value == CATCHING_UP for _, value in _under(ctx, ctx.tables.parked, parked_prefix(job_id)))


def _may_go(run: Run, limit: int | None, standing: _Standing) -> bool:
    """Whether no active run holds it back."""
    if run.catch_up:
        return not standing.active
    if standing.is_catching_up and run.overlap_policy != "allow":
        return False
    return limit is None or len(standing.active) < limit


def _may_park(ctx: ApplyContext, run: Run, policy: OverlapPolicy, standing: _Standing, *, in_order: bool) -> bool:
    if policy == "skip" and not in_order:
        return False
    if policy == "queue_one" and not in_order:
        return standing.parked is None
    return not is_backlog_full(ctx, run.job_id)


def is_backlog_full(ctx: ApplyContext, job_id: str) -> bool:
    """Whether no more runs of the job can be held back."""
    return any(islice(_under(ctx, ctx.tables.parked, parked_prefix(job_id)), PARKED_MAX - 1, None))


def _park(ctx: ApplyContext, run: Run) -> None:
    change(ctx, run, Move.PARK, parked=True)
    ctx.freed.add(run.job_id)


def _replace(ctx: ApplyContext, job: Job, run: Run, standing: _Standing) -> None:
    """Let the run take the place of those before it: of the parked ones at once, of active ones when they have ended.
    Those that end already make room first."""
    for run_id in list(parked_ids(ctx, job.job_id)):
        skip(ctx, _existing(ctx, run_id), f"{SkipReason.OVERLAP.value}: {run.run_id}")
    lasting = [run_id for run_id in map(_active_id, standing.active) if not ctx.is_stopping(run_id)]
    surplus = len(lasting) + 1 - (limit_of(job, "replace") or 1)
    for run_id in lasting[: max(surplus, 0)]:
        stop(ctx, _existing(ctx, run_id), f"{REPLACED}: {run.run_id}")
    _park(ctx, run)


def _promote(ctx: ApplyContext, job_id: str) -> None:
    """Let parked runs of a job go, from the first on, for as long as there is room. What a change of the definition
    has overtaken ends here."""
    standing = None
    while (run_id := next(parked_ids(ctx, job_id), None)) is not None:
        run, job = _existing(ctx, run_id), ctx.job(job_id)
        if job is None or is_superseded(ctx, run):
            supersede(ctx, run)
            continue
        standing = standing or _standing_of(ctx, job_id)
        if not _may_go(run, limit_of(job, run.overlap_policy or job.overlap_policy), standing):
            return
        # Its start is awaited from now on: what it waited for before is no delay.
        release_ms = max(run.release_ms, ctx.now_ms)
        activate(ctx, change(ctx, run, Move.PROMOTE, parked=False, release_ms=release_ms))
        standing.active.append(active_key(run))
        standing = standing._replace(is_catching_up=standing.is_catching_up or run.catch_up)


def parked_ids(ctx: ApplyContext, job_id: str) -> Iterator[str]:
    """In order of release."""
    prefix = parked_prefix(job_id)
    for key, _ in _under(ctx, ctx.tables.parked, prefix):
        yield key[len(prefix) + U64.size :].decode()


def _under(ctx: ApplyContext, table: Any, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over a job's rows without running Python code per row: a job can have a thousand."""
    cursor = ctx.transaction.cursor(db=table)
    end: tuple[bytes, ...] = (prefix + b"\xff",)
    return takewhile(end.__gt__, cursor if cursor.set_range(prefix) else ())


def _existing(ctx: ApplyContext, run_id: str) -> Run:
    run = ctx.run(run_id)
    assert run is not None, "a listed run must exist"
    return run
