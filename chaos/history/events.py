"""The history of a chaos test, which is the only input of the checkers.

It holds the clients' operations, the applied log (the ground truth), the calls that the recording target received, the
injected faults and the final states. Fields named `*_s` are seconds on the test clock, and `*_ms` are Unix
milliseconds.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from http import HTTPStatus
from typing import Literal

from chaos.history.allowances import OBSERVATION_LAG_S
from node.interface.responses import VerificationResponse
from statemachine.model.groups import GroupSpec
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Backfill, Job, Run, RunState, WaitsFor
from statemachine.model.targets import Target

OUTAGE_STATUSES = (502, 503, 504)
"""The statuses that may use one of a job's `outage_retries`."""
HOSTILE_TEAM, BYSTANDER_TEAM = "hostile", "bystander"
"""The teams of the hostile-tenant workload, and the names of their clients."""
BYSTANDER_GROUP = "bystander"
"""The concurrency group that never reaches its limits, so its runs must start on time."""
PROCESS_NAMES = {"node": "node", "log": "Raft"}
"""Display names of a node's two processes."""

# Client operations.

OperationResult = Literal["ok", "fail", "info"]
"""As in Jepsen: "ok" took effect, "fail" did not and never will, and "info" is indeterminate."""
OperationKind = Literal[
    "create", "update", "pause", "resume", "delete", "run_now", "cancel", "quota", "calendar",
    "read", "read_run", "list", "list_runs",
    "plan",  # a backfill dry run
    "backfill", "cancel_backfill", "redrive",
    "redrive_dead",  # all dead runs of a job
    "list_dead", "dismiss",
    "dismiss_dead",  # the dead runs of a job, up to `as_of`
    "complete", "heartbeat", "pause_cluster", "resume_cluster", "put_group", "list_groups",
    "put", "get", "remove",  # a job that is addressed by name
    "rename",  # of the version that a get returned
    "remind",  # the same put of a one-off job, many times
    "repeat",  # the same create with the same idempotency key
    "misuse",  # a different create with a used key
    "excess",  # a create that exceeds a limit
    "flood",  # the hostile team creates a valid job
    "attack",  # any other request of the hostile team
]  # fmt: skip


@dataclass(frozen=True, kw_only=True, slots=True)
class Observation:
    """The result of a read.

    `jobs` maps the ID of each job found to its (name, version). `stale_s` is the staleness that the response reported,
    or 0 for a linearizable read.
    """

    applied_index: int | None
    stale_s: float
    jobs: Mapping[str, tuple[str, int]]
    complete: bool = True
    """list: True if there were no further pages, so a job that is not listed did not exist."""
    run: tuple[str, int] | None = None
    """read_run: the run's state and token, or None if it was not found."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillRange:
    """The range of a backfill request: a job's ticks in [`from_ms`, `to_ms`)."""

    job_id: str
    from_ms: int
    to_ms: int


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillPlanned:
    """The response to a backfill dry run."""

    count: int
    first_ms: int | None
    last_ms: int | None


