"""Decide which notifications a run result triggers, and keep them in the outbox until they are sent.

A result triggers at most one event, plus `late`. `recovered` follows every notified failure and is never silenced,
because the receiver would otherwise assume that the job is still failing.

The outbox is replicated, so notifications survive a crash or a change of leader. The leader sends them and reports each
attempt. The outbox is bounded in total and per team, so an unreachable receiver fills only its own team's share.
"""

from collections.abc import Iterator
from struct import Struct

from msgspec.structs import replace

from statemachine.model.fair_share import within_share
from statemachine.model.health import has_default_events
from statemachine.model.job_spec import Notify, NotifyEvent
from statemachine.model.limits import (
    NOTIFICATION_BACKOFF_MAX_MS,
    NOTIFICATION_BACKOFF_MS,
    NOTIFICATION_TRIES_MAX,
    OUTBOX_MAX,
    OUTBOX_TEAM_MAX,
)
from statemachine.model.records import (
    Attempt,
    JobStats,
    Notification,
    NotificationFailure,
    RollupEntry,
    RunState,
    SkipReason,
)
from statemachine.protocol.codec import decode_notification, decode_notification_failures, encode
from statemachine.protocol.commands import PlainReply, ReportNotification
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import outbox_key
from statemachine.store.shelves import encoded_job
from statemachine.store.tables import OUTBOX_KEY, Tables
from statemachine.store.usage import add_to_count, count_of

NOTIFIED_SKIP_REASONS = frozenset(
    reason.value for reason in (SkipReason.OVERLAP, SkipReason.MISFIRE, SkipReason.DEADLINE)
)
"""Skip reasons that trigger a notification. Pauses, updates and calendars skip ticks on purpose."""
FAILURES_MAX = 11
"""Failures kept per job: one for each destination that it can have."""
_OUTBOX = Struct(">QQ")


def events_of(
    notify: Notify,
    stats: JobStats,
    entry: RollupEntry,
    now_ms: int,
    *,
    wrote_output: bool = False,
    is_watched: bool = False,
) -> Iterator[NotifyEvent]:
    """Yield the events to send for an entry. `stats` must already include it.

    If the job's notifications follow its health (`is_watched`), alerts.py decides about `recovered`, and by default
    `dead` is sent only as the first message of an outage.
    """
    for event in _events(notify, stats, entry):
        if is_watched and (event == "recovered" or (stats.told_failing and has_default_events(notify))):
            continue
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
    failing = stats.told_failing or event in ("dead", "failed", "unhealthy")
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


def has_room(ctx: ApplyContext, team: str, count: int) -> bool:
    """Return whether the outbox can take `count` more notifications of the team."""
    held = count_of(ctx.transaction, ctx.tables.outbox_counts, team) + count - 1
    used = read_outbox(ctx.transaction, ctx.tables)[1] + count - 1
    return held < OUTBOX_TEAM_MAX and within_share(held=held, used=used, capacity=OUTBOX_MAX)


def enqueue_notification(ctx: ApplyContext, notification: Notification) -> bool:
    """Queue a notification for immediate delivery. Return False if the outbox is full."""
    number, _ = read_outbox(ctx.transaction, ctx.tables)
    team_pending = count_of(ctx.transaction, ctx.tables.outbox_counts, notification.team)
    if team_pending >= OUTBOX_TEAM_MAX // 2 and _is_failing(ctx, notification):
        ctx.count("notifications_failed")  # The rest of the team's share is kept for destinations that work.
        return False
    if not has_room(ctx, notification.team, 1):
        ctx.count("notifications_failed")
        _record_result(ctx, notification, "too many notifications are pending", None)
        return False
    _put(ctx, replace(notification, number=number, next_ms=ctx.now_ms))
    _store_counts(ctx, notification.team, number + 1, 1)
    return True


def report_notification(ctx: ApplyContext, command: ReportNotification) -> PlainReply:
    """Record a delivery attempt: remove the notification or schedule its retry."""
    key = outbox_key(command.at_ms, command.number)
    value = ctx.transaction.get(key, db=ctx.tables.outbox)
    if value is None:
        return PlainReply(code="unknown_notification")
    notification = decode_notification(value)
    ctx.transaction.delete(key, db=ctx.tables.outbox)
    tries = notification.tries + 1
    if command.error is None or command.is_final or tries == NOTIFICATION_TRIES_MAX:
        ctx.count("notifications_sent" if command.error is None else "notifications_failed")
        _store_counts(ctx, notification.team, read_outbox(ctx.transaction, ctx.tables)[0], -1)
        _record_result(ctx, notification, command.error, None)
    else:
        next_ms = ctx.now_ms + backoff_ms(tries)
        _put(ctx, replace(notification, tries=tries, next_ms=next_ms, error=command.error))
        _record_result(ctx, notification, command.error, next_ms)
    return PlainReply()


def backoff_ms(tries: int) -> int:
    """Return the delay after the given number of failed delivery attempts."""
    return min(NOTIFICATION_BACKOFF_MS << (tries - 1), NOTIFICATION_BACKOFF_MAX_MS)


def read_outbox(transaction: Transaction, tables: Tables) -> tuple[int, int]:
    """Return the next sequence number and the number of pending notifications."""
    value = transaction.get(OUTBOX_KEY, db=tables.meta)
    if value is None:
        return 0, 0
    number, pending = _OUTBOX.unpack(value)
    return int(number), int(pending)


def read_failures(transaction: Transaction, tables: Tables, job_id: str) -> list[NotificationFailure]:
    """Return the last failure of each destination that the job's notifications do not reach, newest first."""
    return transaction.read(job_id.encode(), tables.notification_failures, decode_notification_failures) or []


def _is_failing(ctx: ApplyContext, notification: Notification) -> bool:
    """Return whether an earlier notification of the job is being retried for the same entry of `notify.to`."""
    failures = read_failures(ctx.transaction, ctx.tables, notification.job_id)
    return any(item.destination == notification.to and item.retry_ms is not None for item in failures)


def _record_result(ctx: ApplyContext, notification: Notification, error: str | None, retry_ms: int | None) -> None:
    """Store a failure where the job's owner can see it, or remove the destination's failure after a success."""
    job_id, destination = notification.job_id, notification.destination
    if encoded_job(ctx.transaction, ctx.tables, job_id) is None:
        return
    failures = [item for item in read_failures(ctx.transaction, ctx.tables, job_id) if item.destination != destination]
    if error is not None:
        failure = NotificationFailure(
            destination=destination,
            event=notification.event,
            run_id=notification.run_id,
            at_ms=ctx.now_ms,
            error=error,
            retry_ms=retry_ms,
        )
        failures.insert(0, failure)
    if failures:
        ctx.transaction.put(job_id.encode(), encode(failures[:FAILURES_MAX]), db=ctx.tables.notification_failures)
    else:
        ctx.transaction.delete(job_id.encode(), db=ctx.tables.notification_failures)


def _put(ctx: ApplyContext, notification: Notification) -> None:
    key = outbox_key(notification.next_ms, notification.number)
    ctx.transaction.put(key, encode(notification), db=ctx.tables.outbox)


def _store_counts(ctx: ApplyContext, team: str, next_number: int, change: int) -> None:
    _, pending = read_outbox(ctx.transaction, ctx.tables)
    ctx.transaction.put(OUTBOX_KEY, _OUTBOX.pack(next_number, pending + change), db=ctx.tables.meta)
    add_to_count(ctx.transaction, ctx.tables.outbox_counts, team, change)
