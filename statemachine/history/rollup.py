"""Settling: what ended is added to the history of its job, and told to whom it concerns, behind the tick's path.

lifecycle.py notes every end in `ended`, in order. Each renewal of a session settles the oldest of them, sorted by job:
so a job's row is written once for all its runs of a second or two, and rows that are neighbours together.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from itertools import groupby
from operator import itemgetter
from typing import Any

from msgspec.structs import replace

from statemachine.history.outbox import owe
from statemachine.jobs.post_run import follow
from statemachine.model.notification_rules import events_of, with_told
from statemachine.model.records import Job, JobStats, Notification, Notify, NotifyEvent, RollupEntry, RunState
from statemachine.model.stats import with_rollup_entry
from statemachine.protocol.codec import decode_rollup_entry, decode_stats, encode
from statemachine.recovery.errors import best_effort
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import job_id_of
from statemachine.store.schedule_cursor import last_version
from statemachine.store.tables import Tables


def settle(ctx: ApplyContext, limit: int) -> None:
    """Settle the oldest ends, `limit` at most."""
    endings = sorted(_take(ctx, limit), key=_job_of)
    for job_id, group in ctx.each(groupby(endings, key=_job_of), itemgetter(0)):
        if ctx.is_quarantined(job_id):
            _update_stats_only(ctx, job_id, group)
        else:
            _settle_job(ctx, job_id, group)


def read_stats(transaction: Any, tables: Tables, job_id: str) -> JobStats:
    """The job's history as far as it is settled."""
    value = transaction.get(job_id.encode(), db=tables.job_stats)
    return JobStats() if value is None else decode_stats(value)


def _settle_job(ctx: ApplyContext, job_id: str, endings: Iterable[RollupEntry]) -> None:
    live_job = ctx.job(job_id)
    job = live_job or last_version(ctx.transaction, ctx.tables, job_id)
    if job is None:
        return  # it was deleted long ago, and is forgotten with its history
    stats = read_stats(ctx.transaction, ctx.tables, job_id)
    notify = notify_of(ctx, job)
    for ending in endings:
        stats = with_rollup_entry(stats, ending)
        if notify is not None:
            stats = _tell(ctx, job, notify, stats, ending)
    if live_job is not None:
        stats = follow(ctx, live_job, stats)
    ctx.transaction.put(job_id.encode(), encode(stats), db=ctx.tables.job_stats)


def _update_stats_only(ctx: ApplyContext, job_id: str, endings: Iterable[RollupEntry]) -> None:
    """Count the results of a quarantined job, without notifications, automatic pause or automatic deletion."""
    stats = read_stats(ctx.transaction, ctx.tables, job_id)
    with best_effort():
        value = encode(reduce(with_rollup_entry, endings, stats))
        ctx.transaction.put(job_id.encode(), value, db=ctx.tables.job_stats)


def notify_of(ctx: ApplyContext, job: Job) -> Notify | None:
    """Whom the job tells: its own word counts, else that of its team."""
    if job.notify is not None:
        return job.notify
    team = ctx.team_record(job.team)
    return None if team is None else team.notify


def _tell(ctx: ApplyContext, job: Job, notify: Notify, stats: JobStats, ending: RollupEntry) -> JobStats:
    """Owe what the ending gives cause for, and remember it; what found no room counts as not told."""
    for event in list(events_of(notify, stats, ending, ctx.now_ms)):
        if owe(ctx, _notification(job, notify, event, stats, ending)):
            stats = with_told(stats, event, ctx.now_ms)
    if ending.kind == "ended" and ending.state is RunState.SUCCEEDED:
        return replace(stats, told_failing=False)
    return stats


def _notification(job: Job, notify: Notify, event: NotifyEvent, stats: JobStats, ending: RollupEntry) -> Notification:
    return Notification(
        event=event,
        url=notify.url,
        team=job.team,
        job_id=job.job_id,
        job_name=job.name,
        run_id=ending.run_id,
        attempt=ending.attempt,
        at_ms=ending.at_ms,
        reason=ending.reason,
        detail=ending.detail,
        failures=stats.consecutive_failures,
        late_ms=ending.late_ms if event == "late" else None,
        signing_secret=notify.signing_secret,
    )


def _take(ctx: ApplyContext, limit: int) -> Iterable[RollupEntry]:
    cursor = ctx.transaction.cursor(db=ctx.tables.ended)
    for _ in range(limit):
        if not cursor.first():
            return
        yield decode_rollup_entry(cursor.value())
        cursor.delete()


def _job_of(ending: RollupEntry) -> str:
    return job_id_of(ending.run_id)
