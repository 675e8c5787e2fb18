"""The version archive and idempotency keys, shared by all commands that change a job."""

from __future__ import annotations

from typing import Protocol

from statemachine.access.idempotency import find_idempotency_entry, store_idempotency_entry
from statemachine.model.limits import JOB_VERSIONS_KEPT_MAX
from statemachine.model.records import IdempotencyEntry, Job
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import JobReply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import archive_key
from statemachine.store.schedule_cursor import next_tick


class Repeatable(Protocol):
    """A command that may carry an idempotency key."""

    @property
    def idempotency_key(self) -> str | None: ...

    @property
    def body_digest(self) -> bytes: ...


def archive(ctx: ApplyContext, job: Job) -> None:
    """Archive a job version that is about to be replaced, for the runs that refer to it."""
    ctx.transaction.put(archive_key(job.job_id, job.version), encode(job), db=ctx.tables.job_archive)
    if job.version > JOB_VERSIONS_KEPT_MAX:
        oldest = archive_key(job.job_id, job.version - JOB_VERSIONS_KEPT_MAX)
        ctx.transaction.delete(oldest, db=ctx.tables.job_archive)


def replay_idempotent(ctx: ApplyContext, team: str, command: Repeatable) -> JobReply | None:
    """Return the reply to a reused idempotency key, describing the job as it is now. None if the key is new."""
    entry = find_idempotency_entry(ctx, team, command.idempotency_key)
    return None if entry is None else repeated_reply(ctx, entry, command)


def repeated_reply(ctx: ApplyContext, entry: IdempotencyEntry, command: Repeatable) -> JobReply:
    """Return the reply to a command whose idempotency key has this entry."""
    if entry.digest != command.body_digest:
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
