"""The services that a node offers, as protocols. node/service implements them.

Every method can raise HoraeError. Reads are linearizable unless `consistency` is "local". `expected_version` makes a
write conditional: it raises PreconditionFailed on a mismatch, and 0 means that the resource must not exist yet. The
services do not check roles or teams; the HTTP routes do.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, Unpack

from node.base.worker_protocol import Channel
from node.interface.access import ANY_CHANGE, AuditFilter, Caller, TokenCreated, TokenRequest
from node.interface.backfills import BackfillPlan, BackfillView
from node.interface.calendars import CalendarRequest
from node.interface.cluster import ClusterView, NodeView, ResumePreview, UnrunnableJobs
from node.interface.dead_runs import DeadFilter, DeadGroups, Dismissed
from node.interface.errors import HoraeError
from node.interface.explanations import Explanation
from node.interface.jobs import (
    ANY_JOB,
    DeliveryResult,
    JobChanged,
    JobCreated,
    JobFilter,
    JobPage,
    JobSort,
    JobView,
    LabelsInUse,
    NewJob,
    Preview,
    ResumeFrom,
    Upcoming,
)
from node.interface.overview import Forecast, OverviewView, Period
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.runs import (
    Completion,
    EventGap,
    EventPlace,
    Heartbeat,
    LogPiece,
    Redriven,
    RunCancelled,
    RunEvent,
    RunFilter,
    RunLog,
)
from node.interface.secrets import SecretRequest, SecretView
from node.interface.teams import TeamRequest, TeamView
from statemachine.model.history_files import HistoryFile
from statemachine.model.job_spec import JobRequest, OverlapPolicy
from statemachine.model.records import AuditEntry, Calendar, Run, RunState, Token
from statemachine.model.workers import WorkerSession


class JobService(Protocol):
    """Job definitions and their schedules."""

    async def create(self, request: JobRequest, *, idempotency_key: str | None = None) -> JobCreated:
        """Create a job. Repeating the request with the same key returns the first job."""

    def prepare(self, request: JobRequest, *, idempotency_key: str | None = None) -> NewJob:
        """Validate a request for `create_many`, and choose its job ID and first tick."""

    async def create_many(self, jobs: Sequence[NewJob]) -> Sequence[JobCreated | HoraeError]:
        """Create up to CREATED_JOBS_MAX jobs in one write. Return what `create` would return or raise for each."""

    async def get(self, job_id: str, *, consistency: Consistency = "linearizable") -> tuple[JobView, Read]:
        """Return a job. Raise NotFound if it does not exist or was deleted."""

    async def list(
        self, *, where: JobFilter = ANY_JOB, sort: JobSort | None = None, **page: Unpack[PageOptions]
    ) -> JobPage:
        """List jobs, by default in creation order. A short or empty page can still have a next cursor.

        `next_run_at` sorts by the next unfired tick, which can be a few seconds after a run that was created ahead.
        """

    async def update(self, job_id: str, request: JobRequest, *, expected_version: int | None = None) -> JobChanged:
        """Replace a job's definition. A paused job stays paused, and an identical definition changes nothing."""

    async def delete(self, job_id: str, *, expected_version: int | None = None) -> bool:
        """Delete a job. Return True if none of its runs can still start, or False if that is not confirmed yet."""

    async def pause(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        """Pause a job's schedule and skip its runs that have not been attempted. Idempotent."""

    async def resume(
        self,
        job_id: str,
        *,
        since: ResumeFrom = "now",
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        """Resume a job from `now`, skipping ticks missed while paused, or `paused_at`, treating them as misfires."""

    async def release(self, job_id: str) -> JobView:
        """Release a job from quarantine. Idempotent."""

    async def run_now(
        self,
        job_id: str,
        *,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> Run:
        """Create a manual run that is due now. `args` and `overlap_policy` override the job's."""

    async def labels(
        self, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[LabelsInUse, Read]:
        """Return label names and values of the live jobs of a team, or of all. The result is bounded."""

    async def upcoming(
        self, *, within_s: float, from_ms: int | None = None, team: str | None = None, **page: Unpack[PageOptions]
    ) -> Page[Upcoming]:
        """List the starts within `within_s` of `from_ms` or now, in order. Raise Invalid if too many jobs are due."""

    async def preview(
        self,
        *,
        schedule: Sequence[str],
        tz: str,
        from_ms: int | None = None,
        count: int = 10,
        job_id: str | None = None,
    ) -> Preview:
        """Describe a schedule and its next ticks. With `job_id`, apply that job's H values, jitter and calendars."""


class RunService(Protocol):
    """Runs, and the reports of asynchronous targets."""

    async def get(self, run_id: str, *, consistency: Consistency = "linearizable") -> tuple[Run, Read]:
        """Return a run, or raise NotFound."""

    async def list(
        self,
        job_id: str,
        *,
        states: Sequence[RunState] = (),
        from_ms: int | None = None,
        to_ms: int | None = None,
        **page: Unpack[PageOptions],
    ) -> Page[Run]:
        """List a job's runs that are due in [from_ms, to_ms), newest first. The job may have been deleted."""

    async def list_nodes(self, parent: Run, **page: Unpack[PageOptions]) -> Page[Run]:
        """List the node runs of a run of an `all_nodes` job. Any other run has none."""

    async def search(self, where: RunFilter, **page: Unpack[PageOptions]) -> Page[Run]:
        """List the runs of all jobs, newest first. A slow search returns a short page that still has a cursor."""

    def job_names(self, runs: Iterable[Run]) -> dict[str, str]:
        """Return the names of the runs' jobs by job id. A deleted job is missing once its history is gone."""

    async def cancel(self, run_id: str, *, reason: str | None = None) -> RunCancelled:
        """Cancel a run and wait briefly for it to stop. Idempotent. Raise Conflict if it has finished otherwise."""

    async def redrive(self, run_id: str) -> Run:
        """Retry a dead run with the job's current definition. Raise Conflict if that is not possible."""

    async def redrive_dead(
        self, *, team: str | None = None, job_id: str | None = None, cause: str | None = None, cursor: str | None = None
    ) -> Redriven:
        """Redrive up to 1,000 runs of the dead list, newest first. Skip and count those that are rejected."""

    async def complete(self, run_id: str, *, token: int, completion: Completion) -> Run:
        """Record an attempt's result. Idempotent. Raise Fenced if `token` is not the active attempt's."""

    async def heartbeat(self, run_id: str, *, token: int, progress: str | None = None) -> Heartbeat:
        """Report that an asynchronous attempt is still running, which resets its heartbeat timeout.

        Raise Fenced if the attempt has ended.
        """


class DeadRunService(Protocol):
    """The dead list. Methods raise NotFound for an unknown job. Bulk redrive is in RunService."""

    async def groups(self, where: DeadFilter, **page: Unpack[PageOptions]) -> DeadGroups:
        """List the groups by job and cause, last failure first."""

    async def list(self, where: DeadFilter, **page: Unpack[PageOptions]) -> Page[Run]:
        """List the runs, newest first."""

    def is_dismissed(self, run: Run) -> bool:
        """Return whether a dead run has left the dead list, according to this node's replica."""

    async def dismiss(self, run_id: str, *, as_of: int | None = None) -> Run:
        """Dismiss a run, or the node runs of a parent. Idempotent. Raise Conflict unless it was dead at `as_of`."""

    async def dismiss_many(self, where: DeadFilter, *, as_of: int, cursor: str | None = None) -> Dismissed:
        """Dismiss runs of a team or a job that were dead at `as_of`, for a second or so. Idempotent."""


class ExplanationService(Protocol):
    """Explanations of late, skipped and failed runs, with remedies."""

    async def explain(
        self,
        job_id: str,
        *,
        at_ms: int | None = None,
        run_id: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> tuple[Explanation, Read]:
        """Explain one of a job's runs, its last tick up to a time, or else its present state. Raise NotFound."""


class OverviewService(Protocol):
    """Summaries of one team or, for a `team` of None, of the whole cluster."""

    async def get(
        self, *, team: str | None = None, period: Period = "1h", consistency: Consistency = "linearizable"
    ) -> OverviewView:
        """Return the current counts, and the time series of the last `period`."""

    async def forecast(
        self, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[Forecast, Read]:
        """Return the scheduled starts of the next 24 hours. One that was expensive is reused for some minutes."""


class LogService(Protocol):
    """The run logs on this node or, with `archived`, in the log store.

    Both methods raise LogElsewhere if another node has the log, NotFound for an unknown attempt or an expired log,
    and LogStoreUnavailable if the log store is needed and fails. For a worker's attempt they raise LogOnMembers,
    unless this node has the whole log or `local` asks for whatever it has.
    """

    async def read(
        self, run_id: str, *, attempt: int | None = None, archived: bool = False, local: bool = False
    ) -> RunLog:
        """Return an attempt's output. The default is the running attempt, or else the latest."""

    def follow(
        self, run_id: str, *, attempt: int, offset: int = 0, archived: bool = False, local: bool = False
    ) -> AsyncIterator[LogPiece]:
        """Yield an attempt's output from byte `offset` until it ends. Errors are raised before the first piece."""


class EventService(Protocol):
    """State changes of all runs in the cluster."""

    def follow(self, *, after: EventPlace | None = None) -> AsyncIterator[RunEvent | EventGap]:
        """Yield changes endlessly, from `after` or from now. Raise Unavailable if the stream cannot start.

        An EventGap comes first if there is no `after`, and wherever events have expired before they were read.
        """


class BackfillService(Protocol):
    """Backfills, which run a job for its ticks in the past range [from_ms, to_ms)."""

    async def plan(self, job_id: str, *, from_ms: int, to_ms: int) -> BackfillPlan:
        """Count the ticks that `start` would run, without changing anything."""

    async def start(
        self,
        job_id: str,
        *,
        from_ms: int,
        to_ms: int,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> BackfillView:
        """Start a backfill. `overlap_policy` defaults to `allow` if the job uses `allow`, otherwise to `queue_all`."""

    async def get(self, backfill_id: str) -> BackfillView:
        """Return a backfill, or raise NotFound."""

    async def list(self, job_id: str, **page: Unpack[PageOptions]) -> Page[BackfillView]:
        """List a job's backfills, oldest first."""

    async def cancel(self, backfill_id: str, *, reason: str | None = None) -> BackfillView:
        """Stop a backfill and cancel its unfinished runs. Raise Conflict if it has completed."""


class CalendarService(Protocol):
    """Calendars: named sets of days on which jobs do not run."""

    async def get(self, name: str, *, consistency: Consistency = "linearizable") -> tuple[Calendar, Read]:
        """Return a calendar, or raise NotFound."""

    async def list(self, **page: Unpack[PageOptions]) -> Page[Calendar]:
        """List calendars by name."""

    async def put(self, name: str, request: CalendarRequest, *, expected_version: int | None = None) -> Calendar:
        """Create or replace a calendar. The change applies to every tick that has not fired yet."""

    async def delete(self, name: str, *, expected_version: int | None = None) -> None:
        """Delete a calendar. Raise Conflict if a job uses it."""


class NotificationService(Protocol):
    """Test notifications. This node sends them once, without the outbox."""

    async def test_job(self, job_id: str) -> Sequence[DeliveryResult]:
        """Send a test message to each of the job's destinations. Raises NotFound, or Conflict if it has none."""
        ...

    async def test_team(self, team: str, to: Sequence[str] = ()) -> Sequence[DeliveryResult]:
        """Send a test message to `to`, or else to the team's default destinations. Raises Invalid or Conflict."""
        ...


class TeamService(Protocol):
    """Team settings and usage."""

    async def get(self, team: str, *, consistency: Consistency = "linearizable") -> tuple[TeamView, Read]:
        """Return a team. Raise NotFound if it has no settings, jobs or claims."""

    async def list(self, **page: Unpack[PageOptions]) -> Page[TeamView]:
        """List teams by name."""

    async def put(self, team: str, request: TeamRequest, *, expected_version: int | None = None) -> TeamView:
        """Replace a team's settings."""

    async def delete(self, team: str, *, expected_version: int | None = None) -> None:
        """Reset a team's settings to the defaults. Raise NotFound if it has no saved settings."""


class SecretService(Protocol):
    """Team secrets. Values are write-only. A `team` of None means 'default', or all teams in `list`."""

    async def get(
        self, name: str, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[SecretView, Read]:
        """Return a secret's metadata, or raise NotFound."""

    async def list(self, *, team: str | None = None, **page: Unpack[PageOptions]) -> Page[SecretView]:
        """List secrets by team and name."""

    async def put(self, name: str, request: SecretRequest, *, expected_version: int | None = None) -> SecretView:
        """Create or replace a secret. Attempts that start later use the new value."""

    async def delete(self, name: str, *, team: str | None = None, expected_version: int | None = None) -> None:
        """Delete a secret, or raise NotFound. Later attempts that refer to it fail."""


class TokenService(Protocol):
    """API tokens and authentication."""

    async def create(self, request: TokenRequest) -> TokenCreated:
        """Create a token. Raise Conflict if the name is taken."""

    async def list(self, *, team: str | None = None, **page: Unpack[PageOptions]) -> Page[Token]:
        """List tokens, including expired ones, oldest first."""

    async def revoke(self, token_id: str, *, team: str | None = None) -> None:
        """Revoke a token. Raise NotFound if it does not exist, or if `team` is given and does not own it.

        Each node rejects the token as soon as it applies the change, normally within milliseconds.
        """

    async def are_required(self) -> bool:
        """Return whether the cluster requires tokens. Raise Unavailable if this node has never caught up."""

    async def authenticate(self, text: str) -> Caller:
        """Return a token's caller. Raise Unauthorized, or Unavailable for an unknown token when there is no quorum."""

    def verify_completion_token(self, run_id: str, text: str) -> int | None:
        """Return the fencing token of the attempt that a completion token was issued for, or None if it is invalid."""


class AuditService(Protocol):
    """The audit log."""

    async def list(self, *, where: AuditFilter = ANY_CHANGE, **page: Unpack[PageOptions]) -> Page[AuditEntry]:
        """List entries, newest first. A short or empty page can still have a next cursor."""


class WorkerService(Protocol):
    """The gateway for stateless workers."""

    async def serve(self, channel: Channel, token_id: str) -> None:
        """Serve a worker that has authenticated with this token, until it disconnects. Closes the channel."""


class ClusterService(Protocol):
    """Cluster status and administration, and this node's health."""

    async def status(self, *, consistency: Consistency = "linearizable") -> ClusterView:
        """Return the cluster and its nodes."""

    async def workers(self, *, prefix: str = "", **page: Unpack[PageOptions]) -> Page[WorkerSession]:
        """List the stateless workers by node id, including those that have stopped recently."""

    async def unrunnable_jobs(self, *, cursor: str | None = None) -> UnrunnableJobs:
        """Check a bounded number of jobs for those that no live node can run. Raise Malformed or Unavailable."""

    async def drain(self, *, undo: bool = False, deadline_s: float | None = None) -> NodeView:
        """Drain this node, or with `undo` return it to service. Wait a few seconds for its buckets to move.

        After `deadline_s` seconds, the node stops its remaining attempts and they are redelivered.
        Raise Conflict if no other node can take the buckets. A restart ends the drain.
        """

    async def drain_worker(self, node: str, *, undo: bool = False, deadline_s: float | None = None) -> NodeView:
        """Like `drain`, for a worker that is connected to this node. Raise Unavailable if it is not."""

    def worker_gateway(self, node: str) -> str | None:
        """Return the API address of the member that a worker is connected to, or None if it is not a live worker."""

    async def purge(self, node: str) -> int:
        """Revoke the claims of a node whose machine is off, without waiting for their leases. Return their number.

        Raise NotFound for an unknown node, and Conflict if the node has a live session.
        """

    async def transfer_leadership(self, *, to: str | None = None) -> str:
        """Transfer leadership to `to`, or to the most up-to-date member, and return the new leader.

        Raise Unavailable if this node is not the leader, or if no member takes over in time.
        """

    async def add_member(self, node: str, *, raft: str) -> Sequence[str]:
        """Promote the learner that listens on `raft` to a voter, and return the members.

        Raise Conflict if the node is not ready, and Unavailable on a follower or during another membership change.
        """

    async def remove_member(self, node: str) -> Sequence[str]:
        """Remove another voter and return the members. Raise NotFound for an unknown node, or as `add_member` does."""

    def backup(self) -> AsyncGenerator[bytes]:
        """Stream a backup with every write acknowledged so far. Raise Overloaded if this node is streaming another."""

    def ready(self) -> str | None:
        """Return None if this node reaches a quorum and is scheduling, otherwise the reason why not."""

    def metrics_text(self) -> tuple[bytes, str]:
        """Return the Prometheus exposition and its content type."""

    async def clear_alarm(self, node: str) -> None:
        """Clear a node's corruption alarm. Raise NotFound, or Conflict while the node is rebuilding."""

    def node_addresses(self) -> Mapping[str, str]:
        """Return the HTTP address of each node with a live session."""


class ArchiveService(Protocol):
    """The files of the history archive."""

    def download(self, name: str) -> AsyncGenerator[bytes]:
        """Stream the file with this `HistoryFile.name`. Raise NotFound or Unavailable."""

    async def forget_lost(self, *, dry_run: bool = False) -> tuple[Sequence[HistoryFile], Sequence[str]]:
        """Remove the files that have no reachable copy. Return them, and the members that did not respond."""

    def serve_peer(self, signed: bytes) -> AsyncGenerator[bytes]:
        """Stream the response to another node's signed request. Raise Unauthorized or Unavailable."""


class PauseService(Protocol):
    """Cluster-wide pause and resume."""

    async def pause(self, *, reason: str | None = None) -> bool:
        """Pause the cluster. Return True once no node can start an attempt, or False if that is not yet certain."""

    async def resume(self, *, skip_missed: bool = False) -> None:
        """Resume the cluster. With `skip_missed`, skip the ticks that are due and have not started."""

    async def preview(self, *, limit: int) -> ResumePreview:
        """Count what a resume would start now, and list the `limit` jobs with the most runs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Scheduler:
    """All services of one node."""

    jobs: JobService
    runs: RunService
    explanations: ExplanationService
    overview: OverviewService
    dead_runs: DeadRunService
    logs: LogService
    events: EventService
    backfills: BackfillService
    calendars: CalendarService
    notifications: NotificationService
    teams: TeamService
    pause: PauseService
    secrets: SecretService
    tokens: TokenService
    audit: AuditService
    workers: WorkerService
    cluster: ClusterService
    archive: ArchiveService
