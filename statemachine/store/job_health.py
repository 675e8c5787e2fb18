"""Store the errors of jobs, and index and count jobs by health.

Health is a function of the job, its statistics and its row in `late_jobs`, so whatever changes one of these reports the
health before and after. `new` and `healthy` jobs have no index rows, and creating a job writes nothing.

Errors have their own tables, because a `since` field in JobStats would slow down the encoding of all statistics.
"""

from collections import defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from statemachine.model.health import LOST_TICK_DETAILS, Health, follows_health, health_of, late_threshold_ms
from statemachine.model.job_spec import Notify
from statemachine.model.records import Incident, Job, JobError, JobStats
from statemachine.protocol.codec import decode_stats, decoder_of, encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Table, Transaction
from statemachine.store.keys import alert_key, health_prefix
from statemachine.store.shelves import shelved_id
from statemachine.store.tables import Tables

INDEXED_HEALTHS: tuple[Health, ...] = ("quarantined", "paused", "failing", "late")

_decode_error = decoder_of(JobError)
_decode_incident = decoder_of(Incident)

HealthChange = tuple[Job, Health, Health]
"""A job with its health before and after. A job enters and leaves the index as `new`."""


def read_stats(transaction: Transaction, tables: Tables, job_id: str) -> JobStats:
    """Return the job's statistics as of the last rollup."""
    value = transaction.get(shelved_id(transaction, tables, job_id), db=tables.job_stats)
    return JobStats() if value is None else decode_stats(value)


def read_error(transaction: Transaction, table: Table, job_id: str) -> JobError | None:
    """Return the job's row in `last_failures` or `late_jobs`."""
    return transaction.read(job_id.encode(), table, _decode_error)


def read_incident(transaction: Transaction, tables: Tables, job_id: str) -> Incident:
    """Return the state of the job's alerts."""
    return transaction.read(job_id.encode(), tables.incidents, _decode_incident) or Incident()


def read_health(transaction: Transaction, tables: Tables, job: Job) -> Health:
    is_late = transaction.get(job.job_id.encode(), db=tables.late_jobs) is not None
    return health_of(job, read_stats(transaction, tables, job.job_id), is_late=is_late)


def late_after_ms(ctx: ApplyContext, job: Job) -> float:
    """Return how long a run may wait before its job is late."""
    return late_threshold_ms(ctx.notify_of(job))


def mark_late(ctx: ApplyContext, job: Job, cause: JobError) -> None:
    """Make a job late until the run in `cause` moves on. The newest such run is kept, because it moves on last."""
    transaction, tables = ctx.transaction, ctx.tables
    known = read_error(transaction, tables.late_jobs, job.job_id)
    if known is not None and is_watched(ctx, job) and not read_stats(transaction, tables, job.job_id).told_failing:
        request_alert_check(ctx, job)  # The job may have been late before it had notification settings.
    if known is not None and known.missed is not None:
        cause = replace(cause, missed=known.missed)
    if known is None or (known.reason in LOST_TICK_DETAILS and known != cause) or known.run_id < cause.run_id:
        transaction.put(job.job_id.encode(), encode(cause), db=tables.late_jobs)
    if known is None:
        stats = read_stats(transaction, tables, job.job_id)
        index_health(ctx, [(job, health_of(job, stats, is_late=False), health_of(job, stats, is_late=True))])


def clear_late(ctx: ApplyContext, job: Job) -> None:
    """Remove the reason why a job is late."""
    before = read_health(ctx.transaction, ctx.tables, job)
    ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.late_jobs)
    index_health(ctx, [(job, before, read_health(ctx.transaction, ctx.tables, job))])


def reindex_health(ctx: ApplyContext, before: Job, after: Job) -> None:
    """Update the index after a job was paused, resumed, quarantined or released."""
    is_late = ctx.transaction.get(after.job_id.encode(), db=ctx.tables.late_jobs) is not None
    stats = read_stats(ctx.transaction, ctx.tables, after.job_id)
    index_health(ctx, [(after, health_of(before, stats, is_late=is_late), health_of(after, stats, is_late=is_late))])


def forget_health(ctx: ApplyContext, job: Job) -> None:
    """Remove a deleted job from the index, and delete its errors."""
    transaction, tables, key = ctx.transaction, ctx.tables, job.job_id.encode()
    is_late = transaction.delete(key, db=tables.late_jobs)
    if (health := health_of(job, read_stats(transaction, tables, job.job_id), is_late=is_late)) != "new":
        index_health(ctx, [(job, health, "new")])
    if transaction.get(key, db=tables.incidents) is not None:
        request_alert_check(ctx, job)
    transaction.delete(key, db=tables.last_failures)


def index_health(ctx: ApplyContext, changes: Iterable[HealthChange]) -> None:
    """Update the index and the counts, and request the alerts."""
    transaction, tables = ctx.transaction, ctx.tables
    counts: defaultdict[tuple[str, Health], int] = defaultdict(int)
    for job, before, after in changes:
        if before == after:
            continue
        for team in ("", job.team):
            counts[team, before] -= 1
            counts[team, after] += 1
        if (before in INDEXED_HEALTHS or after in INDEXED_HEALTHS) and is_watched(ctx, job):
            request_alert_check(ctx, job)
        if before in INDEXED_HEALTHS:
            transaction.delete_all(_keys(job, before), db=tables.health_jobs)
        if after in INDEXED_HEALTHS:
            for key in _keys(job, after):
                transaction.put(key, b"", db=tables.health_jobs)
    ctx.health_counts.add(counts)


def is_watched(ctx: ApplyContext, job: Job) -> bool:
    """Return whether the job's notifications follow its health."""
    return (notify := ctx.notify_of(job)) is not None and follows_health(notify)


def request_alert_check(ctx: ApplyContext, job: Job) -> None:
    """Make the next maintenance step compare the job's health with its last notification (history/alerts.py)."""
    ctx.transaction.put(alert_key(0, job.job_id), b"", db=ctx.tables.alert_timers)


def overdue_key(notify: Notify | None, run_id: str, due_ms: int) -> bytes | None:
    """Return the run's key in `alert_timers`, or None if the settings have no `overdue_s`."""
    if notify is None or notify.overdue_s is None:
        return None
    return alert_key(due_ms + round(notify.overdue_s * 1000), run_id)


def watch_overdue(ctx: ApplyContext, job: Job, run_id: str, due_ms: int) -> None:
    """Set the timer of the `overdue` event for a new tick or manual run."""
    if key := overdue_key(ctx.notify_of(job), run_id, due_ms):
        ctx.transaction.put(key, b"", db=ctx.tables.alert_timers)


def _keys(job: Job, health: Health) -> list[bytes]:
    return [health_prefix(team, health) + job.job_id.encode() for team in (None, job.team)]