@dataclass(frozen=True, kw_only=True, slots=True)
class Operation:
    """A client request, including its retries.

    `subject` is the job or run ID, or None if the client never learned it. Without a response, the result is "info" and
    `ended_s` is the time at which the client gave up, or infinite.
    """

    kind: OperationKind
    node: str
    invoked_s: float
    ended_s: float
    result: OperationResult
    client: str = ""
    subject: str | None = None
    name: str | None = None
    """create, and requests by name: the job's name. flood, attack: the attack's name."""
    definition: JobRequest | None = None
    """create, update: the definition that the client sent."""
    settings: GroupSpec | None = None
    """put_group: the settings that the group has if the request takes effect."""
    job_id: str | None = None
    """run_now, backfill: the job to run."""
    refuses_retry: bool = False
    """complete: True if the target sent `retry: false`."""
    local: bool = False
    """True for a read with consistency=local."""
    next_ms: int | None = None
    """create: the first tick, from the response."""
    observed: Observation | None = None
    """The result of a successful read. A job that was not found gives an observation with no jobs."""
    error_status: int | None = None
    """The HTTP status of a rejection."""
    detail: str = ""
    value: str | None = None
    """put, rename, get: the job's args, which tell the puts of one name apart. resume: its `since`."""
    created: bool = False
    """put, remind: True if the response said that the job is new."""
    original_job_id: str | None = None
    """repeat, misuse: the job that was first created with the key."""
    version: int | None = None
    """pause, resume, update, put_group: the resulting version."""
    effective: bool | None = None
    """True if the change has taken effect: the job's earlier definitions start no runs, or a cancelled run ended."""
    token: int | None = None
    """complete, heartbeat: the fencing token."""
    outcome: str | None = None
    """complete: the outcome that the target reported."""
    until_ms: int | None = None
    """heartbeat: the lease expiry, from the response."""
    tries: int = 1
    """Number of times that the request was sent."""
    args: str | None = None
    """run_now, backfill: the args override, as JSON."""
    overlap_policy: str | None = None
    """run_now, backfill: the overlap policy override."""
    backfill_range: BackfillRange | None = None
    """plan, backfill: the requested range."""
    planned: BackfillPlanned | None = None
    redriven: int | None = None
    """redrive_dead: the number of redriven runs, from the response."""
    as_of: int | None = None
    """dismiss_dead: the stamp of the last death that the client had seen."""

    @property
    def stale_s(self) -> float:
        """The staleness allowed for the response: as reported for a local read, otherwise 0."""
        return self.observed.stale_s if self.local and self.observed is not None else 0.0


# Events in the applied log.


@dataclass(frozen=True, kw_only=True, slots=True)
class Definition:
    """The fields of a job that the model refers to."""

    expressions: tuple[str, ...]
    run_at_ms: int | None
    tz: str
    dst_gap: str
    dst_fold: str
    interval_mode: str | None
    starts_at_ms: int | None
    ends_at_ms: int | None
    jitter_s: float
    exclude_calendars: tuple[str, ...]
    max_runs: int | None
    overlap_policy: str
    max_concurrent: int | None
    misfire_policy: str
    misfire_grace_s: float
    misfire_window_s: float | None
    start_deadline_s: float | None
    kill_grace_s: float
    run_on: Mapping[str, str]
    target_type: str
    target: Target
    all_nodes: bool
    backoff_base_s: float
    backoff_multiplier: float
    backoff_max_s: float
    backoff_jitter: float
    keep_days: float | None
    keep_runs: int | None
    move_ticks: str | None = None
    work_week: tuple[str, ...] = ()

    @classmethod
    def of(cls, job: Job) -> Definition:
        return cls(**{one.name: getattr(job, one.name) for one in fields(cls)})


@dataclass(frozen=True, kw_only=True, slots=True)
class JobChanged:
    """The commit of a job's creation, edit, pause, resume or deletion, and the state in which it left the job."""

    index: int
    at_s: float
    job_id: str
    version: int
    definition: Definition
    state: Literal["active", "paused", "deleted"] = "active"
    paused_until_ms: int | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class ClusterPaused:
    """The commit of a cluster-wide pause or, if not `is_paused`, of its end."""

    index: int
    at_s: float
    is_paused: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class JobAutoChanged:
    """An auto-pause or auto-delete. `version` is the job's version after the pause, or None if it was deleted."""

    index: int
    at_s: float
    job_id: str
    version: int | None


@dataclass(frozen=True, kw_only=True, slots=True)
class JobRescheduled:
    """A version that the cluster gave a job in order to fire its ticks again, as after a change of its calendar."""

    index: int
    at_s: float
    job_id: str
    version: int


@dataclass(frozen=True, kw_only=True, slots=True)
class CalendarSet:
    """A new calendar version.

    `spans` holds the first and last day of each excluded range, as date ordinals. If `tz` is None, each job's own time
    zone applies.
    """

    index: int
    at_s: float
    name: str
    version: int
    tz: str | None
    spans: Sequence[tuple[int, int]]


