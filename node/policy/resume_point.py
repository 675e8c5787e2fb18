"""Where a job that was changed or paused goes on, and which of its ticks that passes over. Pure.

A tick whose release is still to come may be made anew by whoever comes to it; one whose release is past is fired late
or recorded as skipped, in one range, never dropped (I2).
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass

from node.policy.misfire import Ticks, skip_range, without_recorded
from node.policy.validation import Before
from statemachine.model.records import SkipReason
from statemachine.protocol.commands import FireSkip


@dataclass(frozen=True, kw_only=True, slots=True)
class ResumePoint:
    """The tick that a job stands at next (None: none is to come), and what it passed over."""

    first_due_ms: int | None
    skip: FireSkip | None


def resume_from_now(ticks: Ticks, before: Before, released_ms: int) -> ResumePoint:
    """A paused job that goes on from now: what was released in the meantime is one skip."""
    skip = skipped_range(ticks, before.unrecorded_ms, released_ms, SkipReason.PAUSED, before.recorded_ms)
    return ResumePoint(first_due_ms=ticks.next(max(released_ms, before.floor_ms)), skip=skip)


def resume_from_pause(ticks: Ticks, unrecorded_ms: int | None, since_ms: int) -> ResumePoint:
    """A paused job that goes on where it was paused: its misfire policy judges what was due in the meantime."""
    first_ms = ticks.next(since_ms)
    known = [at_ms for at_ms in (first_ms, unrecorded_ms) if at_ms is not None]
    return ResumePoint(first_due_ms=min(known, default=None), skip=None)


def skipped_range(
    ticks: Ticks, first_ms: int | None, until_ms: int, reason: SkipReason, recorded_ms: Set[int]
) -> FireSkip | None:
    """The ticks from `first_ms` (which is one) to `until_ms` as one range; None if there is none."""
    if first_ms is None or first_ms > until_ms:
        return None
    return without_recorded(ticks, skip_range(ticks, first_ms, until_ms, reason), recorded_ms)
