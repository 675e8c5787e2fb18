"""The scheduler as its users (HTTP API, chaos suite) see it: the Scheduler protocol, the values it takes and hands out,
and the one tree of errors. The only module of node/ that httpapi/ and chaos/ may import."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Protocol

from node.base.names import identifier_error as identifier_error
from node.interface.access import ANY_CHANGE as ANY_CHANGE
from node.interface.access import AUDIT_VERBS as AUDIT_VERBS
from node.interface.access import CALLER as CALLER
from node.interface.access import CLUSTER_KEY as CLUSTER_KEY
from node.interface.access import AccessScheduler
from node.interface.access import AuditAction as AuditAction
from node.interface.access import AuditFilter as AuditFilter
from node.interface.access import AuditPage as AuditPage
from node.interface.access import Caller as Caller
from node.interface.access import TokenCreated as TokenCreated
from node.interface.access import TokenPage as TokenPage
from node.interface.access import TokenRequest as TokenRequest
from node.interface.backfills import BackfillPage as BackfillPage
from node.interface.backfills import BackfillPlan as BackfillPlan
from node.interface.backfills import BackfillScheduler
from node.interface.backfills import BackfillView as BackfillView
from node.interface.calendars import CalendarPage as CalendarPage
from node.interface.calendars import CalendarRequest as CalendarRequest
from node.interface.calendars import CalendarScheduler
from node.interface.cluster import ClusterScheduler
from node.interface.cluster import ClusterView as ClusterView
from node.interface.cluster import NodeView as NodeView
from node.interface.errors import Conflict as Conflict
from node.interface.errors import DiskFull as DiskFull
from node.interface.errors import Fenced as Fenced
from node.interface.errors import FieldError as FieldError
from node.interface.errors import HoraeError as HoraeError
from node.interface.errors import Invalid as Invalid
from node.interface.errors import LogElsewhere as LogElsewhere
from node.interface.errors import Malformed as Malformed
from node.interface.errors import NotFound as NotFound
from node.interface.errors import OutcomeUnknown as OutcomeUnknown
from node.interface.errors import Overloaded as Overloaded
from node.interface.errors import PreconditionFailed as PreconditionFailed
from node.interface.errors import Quarantined as Quarantined
from node.interface.errors import TooLarge as TooLarge
from node.interface.errors import Unauthorized as Unauthorized
from node.interface.errors import Unavailable as Unavailable
from node.interface.jobs import ANY_JOB as ANY_JOB
from node.interface.jobs import LABEL_FILTERS_MAX as LABEL_FILTERS_MAX
from node.interface.jobs import JobFilter as JobFilter
from node.interface.jobs import JobPage as JobPage
from node.interface.jobs import JobSort as JobSort
from node.interface.jobs import JobState as JobState
from node.interface.jobs import JobView as JobView
from node.interface.jobs import ListingScheduler
from node.interface.jobs import Upcoming as Upcoming
from node.interface.jobs import UpcomingPage as UpcomingPage
from node.interface.jobs import job_state as job_state
from node.interface.paging import LIST_LIMIT_DEFAULT as LIST_LIMIT_DEFAULT
from node.interface.paging import Consistency as Consistency
from node.interface.paging import Page as Page
from node.interface.paging import Read as Read
from node.interface.runs import ENTRY_END as ENTRY_END
from node.interface.runs import Completion as Completion
from node.interface.runs import CompletionOutcome as CompletionOutcome
from node.interface.runs import EventGap as EventGap
from node.interface.runs import EventPlace as EventPlace
from node.interface.runs import EventScheduler
from node.interface.runs import Heartbeat as Heartbeat
from node.interface.runs import LogPiece as LogPiece
from node.interface.runs import RunEvent as RunEvent
from node.interface.runs import RunLog as RunLog
from node.interface.secrets import SECRET_VALUE_BYTES_MAX as SECRET_VALUE_BYTES_MAX
from node.interface.secrets import SECRET_VALUE_CHARS_MIN as SECRET_VALUE_CHARS_MIN
from node.interface.secrets import SecretPage as SecretPage
from node.interface.secrets import SecretRequest as SecretRequest
from node.interface.secrets import SecretScheduler
from node.interface.secrets import SecretView as SecretView
from node.interface.shared_limit import TENANT as TENANT
from node.interface.shared_limit import UNAUTHENTICATED as UNAUTHENTICATED
from node.interface.shared_limit import SharedLimit as SharedLimit
from node.interface.shared_limit import Tenant as Tenant
from node.interface.teams import TeamRequest as TeamRequest
from node.interface.teams import TeamView as TeamView
from statemachine.model.fields import doc as doc
from statemachine.model.fields import field_doc as field_doc
from statemachine.model.job_spec import DEFINITION_FIELDS as DEFINITION_FIELDS
from statemachine.model.job_spec import DeliveryMode, MisfirePolicy, Notify, OverlapPolicy
from statemachine.model.job_spec import JobRequest as JobRequest
from statemachine.model.job_spec import JobSpec as JobSpec
from statemachine.model.limits import SCHEDULES_MAX as SCHEDULES_MAX
from statemachine.model.records import ANONYMOUS as ANONYMOUS
from statemachine.model.records import (
    FINAL_STATES,
    Attempt,
    AttemptOutcome,
    Backfill,
    Calendar,
    Job,
    JobStats,
    Lease,
    Run,
    RunKind,
    RunState,
    SkipReason,
    Team,
)
from statemachine.model.records import ROLES as ROLES
from statemachine.model.records import AuditEntry as AuditEntry
from statemachine.model.records import Role as Role
from statemachine.model.records import Token as Token
from statemachine.model.targets import CommandTarget, ContainerTarget, HttpTarget, NoopTarget, Target
from statemachine.model.targets import TargetType as TargetType
from statemachine.protocol.events import RunChange as RunChange

__all__ = [
    "FINAL_STATES",
    "Attempt",
    "AttemptOutcome",
    "Backfill",
    "Calendar",
    "CommandTarget",
    "ContainerTarget",
    "DeliveryMode",
    "HttpTarget",
    "Job",
    "JobStats",
    "Lease",
    "MisfirePolicy",
    "NoopTarget",
    "NotFound",
    "Notify",
    "OutcomeUnknown",
    "OverlapPolicy",
    "Run",
    "RunKind",
    "RunState",
    "SkipReason",
    "Target",
    "Team",
]

ResumeFrom = Literal["now", "paused_at"]
NAME_LENGTH_MAX = 200
TEAM_LENGTH_MAX = 64
LABELS_MAX = 32
ARGS_BYTES_MAX = 64 * 1024
REASON_LENGTH_MAX = 500
"""Of what somebody says about why they change something."""
LIST_LIMIT_MAX = 500
CURSOR_LENGTH_MAX = 512
PREVIEW_TICKS_MAX = 100


# --- values in and out ----------------------------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True, slots=True)
class JobCreated:
    """`created` False: the same idempotency key and body had made this job before."""

    job_id: str
    version: int
    next_run_ms: int | None
    created: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class JobChanged:
    """A job as a change left it. `effective` False: some node may still start what the definition before made; it had
    not answered in time, and will have within its session's end."""

    view: JobView
    effective: bool