@dataclass(frozen=True, kw_only=True, slots=True)
class QuotaSet:
    """A team's new quota. None means unlimited."""

    index: int
    team: str
    max_concurrent: int | None
    at_s: float = 0.0


@dataclass(frozen=True, kw_only=True, slots=True)
class TeamRetentionSet:
    """A team's new retention settings. None means that the team has no such setting."""

    index: int
    at_s: float
    team: str
    keep_days: float | None = None
    keep_runs: int | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class RunChanged:
    """The state in which an entry left a run that it created or changed."""

    index: int
    at_s: float
    run_id: str
    state: RunState
    reason: str | None = None
    waits_for: WaitsFor | None = None
    """None if the run has ended. A move between the queues for a node, a group and a destination has no event."""
    is_catching_up: bool = False


@dataclass(frozen=True, kw_only=True, slots=True)
class Claimed:
    """Dispatch of a run to a session, or to the task worker `node` if `is_pulled`."""

    index: int
    at_s: float
    run_id: str
    job_id: str
    token: int
    attempt: int
    node: str
    session: int
    release_ms: int
    job_version: int
    """Version of the job definition that the node runs. A later claim of the same run may have a newer one."""
    is_pulled: bool = False


@dataclass(frozen=True, kw_only=True, slots=True)
class Started:
    """The start of an attempt was committed. If `leased`, the attempt may outlast its session, but not its lease."""

    index: int
    run_id: str
    token: int
    leased: bool = False


@dataclass(frozen=True, kw_only=True, slots=True)
class Adopted:
    """A node's new session took over a started attempt."""

    index: int
    run_id: str
    node: str
    session: int


@dataclass(frozen=True, kw_only=True, slots=True)
class LeaseExpired:
    """The leader revoked a started attempt from a node that had no session."""

    index: int
    at_s: float
    run_id: str
    node: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Finished:
    """A node's report of an attempt's result. `code` is the state machine's result."""

    index: int
    run_id: str
    token: int
    outcome: str
    code: str
    at_s: float | None = None
    is_unsent: bool = False
    """True if the node reported that it could not reach the target."""
    is_unconfirmed: bool = False
    """True if the target may still have been working, and so may report a result of its own."""
    status: int | None = None
    """The status of the response that the node received, if any."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Withdrawn:
    """A node gave back a claim without starting it. `code` is the state machine's result."""

    index: int
    run_id: str
    token: int
    code: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Detached:
    """Release of a claim after the target responded with 202. `code` is the state machine's result."""

    index: int
    run_id: str
    token: int
    code: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Completed:
    """A target's asynchronous completion. `code` is the state machine's result, which is also "ok" for a repeat."""

    index: int
    run_id: str
    token: int
    outcome: str
    code: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Released:
    """Release of a run that was claimed before: a retry, an expired lease, or a tick that was scheduled again."""

    index: int
    run_id: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Redriven:
    """Redrive of a dead run. `dead` is the record that it replaced."""

    index: int
    at_s: float
    run_id: str
    dead: Run | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class Pruned:
    """Deletion of a run by retention. The final states keep its last record."""

    index: int
    at_s: float
    run_id: str
    job_id: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Archived:
    """Deletion of a run that a history file holds. `run` is its last record in the database."""

    index: int
    at_s: float
    run: Run


@dataclass(frozen=True, kw_only=True, slots=True)
class FileListed:
    """Addition of a history file to the manifest."""

    index: int
    at_s: float
    path: str
    copies: int | None
    """The members that had stored it by then, if known."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillStepped:
    """Creation of runs for some of a backfill's ticks."""

    index: int
    backfill_id: str
    ticks_ms: Sequence[int]


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillCancelled:
    """Cancellation of a backfill."""

    index: int
    backfill_id: str


