"""The commands that pause, resume and delete a job, built from the job as it was just read."""

from dataclasses import dataclass

from node.interface.errors import PreconditionFailed
from node.interface.jobs import JobName, JobRef, ResumeFrom
from node.policy.resume_point import pause_end_ms, resume_point
from node.service.core.idempotency import request_digest
from statemachine.model.records import Job
from statemachine.protocol.commands import DeleteJob, PauseJob, ResumeJob
from statemachine.queries.read_view import ReadView


@dataclass(frozen=True, kw_only=True, slots=True)
class Pause:
    """A request to pause a job. See `pause_end_ms` for `until`."""

    job_id: str
    expected_version: int | None = None
    idempotency_key: str | None = None
    reason: str | None = None
    until: str | None = None

    @property
    def digest(self) -> bytes:
        return request_digest("pause", job_id=self.job_id, reason=self.reason or None, until=self.until)

    def command(self, view: ReadView, job: Job, now_ms: int) -> PauseJob:
        """Raises Invalid."""
        return PauseJob(
            now_ms=now_ms,
            until_ms=None if self.until is None else pause_end_ms(self.until, job.tz, now_ms),
            job_id=self.job_id,
            reason=self.reason,
            expected_version=self.expected_version,
            idempotency_key=self.idempotency_key,
            body_digest=self.digest if self.idempotency_key else b"",
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class Resume:
    """A request to resume a job from `now`, skipping the ticks of the pause, or from `paused_at`."""

    job_id: str
    expected_version: int | None = None
    idempotency_key: str | None = None
    since: ResumeFrom = "now"

    @property
    def digest(self) -> bytes:
        return request_digest("resume", job_id=self.job_id, since=None if self.since == "now" else self.since)

    def command(self, view: ReadView, job: Job, now_ms: int) -> ResumeJob:
        first_due_ms, skip = resume_point(view, job, self.since, now_ms)
        return ResumeJob(
            now_ms=now_ms,
            job_id=self.job_id,
            expected_version=job.version if self.expected_version is None else self.expected_version,
            first_due_ms=first_due_ms,
            skip=skip,
            idempotency_key=self.idempotency_key,
            body_digest=self.digest if self.idempotency_key else b"",
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class Delete:
    """A request to delete a job. By name, only the version that had the name is deleted."""

    job_id: JobRef
    expected_version: int | None = None

    def command(self, view: ReadView, job: Job, now_ms: int) -> DeleteJob:
        """Raises PreconditionFailed."""
        if self.expected_version not in (None, job.version):
            raise PreconditionFailed
        version = job.version if isinstance(self.job_id, JobName) else self.expected_version
        return DeleteJob(now_ms=now_ms, job_id=job.job_id, expected_version=version)


type StateChange = Pause | Resume | Delete
