"""Ranges of ticks that are not run: one record each, however many ticks (I2)."""

from __future__ import annotations

from statemachine.model.limits import DETAIL_LENGTH_MAX, INT_MAX, TIME_MS_MAX
from statemachine.model.records import Job, Run, RunKind, RunState, SkipReason
from statemachine.protocol.commands import FireSkip
from statemachine.runs.lifecycle import create, reason_word
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import run_id_of, tick_row_key
from statemachine.store.schedule_cursor import first_unrecorded, settled_until

SKIP_REASONS = frozenset(reason.value for reason in SkipReason)


def is_skip(ticks: FireSkip) -> bool:
    """Whether the range can be one, within the limits."""
    return (
        1 <= ticks.count <= INT_MAX
        and ticks.from_ms + ticks.count - 1 <= ticks.until_ms
        and 0 <= ticks.recorded <= ticks.count
        and 0 <= ticks.offset_ms <= ticks.until_ms - ticks.from_ms
        and len(ticks.reason) <= DETAIL_LENGTH_MAX
        and reason_word(ticks.reason) in SKIP_REASONS
    )


def is_whole_skip(ticks: FireSkip, first_ms: int | None, until_ms: int) -> bool:
    """Whether it is a range from exactly this tick on, up to `until_ms` at most."""
    return is_skip(ticks) and 0 <= ticks.from_ms == first_ms and ticks.until_ms <= min(until_ms, TIME_MS_MAX)


def is_settled(ctx: ApplyContext, job: Job, first_ms: int | None) -> bool:
    """Whether a job that goes on at this tick would come to a range of ticks once more: nobody could say which of them
    the record of the range counts already (I2).

    The job's own next tick never is: a one-off time may lie inside a range of the job's previous schedule."""
    if first_ms is None or first_ms == first_unrecorded(ctx.transaction, ctx.tables, job):
        return False
    return settled_until(ctx.transaction, ctx.tables, ctx.run, job.job_id, first_ms) is not None


def collides(ctx: ApplyContext, job_id: str, ticks: FireSkip | None) -> bool:
    """Whether storing the range would overwrite a record that its proposer did not see."""
    if ticks is None or ticks.recorded == ticks.count:
        return False
    return ctx.run(run_id_of(job_id, ticks.from_ms + ticks.offset_ms)) is not None


def record_skip(ctx: ApplyContext, job: Job, ticks: FireSkip, row: bytes) -> None:
    """Store one record, and its `row` in `job_runs`, for the ticks of the range that have no record yet.

    Existing records and their rows are not touched. The caller has checked `collides`."""
    from_ms, count = ticks.from_ms + ticks.offset_ms, ticks.count - ticks.recorded
    if count:
        ctx.transaction.put(tick_row_key(job.job_id, from_ms), row, db=ctx.tables.job_runs)
        create(ctx, _range_of(ctx, job, from_ms, count, ticks))


def _range_of(ctx: ApplyContext, job: Job, from_ms: int, count: int, ticks: FireSkip) -> Run:
    return Run(
        run_id=run_id_of(job.job_id, from_ms),
        job_id=job.job_id,
        job_version=job.version,
        team=job.team,
        kind=RunKind.SCHEDULED,
        due_ms=from_ms,
        release_ms=from_ms,
        priority=job.priority,
        state=RunState.SKIPPED,
        reason=ticks.reason,
        created_ms=ctx.now_ms,
        finished_ms=ctx.now_ms,
        until_ms=ticks.until_ms,
        count=count,
    )
