"""Compute where an updated or resumed job continues, and which ticks that skips.

A tick with a future release time can be scheduled again. A tick with a past release time is either fired late or
recorded in a skipped range; it is never dropped.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass

from node.cron.schedule import Schedule
from node.policy.misfire import skip_range, without_recorded
from node.policy.validation import Before
from statemachine.model.records import SkipReason
from statemachine.protocol.commands import FireSkip


@dataclass(frozen=True, kw_only=True, slots=True)
class ResumePoint:
    """The job's next tick (None if there is none) and the range skipped to get there."""

    first_due_ms: int | None
    skip: FireSkip | None


def resume_from_now(ticks: Schedule, before: Before, released_ms: int) -> ResumePoint:
    """Resume a paused job from now. The ticks released during the pause become one skipped range."""
    skip = skipped_range(ticks, before.unrecorded_ms, released_ms, SkipReason.PAUSED, before.recorded_ms)
    return ResumePoint(first_due_ms=ticks.next(max(released_ms, before.floor_ms)), skip=skip)


def resume_from_pause(ticks: Schedule, unrecorded_ms: int | None, since_ms: int) -> ResumePoint:
    """Resume a job from the time it was paused. Its misfire policy handles the ticks since then."""
    first_ms = ticks.next(since_ms)
    known = [at_ms for at_ms in (first_ms, unrecorded_ms) if at_ms is not None]
    return ResumePoint(first_due_ms=min(known, default=None), skip=None)


def skipped_range(
    ticks: Schedule, first_ms: int | None, until_ms: int, reason: SkipReason, recorded_ms: Set[int]
) -> FireSkip | None:
    """Return the ticks from `first_ms` (itself a tick) to `until_ms` as one range, or None if there are none."""
    if first_ms is None or first_ms > until_ms:
        return None
    return without_recorded(ticks, skip_range(ticks, first_ms, until_ms, reason), recorded_ms)
