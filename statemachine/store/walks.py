"""Store the walks over the unfinished runs of changed jobs. jobs/walk.py carries them out."""

from typing import Any

from msgspec.structs import replace

from statemachine.model.cluster_version import since
from statemachine.model.records import Job, Record
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import group_key
from statemachine.store.tables import Tables
from statemachine.store.unfinished import may_have_runs


@since(8)
class Walk(Record, frozen=True, kw_only=True):
    """How far a walk has come, and what it does besides giving queued runs the job's current version."""

    team: str
    after: str = ""
    """The ID of the last run that it has visited."""
    counts_active: bool = False
    """True if it counts the released runs against a new concurrency limit. Until it ends, that limit admits no run."""
    group: str | None = None
    """The group in which it counts the attempts, because the job has joined it."""
    retarget_version: int = 0
    """The job version that changed the target or `run_on`. The walk ends the backoffs of earlier versions."""


_decode_walk = decoder_of(Walk)


def read_walk(transaction: Transaction, tables: Tables, job_id: str) -> Walk | None:
    """Return the job's unfinished walk, if it has one."""
    return transaction.read(job_id.encode(), tables.walks, _decode_walk)


def is_counting(transaction: Transaction, tables: Tables, job_id: str) -> bool:
    """Return whether the job may have active runs that are not in `active_by_job` yet."""
    walk = read_walk(transaction, tables, job_id) if transaction.count(tables.walks) else None
    return walk is not None and walk.counts_active


def start_walk(ctx: ApplyContext, job: Job, **duties: Any) -> None:
    """Store a walk from the job's first run, and take its first step at the end of the current command."""
    if ctx.version >= 8 and may_have_runs(ctx, job.job_id):
        queue_walk(ctx, job, **duties)
        ctx.new_walks.add(job.job_id)


def queue_walk(ctx: ApplyContext, job: Job, **duties: Any) -> None:
    """Store a walk from the job's first run for the leader to drive. It takes over the duties of an unfinished one."""
    before = read_walk(ctx.transaction, ctx.tables, job.job_id) or Walk(team=job.team)
    walk = replace(before, after="", **duties)
    _hold_group(ctx, before, -1)
    _hold_group(ctx, walk, 1)
    put_walk(ctx, job.job_id, walk)


def put_walk(ctx: ApplyContext, job_id: str, walk: Walk) -> None:
    ctx.transaction.put(job_id.encode(), encode(walk), db=ctx.tables.walks)


def end_walk(ctx: ApplyContext, job_id: str, walk: Walk) -> None:
    """Delete a walk, and let through the runs that have waited for it."""
    ctx.transaction.delete(job_id.encode(), db=ctx.tables.walks)
    _hold_group(ctx, walk, -1)
    ctx.freed.add(job_id)
    ctx.redefined.add(job_id)  # The scopes of its node runs have waited too.


def _hold_group(ctx: ApplyContext, walk: Walk, change: int) -> None:
    if walk.group is not None:
        key = group_key(walk.team, walk.group)
        ctx.groups.update(key, joining=ctx.groups[key].joining + change)