@dataclass(frozen=True, kw_only=True, slots=True)
class SessionOpened:
    """Start of a node's session."""

    index: int
    at_s: float
    node: str
    incarnation: int
    capacity: int | None = None
    """Maximum number of claims, including those dispatched ahead of time."""
    slots: int | None = None
    """Maximum number of attempts that run at once."""
    token_id: str | None = None
    """The token of a stateless worker, or None for a node that has a replica."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TokenChanged:
    """Creation or revocation of a token."""

    index: int
    token_id: str
    exists: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class SessionEnded:
    """End of a session. `at_s` is when the first replica applied it, after which its claims may be reassigned."""

    index: int
    at_s: float
    node: str
    incarnation: int


@dataclass(frozen=True, kw_only=True, slots=True)
class BucketsAssigned:
    """Assignment of `count` buckets to a node."""

    index: int
    node: str
    count: int


Truth = (
    JobChanged | JobAutoChanged | ClusterPaused | CalendarSet | QuotaSet | Claimed | Started | Finished | Withdrawn
    | Detached | Completed | Released | Redriven | Pruned | Archived | FileListed | BackfillStepped | BackfillCancelled
    | SessionOpened | SessionEnded | Adopted | LeaseExpired | BucketsAssigned | TokenChanged | RunChanged
    | TeamRetentionSet | JobRescheduled
)  # fmt: skip
"""An event in the applied Raft log."""

# Observations from outside the nodes.


@dataclass(frozen=True, kw_only=True, slots=True)
class TargetCall:
    """A call of a target, recorded by the target itself."""

    at_s: float
    node: str
    run_id: str
    job_id: str
    attempt: int
    token: int
    args: str | None = None
    """The args that the target received, as JSON."""
    due_at: str | None = None
    """The due time that the target received."""
    supervised: bool = False
    """True for a command, which keeps running when its node is down or suspended."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TargetCallEnd:
    """The end of a target call. None is recorded if the calling node died.

    `outcome` is "succeeded", "failed", "timed_out", or "killed" if the caller disconnected before the response.
    It is "lost" if the target broke the connection, or if a command's supervisor killed it or its machine rebooted.
    """

    at_s: float
    node: str
    run_id: str
    token: int
    outcome: str
    refuses_retry: bool = False
    """True if the target failed with status 410 or `Horae-Retry: never`."""
    status: int | None = None
    """The status of the target's response, if the harness recorded one."""
    retry_after_s: float = 0.0
    """The delay that the response asked for."""

    @property
    def is_rate_limit(self) -> bool:
        return self.status == HTTPStatus.TOO_MANY_REQUESTS

    @property
    def is_outage(self) -> bool:
        """True for an answer that may use one of `outage_retries`."""
        return self.status in OUTAGE_STATUSES or self.outcome == "lost"

    @property
    def is_confirmed(self) -> bool:
        """True if the caller got an answer that says that the work has ended."""
        return self.outcome in ("succeeded", "failed") and self.status != HTTPStatus.GATEWAY_TIMEOUT


