"""Backfills: run a job for past ticks, in batches proposed by the owner of its bucket.

A step is a compare-and-set on the backfill's position, and a run id contains the backfill and the tick, so each tick
gets exactly one run despite crashes. At most BACKFILL_OUTSTANDING_MAX runs are unfinished at once. If the job has an
overlap policy, backfill runs default to `queue_all`, so that none is skipped.
"""

import re
from itertools import islice, pairwise

import msgspec

from statemachine.access.grants import missing_grant
from statemachine.access.idempotency import find_idempotency_entry, store_idempotency_entry
from statemachine.jobs.post_run import maybe_remove
from statemachine.model.fair_share import within_share
from statemachine.model.limits import BACKFILL_OUTSTANDING_MAX, BACKFILLS_ACTIVE_MAX
from statemachine.model.records import Backfill, BackfillState, IdempotencyEntry, Job, Run, RunKind, RunState
from statemachine.protocol.codec import decode_backfill, encode
from statemachine.protocol.commands import BackfillReply, CancelBackfill, StartBackfill, StepBackfill
from statemachine.runs.abort import QUARANTINED
from statemachine.runs.cancel import CANCELLED, stop
from statemachine.runs.lifecycle import attempt_policy, create
from statemachine.runs.overlap.admission import apply_overlap_policy
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import NONCE_PATTERN, SEPARATOR, RunKey, job_backfill_key, run_id_of

_ID = re.compile(NONCE_PATTERN, re.ASCII)


def start_backfill(ctx: ApplyContext, command: StartBackfill) -> BackfillReply:
    """Store a new backfill. The owner of the job's bucket then creates its runs."""
    if _ID.fullmatch(command.backfill_id) is None or command.from_ms >= command.to_ms:
        detail = "backfill_id may contain only letters, digits, '_' and '-', and from must be before to"
        return BackfillReply(code="malformed", detail=detail)
    job = ctx.job(command.job_id)
    if job is None:
        return BackfillReply(code="unknown_job")
    entry = find_idempotency_entry(ctx, job.team, command.idempotency_key)
    if entry is not None:
        code = "existing" if entry.is_for(command.body_digest) else "idempotency_conflict"
        return BackfillReply(code=code, backfill_id=entry.run_id)
    if denial := missing_grant(ctx.transaction, ctx.tables, job):
        return BackfillReply(code="target_not_granted", detail=denial)
    if command.to_ms > ctx.now_ms:
        return BackfillReply(code="clock_off", detail="a backfill range must be in the past")
    if _backfill(ctx, command.backfill_id) is None:
        teams = [team for _, team in ctx.transaction.cursor(db=ctx.tables.active_backfills)]
        if not within_share(held=teams.count(job.team.encode()), used=len(teams), capacity=BACKFILLS_ACTIVE_MAX):
            return BackfillReply(code="backfills_limit")
        _create(ctx, job, command)
    return BackfillReply(backfill_id=command.backfill_id)


def step_backfill(ctx: ApplyContext, command: StepBackfill) -> BackfillReply:
    """Create the runs of the next ticks, or complete the backfill if all its runs have finished."""
    backfill = _backfill(ctx, command.backfill_id)
    if backfill is None or backfill.state != "running" or backfill.next_ms != command.expected_ms:
        return BackfillReply(code="not_due")
    ctx.subject = backfill.job_id
    owner = ctx.owner(backfill.job_id)
    if (owner.node, owner.epoch) != (command.node, command.epoch):
        return BackfillReply(code="stale_epoch")
    job = ctx.job(backfill.job_id)
    if job is None:
        _end(ctx, backfill, "cancelled", "the job was deleted")
        return BackfillReply()
    if job.quarantine is not None:
        return BackfillReply(code=QUARANTINED)
    if job.version != command.job_version:
        return BackfillReply(code="stale_version")
    if not _is_wellformed(backfill, command):
        return BackfillReply(code="malformed")
    if len(command.due_ms) > _remaining_capacity(ctx, backfill):
        return BackfillReply(code="backlog")
    for previous_ms, due_ms in pairwise((command.previous_ms, *command.due_ms)):
        _create_run(ctx, job, backfill, due_ms, previous_ms)
    backfill = msgspec.structs.replace(backfill, next_ms=command.next_ms, made=backfill.made + len(command.due_ms))
    if backfill.next_ms is None and not outstanding(ctx, backfill.backfill_id, 1):
        _end(ctx, backfill, "completed", None)
    else:
        _put(ctx, backfill)
    return BackfillReply(backfill_id=backfill.backfill_id)


