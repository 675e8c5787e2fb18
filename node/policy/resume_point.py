"""Compute where an updated or resumed job continues, and which ticks that skips.

A tick with a future release time can be scheduled again. A tick with a past release time is either fired late or
recorded in a skipped range; it is never dropped.
"""

from __future__ import annotations

from collections.abc import Set

from node.cron.schedule import Schedule
from node.interface.jobs import ResumeFrom
from node.policy.misfire import skip_range, without_recorded
from node.policy.plans import make_plan
from node.policy.validation import Before
from statemachine.model.records import SkipReason
from statemachine.protocol.commands import FireSkip


def resume_point(before: Before, since: ResumeFrom, now_ms: int) -> tuple[int | None, FireSkip | None]:
    """Return a paused job's next tick, if it has one, and the range that is skipped to get there.

    From `now`, the ticks released during the pause are skipped. From `paused_at`, the misfire policy handles them.
    """
    if before.job.paused_ms is None:
        return None, None
    plan = make_plan(before.job)
    if since == "now":
        released_ms = now_ms - plan.jitter_ms
        skip = skipped_range(plan.ticks, before.unrecorded_ms, released_ms, SkipReason.PAUSED, before.recorded_ms)
        return plan.ticks.next(max(released_ms, before.floor_ms)), skip
    first_ms = plan.ticks.next(before.since_ms(now_ms, plan.jitter_ms))
    return min((at_ms for at_ms in (first_ms, before.unrecorded_ms) if at_ms is not None), default=None), None


def skipped_range(
    ticks: Schedule, first_ms: int | None, until_ms: int, reason: SkipReason, recorded_ms: Set[int]
) -> FireSkip | None:
    """Return the ticks from `first_ms` (itself a tick) to `until_ms` as one range, or None if there are none."""
    if first_ms is None or first_ms > until_ms:
        return None
    return without_recorded(ticks, skip_range(ticks, first_ms, until_ms, reason), recorded_ms)
