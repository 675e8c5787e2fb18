"""Account for each tick from a job's cursor up to the look-ahead, as a run or as part of a recorded skip.

No tick is dropped silently. The missed ticks come first: the misfire policy skips some of the oldest, and the rest are
fired like any other tick.
"""

from dataclasses import dataclass

from node.policy.excluded_days import last_allowed
from node.policy.plans import Plan
from node.policy.skipped_ranges import skip_range
from statemachine.model.misfire_policy import MISSED, misfire_window_ms, reason_to_skip
from statemachine.model.records import Job, SkipReason
from statemachine.protocol.commands import FireRun, FireSkip

CATCH_UP_SLICE_MAX = 32
"""Missed ticks to catch up per call. The next slice follows once these runs have made progress."""
SKIPS_MAX = 32
"""Maximum skipped ranges per call. Larger than the number of excluded periods that fit in the look-ahead."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Account:
    """The runs and skips for a job's ticks, from its next unfired tick up to, but not including, `next_ms`."""

    runs: tuple[FireRun, ...]
    skips: tuple[FireSkip, ...]
    next_ms: int | None


def account_ticks(plan: Plan, *, expected_ms: int, now_ms: int, until_ms: int, runs_max: int) -> Account:
    """Turn the ticks from `expected_ms` to `until_ms` into skips and at most `runs_max` runs.

    `expected_ms` counts as a tick. If other time zone rules gave it, its run replaces that of its counterpart.
    """
    timeline = plan.timeline
    missed_before_ms = now_ms - round(plan.job.misfire_grace_s * 1000)
    catches_up_before_ms = _catches_up_before_ms(plan.job, missed_before_ms)
    runs: list[FireRun] = []
    skips: list[FireSkip] = []
    tick_ms: int | None = expected_ms
    judged_until_ms = expected_ms - 1
    if expected_ms < missed_before_ms and timeline.due_ms(expected_ms) < missed_before_ms:
        judged_until_ms = max(timeline.due_until_ms(missed_before_ms - 1), expected_ms)
        runs_max = min(runs_max, CATCH_UP_SLICE_MAX)
        if (missed := _skip_missed(plan, expected_ms, judged_until_ms, now_ms)) is not None:
            skips.append(missed)
            tick_ms = timeline.ticks.next(missed.until_ms)
    while tick_ms is not None and tick_ms <= until_ms and len(runs) < runs_max and len(skips) < SKIPS_MAX:
        due_ms = timeline.due_ms(tick_ms)
        if due_ms < missed_before_ms and tick_ms > judged_until_ms:
            break  # An earlier schedule's long jitter has hidden this missed tick. The next call begins with it.
        if plan.excluded is not None and (excluded := _skip_excluded(plan, tick_ms, now_ms)) is not None:
            skips.append(excluded)
            tick_ms = timeline.ticks.next(excluded.until_ms)
            continue
        if due_ms < now_ms and _has_lost_its_day(plan, tick_ms, now_ms):
            skips.append(skip_range(timeline.ticks, tick_ms, tick_ms, SkipReason.CALENDAR))
        else:
            runs.append(FireRun(due_ms=tick_ms, release_ms=due_ms, catch_up=due_ms < catches_up_before_ms))
        if tick_ms == expected_ms:
            tick_ms = max(tick_ms, timeline.ticks.counterpart(tick_ms))
        tick_ms = timeline.ticks.next(tick_ms)
    return Account(runs=tuple(runs), skips=tuple(skips), next_ms=tick_ms)


def _skip_missed(plan: Plan, first_ms: int, until_ms: int, now_ms: int) -> FireSkip | None:
    """Return the missed ticks that the policy skips. All ticks from `first_ms` to `until_ms` are missed.

    The skipped ones precede any that runs, so it is enough to ask about the oldest in the window and the latest.
    """
    ticks = plan.timeline.ticks
    latest_ms = _last_to_run(plan, first_ms, until_ms)
    if latest_ms is None:
        return skip_range(ticks, first_ms, until_ms, SkipReason.CALENDAR)

    def reason_for(tick_ms: int) -> str | None:
        late_ms = now_ms - plan.timeline.due_ms(tick_ms)
        return reason_to_skip(plan.job, late_ms=late_ms, is_latest=tick_ms == latest_ms)

    candidates = (_first_in_window(plan, first_ms, now_ms), latest_ms)
    runs_ms = next((one for one in candidates if one is not None and one <= until_ms and not reason_for(one)), None)
    if runs_ms == first_ms:
        return None
    skipped_until_ms = until_ms if runs_ms is None else runs_ms - 1
    last_ms = _last_to_run(plan, first_ms, skipped_until_ms)
    reason = SkipReason.CALENDAR if last_ms is None else reason_for(last_ms) or MISSED
    return skip_range(ticks, first_ms, skipped_until_ms, reason)


def _first_in_window(plan: Plan, first_ms: int, now_ms: int) -> int | None:
    """Return the first tick from `first_ms` on that is young enough to run."""
    window_ms = misfire_window_ms(plan.job)
    too_old_until_ms = -1 if window_ms is None else plan.timeline.due_until_ms(now_ms - window_ms - 1)
    return first_ms if too_old_until_ms < first_ms else plan.timeline.ticks.next(too_old_until_ms)


def _last_to_run(plan: Plan, first_ms: int, until_ms: int) -> int | None:
    """Return the last tick from `first_ms` (itself a tick) to `until_ms` that no calendar excludes."""
    ticks = plan.timeline.ticks
    if plan.excluded is None:
        return ticks.last_between(first_ms, until_ms) or first_ms
    later_ms = last_allowed(ticks, plan.excluded, first_ms, until_ms)
    if later_ms is not None:
        return later_ms
    return first_ms if plan.excluded.excluded_until(first_ms) is None else None


def _skip_excluded(plan: Plan, tick_ms: int, now_ms: int) -> FireSkip | None:
    """Return the range of ticks from `tick_ms` on that a calendar excludes, if it excludes that one.

    A range cannot be undone, so it covers only due ticks. Each later tick is skipped alone, so that an edit can still
    schedule it.
    """
    excluded_until_ms = None if plan.excluded is None else plan.excluded.excluded_until(tick_ms)
    if excluded_until_ms is None:
        return None
    last_ms = min(excluded_until_ms - 1, plan.timeline.due_until_ms(now_ms))
    return skip_range(plan.timeline.ticks, tick_ms, max(tick_ms, last_ms), SkipReason.CALENDAR)


def _has_lost_its_day(plan: Plan, tick_ms: int, now_ms: int) -> bool:
    """Return whether a tick's jitter was shortened to avoid an excluded day, but that day has already begun."""
    excluded = plan.timeline.excluded
    if excluded is None or excluded.excludes(tick_ms):  # A calendar that the job got after the tick does not apply.
        return False
    return excluded.excludes(now_ms) and excluded.excludes(plan.timeline.jittered_ms(tick_ms))


def _catches_up_before_ms(job: Job, missed_before_ms: int) -> int:
    """Return the time before which a due tick runs alone and in order."""
    return max(missed_before_ms, held_until_ms(job)) if job.misfire_policy == "catch_up" else 0


def held_until_ms(job: Job) -> int:
    """Return the end of the job's last pause or quarantine if its ticks catch up even within their grace, or else 0.

    Those ticks are released together, so an overlap policy would drop all but one.
    """
    if job.interruptions and job.overlap_policy != "allow":
        return job.interruptions[-1].until_ms or 0
    return 0
