"""Maintain the indexes that find and list jobs: by team, name, source, pause state and label.

Cluster version 1 has only `job_names`, which is keyed by digest and has no order. From version 2 on, a job that still
has a row there is not in the newer indexes yet, so that table is also the to-do list of the migration.

The indexes by label and health need version 4. They cover the job ids up to `indexed_until`, which renewals advance.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any

import msgspec

from statemachine.model.cluster_version import since
from statemachine.model.limits import MIGRATED_JOBS_MAX, MIGRATED_LABELS_MAX
from statemachine.model.records import Job
from statemachine.protocol.codec import decode_job, decoder_of
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_health import ALL_INDEXED, index_health, indexed_until, read_health
from statemachine.store.keys import SEPARATOR, label_prefix, name_key, pair_key, pair_prefix, team_prefix
from statemachine.store.tables import INDEXED_UNTIL_KEY, Tables


@since(2)
class IndexedFields(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a Job that are indexed. Decoding only these is faster."""

    job_id: str
    name: str
    team: str
    paused_ms: int | None = None


decode_indexed_fields = decoder_of(IndexedFields)


def team_name_key(team: str, name: str) -> bytes:
    """Return a key of `team_names`."""
    return team_prefix(team) + name_key(name)


def job_id_by_name(transaction: Any, tables: Tables, team: str, name: str) -> bytes | None:
    """Return the id of the team's live job with this name."""
    job_id: bytes | None = transaction.get(team_name_key(team, name), db=tables.team_names)
    if job_id is None and has_unmigrated_jobs(transaction, tables):
        job_id = transaction.get(pair_key(name, team), db=tables.job_names)
    return job_id


def has_unmigrated_jobs(transaction: Any, tables: Tables) -> bool:
    """Return whether some live job is missing from `names`, `team_names` and `paused_jobs`."""
    return bool(transaction.stat(tables.job_names)["entries"])


def index_jobs(ctx: ApplyContext, jobs: Sequence[Job]) -> None:
    """Index jobs that are in no index yet."""
    insert_all, tables, ids = ctx.transaction.insert_all, ctx.tables, [job.job_id.encode() for job in jobs]
    insert_all([team_prefix(job.team) + job.job_id.encode() for job in jobs], [b""] * len(jobs), db=tables.team_jobs)
    if ctx.version >= 2:
        _add_ordered(ctx, jobs)
    else:
        insert_all([pair_key(job.name, job.team) for job in jobs], ids, db=tables.job_names)
    for key in [key for job in jobs if job.source is not None for key in _source_keys(job)]:
        ctx.transaction.put(key, b"", db=tables.source_jobs)
    if labelled := [job for job in jobs if job.labels]:
        _add_labels(ctx, labelled)


def unindex_job(ctx: ApplyContext, job: Job) -> None:
    delete, tables = ctx.transaction.delete, ctx.tables
    team, name, job_id = team_prefix(job.team), name_key(job.name), job.job_id.encode()
    delete(team + job_id, db=tables.team_jobs)
    if delete(team + name, db=tables.team_names):
        delete(name + job.team.encode(), db=tables.names)
    else:
        delete(pair_key(job.name, job.team), db=tables.job_names)
    if job.paused_ms is not None:
        delete(job_id, db=tables.paused_jobs)
    for key in _source_keys(job):
        delete(key, db=tables.source_jobs)
    if job.labels:
        ctx.transaction.delete_all(_label_keys([job]), db=tables.label_jobs)


def _add_labels(ctx: ApplyContext, jobs: Sequence[Job]) -> None:
    until = indexed_until(ctx.transaction, ctx.tables)
    keys = _label_keys([job for job in jobs if job.job_id.encode() <= until])
    ctx.transaction.insert_all(keys, [b""] * len(keys), db=ctx.tables.label_jobs)


def _label_keys(jobs: Sequence[Job]) -> list[bytes]:
    return sorted(
        {
            label_prefix(team, name, value) + job.job_id.encode()
            for job in jobs
            for name, value in job.labels.items()
            for team in (None, job.team)
        }
    )


def _source_keys(job: Job) -> list[bytes]:
    filters = () if job.source is None else sorted(job.source.filters())
    return [pair_prefix(text) + job.job_id.encode() for text in filters]


def index_pause_state(ctx: ApplyContext, job: Job) -> None:
    """Update the index after the job was paused or resumed."""
    if job.paused_ms is None:
        ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.paused_jobs)
    elif ctx.version >= 2:
        ctx.transaction.put(job.job_id.encode(), b"", db=ctx.tables.paused_jobs)


def migrate_job_indexes(ctx: ApplyContext) -> None:
    """Add some of the jobs that predate the cluster version to its indexes."""
    if ctx.version >= 2:
        _migrate_names(ctx)
    if ctx.version >= 4:
        _migrate_labels_and_health(ctx)


def _migrate_labels_and_health(ctx: ApplyContext) -> None:
    transaction, tables = ctx.transaction, ctx.tables
    if (until := indexed_until(transaction, tables)) == ALL_INDEXED:
        return
    cursor = transaction.cursor(db=tables.jobs)
    jobs: list[Job] = []
    labels, found = 0, cursor.set_range(until + SEPARATOR)
    while found and len(jobs) < MIGRATED_JOBS_MAX and labels < MIGRATED_LABELS_MAX:
        jobs.append(decode_job(cursor.value()))
        labels, found = labels + len(jobs[-1].labels), cursor.next()
    transaction.put(INDEXED_UNTIL_KEY, jobs[-1].job_id.encode() if found else ALL_INDEXED, db=tables.meta)
    _add_labels(ctx, jobs)
    index_health(ctx, [(job, "new", read_health(transaction, tables, job)) for job in jobs])


def _migrate_names(ctx: ApplyContext) -> None:
    """Move up to MIGRATED_JOBS_MAX jobs from the name index of cluster version 1 to the ordered indexes."""
    transaction, tables = ctx.transaction, ctx.tables
    rows = list(islice(transaction.cursor(db=tables.job_names), MIGRATED_JOBS_MAX))
    for key, _ in rows:
        transaction.delete(key, db=tables.job_names)
    _add_ordered(ctx, [decode_indexed_fields(transaction.get(job_id, db=tables.jobs)) for _, job_id in rows])


def _add_ordered(ctx: ApplyContext, jobs: Sequence[Job | IndexedFields]) -> None:
    insert_all, tables, ids = ctx.transaction.insert_all, ctx.tables, [job.job_id.encode() for job in jobs]
    names = [(name_key(job.name), job.team.encode()) for job in jobs]
    insert_all([team + SEPARATOR + name for name, team in names], ids, db=tables.team_names)
    insert_all([name + team for name, team in names], ids, db=tables.names)
    ctx.transaction.put_all(
        [(job.job_id.encode(), b"") for job in jobs if job.paused_ms is not None], db=tables.paused_jobs
    )
