"""Remember the jobs that `after_completion: delete` removed, so that applying their files does not create them again.

A team's rows in `completed_jobs` are `n` and a name key → CompletedJob, and `s` and a sequence number → that row's key.
One-off jobs that were put by name are too many for that, and need less. They have entries in `idempotency`, which are
listed in rows of `r` and a sequence number → their time and their keys.
"""

from itertools import islice

import msgspec

from statemachine.access.idempotency import forget_entry
from statemachine.model.limits import (
    COMPLETED_JOBS_MAX,
    IDEMPOTENCY_KEPT_MS,
    IDEMPOTENCY_PRUNE_MAX,
    REMEMBERED_RUNS_MAX,
)
from statemachine.model.records import CompletedJob, IdempotencyEntry, Job, RunState
from statemachine.model.targets import TaskTarget
from statemachine.protocol.codec import decoder_of, encode
from statemachine.runs.max_runs import runs_used
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64, name_key, pair_key, run_id_of, team_prefix
from statemachine.store.tables import Tables

_decode = decoder_of(CompletedJob)
_decode_row_keys = msgspec.msgpack.Decoder(list[bytes]).decode


def completion_key(job: Job) -> str | None:
    """Return the key under which the time of a one-off is remembered, if it is. No client can send such a key."""
    return f"{job.requested_ms or job.run_at_ms}\n{job.name}\n" if job.is_put_by_name else None


def last_job_key(name: str) -> str:
    """Return the key of the last completed job of a task that had this name. No client can send such a key."""
    return f"\n{name}\n"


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
    run = ctx.run(run_id_of(job.job_id, job.run_at_ms)) if job.is_put_by_name and job.run_at_ms else None
    was_cancelled = run is not None and run.state is RunState.CANCELLED
    keys = [
        None if was_cancelled else completion_key(job),
        last_job_key(job.name) if type(job.target) is TaskTarget else None,
    ]
    _remember(ctx, job, list(filter(None, keys)))
    if job.source is None and job.max_runs is None:
        return
    transaction, table, order = ctx.transaction, ctx.tables.completed_jobs, team_prefix(job.team) + b"s"
    number = _next_number(ctx.transaction, ctx.tables, order)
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


def remember_time(ctx: ApplyContext, job: Job) -> None:
    """Record that a one-off has run at its time, so that putting it with that time again runs nothing."""
    if key := completion_key(job):
        _remember(ctx, job, [key])


def _remember(ctx: ApplyContext, job: Job, keys: list[str]) -> None:
    if not keys:
        return
    entry = encode(IdempotencyEntry(digest=b"", job_id=job.job_id, created_ms=ctx.now_ms))
    row_keys = [pair_key(job.team, key) for key in keys]
    order = _one_offs_prefix(job.team)
    for row_key in row_keys:
        ctx.transaction.put(row_key, entry, db=ctx.tables.idempotency)
    number = _next_number(ctx.transaction, ctx.tables, order)
    listed = U64.pack(ctx.now_ms) + msgspec.msgpack.encode(row_keys)
    ctx.transaction.put(order + U64.pack(number), listed, db=ctx.tables.completed_jobs)
    _forget_oldest(ctx, order, number - REMEMBERED_RUNS_MAX)


def _forget_oldest(ctx: ApplyContext, order: bytes, until_number: int) -> None:
    """Forget a few of a team's one-offs that have expired, or are numbered up to `until_number`."""
    table = ctx.tables.completed_jobs
    cutoff_ms = ctx.age_cutoff_ms(IDEMPOTENCY_KEPT_MS)
    for key, listed in list(islice(ctx.transaction.rows(order, db=table), IDEMPOTENCY_PRUNE_MAX)):
        if U64.unpack_from(key, len(order))[0] > until_number and U64.unpack_from(listed)[0] > cutoff_ms:
            return
        ctx.transaction.delete(key, db=table)
        for row_key in _decode_row_keys(listed[U64.size :]):
            forget_entry(ctx, listed[: U64.size] + row_key)


def crowded_out_before_ms(transaction: Transaction, tables: Tables, team: str) -> int:
    """Return the time before which the team's one-offs were forgotten to make room, or 0 if it has room."""
    order = _one_offs_prefix(team)
    oldest = next(transaction.rows(order, db=tables.completed_jobs), None)
    if oldest is None:
        return 0
    count = _next_number(transaction, tables, order) - U64.unpack_from(oldest[0], len(order))[0]
    return int(U64.unpack_from(oldest[1])[0]) if count >= REMEMBERED_RUNS_MAX else 0


def _one_offs_prefix(team: str) -> bytes:
    return team_prefix(team) + b"r"


def _next_number(transaction: Transaction, tables: Tables, order: bytes) -> int:
    newest = next(transaction.rows_before(order, order + b"\xff", db=tables.completed_jobs), None)
    return 1 if newest is None else U64.unpack_from(newest[0], len(order))[0] + 1


def _key(team: str, name: str) -> bytes:
    return team_prefix(team) + b"n" + name_key(name)
