"""Build the run of a tick, or *re-arm* the one that an earlier job version built.

A re-armed run is scheduled again and keeps its fencing token. Each tick therefore has one run, and tokens never
decrease.
"""

from collections.abc import Iterator
from operator import attrgetter

import msgspec

from statemachine.model.grace import BELATED_AFTER_MS, BELATED_PRIORITY
from statemachine.model.job_spec import OverlapPolicy
from statemachine.model.limits import JITTER_AHEAD_MAX_MS
from statemachine.model.records import FINAL_STATES, Job, Run, RunKind, RunState, has_concurrency_limit
from statemachine.model.transitions import Transition
from statemachine.protocol.codec import decode_job
from statemachine.runs.deadlines import start_by_ms
from statemachine.runs.lanes import lane_of
from statemachine.runs.lifecycle import attempt_policy, change, deactivate
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import SEPARATOR, archive_key

_KEPT_ON_REARM = (
    "token",
    "attempt",
    "attempts",
    "losses",
    "redelivered",
    "budget_id",
    "waits",
    "previous_success_ms",
    "earlier_claims",
)


def scheduled_run(
    ctx: ApplyContext, job: Job, run_id: str, due_ms: int, release_ms: int, *, catch_up: bool = False
) -> Run:
    """Return a new run for a tick."""
    is_successor = due_ms == job.run_at_ms and (job.inherited_ms is not None or has_earlier_run(ctx, job))
    must_wait = catch_up or is_successor or _needs_release(ctx, job, due_ms, release_ms)
    policy = attempt_policy(job)
    is_belated = job.has_long_default_grace and ctx.now_ms - release_ms > BELATED_AFTER_MS
    priority = BELATED_PRIORITY if is_belated else job.priority
    run = Run(  # Python passes at most 15 keywords without building a dict, which takes three times as long.
        run_id=run_id,
        job_id=job.job_id,
        job_version=job.version,
        team=job.team,
        kind=RunKind.SCHEDULED,
        due_ms=due_ms,
        release_ms=release_ms,
        priority=priority,
        state=RunState.SCHEDULED if must_wait else RunState.QUEUED,
        attempts_max=policy["attempts_max"],
        delivery=policy["delivery"],
        commit_start=policy["commit_start"],
        created_ms=ctx.now_ms,
        lane=b"" if must_wait else lane_of(ctx, job, priority),
        run_on=job.run_on,
    )
    if release_ms != due_ms:
        run = msgspec.structs.replace(run, jitter_until_ms=release_ms)
    if is_successor:
        run = _as_successor(ctx, job, run)
    if job.start_deadline_s is not None:
        counted_from_ms = applies_from_ms(ctx, job, release_ms, "start_deadline_s")
        run = msgspec.structs.replace(run, start_by_ms=start_by_ms(job, counted_from_ms))
    return msgspec.structs.replace(run, catch_up=True) if catch_up else run


def has_earlier_run(ctx: ApplyContext, job: Job) -> bool:
    """Return whether the run that was held when the one-off moved is still unfinished."""
    earlier = None if job.earlier_run_id is None else ctx.run(job.earlier_run_id)
    return earlier is not None and earlier.state not in FINAL_STATES


def _as_successor(ctx: ApplyContext, job: Job, run: Run) -> Run:
    """Return the run of a moved one-off with its place in line, and behind the run that was executing.

    It waits on a timer, or a place in the past would let it start before its time.
    """
    must_queue = job.overlap_policy in ("allow", "skip") and has_earlier_run(ctx, job)
    policy: OverlapPolicy | None = "queue_all" if must_queue else None
    return msgspec.structs.replace(run, inherited_ms=job.inherited_ms, overlap_policy=policy)


def _needs_release(ctx: ApplyContext, job: Job, due_ms: int, release_ms: int) -> bool:
    """Return whether a tick waits on a timer until it is due, instead of being dispatched ahead of time."""
    if job.all_nodes or has_concurrency_limit(job):
        return True
    if ctx.destinations.has_any and ctx.destinations.holds_runs_of(job.job_id):
        return True  # No scan reads those runs, so it takes this tick's Release to displace an overdue one.
    return release_ms != due_ms and has_long_jitter(ctx, due_ms, release_ms)


def has_long_jitter(ctx: ApplyContext, due_ms: int, release_ms: int) -> bool:
    """Return whether a tick waits out its jitter on a timer. Being fired early, as in a burst, does not count."""
    return release_ms - max(ctx.now_ms, due_ms) > JITTER_AHEAD_MAX_MS


def rearm(ctx: ApplyContext, before: Run, run: Run) -> Run:
    """Replace `before` with `run` in state `scheduled`, keeping its token and attempts."""
    deactivate(ctx, before)
    fields = msgspec.structs.asdict(run) | {name: getattr(before, name) for name in _KEPT_ON_REARM}
    fields["attempts_max"] += before.attempt - 1
    fields["commit_start"] |= bool(before.attempts)
    del fields["state"], fields["waits_for"]
    return change(ctx, before, Transition.REARM, **fields)


def definition_at(ctx: ApplyContext, job_id: str, version: int) -> Job | None:
    """Return a version of a live job, or None if it is no longer kept. A future version gives the current one."""
    job = ctx.job(job_id)
    if job is None or version >= job.version:
        return job
    return ctx.transaction.read(archive_key(job_id, version), ctx.tables.job_archive, decode_job)


def applies_from_ms(ctx: ApplyContext, job: Job, due_ms: int, *fields: str) -> int:
    """Return `due_ms`, or the time of a later edit that gave these fields their values.

    Several edits may have passed. If the grace was changed at 09:00 and a label at 09:05, it counts from 09:00.
    """
    values = attrgetter(*fields)
    while job.version > 1 and job.updated_ms > due_ms:
        earlier = definition_at(ctx, job.job_id, job.version - 1)
        if earlier is None or values(earlier) != values(job):
            return job.updated_ms
        job = earlier
    return due_ms


def archived_after(ctx: ApplyContext, job: Job) -> Iterator[Job]:
    """Yield the replaced versions that follow this one and are still kept, oldest first."""
    prefix = job.job_id.encode() + SEPARATOR
    rows = ctx.transaction.rows(prefix, archive_key(job.job_id, job.version + 1), db=ctx.tables.job_archive)
    return (decode_job(value) for _, value in rows)