def cancel_backfill(ctx: ApplyContext, command: CancelBackfill) -> BackfillReply:
    """Cancel a backfill and its unfinished runs. Idempotent."""
    backfill = _backfill(ctx, command.backfill_id)
    if backfill is None:
        return BackfillReply(code="unknown_backfill")
    if backfill.state == "completed":
        return BackfillReply(code="illegal_state", detail=backfill.state)
    if backfill.state == "running":
        ctx.subject = backfill.job_id
        _end(ctx, backfill, "cancelled", command.reason)
        for run_id in outstanding(ctx, backfill.backfill_id, BACKFILL_OUTSTANDING_MAX):
            stop(ctx, ctx.listed_run(run_id), f"{CANCELLED}: its backfill was cancelled")
    return BackfillReply(backfill_id=backfill.backfill_id)


def outstanding(ctx: ApplyContext, backfill_id: str, count_max: int) -> list[str]:
    """Return the ids of up to `count_max` unfinished runs of a backfill."""
    prefix = backfill_id.encode() + SEPARATOR
    rows = ctx.transaction.rows(prefix, db=ctx.tables.backfill_runs)
    return [key[len(prefix) :].decode() for key, _ in islice(rows, count_max)]


def _create(ctx: ApplyContext, job: Job, command: StartBackfill) -> None:
    backfill = Backfill(
        backfill_id=command.backfill_id,
        job_id=job.job_id,
        team=job.team,
        from_ms=command.from_ms,
        to_ms=command.to_ms,
        args=command.args,
        overlap_policy=command.overlap_policy,
        next_ms=command.from_ms,
        created_ms=ctx.now_ms,
    )
    _put(ctx, backfill)
    ctx.transaction.put(job_backfill_key(backfill.job_id, backfill.backfill_id), b"", db=ctx.tables.job_backfills)
    ctx.transaction.put(backfill.backfill_id.encode(), backfill.team.encode(), db=ctx.tables.active_backfills)
    entry = IdempotencyEntry(
        digest=command.body_digest, job_id=job.job_id, created_ms=ctx.now_ms, run_id=backfill.backfill_id
    )
    store_idempotency_entry(ctx, job.team, command.idempotency_key, entry)


def _end(ctx: ApplyContext, backfill: Backfill, state: BackfillState, reason: str | None) -> None:
    _put(ctx, msgspec.structs.replace(backfill, state=state, reason=reason, finished_ms=ctx.now_ms))
    ctx.transaction.delete(backfill.backfill_id.encode(), db=ctx.tables.active_backfills)
    job = ctx.job(backfill.job_id)
    if job is not None:
        maybe_remove(ctx, job)


def _remaining_capacity(ctx: ApplyContext, backfill: Backfill) -> int:
    """Return how many more runs the backfill may create now."""
    return BACKFILL_OUTSTANDING_MAX - len(outstanding(ctx, backfill.backfill_id, BACKFILL_OUTSTANDING_MAX))


def _create_run(ctx: ApplyContext, job: Job, backfill: Backfill, due_ms: int, previous_ms: int) -> None:
    key = RunKey(due_ms, job.job_id, RunKind.BACKFILL, backfill.backfill_id)
    run = Run(
        run_id=run_id_of(job.job_id, due_ms, RunKind.BACKFILL, backfill.backfill_id),
        job_id=job.job_id,
        job_version=job.version,
        team=job.team,
        kind=RunKind.BACKFILL,
        due_ms=due_ms,
        release_ms=ctx.now_ms,
        priority=job.priority,
        state=RunState.SCHEDULED,
        **attempt_policy(job),
        overlap_policy=backfill.overlap_policy or (None if job.overlap_policy == "allow" else "queue_all"),
        created_ms=ctx.now_ms,
        run_on=job.run_on,
        previous_success_ms=min(previous_ms, due_ms) if job.uses_previous_success else None,
    )
    ctx.rows(key.job_id).add(key)
    apply_overlap_policy(ctx, create(ctx, run))


def _is_wellformed(backfill: Backfill, command: StepBackfill) -> bool:
    """Return whether the ticks ascend from the current position, lie in the range and precede the next position."""
    if command.expected_ms is None:
        return not command.due_ms and command.next_ms is None
    times = [command.expected_ms - 1, *command.due_ms]
    in_order = all(before < after for before, after in pairwise(times))
    end_ms = backfill.to_ms if command.next_ms is None else command.next_ms
    return in_order and times[-1] < end_ms <= backfill.to_ms


def _backfill(ctx: ApplyContext, backfill_id: str) -> Backfill | None:
    return ctx.transaction.read(backfill_id.encode(), ctx.tables.backfills, decode_backfill)


def _put(ctx: ApplyContext, backfill: Backfill) -> None:
    ctx.transaction.put(backfill.backfill_id.encode(), encode(backfill), db=ctx.tables.backfills)