RunPage = Page[Run]


TeamPage = Page[TeamView]


@dataclass(frozen=True, kw_only=True, slots=True)
class RunCancelled:
    """A run that will end `cancelled`. `effective` False: its holder has not yet answered that the attempt is gone."""

    run: Run
    effective: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class Redriven:
    """How many dead runs are tried anew, how many could not be, and whether there are more: `next_cursor` goes on with
    those."""

    redriven: int
    refused: int
    remaining: bool
    next_cursor: str | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class Preview:
    """What a schedule means: the next ticks, in words, and what is special (gaps and folds) within a year."""

    ticks_ms: Sequence[int]
    description: str
    special: Sequence[str]
    jitter_ms: int = 0
    excluded_ms: Sequence[int] = ()
    """Ticks among them that the job's calendars exclude, as many as ticks were asked for at most."""


class Scheduler(
    AccessScheduler,
    BackfillScheduler,
    CalendarScheduler,
    ClusterScheduler,
    EventScheduler,
    ListingScheduler,
    SecretScheduler,
    Protocol,
):
    """What a node offers. Every method may raise a HoraeError; consistency 'linearizable' waits for a read barrier."""

    async def create_job(self, draft: JobRequest, *, idempotency_key: str | None = None) -> JobCreated: ...

    async def job(self, job_id: str, *, consistency: Consistency = "linearizable") -> tuple[JobView, Read]: ...

    async def update_job(self, job_id: str, draft: JobRequest, *, expected_version: int | None = None) -> JobChanged:
        """Replace the job's definition whole; a paused job stays paused. The same definition changes nothing."""
        ...

    async def delete_job(self, job_id: str, *, expected_version: int | None = None) -> bool:
        """Whether it is effective already: nothing of the job starts any more."""
        ...

    async def pause_job(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        """Stop the job's schedule; what was not attempted ends skipped(paused). A paused job stays as it is."""
        ...

    async def release_quarantine(self, job_id: str) -> JobView:
        """Return a quarantined job to service. Idempotent. Raises NotFound."""
        ...

    async def resume_job(
        self,
        job_id: str,
        *,
        since: ResumeFrom = "now",
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        """Go on: from `now` (what was due meanwhile is one skip) or from `paused_at` (the misfire policy judges it)."""
        ...

    async def run_now(
        self,
        job_id: str,
        *,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> Run:
        """A manual run, due now; `args` and `overlap_policy` take the place of the job's for it."""
        ...

    async def runs_of_job(
        self,
        job_id: str,
        *,
        states: Sequence[RunState] = (),
        from_ms: int | None = None,
        to_ms: int | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> RunPage:
        """Newest first; skips are runs too. from inclusive, to exclusive (due time)."""
        ...

    async def run(self, run_id: str, *, consistency: Consistency = "linearizable") -> tuple[Run, Read]: ...

    async def cancel_run(self, run_id: str, *, reason: str | None = None) -> RunCancelled:
        """End a run that is not over: it ends `cancelled` and is not tried again. Waits a few seconds for that. A
        repeat answers the same; Conflict if it has ended otherwise."""
        ...

    async def dead_runs(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> RunPage:
        """Dead runs, of a team or of all, the latest due first."""
        ...

    async def redrive_run(self, run_id: str) -> Run:
        """Try a dead run anew, by the job's current definition."""
        ...

    async def redrive_dead(
        self, *, team: str | None = None, job_id: str | None = None, cursor: str | None = None
    ) -> Redriven:
        """The same for the dead runs of a job or a team, the newest first, a thousand at most; with the `cursor` of an
        earlier answer those behind it."""
        ...

    async def run_log(self, run_id: str, *, attempt: int | None = None, archived: bool = False) -> RunLog:
        """What THIS node kept of an attempt's output; empty when there was none. Without `attempt` the one that
        is running, or else the last. LogElsewhere names the node that ran it; NotFound: there is no such run or
        attempt, or its log is too old to be kept. `archived`: what the log store has instead."""
        ...

    async def team(self, team: str, *, consistency: Consistency = "linearizable") -> tuple[TeamView, Read]:
        """NotFound for a team that has neither settings nor jobs nor claims."""
        ...

    async def teams(
        self,
        *,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> TeamPage: ...

    async def put_team(self, team: str, draft: TeamRequest, *, expected_version: int | None = None) -> TeamView:
        """Set what a team may use; `expected_version` 0: only if it has no settings yet."""
        ...

    async def delete_team(self, team: str, *, expected_version: int | None = None) -> None:
        """Back to the defaults. NotFound if it has no settings."""
        ...

    async def complete_run(self, run_id: str, *, token: int, completion: Completion) -> Run:
        """The end of an attempt, from the target that completes it itself. To repeat it changes nothing. Fenced: the
        token is not that of the attempt under way."""
        ...

    async def heartbeat_run(self, run_id: str, *, token: int, progress: str | None = None) -> Heartbeat:
        """A target that completes an attempt itself is still at it. Fenced: it may stop, the attempt is over."""
        ...

    def follow_log(
        self, run_id: str, *, attempt: int, offset: int = 0, archived: bool = False
    ) -> AsyncIterator[LogPiece]:
        """What THIS node has of an attempt's output from `offset` on, and what comes, until the attempt has ended here;
        nothing when it does not run here. May raise LogElsewhere and NotFound before the first piece. `archived`: what
        the log store has instead."""
        ...

    async def preview(
        self,
        *,
        schedule: Sequence[str],
        tz: str,
        from_ms: int | None = None,
        count: int = 10,
        job_id: str | None = None,
    ) -> Preview: ...

    def ready(self) -> str | None:
        """None when this node reaches a quorum and its scheduling moves; else the reason, for /readyz."""
        ...

    def metrics_text(self) -> tuple[bytes, str]:
        """The prometheus exposition and its content type."""
        ...

    def node_addresses(self) -> Mapping[str, str]:
        """HTTP address of each node that has a session."""
        ...
