"""Misfire policies: turn each tick up to the look-ahead into a run or part of a recorded skip.

This module guarantees that no tick is dropped silently. A tick is missed if it has no run and its release time is
older than the job's grace period, for example after an outage or a pause. A tick that has only waited for the ticker
is not missed (`is_only_backlogged`).

- `skip` records all missed ticks as one skipped range.
- `run_once` runs the latest missed tick and records the others as skipped.
- `catch_up` runs every missed tick in order, in slices. Newer ticks wait behind them.

Ticks older than the job's misfire window never run.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass

from msgspec.structs import replace

from node.cron.schedule import Schedule
from node.policy.excluded_days import ExcludedDays
from statemachine.model.limits import REPAIR_UNFIRED_AFTER_MS
from statemachine.model.records import Interruption, Job, Run, SkipReason
from statemachine.protocol.commands import FireRun, FireSkip

CATCH_UP_SLICE_MAX = 32
"""Missed ticks to catch up per call. The next slice follows once these runs have made progress."""
SKIPS_MAX = 32
"""Maximum skipped ranges per call. Larger than the number of excluded periods that fit in the look-ahead."""
RECOVERY_MS = 10_000
"""Time after an interruption that still counts as part of it, while sessions are opened and buckets assigned."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Account:
    """The runs and skips for a job's ticks, from its next unfired tick up to, but not including, `next_ms`."""

    runs: tuple[FireRun, ...]
    skips: tuple[FireSkip, ...]
    next_ms: int | None


def account_ticks(
    ticks: Schedule,
    job: Job,
    *,
    expected_ms: int,
    now_ms: int,
    until_ms: int,
    jitter_ms: int,
    runs_max: int,
    excluded: ExcludedDays | None = None,
) -> Account:
    """Turn the ticks from `expected_ms` to `until_ms` into skips and at most `runs_max` runs.

    `expected_ms` counts as a tick. If other time zone rules gave it, its run replaces that of its counterpart.
    """
    if excluded is not None and job.calendars_added:
        excluded = excluded.starting_at(dict(job.calendars_added))
    late_ms = now_ms - round(job.misfire_grace_s * 1000) - jitter_ms - 1
    runs: list[FireRun] = []
    skips: list[FireSkip] = []
    due_ms: int | None = expected_ms
    is_catching_up = job.misfire_policy == "catch_up"
    if is_catching_up and expected_ms <= late_ms:
        too_old_ms = min(late_ms, _oldest_ms(job, now_ms, jitter_ms) - 1)
        skips += _skip_range(ticks, expected_ms, too_old_ms, f"{SkipReason.MISFIRE}: older than misfire_window_s")
        due_ms = ticks.next(skips[-1].until_ms) if skips else expected_ms
        runs_max = min(runs_max, CATCH_UP_SLICE_MAX)
    elif expected_ms <= late_ms:
        last_ms = _last_tick(ticks, expected_ms, late_ms)
        runs_at_ms = _missed_run(ticks, job, expected_ms, last_ms, _oldest_ms(job, now_ms, jitter_ms), excluded)
        runs += [FireRun(due_ms=at_ms, release_ms=at_ms + jitter_ms) for at_ms in runs_at_ms]
        skips += _missed_skips(ticks, expected_ms, last_ms, runs_at_ms, excluded)
        due_ms = ticks.next(_replaced_ms(ticks, last_ms) if runs_at_ms == (expected_ms,) else last_ms)
    while due_ms is not None and due_ms <= until_ms and len(runs) < runs_max and len(skips) < SKIPS_MAX:
        excluded_until_ms = None if excluded is None else excluded.excluded_until(due_ms)
        if excluded_until_ms is not None:
            # A skipped range cannot be undone, so it covers only past ticks. Each future tick is skipped separately, so
            # that a job update can still schedule it.
            past_ms = max(due_ms, min(excluded_until_ms - 1, now_ms - jitter_ms))
            skips.append(skip_range(ticks, due_ms, past_ms, SkipReason.CALENDAR))
            due_ms = ticks.next(skips[-1].until_ms)
            continue
        is_missed = is_catching_up and due_ms <= max(late_ms, held_until_ms(job) - jitter_ms)
        runs.append(FireRun(due_ms=due_ms, release_ms=due_ms + jitter_ms, catch_up=is_missed))
        due_ms = ticks.next(_replaced_ms(ticks, due_ms) if due_ms == expected_ms else due_ms)
    return Account(runs=tuple(runs), skips=tuple(skips), next_ms=due_ms)


def held_until_ms(job: Job) -> int:
    """Return the end of the job's last pause or quarantine if its ticks catch up even within their grace, or else -1.

    Those ticks are released together, so an overlap policy would drop all but one.
    """
    if job.interruptions and job.misfire_policy == "catch_up" and job.overlap_policy != "allow":
        return (job.interruptions[-1].until_ms or 0) - 1
    return -1


def _replaced_ms(ticks: Schedule, run_ms: int) -> int:
    """Return the time up to which a run at a stored tick accounts for the schedule's ticks."""
    return max(run_ms, ticks.counterpart(run_ms))


