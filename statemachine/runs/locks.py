"""Keep a lock until its holder has confirmed the end of its attempt, or its lease has run out.

A *lock* is a place under a group's or task's limit or a job's overlap policy, and a `running` run holds it. An attempt
that ends without word from its target therefore leaves the run running and detached, with the result in `Lease.ending`.
attempts.py records that result when the target reports or the lease expires. See "Locks" in DESIGN.md.

No lock is kept for a quarantined run that is damaged or follows a Kubernetes Job, or for a run that started after the
backup from which the cluster was restored.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from statemachine.model.health import REPLACED
from statemachine.model.job_spec import concurrency_limit
from statemachine.model.limits import LEASE_S_DEFAULT, OUTAGE_GRACE_MS, TIME_MS_MAX
from statemachine.model.records import Ending, Lease, Run
from statemachine.model.transitions import Transition
from statemachine.protocol.codec import decode_job
from statemachine.runs.lifecycle import change
from statemachine.store.apply_context import ApplyContext
from statemachine.store.interruptions import read_outages
from statemachine.store.keys import archive_key, group_key
from statemachine.store.tasks import is_task_run, task_key_of


def holds_lock(ctx: ApplyContext, run: Run) -> bool:
    """Return whether other attempts must wait for the run's current one."""
    if run.turn is not None and ctx.groups[group_key(run.team, run.turn.group)].max_concurrent is not None:
        return True
    if is_task_run(run) and ctx.tasks[task_key_of(run)].max_concurrent is not None:
        return True
    if not run.exclusive or (job := ctx.job(run.job_id)) is None:
        return False
    # A manual run can have a policy of its own, and can replace the runs of a job that has none.
    policies = job.overlap_policy, run.overlap_policy or "allow"
    return any(concurrency_limit(job, policy) for policy in policies) or (run.stop or "").startswith(REPLACED)


def keep_lock(ctx: ApplyContext, run: Run, ending: Ending, lease: Lease | None = None, **fields: Any) -> None:
    """Put off `ending` until the end of `lease`, or by default for the job's `lease_s`."""
    if lease is None:
        length_ms = _lease_ms(ctx, run)
        until_ms = min(ctx.now_ms + length_ms, TIME_MS_MAX)
        lease = Lease(until_ms=until_ms, ends_ms=TIME_MS_MAX, heartbeat_ms=length_ms, backoff_ms=0)
    change(ctx, run, Transition.DETACH, lease=replace(lease, ending=ending), session=None, ahead=False, **fields)


def _lease_ms(ctx: ApplyContext, run: Run) -> int:
    """Return the longer `lease_s` of the attempt's job version and the current one. Both may be gone."""
    archived = ctx.transaction.read(archive_key(run.job_id, run.job_version), ctx.tables.job_archive, decode_job)
    jobs = filter(None, (archived, ctx.job(run.job_id)))
    return round(1000 * max((job.lease_s for job in jobs), default=LEASE_S_DEFAULT))


def outage_grace_until_ms(ctx: ApplyContext, run: Run, lease: Lease) -> int:
    """Return the time until which a target may report because the cluster was down during its attempt, or 0."""
    back_ms = max((outage.until_ms or 0 for outage in read_outages(ctx.transaction, ctx.tables)), default=0)
    if back_ms <= (run.claimed_ms or 0):
        return 0
    return min(max(back_ms + OUTAGE_GRACE_MS, min(back_ms + lease.heartbeat_ms, lease.ends_ms)), TIME_MS_MAX)
