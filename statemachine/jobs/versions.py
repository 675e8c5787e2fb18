"""A job's history of versions, and idempotency keys, shared by all commands that change a job."""

from collections.abc import Iterator
from typing import NamedTuple, Protocol

import msgspec

from statemachine.access.idempotency import find_idempotency_entry, store_idempotency_entry
from statemachine.model.limits import (
    JOB_VERSIONS_KEPT_MAX,
    OLDER_EDITS_KEPT_MAX,
    OLDER_EDITS_KEPT_MIN,
    OLDER_PAUSES_KEPT_MAX,
    OLDER_VERSIONS_BYTES_MAX,
)
from statemachine.model.records import IdempotencyEntry, Job
from statemachine.protocol.codec import decode_job, decoder_of, encode
from statemachine.protocol.commands import JobReply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import SEPARATOR, archive_key
from statemachine.store.schedule_cursor import next_tick
from statemachine.store.tables import Tables


class Repeatable(Protocol):
    """A command that may carry an idempotency key."""

    @property
    def idempotency_key(self) -> str | None: ...

    @property
    def body_digest(self) -> bytes: ...


class JobHistory(NamedTuple):
    """The kept versions of a job, oldest first. Each was effective from its `updated_ms`, and the last is current."""

    versions: list[Job]

    @property
    def from_ms(self) -> int:
        """The time from which every definition is known."""
        return self.versions[0].updated_ms

    @property
    def complete_from_ms(self) -> int:
        """The time from which every pause and resume is known too."""
        offset = self.versions[-1].version - len(self.versions)
        return next(job.updated_ms for place, job in enumerate(self.versions, 1) if job.version == offset + place)


class _Change(msgspec.Struct):
    """The field of a Job that decides how long it is kept. Decoding only this is faster."""

    change: str | None = None


_decode_change = decoder_of(_Change)


def read_history(transaction: Transaction, tables: Tables, job: Job) -> JobHistory:
    """Return the history of a job, given its current or last version."""
    earlier = [decode_job(value) for _, value in _rows_before(transaction, tables, job.job_id, job.version)]
    return JobHistory([*reversed(earlier), job])


def _rows_before(transaction: Transaction, tables: Tables, job_id: str, version: int) -> Iterator[tuple[bytes, bytes]]:
    return transaction.rows_before(job_id.encode() + SEPARATOR, archive_key(job_id, version), db=tables.job_archive)


def archive(ctx: ApplyContext, job: Job) -> None:
    """Archive a job version that is about to be replaced, for its history and for the runs that refer to it."""
    ctx.transaction.put(archive_key(job.job_id, job.version), encode(job), db=ctx.tables.job_archive)
    if job.version > JOB_VERSIONS_KEPT_MAX:
        older = dict(_rows_before(ctx.transaction, ctx.tables, job.job_id, job.version - JOB_VERSIONS_KEPT_MAX + 1))
        for key in sorted(older.keys() - _within_limits(older)):
            ctx.transaction.delete(key, db=ctx.tables.job_archive)


def _within_limits(rows: dict[bytes, bytes]) -> list[bytes]:
    """Return the keys of the older versions to keep. `rows` is newest first. Pauses get the space that edits leave."""
    is_pause = {key: _decode_change(value).change in ("pause", "resume") for key, value in rows.items()}
    edits, free_bytes = [key for key in rows if not is_pause[key]], OLDER_VERSIONS_BYTES_MAX
    kept: list[bytes] = []
    for key in edits[:OLDER_EDITS_KEPT_MAX]:
        free_bytes -= len(rows[key])
        if free_bytes >= 0 or len(kept) < OLDER_EDITS_KEPT_MIN:
            kept.append(key)
    # A pause from before a dropped edit would hide that a definition is missing.
    dropped = max(edits[len(kept) :], default=b"")
    for key in [key for key in rows if is_pause[key] and key > dropped][:OLDER_PAUSES_KEPT_MAX]:
        free_bytes -= len(rows[key])
        if free_bytes >= 0:
            kept.append(key)
    return kept


def replay_idempotent(ctx: ApplyContext, team: str, command: Repeatable) -> JobReply | None:
    """Return the reply to a reused idempotency key, describing the job as it is now. None if the key is new."""
    entry = find_idempotency_entry(ctx, team, command.idempotency_key)
    return None if entry is None else repeated_reply(ctx, entry, command)


def repeated_reply(ctx: ApplyContext, entry: IdempotencyEntry, command: Repeatable) -> JobReply:
    """Return the reply to a command whose idempotency key has this entry."""
    if not entry.is_for(command.body_digest):
        return JobReply(code="idempotency_conflict", job_id=entry.job_id)
    job = ctx.job(entry.job_id)
    if job is None:
        return JobReply(code="existing", job_id=entry.job_id)
    next_ms = next_tick(ctx.transaction, ctx.tables, job)
    return JobReply(code="existing", job_id=job.job_id, version=job.version, next_ms=next_ms)


def store_idempotency_key(ctx: ApplyContext, job: Job, command: Repeatable) -> None:
    """Associate the command's idempotency key, if any, with the job."""
    if command.idempotency_key is not None:
        entry = IdempotencyEntry(digest=command.body_digest, job_id=job.job_id, created_ms=ctx.now_ms)
        store_idempotency_entry(ctx, job.team, command.idempotency_key, entry)