def is_only_backlogged(
    job: Job, *, release_ms: int, now_ms: int, interruptions: Iterable[Interruption], previous: Run | None
) -> bool:
    """Return whether a tick is beyond its grace period only because the cluster had other ticks to fire.

    That is not so if the grace ran out during the cluster's `interruptions` or the job's own, before the job was
    created, resumed or rescheduled, or while the run of its `previous` tick was waiting. Nor is it after an hour, when
    a tick counts as stuck.
    """
    grace_ms = round(job.misfire_grace_s * 1000)
    interrupted_ms = sum(
        max(min((one.until_ms or now_ms) + RECOVERY_MS, now_ms) - max(one.since_ms, release_ms), 0)
        for one in (*interruptions, *job.interruptions)
        if one.kind != "job_paused" or (one.until_ms or now_ms) > release_ms  # A resumed job needs no recovery.
    )
    if previous is not None and previous.reason == SkipReason.PAUSED:
        previous = None  # A late resume wrote this record, which never waited.
    changed_ms = job.created_ms if job.change in ("edit", "describe") else job.updated_ms
    blocked_until_ms = max(changed_ms, 0 if previous is None else _waited_until_ms(previous, now_ms))
    is_stuck = now_ms - release_ms > grace_ms + REPAIR_UNFIRED_AFTER_MS
    return max(interrupted_ms, blocked_until_ms - release_ms) <= grace_ms and not is_stuck


def _waited_until_ms(run: Run, now_ms: int) -> int:
    """Return when a run first started, or ended without starting, or `now_ms` if it still waits."""
    times_ms = (*(attempt.started_ms for attempt in run.attempts), run.started_ms, run.finished_ms)
    return next((at_ms for at_ms in times_ms if at_ms is not None), now_ms)


def would_skip(job: Job, late_ms: int) -> bool:
    """Return whether the job's policy skips its only missed tick if that is fired `late_ms` after its release."""
    limit_s = 0 if job.misfire_policy == "skip" else job.misfire_window_s
    return limit_s is not None and late_ms > 1000 * max(limit_s, job.misfire_grace_s)


def _missed_run(
    ticks: Schedule, job: Job, first_ms: int, last_ms: int, oldest_ms: int, excluded: ExcludedDays | None
) -> tuple[int, ...]:
    """Return the missed tick that `run_once` runs, if any: the latest one that is not excluded."""
    if job.misfire_policy != "run_once":
        return ()
    run_ms = last_ms if excluded is None else last_allowed(ticks, excluded, first_ms - 1, last_ms)
    return () if run_ms is None or run_ms < oldest_ms else (run_ms,)


def _missed_skips(
    ticks: Schedule, first_ms: int, last_ms: int, runs_at_ms: tuple[int, ...], excluded: ExcludedDays | None
) -> Iterator[FireSkip]:
    """Yield skipped ranges for the missed ticks that do not run. The reason is `calendar` if calendars exclude every
    tick of the range, otherwise `misfire`.
    """
    if runs_at_ms:
        yield from _skip_range(
            ticks, first_ms, runs_at_ms[0] - 1, f"{SkipReason.MISFIRE}: only the latest missed tick runs"
        )
        following_ms = ticks.next(runs_at_ms[0])
        if following_ms is not None:
            yield from _skip_range(ticks, following_ms, last_ms, SkipReason.CALENDAR)
    elif excluded is not None and last_allowed(ticks, excluded, first_ms - 1, last_ms) is None:
        yield from _skip_range(ticks, first_ms, last_ms, SkipReason.CALENDAR)
    else:
        yield from _skip_range(ticks, first_ms, last_ms, SkipReason.MISFIRE)


def last_allowed(ticks: Schedule, excluded: ExcludedDays, after_ms: int, until_ms: int) -> int | None:
    """Return the last tick t with after_ms < t <= until_ms that is not excluded."""
    while (tick_ms := ticks.last_between(after_ms, until_ms)) is not None:
        from_ms = excluded.excluded_from(tick_ms)
        if from_ms is None:
            return tick_ms
        until_ms = from_ms - 1
    return None


def next_allowed(ticks: Schedule, excluded: ExcludedDays | None, after_ms: int) -> int | None:
    """Return the first tick after `after_ms` that is not excluded."""
    while (tick_ms := ticks.next(after_ms)) is not None:
        until_ms = None if excluded is None else excluded.excluded_until(tick_ms)
        if until_ms is None:
            return tick_ms
        after_ms = until_ms - 1
    return None


def _oldest_ms(job: Job, now_ms: int, jitter_ms: int) -> int:
    """Return the earliest due time that is still within the misfire window."""
    return -1 if job.misfire_window_s is None else now_ms - round(job.misfire_window_s * 1000) - jitter_ms


def _last_tick(ticks: Schedule, first_ms: int, until_ms: int) -> int:
    """Return the last tick up to `until_ms`. `first_ms` must be a tick."""
    last_ms = ticks.last_between(first_ms, until_ms)
    return first_ms if last_ms is None else last_ms


def skip_range(ticks: Schedule, first_ms: int, until_ms: int, reason: str) -> FireSkip:
    """Return one skip record for the ticks from `first_ms` (itself a tick) to `until_ms`."""
    last_ms = _last_tick(ticks, first_ms, until_ms)
    count = 1 + ticks.count_between(first_ms, last_ms)
    return FireSkip(from_ms=first_ms, until_ms=last_ms, count=count, reason=reason)


def without_recorded(ticks: Schedule, skip: FireSkip, recorded_ms: Set[int]) -> FireSkip:
    """Return `skip`, adjusted not to count the ticks in `recorded_ms`, which already have a run or skip record.

    Times in `recorded_ms` that are not ticks of this schedule are ignored.
    """
    own = {at_ms for at_ms in recorded_ms if skip.from_ms <= at_ms <= skip.until_ms and ticks.next(at_ms - 1) == at_ms}
    first_ms = skip.from_ms
    while first_ms in own and first_ms < skip.until_ms:
        first_ms = ticks.next(first_ms) or skip.until_ms
    return replace(skip, recorded=len(own), offset_ms=first_ms - skip.from_ms)


def _skip_range(ticks: Schedule, first_ms: int, until_ms: int, reason: str) -> tuple[FireSkip, ...]:
    return () if first_ms > until_ms else (skip_range(ticks, first_ms, until_ms, reason),)
