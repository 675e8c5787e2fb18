"""Collect the ticks that a job has missed, so that its health and its alerts can say how to run them."""

from statemachine.model.limits import MISSED_SPANS_MAX, STALL_MIN_MS
from statemachine.model.records import Job, MissedTicks, RollupEntry, RunState, SkipReason, TickSpan
from statemachine.runs.lifecycle import reason_code
from statemachine.runs.misdated import is_future
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import due_ms_of, is_backfill_id


def is_expected_loss(ctx: ApplyContext, job: Job, entry: RollupEntry) -> bool:
    """Return whether the run is part of a backfill, or someone asked for its skip.

    A pause of the job and a resume of the cluster with `skip_missed` ask for that. A pause of the cluster does not.
    """
    if is_backfill_id(entry.run_id):
        return True
    if entry.state is not RunState.SKIPPED:
        return False
    due_ms = due_ms_of(entry.run_id)
    if due_ms <= ctx.scheduling.skip_until_ms <= entry.at_ms:
        return True
    pauses = (one for one in job.interruptions if one.kind == "job_paused" and not is_future(one.until_ms, ctx.now_ms))
    # A tick that was due just before the pause may not have started either.
    return any(one.since_ms - STALL_MIN_MS <= due_ms <= (one.until_ms or 0) for one in pauses)


def missed_in(ctx: ApplyContext, job: Job, entry: RollupEntry) -> MissedTicks | None:
    """Return the ticks that the entry records as missed. A node run has none, because other nodes ran its tick."""
    is_skip = entry.kind == "ended" and entry.state is RunState.SKIPPED
    is_misfire = is_skip and reason_code(entry.reason or "") == SkipReason.MISFIRE
    if not is_misfire or is_expected_loss(ctx, job, entry):
        return None
    first_ms = due_ms_of(entry.run_id)
    record = ctx.run(entry.run_id)
    last_ms = first_ms if record is None else record.last_tick_ms
    return MissedTicks(count=entry.count, spans=(TickSpan(first_ms, last_ms),))


def joined(ctx: ApplyContext, job: Job, known: MissedTicks | None, new: MissedTicks | None) -> MissedTicks | None:
    """Return the ticks of both, with one span for consecutive ticks."""
    if known is None or new is None:
        return known or new
    spans: list[TickSpan] = []
    for span in sorted((*known.spans, *new.spans)):
        if spans and _follows(ctx, job, spans[-1], span):
            spans[-1] = TickSpan(spans[-1].first_ms, max(spans[-1].last_ms, span.last_ms))
        else:
            spans.append(span)
    return MissedTicks(count=known.count + new.count, spans=tuple(spans[-MISSED_SPANS_MAX:]))


def _follows(ctx: ApplyContext, job: Job, earlier: TickSpan, later: TickSpan) -> bool:
    """Return whether no other tick lies between two spans.

    If 09:00 and 11:00 were missed and 10:00 ran, a backfill from 09:00 to 11:00 would run 10:00 again.
    """
    if later.first_ms <= earlier.last_ms:
        return True
    rows = ctx.rows(job.job_id).ticks_until(later.first_ms - 1)
    previous_ms = next((due_ms for due_ms, _, _ in rows), None)
    return previous_ms is not None and earlier.first_ms <= previous_ms <= earlier.last_ms
