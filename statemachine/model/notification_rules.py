"""Decide which notifications a run result triggers, applying thresholds and silence periods.

A result triggers at most one event, plus `late`. `recovered` follows every notified failure and is never silenced,
because the receiver would otherwise assume that the job is still failing.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from statemachine.model.job_spec import Notify, NotifyEvent
from statemachine.model.records import Attempt, JobStats, RollupEntry, RunState, SkipReason

NOTIFIED_SKIP_REASONS = frozenset(
    reason.value for reason in (SkipReason.OVERLAP, SkipReason.MISFIRE, SkipReason.DEADLINE)
)
"""Skip reasons that trigger a notification. Pauses, updates and calendars skip ticks on purpose."""


def events_of(
    notify: Notify, stats: JobStats, entry: RollupEntry, now_ms: int, *, wrote_output: bool = False
) -> Iterator[NotifyEvent]:
    """Yield the events to send for an entry. `stats` must already include it."""
    for event in _events(notify, stats, entry):
        if event in notify.on and not _is_silenced(notify, stats, event, now_ms):
            wrote_output = wrote_output and event == "late"  # The other messages contain the output.
            yield event
    if wrote_output and not _is_silenced(notify, stats, "output", now_ms):
        yield "output"


def has_output(entry: RollupEntry, attempt: Attempt | None) -> bool:
    """Return whether the entry is the result of `attempt`, and that wrote output."""
    is_result = entry.kind.endswith(("ended", "retried"))
    return is_result and attempt is not None and attempt.finished_ms == entry.at_ms and bool(attempt.log_bytes)


def with_notified(stats: JobStats, event: NotifyEvent, now_ms: int) -> JobStats:
    """Return `stats` with the event recorded as sent."""
    failing = stats.told_failing or event in ("dead", "failed")
    return replace(stats, told_ms=stats.told_ms | {event: now_ms}, told_failing=failing)


def _events(notify: Notify, stats: JobStats, entry: RollupEntry) -> Iterator[NotifyEvent]:
    if entry.late_ms is not None and entry.late_ms >= notify.late_s * 1000 and entry.kind != "start_delay":
        yield "late"
    if entry.kind == "retried" and stats.failed_attempts >= notify.threshold:
        yield "failed"
    if entry.kind == "ended" or (entry.kind == "node_ended" and entry.state is RunState.SKIPPED):
        yield from _end_events(notify, stats, entry)


def _end_events(notify: Notify, stats: JobStats, entry: RollupEntry) -> Iterator[NotifyEvent]:
    if entry.state is RunState.SUCCEEDED and stats.told_failing:
        yield "recovered"
    elif entry.state is RunState.SKIPPED and (entry.reason or "").partition(":")[0] in NOTIFIED_SKIP_REASONS:
        yield "skipped"
    elif entry.state is RunState.DEAD:
        # A subscriber to both gets only the more severe event.
        if "dead" in notify.on and stats.consecutive_failures >= notify.threshold:
            yield "dead"
        elif stats.failed_attempts >= notify.threshold:
            yield "failed"


def _is_silenced(notify: Notify, stats: JobStats, event: NotifyEvent, now_ms: int) -> bool:
    told_ms = stats.told_ms.get(event)
    if event == "recovered" or told_ms is None:
        return False
    return 0 <= now_ms - told_ms < notify.silence_s * 1000
