"""Maintain the indexes that find and list jobs: by team, name, source, pause state, group and label."""

from collections.abc import Sequence
from operator import add

import msgspec

from statemachine.model.records import Job
from statemachine.model.targets import TaskTarget
from statemachine.protocol.codec import decoder_of
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import SEPARATOR, U64, group_key, label_prefix, name_key, pair_prefix, team_prefix
from statemachine.store.tables import Tables


class IndexedFields(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a Job that are indexed. Decoding only these is faster."""

    job_id: str
    name: str
    team: str
    paused_ms: int | None = None


decode_indexed_fields = decoder_of(IndexedFields)


def team_name_key(team: str, name: str) -> bytes:
    """Return a key of `team_names`."""
    return team.encode() + SEPARATOR + name_key(name)


def job_id_by_name(transaction: Transaction, tables: Tables, team: str, name: str) -> bytes | None:
    """Return the id of the team's live job with this name."""
    job_id: bytes | None = transaction.get(team_name_key(team, name), db=tables.team_names)
    return job_id


def index_jobs(ctx: ApplyContext, jobs: Sequence[Job]) -> None:
    """Index jobs that are in no index yet."""
    insert_all, tables, ids = ctx.transaction.insert_all, ctx.tables, [job.job_id.encode() for job in jobs]
    teams, names = [job.team.encode() for job in jobs], [name_key(job.name) for job in jobs]
    insert_all(list(map(SEPARATOR.join, zip(teams, ids, strict=True))), [b""] * len(jobs), db=tables.team_jobs)
    insert_all(list(map(SEPARATOR.join, zip(teams, names, strict=True))), ids, db=tables.team_names)
    insert_all(list(map(add, names, teams, strict=False)), ids, db=tables.names)
    for job in jobs:
        if job.paused_ms is not None:
            index_pause(ctx, job)
        if type(job.target) is TaskTarget:
            ctx.tasks.count_job(job, 1)
    for key in [key for job in jobs if job.source is not None for key in _source_keys(job)]:
        ctx.transaction.put(key, b"", db=tables.source_jobs)
    if grouped := [(group_key(job.team, job.group) + job.job_id.encode(), b"") for job in jobs if job.group]:
        ctx.transaction.put_all(grouped, db=tables.group_jobs)
    index_labels(ctx, jobs)


def index_labels(ctx: ApplyContext, jobs: Sequence[Job]) -> None:
    if keys := _label_keys(jobs):
        ctx.transaction.insert_all(keys, [b""] * len(keys), db=ctx.tables.label_jobs)


def unindex_job(ctx: ApplyContext, job: Job) -> None:
    delete, tables = ctx.transaction.delete, ctx.tables
    team, name, job_id = team_prefix(job.team), name_key(job.name), job.job_id.encode()
    delete(team + job_id, db=tables.team_jobs)
    delete(team + name, db=tables.team_names)
    delete(name + job.team.encode(), db=tables.names)
    if job.paused_ms is not None:
        unindex_pause(ctx, job)
    if type(job.target) is TaskTarget:
        ctx.tasks.count_job(job, -1)
    for key in _source_keys(job):
        delete(key, db=tables.source_jobs)
    if job.group is not None:
        delete(group_key(job.team, job.group) + job_id, db=tables.group_jobs)
    if job.labels:
        ctx.transaction.delete_all(_label_keys([job]), db=tables.label_jobs)


def _label_keys(jobs: Sequence[Job]) -> list[bytes]:
    keys: set[bytes] = set()
    for job in jobs:
        for name, value in job.labels.items():
            of_all = label_prefix(None, name, value) + job.job_id.encode()
            keys.update((of_all, job.team.encode() + of_all))
    return sorted(keys)


def _source_keys(job: Job) -> list[bytes]:
    filters = () if job.source is None else sorted(job.source.filters())
    return [pair_prefix(text) + job.job_id.encode() for text in filters]


def index_pause(ctx: ApplyContext, job: Job) -> None:
    """Index a paused job."""
    ctx.transaction.put(job.job_id.encode(), b"", db=ctx.tables.paused_jobs)
    if job.paused_until_ms is not None:
        key = U64.pack(job.paused_until_ms) + job.job_id.encode()
        ctx.transaction.put(key, job.team.encode(), db=ctx.tables.pause_ends)


def unindex_pause(ctx: ApplyContext, job: Job) -> None:
    ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.paused_jobs)
    if job.paused_until_ms is not None:
        ctx.transaction.delete(U64.pack(job.paused_until_ms) + job.job_id.encode(), db=ctx.tables.pause_ends)
