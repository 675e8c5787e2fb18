"""Find what a committed job change has done to work that was already due.

Apply visits the runs of a changed job lazily, so a dropped run may be skipped already or still be waiting.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from operator import attrgetter

from node.cron.schedule import InvalidSchedule
from node.policy.misfire import account_ticks
from node.policy.plans import make_plan
from statemachine.model.records import DESTINATION_MISFIRE, AttemptOutcome, Job, Run, RunKind, RunState, SkipReason
from statemachine.queries.read_view import ReadView
from statemachine.runs.cutoffs import cutoff_reason
from statemachine.store.keys import is_tick, run_id_of

_WAITING = (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED, RunState.RETRYING)
_misfire_settings = attrgetter("misfire_policy", "misfire_grace_s", "misfire_window_s")


def dropped_runs(view: ReadView, job: Job) -> Iterator[int]:
    """Yield numbers that add up to the due runs and ticks that this version, or the deletion, of a job has dropped."""
    try:
        if job.deleted_ms is not None:
            yield from _dropped_by_delete(view, job, job.deleted_ms)
        elif job.paused_ms is None and (before := view.job_version(job.job_id, job.version - 1)) is not None:
            if before.paused_ms is None:
                yield max(_misfires(job, job) - _misfires(job, before), 0)
                yield from _dropped_in_outage(view, job, before)
            else:
                yield from _dropped_by_resume(view, job, before.paused_ms)
    except InvalidSchedule:  # This node may not know the time zone.
        return


def _dropped_by_delete(view: ReadView, job: Job, at_ms: int) -> Iterator[int]:
    for run in view.stored_runs_of_job(job.job_id):
        yield run.was_due_at(at_ms) and (run.state in _WAITING or _is_skipped(run, SkipReason.SUPERSEDED, at_ms))
    until_ms = job.paused_ms or at_ms
    if job.first_due_ms is not None and job.stopped_ms is not None and job.stopped_ms <= until_ms:
        plan = make_plan(job)
        yield plan.due_ticks.count_between(job.stopped_ms - 1, until_ms - plan.jitter_ms)


def _dropped_by_resume(view: ReadView, job: Job, paused_ms: int) -> Iterator[int]:
    for run in view.stored_runs_of_job(job.job_id):
        is_withdrawn = run.state in _WAITING[:-1] and cutoff_reason(job, run, run.job_version) == SkipReason.PAUSED
        is_past = run.was_due_at(job.updated_ms) and (job.first_due_ms is None or run.due_ms < job.first_due_ms)
        yield run.count if is_past and (is_withdrawn or _is_skipped(run, SkipReason.PAUSED, paused_ms)) else 0
    yield _misfires(job, job)


def _dropped_in_outage(view: ReadView, job: Job, before: Job) -> Iterator[int]:
    """Count the runs that wait for a destination or a node, and that only the new misfire policy skips."""
    if _misfire_settings(job) == _misfire_settings(before):
        return
    ages_ms, has_skipped, is_destination = defaultdict[str | None, list[int]](list), False, False
    jitter_ms = make_plan(job).jitter_ms
    for run in view.stored_runs_of_job(job.job_id):
        is_misfire = run.state is RunState.SKIPPED and str(run.reason).startswith(SkipReason.MISFIRE)
        is_skipped = is_misfire and run.created_ms < job.updated_ms <= (run.finished_ms or 0)
        is_waiting = run.state in _WAITING[:-1] and run.fan_out is None
        if is_tick(run) and not run.retries and run.was_due_at(job.updated_ms) and (is_skipped or is_waiting):
            ages_ms[run.node if run.kind is RunKind.NODE else None].append(job.updated_ms - run.due_ms - jitter_ms)
            has_skipped |= is_skipped
            is_destination |= run.destination_wait is not None or run.reason == DESTINATION_MISFIRE
        yield 0  # The caller can pause.
    for ages in ages_ms.values() if has_skipped or is_destination else ():
        new, old = (_outdated(ages, policy, keeps_newest=is_destination) for policy in (job, before))
        yield max(new - old, 0)


def _outdated(ages_ms: Sequence[int], policy: Job, *, keeps_newest: bool) -> int:
    """Count the waiting ticks that a misfire policy skips. statemachine/misfires.py decides this for each."""
    missed = [age_ms for age_ms in ages_ms if age_ms > policy.misfire_grace_s * 1000]
    in_window = sum(policy.misfire_window_s is None or age_ms <= policy.misfire_window_s * 1000 for age_ms in missed)
    if policy.misfire_policy == "catch_up":
        return len(missed) - in_window
    keeps_one = policy.misfire_policy == "run_once" or (keeps_newest and len(missed) == len(ages_ms))
    return len(missed) - min(keeps_one, in_window)


def _is_skipped(run: Run, reason: SkipReason, since_ms: int) -> bool:
    return run.state is RunState.SKIPPED and run.reason == reason and (run.finished_ms or 0) >= since_ms


def _misfires(job: Job, policy: Job) -> int:
    """Count the ticks that were overdue when `job` was written, and that the misfire policy of `policy` skips."""
    if job.first_due_ms is None or job.first_due_ms >= job.updated_ms:
        return 0
    plan, at_ms = make_plan(job), job.updated_ms
    account = account_ticks(
        plan.due_ticks,
        policy,
        expected_ms=job.first_due_ms,
        now_ms=at_ms,
        until_ms=at_ms,
        jitter_ms=plan.jitter_ms,
        runs_max=1,
    )
    return sum(skip.count for skip in account.skips)


def had_started(view: ReadView, job: Job) -> bool:
    """Return whether this version moved a one-off job whose run at the old time has succeeded or still may."""
    before = None if job.run_at_ms is None else view.job_version(job.job_id, job.version - 1)
    if before is None or before.run_at_ms is None or before.run_at_ms == job.run_at_ms:
        return False
    run = view.run(run_id := run_id_of(job.job_id, before.run_at_ms))
    if run is None:  # It was archived, or never fired.
        return (view.job_stats(job.job_id).last_success_run_id or "") >= run_id
    if run.state is RunState.CLAIMED:  # Its holder has not answered.
        return run.release_ms <= max(view.clock_ms() or 0, job.updated_ms)
    is_lost = any(attempt.outcome is AttemptOutcome.LOST for attempt in run.attempts)
    return is_lost or run.state in (RunState.RUNNING, RunState.SUCCEEDED)
