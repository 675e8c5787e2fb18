"""Record ranges of skipped ticks, one record per range."""

from msgspec.structs import replace

from statemachine.model.limits import DETAIL_LENGTH_MAX, INT_MAX, TICKS_AHEAD_MAX, TIME_MS_MAX
from statemachine.model.records import SKIP_REASONS, Job, Run, RunKind, RunState, SkipReason
from statemachine.protocol.commands import FireSkip
from statemachine.runs.lifecycle import create, reason_code
from statemachine.runs.ticks.withdrawals import skip_withdrawn_tick
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_rows import pack_row
from statemachine.store.keys import run_id_of
from statemachine.store.schedule_cursor import first_unrecorded, is_archived_tick, skipped_until


def is_valid_skip(ticks: FireSkip) -> bool:
    """Return whether the range is well-formed and within the limits."""
    return (
        1 <= ticks.count <= INT_MAX
        and ticks.from_ms + ticks.count - 1 <= ticks.until_ms
        and 0 <= ticks.recorded <= ticks.count
        and 0 <= ticks.offset_ms <= ticks.until_ms - ticks.from_ms
        and len(ticks.recorded_ms) <= min(ticks.recorded, TICKS_AHEAD_MAX)
        and all(ticks.from_ms <= at_ms <= ticks.until_ms for at_ms in ticks.recorded_ms)
        and len(ticks.reason) <= DETAIL_LENGTH_MAX
        and reason_code(ticks.reason) in SKIP_REASONS
    )


def is_skip_from(ticks: FireSkip, first_ms: int | None, until_ms: int) -> bool:
    """Return whether the range is well-formed, starts at `first_ms` and ends by `until_ms`."""
    return is_valid_skip(ticks) and 0 <= ticks.from_ms == first_ms and ticks.until_ms <= min(until_ms, TIME_MS_MAX)


def revisits_skipped_range(ctx: ApplyContext, job: Job, first_ms: int | None) -> bool:
    """Return whether scheduling from `first_ms` would revisit a skipped range and count its ticks twice.

    Return False if `first_ms` is already the job's next tick, or the one at which `max_runs` has stopped it: a job
    changed to one-off may be due within a range that its old schedule skipped.
    """
    if first_ms is None or first_ms in (job.stopped_ms, first_unrecorded(ctx.transaction, ctx.tables, job)):
        return False
    return skipped_until(ctx.transaction, ctx.tables, ctx.run, job.job_id, first_ms) is not None


def collides(ctx: ApplyContext, job_id: str, ticks: FireSkip | None) -> bool:
    """Return whether storing the range would overwrite a record that its proposer did not see."""
    if ticks is None or ticks.recorded == ticks.count:
        return False
    due_ms = ticks.from_ms + ticks.offset_ms
    return ctx.run(run_id_of(job_id, due_ms)) is not None or is_archived_tick(ctx, job_id, due_ms)


def record_skip(ctx: ApplyContext, job: Job, ticks: FireSkip, row: bytes) -> None:
    """Store one record, and its `row` in `job_runs`, for the ticks of the range that have no record yet.

    The rows of existing records are not touched. The caller has checked `collides`.
    """
    for due_ms in ticks.recorded_ms:
        skip_withdrawn_tick(ctx, job, due_ms, ticks.reason)
    count = ticks.count - ticks.recorded
    if count:
        record = _skipped_tick(ctx, job, ticks.from_ms + ticks.offset_ms, ticks.reason)
        _store(ctx, replace(record, until_ms=ticks.until_ms, count=count), row)


def record_moved_tick(ctx: ApplyContext, job: Job, due_ms: int) -> None:
    """Record the old time of a one-off job that was moved after it had passed, unless it has a record."""
    if ctx.rows(job.job_id).tick(due_ms) is None:
        _store(ctx, _skipped_tick(ctx, job, due_ms, SkipReason.SUPERSEDED.value), pack_row(job.version, None))


def _store(ctx: ApplyContext, record: Run, row: bytes) -> None:
    ctx.rows(record.job_id).put_tick(record.due_ms, row)
    create(ctx, record)


def _skipped_tick(ctx: ApplyContext, job: Job, due_ms: int, reason: str) -> Run:
    return Run(
        run_id=run_id_of(job.job_id, due_ms),
        job_id=job.job_id,
        job_version=job.version,
        team=job.team,
        kind=RunKind.SCHEDULED,
        due_ms=due_ms,
        release_ms=due_ms,
        priority=job.priority,
        state=RunState.SKIPPED,
        reason=reason,
        created_ms=ctx.now_ms,
        finished_ms=ctx.now_ms,
    )