@dataclass(frozen=True, kw_only=True, slots=True)
class Notification:
    """One try to deliver a notification, alone or in a digest, recorded by the receiver."""

    at_s: float
    node: str
    """The sending node."""
    message_id: str
    number: int
    """Cluster-wide sequence number, in order of creation."""
    event: str
    url: str
    job_id: str
    run_id: str
    attempt: int
    failures: int
    """Number of consecutive dead runs."""
    late_s: float | None
    accepted: bool
    """True if the receiver accepted it, even if the response was lost."""
    reason: str | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class HealthReport:
    """One read of the public API by the observer, which began at `at_s`."""

    at_s: float
    findings: Mapping[str, Sequence[tuple[str, str | None]]] = field(default_factory=dict)
    """The code and node of each finding, by the member that reported it. A silent member is absent."""
    consequences: Mapping[str, Sequence[tuple[str, str | None]]] = field(default_factory=dict)
    """Those of the `findings` that the member shows beneath another. The rest are its root causes."""
    is_halted: bool = False
    """True if the verdicts say that no job can run: none has a quorum, or the cluster is paused."""
    health: Mapping[str, str] = field(default_factory=dict)
    """The health of each job. Empty if the cluster is halted."""
    slow_commit_s: float = 0.0
    """The commit latency that `horae doctor` warns of, if no majority of the responding members has fast disks."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Fault:
    """A fault that the nemesis injected. `description` starts with its kind; `until_s` is None if it is instant."""

    at_s: float
    description: str
    node: str | None = None
    until_s: float | None = None
    is_single: bool = False
    """True if it hit a healthy cluster alone, and the run allowed time to report it and to recover."""
    healing_s: float | None = None
    """When the nemesis began to heal it. Its effect may end at any time from then until `until_s`."""

    @property
    def kind(self) -> str:
        return self.description.partition(" ")[0]


@dataclass(frozen=True, kw_only=True, slots=True)
class Window:
    """A period in which the harness observed a fault on a node. `until_s` is infinite if it never ended."""

    node: str
    from_s: float
    until_s: float


@dataclass(frozen=True, kw_only=True, slots=True)
class ClockError(Window):
    """A period in which a node's wall clock was `offset_s` ahead of true time."""

    offset_s: float


@dataclass(frozen=True, kw_only=True, slots=True)
class Outage(Window):
    """A period in which a node was down or suspended (SIGSTOP)."""

    kind: Literal["down", "paused"]
    process: Literal["both", "node", "log"] = "both"
    """The process that was suspended."""
    is_by_target: bool = False
    """True if a simulated target killed the node. The workload can cause this fault before the nemesis injects any."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Quarantined:
    """A period from the report of a job's stall until its release."""

    job_id: str
    from_s: float
    until_s: float


@dataclass(frozen=True, kw_only=True, slots=True)
class LeaderObserved:
    """The leader that a majority knew from `at_s` on, or None if there was none."""

    at_s: float
    node: str | None
    term: int


@dataclass(frozen=True, kw_only=True, slots=True)
class VoteSent:
    """A vote request or response, observed on the network."""

    at_s: float
    node: str
    message_type: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Sample:
    """Resource usage of one process of a node, measured from outside."""

    at_s: float
    node: str
    process: Literal["node", "log"]
    descriptors: int
    threads: int
    rss_bytes: int
    disk_bytes: int
    """Size of the node's data directory, which both processes share."""


# The history and its violations.


@dataclass(frozen=True, kw_only=True, slots=True)
class Metadata:
    """The origin of a history, shown in its report."""

    harness: Literal["simulated", "live"]
    seed: int
    nodes: int
    commit: str
    """The commit under test, or empty if unknown."""
    command: str
    """The command that reproduces the test."""
    started_ms: int | None = None
    """Real start time, or None in a simulation."""
    real_s: float | None = None
    """Real duration."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FinalState:
    """One node's state at the end of a test. `jobs` includes deleted jobs."""

    node: str
    applied_index: int
    digest: str
    jobs: Mapping[str, Job]
    next_ms: Mapping[str, int | None]
    runs: Mapping[str, Run]
    pruned_ids: Sequence[str] = ()
    """IDs of the pruned runs and jobs. `runs` and `jobs` keep their last records."""
    missing_files: Sequence[str] = ()
    """The history files that the node lacks. `runs` includes the runs of every file that any node has."""
    held: Mapping[str, int] = field(default_factory=dict)
    """Recorded quota usage of each team that has jobs."""
    backfills: Mapping[str, Backfill] = field(default_factory=dict)
    hostile_jobs: Sequence[str] = ()
    """IDs of the hostile team's jobs. The other fields omit them, because their runs may wait indefinitely."""
    dead_list: Mapping[str, bool] = field(default_factory=dict)
    """Whether each dead run is in the dead list. Empty until that list is complete."""
    index_answers: Mapping[str, tuple[Sequence[str], Sequence[str]]] = field(default_factory=dict)
    """The answers to queries, from an index and from a scan of the records."""
    outbox: Sequence[tuple[int, str, str, int]] = ()
    """(number, job ID, event, time of the event) of each pending notification, such as one that waits for a digest."""


