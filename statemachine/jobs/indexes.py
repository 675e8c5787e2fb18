"""Maintain the indexes that find and list jobs: by team, by name and by pause state.

Cluster version 1 has only `job_names`, which is keyed by digest and has no order. From version 2 on, a job that still
has a row there is not in the newer indexes yet, so that table is also the to-do list of the migration.
"""

from __future__ import annotations

from itertools import islice
from typing import Any

import msgspec

from statemachine.model.cluster_version import since
from statemachine.model.limits import MIGRATED_JOBS_MAX
from statemachine.model.records import Job
from statemachine.protocol.codec import decoder_of
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import name_key, pair_key, team_prefix
from statemachine.store.tables import Tables


@since(2)
class IndexedFields(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a Job that are indexed. Decoding only these is faster."""

    job_id: str
    name: str
    team: str
    paused_ms: int | None = None


decode_indexed_fields = decoder_of(IndexedFields)


def job_id_by_name(transaction: Any, tables: Tables, team: str, name: str) -> bytes | None:
    """Return the id of the team's live job with this name."""
    job_id: bytes | None = transaction.get(team_prefix(team) + name_key(name), db=tables.team_names)
    if job_id is None and has_unmigrated_jobs(transaction, tables):
        job_id = transaction.get(pair_key(name, team), db=tables.job_names)
    return job_id


def has_unmigrated_jobs(transaction: Any, tables: Tables) -> bool:
    """Return whether some live job is missing from `names`, `team_names` and `paused_jobs`."""
    return bool(transaction.stat(tables.job_names)["entries"])


def index_job(ctx: ApplyContext, job: Job) -> None:
    job_id = job.job_id.encode()
    ctx.transaction.put(team_prefix(job.team) + job_id, b"", db=ctx.tables.team_jobs)
    if ctx.version >= 2:
        _add_ordered(ctx, job)
    else:
        ctx.transaction.put(pair_key(job.name, job.team), job_id, db=ctx.tables.job_names)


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


def index_pause_state(ctx: ApplyContext, job: Job) -> None:
    """Update the index after the job was paused or resumed."""
    if job.paused_ms is None:
        ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.paused_jobs)
    elif ctx.version >= 2:
        ctx.transaction.put(job.job_id.encode(), b"", db=ctx.tables.paused_jobs)


def migrate_job_indexes(ctx: ApplyContext) -> None:
    """Move up to MIGRATED_JOBS_MAX jobs from the name index of cluster version 1 to the ordered indexes."""
    if ctx.version < 2:
        return
    transaction, tables = ctx.transaction, ctx.tables
    for key, job_id in list(islice(transaction.cursor(db=tables.job_names), MIGRATED_JOBS_MAX)):
        transaction.delete(key, db=tables.job_names)
        _add_ordered(ctx, decode_indexed_fields(transaction.get(job_id, db=tables.jobs)))


def _add_ordered(ctx: ApplyContext, job: Job | IndexedFields) -> None:
    put, tables = ctx.transaction.put, ctx.tables
    name, job_id = name_key(job.name), job.job_id.encode()
    put(team_prefix(job.team) + name, job_id, db=tables.team_names)
    put(name + job.team.encode(), job_id, db=tables.names)
    if job.paused_ms is not None:
        put(job_id, b"", db=tables.paused_jobs)
