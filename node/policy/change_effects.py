"""Find what a committed job change has done to work that was already due.

Apply visits the runs of a changed job lazily, so a dropped run may be skipped already or still be waiting.
"""

from collections.abc import Iterator

from node.cron.schedule import InvalidSchedule
from node.policy.accounts import account_ticks
from node.policy.plans import Plan
from node.policy.timeline import timeline_of
from statemachine.model.records import AttemptOutcome, Job, Run, RunState, SkipReason, Withdrawal
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import run_id_of

_WAITING = (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED, RunState.RETRYING)


def dropped_runs(view: ReadView, job: Job) -> Iterator[int]:
    """Yield numbers that add up to the due runs and ticks that this version, or the deletion, of a job has dropped."""
    try:
        if job.deleted_ms is not None:
            yield from _dropped_by_delete(view, job, job.deleted_ms)
        elif job.paused_ms is None and (before := view.job_version(job.job_id, job.version - 1)) is not None:
            if before.paused_ms is None:
                yield max(_misfires(job, job) - _misfires(job, before), 0)
            else:
                yield from _dropped_by_resume(view, job, before.paused_ms)
    except InvalidSchedule:  # This node may not know the time zone.
        return


def _dropped_by_delete(view: ReadView, job: Job, at_ms: int) -> Iterator[int]:
    for run in view.stored_runs_of_job(job.job_id):
        yield run.was_due_at(at_ms) and (run.state in _WAITING or _is_skipped(run, SkipReason.SUPERSEDED, at_ms))
    until_ms = job.paused_ms or at_ms
    if job.first_due_ms is not None and job.stopped_ms is not None and job.stopped_ms <= until_ms:
        timeline = timeline_of(job)
        yield timeline.ticks.count_between(job.stopped_ms - 1, timeline.due_until_ms(until_ms))


def _dropped_by_resume(view: ReadView, job: Job, paused_ms: int) -> Iterator[int]:
    for run in view.stored_runs_of_job(job.job_id):
        is_withdrawn = run.state in _WAITING[:-1] and run.withdrawal == Withdrawal(SkipReason.PAUSED)
        is_past = run.was_due_at(job.updated_ms) and (job.first_due_ms is None or run.due_ms < job.first_due_ms)
        yield run.count if is_past and (is_withdrawn or _is_skipped(run, SkipReason.PAUSED, paused_ms)) else 0
    yield _misfires(job, job)


def _is_skipped(run: Run, reason: SkipReason, since_ms: int) -> bool:
    return run.state is RunState.SKIPPED and run.reason == reason and (run.finished_ms or 0) >= since_ms


def _misfires(job: Job, policy: Job) -> int:
    """Count the ticks that were overdue when `job` was written, and that the misfire policy of `policy` skips."""
    if job.first_due_ms is None or job.first_due_ms >= job.updated_ms:
        return 0
    plan = Plan(job=policy, timeline=timeline_of(job))
    account = account_ticks(
        plan, expected_ms=job.first_due_ms, now_ms=job.updated_ms, until_ms=job.updated_ms, runs_max=1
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