@dataclass(frozen=True, kw_only=True, slots=True)
class History:
    """The complete record of one chaos test."""

    operations: Sequence[Operation]
    truth: Sequence[Truth]
    calls: Sequence[TargetCall]
    call_ends: Sequence[TargetCallEnd]
    faults: Sequence[Fault]
    states: Sequence[FinalState]
    healed_s: float
    """Time at which all faults were healed."""
    leader_agreed_s: float | None
    """Time after healing at which all nodes agreed on a leader, or None if they never did."""
    end_s: float
    epoch_ms: int
    """True Unix time at 0 s on the test clock."""
    errors: Sequence[str] = field(default=())
    """Failures detected during the test, such as uncaught errors and diverging replicas."""
    outages: Sequence[Outage] = field(default=())
    leaders: Sequence[LeaderObserved] = field(default=())
    """Leader changes, in time order."""
    samples: Sequence[Sample] = field(default=())
    notifications: Sequence[Notification] = field(default=())
    health_reports: Sequence[HealthReport] = field(default=())
    votes: Sequence[VoteSent] = field(default=())
    workers: Sequence[str] = field(default=())
    """Names of the worker nodes."""
    tags: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """Tags by node name."""
    disabled_types: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The target types that a node cannot run, by node name."""
    unlisted_s: Mapping[str, float] = field(default_factory=dict)
    """When a client first missed a run that its job's history had listed, by run ID."""
    task_slots: int = 0
    """The number of tasks that all task workers together can run at once."""
    task_workers_ready_s: float = 0.0
    """Time at which the last task worker had started."""
    caught_up_s: float | None = None
    """Time at which every node had applied all entries from before healing, or None if that never happened."""
    indexes_before_stop: Sequence[int] = field(default=())
    """Applied index of each real node before the final shutdown, during which some go on for longer than others."""
    verification: Sequence[VerificationResponse] = field(default=())
    """The pages of `horae verify` at the end."""
    recorded_targets: Sequence[str] = field(default=("http", "noop", "command", "task"))
    """Target types whose calls are recorded."""
    preemptive_pauses: bool = False
    """True if a node can be suspended between a check and the next step, as a real process can."""
    metadata: Metadata | None = None
    commit_s: float = 0.0
    """The time that a slow commit takes on the test's network and machine, without any fault."""
    clock_errors: Sequence[ClockError] = field(default=())
    small_disks: Sequence[str] = field(default=())
    """The nodes to which the harness gave a disk of under 1 GiB."""
    quarantines: Sequence[Quarantined] = field(default=())

    @property
    def observation_lag_s(self) -> float:
        """The most by which the harness records an event late. The simulator records it at once."""
        return OBSERVATION_LAG_S if self.metadata and self.metadata.harness == "live" else 0.0

    def wall_ms(self, at_s: float) -> int:
        """Convert a time on the test clock to true Unix milliseconds."""
        return self.epoch_ms + round(at_s * 1000)

    def seconds(self, at_ms: int) -> float:
        """Convert true Unix milliseconds to a time on the test clock."""
        return (at_ms - self.epoch_ms) / 1000

    def healthy_s_since(self, at_ms: int) -> float:
        """Return the seconds from `at_ms` or from healing, whichever is later, to the end of the test."""
        return (self.wall_ms(self.end_s) - max(at_ms, self.wall_ms(self.healed_s))) / 1000


@dataclass(frozen=True, slots=True)
class Violation:
    """Evidence that a guarantee does not hold."""

    guarantee: str
    message: str
    decided: bool = True
    """False if the checker gave up, so that the verdict is unknown."""

    def __str__(self) -> str:
        return f"{self.guarantee}: {self.message}"
