"""The public interface of a node: its services (services.py), their request and result types, and their errors.

The HTTP API, the benchmarks and the chaos workloads import nodes only through this package.
"""

# ruff: noqa: F401
# mypy: implicit-reexport

from node.base.names import identifier_error
from node.interface.access import (
    ANY_CHANGE,
    AUDIT_VERBS,
    CALLER,
    CLUSTER_KEY,
    AuditAction,
    AuditFilter,
    Caller,
    TokenCreated,
    TokenRequest,
)
from node.interface.backfills import BackfillPlan, BackfillView
from node.interface.calendars import CalendarRequest
from node.interface.cluster import (
    ArchiveStatus,
    ClusterView,
    NodeView,
    ResumePreview,
    ResumePreviewJob,
    UnrunnableJob,
    UnrunnableJobs,
)
from node.interface.dead_runs import DeadFilter, DeadGroups, Dismissed
from node.interface.errors import (
    Conflict,
    DiskFull,
    Fenced,
    FieldError,
    HoraeError,
    Invalid,
    LogElsewhere,
    LogLost,
    LogOnMembers,
    LogStoreUnavailable,
    Malformed,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    PreconditionFailed,
    Quarantined,
    Rebuilding,
    TooLarge,
    Unauthorized,
    Unavailable,
)
from node.interface.explanations import Explanation, Finding, FindingCode, Severity
from node.interface.jobs import (
    ANY_JOB,
    LABEL_FILTERS_MAX,
    DeliveryResult,
    JobChanged,
    JobCreated,
    JobFilter,
    JobPage,
    JobSort,
    JobState,
    JobView,
    LabelsInUse,
    LabelValues,
    NewJob,
    Preview,
    ResumeFrom,
    Upcoming,
    job_state,
)
from node.interface.overview import FORECAST_STEP_MS, OVERVIEW_LISTED_MAX, Forecast, IntervalView, OverviewView, Period
from node.interface.paging import (
    CURSOR_LENGTH_MAX,
    LIST_LIMIT_DEFAULT,
    LIST_LIMIT_MAX,
    Consistency,
    Page,
    PageOptions,
    Read,
)
from node.interface.runs import (
    ENTRY_END,
    Completion,
    CompletionOutcome,
    EventGap,
    EventPlace,
    Heartbeat,
    LogPiece,
    Redriven,
    RunCancelled,
    RunEvent,
    RunFilter,
    RunLog,
    RunPage,
)
from node.interface.secrets import SECRET_VALUE_BYTES_MAX, SECRET_VALUE_CHARS_MIN, SecretRequest, SecretView
from node.interface.services import Scheduler
from node.interface.shared_limit import TENANT, UNAUTHENTICATED, SharedLimit, Tenant
from node.interface.teams import TeamRequest, TeamView
from statemachine.dead.causes import cause_of
from statemachine.dead.index import DeadGroup
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.fields import doc, field_doc
from statemachine.model.health import HEALTHS, Health
from statemachine.model.history_files import HistoryFile
from statemachine.model.job_spec import (
    DEFINITION_FIELDS,
    SOURCE_LENGTH_MAX,
    DeliveryMode,
    JobRequest,
    JobSpec,
    MisfirePolicy,
    Notify,
    NotifyEvent,
    OverlapPolicy,
)
from statemachine.model.limits import (
    ARGS_BYTES_MAX,
    CAUSE_LENGTH_MAX,
    DETAIL_LENGTH_MAX,
    LABELS_MAX,
    NAME_LENGTH_MAX,
    SCHEDULES_MAX,
    STAMP_MAX,
    TEAM_LENGTH_MAX,
)
from statemachine.model.records import (
    ANONYMOUS,
    FINAL_STATES,
    ROLES,
    Alarm,
    Attempt,
    AttemptOutcome,
    AuditEntry,
    Backfill,
    Calendar,
    ClusterPause,
    Job,
    JobError,
    JobStats,
    Lease,
    Role,
    Run,
    RunKind,
    RunState,
    SkipReason,
    Team,
    Token,
    TokenRole,
)
from statemachine.model.targets import CommandTarget, ContainerTarget, HttpTarget, NoopTarget, Target, TargetType
from statemachine.model.workers import WorkerSession
from statemachine.protocol.commands import CREATED_JOBS_MAX
from statemachine.protocol.events import RunChange
from statemachine.store.keys import parent_id_of

REASON_LENGTH_MAX = 500
"""Length limit for the reason given for a pause or cancellation."""
PREVIEW_TICKS_MAX = 100
