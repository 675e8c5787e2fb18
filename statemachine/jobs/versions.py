"""What every change of a job's definition shares: the archive of what it was before, and the keys of repeats."""

from __future__ import annotations

from typing import Protocol

from statemachine.model.limits import JOB_VERSIONS_KEPT_MAX
from statemachine.model.records import IdempotencyEntry, Job
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import JobReply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.idempotency import entry_of, remember
from statemachine.store.keys import archive_key
from statemachine.store.schedule_cursor import next_tick


class Repeatable(Protocol):
    """A command that its sender may send again."""

    @property
    def idempotency_key(self) -> str | None: ...

    @property
    def body_digest(self) -> bytes: ...


def archive(ctx: ApplyContext, job: Job) -> None:
    """Keep a definition that is about to change, for the runs and the history that it made."""
    ctx.transaction.put(archive_key(job.job_id, job.version), encode(job), db=ctx.tables.job_archive)
    if job.version > JOB_VERSIONS_KEPT_MAX:
        oldest = archive_key(job.job_id, job.version - JOB_VERSIONS_KEPT_MAX)
        ctx.transaction.delete(oldest, db=ctx.tables.job_archive)


def repeated(ctx: ApplyContext, team: str, command: Repeatable) -> JobReply | None:
    """The answer to an idempotency key that was used before: the job as it is now."""
    entry = entry_of(ctx, team, command.idempotency_key)
    if entry is None:
        return None
    if entry.digest != command.body_digest:
        return JobReply(code="idempotency_conflict", job_id=entry.job_id)
    job = ctx.job(entry.job_id)
    if job is None:
        return JobReply(code="existing", job_id=entry.job_id)
    next_ms = next_tick(ctx.transaction, ctx.tables, job)
    return JobReply(code="existing", job_id=job.job_id, version=job.version, next_ms=next_ms)


def remember_job(ctx: ApplyContext, job: Job, command: Repeatable) -> None:
    """Let the command's key, if it has one, answer this job from now on."""
    entry = IdempotencyEntry(digest=command.body_digest, job_id=job.job_id, created_ms=ctx.now_ms)
    remember(ctx, job.team, command.idempotency_key, entry)
