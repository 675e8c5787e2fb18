"""Keep a lock until its holder has confirmed the end of its attempt, or its lease has run out.

A *lock* is a group's, task's or job's concurrency limit of one, and a `running` run holds it. An attempt that ends
without word from its target therefore leaves the run running and detached, with the result in `Lease.ending`.
attempts/reports.py records that result when the target reports or the lease expires. See "Locks" in DESIGN.md.

No lock is kept for a quarantined run that is damaged or follows a Kubernetes Job, or for a run that started after the
backup from which the cluster was restored.
"""

from typing import Any

from msgspec.structs import replace

from statemachine.model.job_spec import concurrency_limit
from statemachine.model.limits import LEASE_S_DEFAULT, OUTAGE_GRACE_MS, TIME_MS_MAX
from statemachine.model.records import Attempt, AttemptOutcome, Ending, Job, Lease, Run, RunState
from statemachine.model.targets import CALL_TYPES
from statemachine.model.transitions import Transition
from statemachine.protocol.codec import decode_job
from statemachine.runs.lifecycle import change
from statemachine.store.apply_context import ApplyContext
from statemachine.store.interruptions import read_outages
from statemachine.store.keys import archive_key, group_key, kind_of_lane
from statemachine.store.tasks import is_task_run, task_key_of


def holds_lock(ctx: ApplyContext, run: Run) -> bool:
    """Return whether other attempts must wait for the run's current one."""
    if run.turn is not None and ctx.groups[group_key(run.team, run.turn.group)].max_concurrent == 1:
        return True
    if is_task_run(run) and ctx.tasks[task_key_of(run)].max_concurrent == 1:
        return True
    if not run.exclusive or (job := ctx.job(run.job_id)) is None:
        return False
    # A manual run can have a policy of its own, and can replace the runs of a job that has none.
    if run.displaced_by is not None:
        return concurrency_limit(job, "replace") == 1
    policies = job.overlap_policy, run.overlap_policy or "allow"
    return any(concurrency_limit(job, policy) == 1 for policy in policies)


def keep_lock(ctx: ApplyContext, run: Run, ending: Ending, lease: Lease | None = None, **fields: Any) -> None:
    """Put off `ending` until the end of `lease`, or by default for as long as its target may still be working."""
    lease = lease or _lock_lease(ctx, run, ending.attempt)
    change(ctx, run, Transition.DETACH, lease=replace(lease, ending=ending), session=None, ahead=False, **fields)


def _lock_lease(ctx: ApplyContext, run: Run, attempt: Attempt) -> Lease:
    """Return a lease for `lease_s`. A call's lasts at least until its timeout, because nothing has stopped its work."""
    jobs = _definitions(ctx, run)
    length_ms = round(1000 * max((job.lease_s for job in jobs), default=LEASE_S_DEFAULT))
    until_ms = ctx.now_ms + length_ms
    if jobs and kind_of_lane(run.lane) in CALL_TYPES:
        until_ms = max(until_ms, _latest_start_ms(ctx, run, attempt) + round(1000 * jobs[0].timeout_s))
    return Lease(until_ms=min(until_ms, TIME_MS_MAX), ends_ms=TIME_MS_MAX, heartbeat_ms=length_ms, backoff_ms=0)


def _definitions(ctx: ApplyContext, run: Run) -> list[Job]:
    """Return the job version of the run's attempt and then the current one. Both may be gone."""
    archived = ctx.transaction.read(archive_key(run.job_id, run.job_version), ctx.tables.job_archive, decode_job)
    return list(filter(None, (archived, ctx.job(run.job_id))))


def _latest_start_ms(ctx: ApplyContext, run: Run, attempt: Attempt) -> int:
    """Return when the call began. If it was lost before its node reported that, it may have begun just now."""
    is_unreported = attempt.outcome is AttemptOutcome.LOST and run.state is RunState.CLAIMED
    return ctx.now_ms if is_unreported or attempt.started_ms is None else attempt.started_ms


def outage_grace_until_ms(ctx: ApplyContext, run: Run, lease: Lease) -> int:
    """Return the time until which a target may report because the cluster was down during its attempt, or 0."""
    back_ms = max((outage.until_ms or 0 for outage in read_outages(ctx.transaction, ctx.tables)), default=0)
    if back_ms <= (run.claimed_ms or 0):
        return 0
    return min(max(back_ms + OUTAGE_GRACE_MS, min(back_ms + lease.heartbeat_ms, lease.ends_ms)), TIME_MS_MAX)
