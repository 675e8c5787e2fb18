"""Remember the jobs that `after_completion: delete` removed, so that applying their files does not create them again.

A team's rows in `completed_jobs` are `n` and a name key → CompletedJob, and `s` and a sequence number → that row's key.
One-off jobs that were put by name are too many for that table, and are remembered like idempotency keys instead.
"""

from statemachine.access.idempotency import (
    completion_key,
    find_idempotency_entry,
    last_job_key,
    replace_idempotency_entry,
    store_idempotency_entry,
)
from statemachine.model.limits import COMPLETED_JOBS_MAX
from statemachine.model.records import CompletedJob, IdempotencyEntry, Job
from statemachine.model.targets import TaskTarget
from statemachine.protocol.codec import decoder_of, encode
from statemachine.runs.max_runs import runs_used
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64, name_key, team_prefix
from statemachine.store.tables import Tables

_decode = decoder_of(CompletedJob)


def read_completed(transaction: Transaction, tables: Tables, team: str, name: str) -> CompletedJob | None:
    """Return the record of the team's last job of this name that completed and was deleted."""
    return transaction.read(_key(team, name), tables.completed_jobs, _decode)


def runs_used_before_deletion(transaction: Transaction, tables: Tables, job: Job) -> int:
    """Return the part of `max_runs` that a deleted job had used, or all of it if that is not remembered."""
    completed = read_completed(transaction, tables, job.team, job.name)
    return completed.runs_used if completed is not None and completed.at_ms == job.deleted_ms else job.max_runs or 0


def record_completion(ctx: ApplyContext, job: Job) -> None:
    """Record a job that is about to be deleted, and forget the team's oldest record beyond COMPLETED_JOBS_MAX.

    The one-offs that applications create get no such record, because they would displace the others.
    """
    if job.is_put_by_name and find_idempotency_entry(ctx, job.team, completion_key(job)) is None:
        entry = IdempotencyEntry(digest=b"", job_id=job.job_id, created_ms=ctx.now_ms)
        store_idempotency_entry(ctx, job.team, completion_key(job), entry)
    if type(job.target) is TaskTarget:
        entry = IdempotencyEntry(digest=b"", job_id=job.job_id, created_ms=ctx.now_ms)
        replace_idempotency_entry(ctx, job.team, last_job_key(job.name), entry)
    if job.source is None and job.max_runs is None:
        return
    transaction, table, order = ctx.transaction, ctx.tables.completed_jobs, team_prefix(job.team) + b"s"
    newest = next(transaction.rows_before(order, order + b"\xff", db=table), None)
    number = 1 if newest is None else U64.unpack_from(newest[0], len(order))[0] + 1
    key = _key(job.team, job.name)
    if (earlier := transaction.read(key, table, _decode)) is not None:
        transaction.delete(order + U64.pack(earlier.number), db=table)
    record = CompletedJob(
        number=number,
        at_ms=ctx.now_ms,
        run_at_ms=job.run_at_ms,
        runs_used=runs_used(transaction, ctx.tables, job),
    )
    transaction.put(key, encode(record), db=table)
    transaction.put(order + U64.pack(number), key, db=table)
    oldest = order + U64.pack(max(0, number - COMPLETED_JOBS_MAX))
    if (oldest_key := transaction.get(oldest, db=table)) is not None:
        transaction.delete(oldest, db=table)
        transaction.delete(oldest_key, db=table)


def _key(team: str, name: str) -> bytes:
    return team_prefix(team) + b"n" + name_key(name)
