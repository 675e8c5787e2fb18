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
from statemachine.store.apply_context import Work
from statemachine.store.keys import SEPARATOR, U64, parked_prefix
from statemachine.store.recent_runs import is_over_budget, newest_runs

REPLACED = "replaced"


def judge(work: Work, run: Run) -> None:
    """Decide what becomes of a run whose time has come."""
    job = work.job(run.job_id)
    if job is None or is_superseded(work, run):
        supersede(work, run)
        return
    if is_late_to_begin(work, run):
        skip(work, run, SkipReason.DEADLINE.value)
        return
    policy = run.overlap_policy or job.overlap_policy
    if not is_judged(job):
        if policy == "allow" and not run.catch_up:
            change(work, run, Move.RELEASE)
            return
        mark_active_runs(work, job, due_only=True)
    limit, standing = limit_of(job, policy), _standing_of(work, job.job_id)
    in_order = _is_in_order(work, run, job, standing)
    is_next = standing.parked is None or (limit is None and not in_order)
    if is_next and _may_go(run, limit, standing):
        change(work, activate(work, run), Move.RELEASE)
    elif policy == "replace" and not in_order:
        _replace(work, job, run, standing)
    elif run.catch_up or _may_park(work, run, policy, standing, in_order=in_order):
        _park(work, run)
    else:
        cause = standing.parked if policy == "queue_one" and standing.parked is not None else standing.cause
        skip(work, run, f"{SkipReason.OVERLAP.value}: {cause}")


def promote_freed(work: Work) -> None:
    """Let go what is not held back any more, of every job of which something ended since the last time."""
    if not work.freed:
        return
    for job_id in work.each(sorted(work.freed)):
        if work.is_quarantined(job_id):
            abort_parked(work, job_id)
        else:
            _promote(work, job_id)
    work.freed.clear()


def abort_parked(work: Work, job_id: str) -> None:
    """Abort the parked runs of a quarantined job."""
    prefix = parked_prefix(job_id)
    for key, _ in list(_under(work, work.tables.parked, prefix)):
        work.items += 1
        work.transaction.delete(key, db=work.tables.parked)
        abort_run(work, key[len(prefix) + U64.size :].decode())


def mark_active_runs(work: Work, job: Job, *, due_only: bool = False) -> None:
    """The job's runs are judged from now on: let that see the released runs that it made before."""
    limit = OVERLAP_SCAN_MIN if is_over_budget(work, job.team) else OVERLAP_SCAN_MAX
    for run in newest_runs(work, job, limit):
        if _is_active(run) and not run.exclusive and not (due_only and run.release_ms > work.now_ms):
            activate(work, run)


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


def _standing_of(work: Work, job_id: str) -> _Standing:
    active = dict(_under(work, work.tables.active_by_job, parked_prefix(job_id)))
    return _Standing(list(active), CATCHING_UP in active.values(), next(parked_ids(work, job_id), None))


def _active_id(key: bytes) -> str:
    return key.partition(SEPARATOR)[2].decode()


def _is_in_order(work: Work, run: Run, job: Job, standing: _Standing) -> bool:
    """Whether the run has its place in a row of ticks that are made good one after another, whatever the policy. One
    that somebody asked for with `allow` has not."""
    if run.catch_up:
        return True
    if run.overlap_policy == "allow":
        return False
    return standing.is_catching_up or (job.misfire_policy == "catch_up" and _awaits_catching_up(work, run.job_id))


def _awaits_catching_up(work: Work, job_id: str) -> bool:
    """Whether a missed tick is held back. It need not be the first: a run of another policy may be before it."""
    return any(value == CATCHING_UP for _, value in _under(work, work.tables.parked, parked_prefix(job_id)))


def _may_go(run: Run, limit: int | None, standing: _Standing) -> bool:
    """Whether no active run holds it back."""
    if run.catch_up:
        return not standing.active
    if standing.is_catching_up and run.overlap_policy != "allow":
        return False
    return limit is None or len(standing.active) < limit


def _may_park(work: Work, run: Run, policy: OverlapPolicy, standing: _Standing, *, in_order: bool) -> bool:
    if policy == "skip" and not in_order:
        return False
    if policy == "queue_one" and not in_order:
        return standing.parked is None
    return not is_backlog_full(work, run.job_id)


def is_backlog_full(work: Work, job_id: str) -> bool:
    """Whether no more runs of the job can be held back."""
    return any(islice(_under(work, work.tables.parked, parked_prefix(job_id)), PARKED_MAX - 1, None))


def _park(work: Work, run: Run) -> None:
    change(work, run, Move.PARK, parked=True)
    work.freed.add(run.job_id)


def _replace(work: Work, job: Job, run: Run, standing: _Standing) -> None:
    """Let the run take the place of those before it: of the parked ones at once, of active ones when they have ended.
    Those that end already make room first."""
    for run_id in list(parked_ids(work, job.job_id)):
        skip(work, _existing(work, run_id), f"{SkipReason.OVERLAP.value}: {run.run_id}")
    lasting = [run_id for run_id in map(_active_id, standing.active) if not work.is_stopping(run_id)]
    surplus = len(lasting) + 1 - (limit_of(job, "replace") or 1)
    for run_id in lasting[: max(surplus, 0)]:
        stop(work, _existing(work, run_id), f"{REPLACED}: {run.run_id}")
    _park(work, run)


def _promote(work: Work, job_id: str) -> None:
    """Let parked runs of a job go, from the first on, for as long as there is room. What a change of the definition
    has overtaken ends here."""
    standing = None
    while (run_id := next(parked_ids(work, job_id), None)) is not None:
        run, job = _existing(work, run_id), work.job(job_id)
        if job is None or is_superseded(work, run):
            supersede(work, run)
            continue
        standing = standing or _standing_of(work, job_id)
        if not _may_go(run, limit_of(job, run.overlap_policy or job.overlap_policy), standing):
            return
        # Its start is awaited from now on: what it waited for before is no delay.
        release_ms = max(run.release_ms, work.now_ms)
        activate(work, change(work, run, Move.PROMOTE, parked=False, release_ms=release_ms))
        standing.active.append(active_key(run))
        standing = standing._replace(is_catching_up=standing.is_catching_up or run.catch_up)


def parked_ids(work: Work, job_id: str) -> Iterator[str]:
    """In order of release."""
    prefix = parked_prefix(job_id)
    for key, _ in _under(work, work.tables.parked, prefix):
        yield key[len(prefix) + U64.size :].decode()


def _under(work: Work, table: Any, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over a job's rows without running Python code per row: a job can have a thousand."""
    cursor = work.transaction.cursor(db=table)
    end: tuple[bytes, ...] = (prefix + b"\xff",)
    return takewhile(end.__gt__, cursor if cursor.set_range(prefix) else ())


def _existing(work: Work, run_id: str) -> Run:
    run = work.run(run_id)
    assert run is not None, "a listed run must exist"
    return run
