"""The records that the state machine keeps, and what each state of a run means.

Every value in LMDB is one format-version byte followed by msgpack of one of these (array-like: a new field goes to the
end, with a default). Times are unix milliseconds (UTC) unless a name says otherwise.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Literal, get_args

import msgspec

NotifyEvent = Literal["dead", "failed", "recovered", "late", "skipped"]
"""dead: a run used up its attempts. failed: an attempt failed. recovered: a run succeeded after a failure that was
told. late: an attempt started long after its time. skipped: a tick was not run, and nobody asked for that."""


class Notify(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Who is told what of a job's runs."""

    on: tuple[NotifyEvent, ...] = ("dead", "recovered")
    url: str = ""
    threshold: int = 1
    """Failures in a row before one is told: dead runs for `dead`, failed attempts for `failed`."""
    silence_s: float = 0.0
    """An event that was told is not told again within this time."""
    late_s: float = 60.0
    signing_secret: str | None = None
    """What messages are signed with."""

    def __repr__(self) -> str:
        """For logs and assertions: no secret, and of the url only where it leads."""
        return f"Notify({', '.join(self.on)} to {self.url.partition('?')[0].rpartition('@')[2]})"


FORMAT_VERSION = 2
BUCKETS = 1024

OverlapPolicy = Literal["allow", "skip", "queue_one", "queue_all", "replace"]
MisfirePolicy = Literal["skip", "run_once", "catch_up"]
AfterCompletion = Literal["keep", "delete"]
DeliveryMode = Literal["at_least_once", "at_most_once"]


class Record(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Base of what is stored: frozen, keyword-only."""


class HttpTarget(msgspec.Struct, frozen=True, kw_only=True, tag="http", tag_field="type", forbid_unknown_fields=True):
    """An HTTP callback. `body` None means: the job's args as JSON."""

    url: str
    method: str = "POST"
    headers: dict[str, str] = {}
    body: str | None = None
    success_codes: str = "2xx"
    verify_tls: bool = True
    follow_redirects: bool = False
    signing_secret: str | None = None
    """Shared with the target, for Standard Webhooks signatures. Shown to nobody: `repr` and the API mask it."""
    heartbeat_s: float | None = None
    """Of an attempt that the target completes later: how long it may go without a heartbeat. None: only `timeout_s`
    ends it."""

    def __repr__(self) -> str:
        """For logs and assertions: neither headers nor body nor secret, and of the url only where it leads."""
        return f"HttpTarget({self.method} {self.url.partition('?')[0].rpartition('@')[2]})"


class ContainerTarget(
    msgspec.Struct, frozen=True, kw_only=True, tag="container", tag_field="type", forbid_unknown_fields=True
):
    """A container of the Docker Engine of the node that runs it."""

    image: str
    command: tuple[str, ...] = ()
    """Empty: what the image says."""
    env: dict[str, str] = {}
    cpu: float | None = None
    """Processors that it may keep busy, such as 0.5; None: all."""
    memory_mb: int | None = None
    """MiB that it may use, without swap; None: all."""
    pull: Literal["missing", "always", "never"] = "missing"
    network: str | None = None
    """The name of a network of the engine, none, bridge or host; None: the engine's default."""
    entrypoint: tuple[str, ...] = ()
    """What `command` follows. Empty: what the image says."""


class CommandTarget(
    msgspec.Struct, frozen=True, kw_only=True, tag="command", tag_field="type", forbid_unknown_fields=True
):
    """A program on the node that runs it, started without a shell."""

    argv: tuple[str, ...]
    env: dict[str, str] = {}
    cwd: str | None = None
    """Absolute; None: the root folder."""
    memory_mb: int | None = None
    """MiB of address space that each of its processes may have; None: no limit of its own."""
    cpu_s: int | None = None
    """Seconds of processor time that each of its processes may use."""
    open_files: int | None = None
    """Files that each of its processes may have open at once."""


class NoopTarget(msgspec.Struct, frozen=True, kw_only=True, tag="noop", tag_field="type", forbid_unknown_fields=True):
    """Succeeds at once: benchmarks and smoke tests."""


Target = HttpTarget | ContainerTarget | CommandTarget | NoopTarget


class RunState(StrEnum):
    """Who moves a run on, and what ends each state: see transitions.py."""

    SCHEDULED = "scheduled"  # made ahead of its time, must be judged then: its bucket's owner proposes Release
    QUEUED = "queued"  # waits for a session with room: apply hands it out
    CLAIMED = "claimed"  # a session holds it: its node starts it at release_at
    RUNNING = "running"  # the node reported a start: Finish, or the session's end, moves it
    RETRYING = "retrying"  # failed with attempts left: the bucket's owner proposes Release at retry_at
    SUCCEEDED = "succeeded"
    DEAD = "dead"
    CANCELLED = "cancelled"
    SKIPPED = "skipped"


FINAL_STATES = frozenset({RunState.SUCCEEDED, RunState.DEAD, RunState.CANCELLED, RunState.SKIPPED})


class AttemptOutcome(StrEnum):
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    TIMED_OUT = "timed_out"
    LOST = "lost"
    CANCELLED = "cancelled"


class SkipReason(StrEnum):
    OVERLAP = "overlap"
    MISFIRE = "misfire"
    DEADLINE = "deadline"
    PAUSED = "paused"
    SUPERSEDED = "superseded"
    CALENDAR = "calendar"


class RunKind(StrEnum):
    SCHEDULED = "scheduled"
    MANUAL = "manual"
    BACKFILL = "backfill"


class Quarantine(Record, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """When and why a job was taken out of service (quarantine.py)."""

    since_ms: int
    reason: str


class Job(Record, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A job's definition: written when somebody changes it, never by a tick."""

    job_id: str
    name: str
    team: str
    expressions: tuple[str, ...] = ()
    run_at_ms: int | None = None
    tz: str = "UTC"
    target: Target
    args: bytes = b"null"
    """JSON text, as it is handed to the target."""
    timeout_s: float = 60.0
    max_retries: int = 3
    backoff_base_s: float = 10.0
    backoff_multiplier: float = 2.0
    backoff_max_s: float = 3600.0
    backoff_jitter: float = 0.1
    """Fraction of the delay that is added at random, 0..1."""
    priority: int = 5
    overlap_policy: OverlapPolicy = "allow"
    misfire_policy: MisfirePolicy = "skip"
    misfire_grace_s: float = 60.0
    jitter_s: float = 0.0
    dst_gap: str = "after"
    dst_fold: str = "default"
    starts_at_ms: int | None = None
    ends_at_ms: int | None = None
    labels: dict[str, str] = {}
    version: int = 1
    created_ms: int
    updated_ms: int
    deleted_ms: int | None = None
    first_due_ms: int | None = None
    """The first tick of this version, as its proposer computed it; next_run_at until the first Fire. Of a paused job
    the first one that has no record yet: where the paused range begins."""
    ticks_after_ms: int = 0
    """No later version schedules a tick at or before this time. An update goes back by the job's jitter, which without
    this bound would reach ticks from before the job existed, or ticks that have run and were pruned."""
    run_on: dict[str, str] = {}
    """Tags that a node must have to run it."""
    paused_ms: int | None = None
    """Since when it is paused: it stands at no tick. Other changes of the definition leave that as it is."""
    pause_reason: str | None = None
    quarantine: Quarantine | None = None
    max_runs: int | None = None
    """How many of its ticks may execute."""
    misfire_window_s: float | None = None
    """Missed ticks that are older are skipped, whatever the misfire policy."""
    exclude_calendars: tuple[str, ...] = ()
    """Names of calendars on whose days its ticks are skipped."""
    max_concurrent: int | None = None
    """Runs of the job that may be active at once; None: one, or with overlap_policy allow as many as come."""
    start_deadline_s: float | None = None
    """How long after its release a run may begin; later it is skipped(deadline)."""
    run_timeout_s: float | None = None
    """How long a run may take from its first claim on, retries and their waits included; then it is dead."""
    notify: Notify | None = None
    """None: as the team's default says."""
    pause_on_failure: int | None = None
    """After so many dead runs in a row the job is paused."""
    after_completion: AfterCompletion = "keep"
    """What becomes of the job when no tick is to come and its last run is over."""
    keep_runs: int | None = None
    """Runs that stay in the history at most. None: as the team's default says, or any number."""
    keep_days: float | None = None
    """Days that runs stay in the history after their end. None: as the team's default says, or the cluster's."""
    delivery: DeliveryMode = "at_least_once"
    """Whether an attempt that may have started on a lost node is redelivered."""


TargetType = Literal["noop", "http", "container", "command"]


class Team(Record, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a team may use. A team without a record has the defaults."""

    team: str
    max_concurrent: int | None = None
    """Claims that sessions hold of its runs at once, those ahead of their time too; None: as many as there is room."""
    weight: int = 1
    """Its share of contested slots, relative to other teams."""
    max_jobs: int | None = None
    version: int = 1
    updated_ms: int = 0
    notify: Notify | None = None
    """Whom its jobs tell that say nothing of their own."""
    keep_runs: int | None = None
    keep_days: float | None = None
    """How much of the history of its jobs stays, if they say nothing of their own (see Job)."""
    target_types: tuple[TargetType, ...] | None = None
    """The target types its jobs may use; None: the cluster's default (access.py)."""


class Attempt(Record, frozen=True, kw_only=True):
    """One try of a run, kept in the run in order."""

    attempt: int
    node: str
    outcome: AttemptOutcome
    status: int | None = None
    """HTTP status or exit code, when there was one."""
    detail: str | None = None
    started_ms: int | None = None
    finished_ms: int | None = None
    token: int | None = None
    """The token with which its target completed it: a repeat of that is known by it."""
    log_node: str | None = None
    """The node that has its log, if that is not `node`: the one that its target handed the output to."""


class Lease(Record, frozen=True, kw_only=True):
    """Of an attempt that its target took over and completes itself: no session holds it, this lease does."""

    until_ms: int
    """On the cluster's clock: then the attempt ends timed_out, unless a heartbeat came first."""
    ends_ms: int
    """The end of the attempt's timeout, beyond which no heartbeat extends the lease."""
    heartbeat_ms: int
    """How far a heartbeat extends it."""
    backoff_ms: int
    """The wait before the next attempt, should the lease lapse: jitter is the proposer's to draw."""
    progress: str | None = None
    """What the last heartbeat said."""


class Run(Record, frozen=True, kw_only=True):
    """One run of a job (or, in state skipped, a range of ticks that were not run and why).

    `run_id` is the text of its key: due_ms as 12 hex digits, '-', job id, and for kinds other than `scheduled` '-' +
    the kind's first letter + nonce. Time-ordered, unique per (job, due) for scheduled runs."""

    run_id: str
    job_id: str
    job_version: int
    team: str
    kind: RunKind
    due_ms: int
    release_ms: int
    priority: int
    state: RunState
    reason: str | None = None
    """Why it is skipped, dead or cancelled (a SkipReason, maybe with ': detail')."""
    attempt: int = 1
    attempts_max: int = 1
    """The number of the last attempt allowed. Each lost attempt raises it by one."""
    token: int = 0
    """Fencing token: rises by one with every claim; 0 before the first."""
    node: str | None = None
    session: int | None = None
    ahead: bool = False
    """The claim was handed out ahead of its time: it counts against the session's ahead room, not its slots."""
    args: bytes | None = None
    """Overrides the job's args (run now). A backfill stores its args once, not in each run."""
    created_ms: int
    claimed_ms: int | None = None
    started_ms: int | None = None
    finished_ms: int | None = None
    retry_at_ms: int | None = None
    until_ms: int | None = None
    """Skip ranges: the last tick of the range."""
    count: int = 1
    """Skip ranges: how many ticks."""
    log_bytes: int | None = None
    attempts: tuple[Attempt, ...] = ()
    exclusive: bool = False
    """It was released under an overlap policy or a limit, so it stands in `active_by_job` until it is final."""
    lease: Lease | None = None
    """Set while a running attempt is its target's to complete: then no session holds the run."""
    lane: bytes = b""
    """Where it waits or waited last, by what it needs of a session (lanes.py)."""
    run_on: dict[str, str] = {}
    """The job's, as of when it began to wait."""
    stop: str | None = None
    """Somebody holds it, and is to end it for this reason: whatever is reported then ends it so (stopping.py)."""
    parked: bool = False
    """Queued, and held back by runs of its job that are active: it stands in `parked` (overlap.py)."""
    catch_up: bool = False
    """A missed tick that is made good in order: it runs alone, and newer ticks wait for it."""
    overlap_policy: OverlapPolicy | None = None
    """Overrides the job's (run now)."""
    start_by_ms: int | None = None
    """Not begun by then, it is skipped(deadline)."""
    end_by_ms: int | None = None
    """Not ended by then, it is dead; set by its first claim."""
    rearm_release_ms: int | None = None
    """The release time that a newer definition gave this tick while a node held the run. It applies on withdrawal."""
    late_noted: bool = False
    """It was late before it began, and that was told, or at least noted for it."""
    delivery: DeliveryMode = "at_least_once"
    commit_start: bool = False
    """The holder must commit the start (which sets `started_ms`) before it begins the work."""
    retries: int = 0
    """Retries and redrives so far, without redeliveries. Determines the backoff."""
    losses: int = 0
    """Lost attempts that count towards LOSSES_MAX."""
    redelivered: bool = False
    """A claim on the run, started or not, was taken back from a lost node."""
    budget_id: int | None = None
    """The `max_runs` budget of which the run holds a unit (run_limits.py)."""

    @property
    def has_started(self) -> bool:
        """Whether an earlier attempt is known to have started. A lost attempt may never have."""
        return self.retries > 0 or (bool(self.attempts) and any(one.started_ms is not None for one in self.attempts))


class Session(Record, frozen=True, kw_only=True):
    """A node's lease: what it offers, and the renewals that keep it."""

    node: str
    incarnation: int
    live: bool = True
    http: str
    raft: str
    slots: int
    """Claims of due runs it holds at once."""
    ahead: int
    """Claims ahead of their time that it holds at once."""
    held_due: int = 0
    held_ahead: int = 0
    renewal: int = 0
    """Number of the last renewal applied."""
    wall_ms: int
    """The node's wall clock at that renewal, or at a later command of the node."""
    opened_ms: int
    version: str
    tzdata: str
    draining: bool = False
    """Gets no further claims and no buckets (it is leaving)."""
    applied_index: int = 0
    """Where the node's own state stood at that renewal."""
    commands_failed: int = 0
    """The node's own `Counters.commands_failed` at `applied_index`."""
    running: int = 0
    """Attempts that were under way on the node at that renewal."""
    suspect: bool = False
    """The leader has seen no renewal for a while: gets no further claims until it renews."""
    alone: int = 0
    """Renewals in a row that found no other session open."""
    takes_buckets: bool = True
    """Whether its node fires ticks."""
    kind_slots: dict[str, int] = {}
    """Claims of single kinds of targets that it holds at once: of due runs, and as many again ahead of their time. A
    kind that is not named is bounded by `slots` and `ahead` alone."""
    tags: dict[str, str] = {}
    """What `run_on` of a job is matched with."""
    kinds_due: dict[str, int] = {}
    kinds_ahead: dict[str, int] = {}
    """What it holds of the kinds in `kind_slots`."""
    down: tuple[str, ...] = ()
    """Kinds of targets that its node cannot run at present: gets no claims of them."""
    off_at_ms: int | None = None
    """The cluster's clock before the last open or renewal, if the node's clock was off then. Dates that reading."""


class BucketOwner(Record, frozen=True, kw_only=True):
    """Who fires a bucket's ticks; the epoch rises with each assignment."""

    node: str | None
    epoch: int


class DueEntry(Record, frozen=True, kw_only=True):
    """The value at `due` key (due_ms, bucket, job_id): the tick that comes next."""

    version: int
    """The job version that this tick belongs to."""
    team: str = ""
    """Lets the ticker queue ticks per team without reading their jobs."""


class TimerEntry(Record, frozen=True, kw_only=True):
    """The value at `timers` key (at_ms, bucket, run_id): a run that its bucket's owner must Release then.
    Of kind `lease`: whose target has to have been heard by then."""

    token: int
    kind: Literal["release", "retry", "lease"]
    team: str = ""


class TargetScore(Record, frozen=True, kw_only=True):
    """How much trouble a target made lately (targets.py)."""

    target: str
    score: int = 0
    slow: bool = False


class AuditEntry(Record, frozen=True, kw_only=True):
    """Who changed what, when, and what came of it. What the change consisted of is not here: it may hold secrets."""

    number: int
    """Rises by one with each."""
    at_ms: int
    caller_id: str
    caller: str
    """The name of the token then; the token may be gone."""
    address: str
    verb: str
    """The command."""
    about: str = ""
    """The id or the name of what was to change."""
    name: str | None = None
    """What people call it, if that is not the same."""
    team: str | None = None
    version_before: int | None = None
    version_after: int | None = None
    """None: it has no versions, or is not there."""
    code: str = "ok"
    """'ok', or why it was refused."""
    caller_team: str | None = None
    """The team whose share of the audit log this entry uses; None for cluster-wide callers."""


Role = Literal["viewer", "operator", "editor", "admin"]
ROLES: tuple[Role, ...] = get_args(Role)
"""From the least to the most; each may do what those before it may."""
ANONYMOUS = "anonymous"
"""The caller id of requests to a cluster that requires no tokens."""


class Token(Record, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Somebody who may call the API.

    `digest` is the SHA-256 of the whole token. A slow, salted hash is for what people think up; the secret of a token
    is 256 random bits, so there is nothing to guess, and each request would have to pay for it."""

    token_id: str
    name: str
    role: Role
    team: str | None = None
    """The one team that it sees and touches; None: all of them, and what belongs to none."""
    digest: bytes
    created_ms: int = 0
    expires_ms: int | None = None


class Secret(Record, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A team's secret, as its proposer sealed it: nothing here can open it, so neither log nor state nor copies of them
    hold its value."""

    team: str
    name: str
    sealed: bytes
    """For this team, name and version alone."""
    version: int = 1
    created_ms: int = 0
    updated_ms: int = 0


class Counters(Record, frozen=True, kw_only=True):
    """What the cluster counted, replicated so that no failover resets it."""

    fenced_writes: int = 0
    sessions_expired: int = 0
    runs_succeeded: int = 0
    runs_dead: int = 0
    runs_skipped: int = 0
    runs_cancelled: int = 0
    attempts_retried: int = 0
    jobs: int = 0
    jobs_quarantined: int = 0
    commands_failed: int = 0
    """Unexpected exceptions that were rolled back (recovery.py)."""
    ticks_skipped: dict[str, int] = msgspec.field(default_factory=dict)
    """By SkipReason; a skipped range counts each of its ticks."""
    dead_by_team: dict[str, int] = msgspec.field(default_factory=dict)
    runs_pruned: int = 0
    notifications_sent: int = 0
    notifications_failed: int = 0
    """Given up after the last try, or not even kept for want of room."""
    healed: dict[str, int] = msgspec.field(default_factory=dict)
    """What rested past its deadline and was healed (healing.py), by Fault."""


class IdempotencyEntry(Record, frozen=True, kw_only=True):
    """What an idempotency key of a team made."""

    digest: bytes
    job_id: str
    created_ms: int
    run_id: str | None = None
    """The key was that of a run-now: the run it made."""


class Proposer(Record, frozen=True, kw_only=True):
    """How far a proposer has come: it will never ask again for a result at or below `acknowledged`."""

    incarnation: int
    acknowledged: int


RollupKind = Literal["ended", "reopened", "retried", "started", "waiting", "spent"]


class RollupEntry(Record, frozen=True, kw_only=True):
    """One entry of `ended`: what happened to a run, with all that settling it needs. The run itself may be changed
    or pruned by then."""

    run_id: str
    kind: RollupKind
    """ended: it became final. reopened: it was final, in `state`, and is not any more. retried: an attempt failed and
    there are more. started: late, and lasting. waiting: late, and not begun. spent: a change left the job no tick;
    this is of no run, and `run_id` only names the job."""
    state: RunState
    at_ms: int
    reason: str | None = None
    detail: str | None = None
    """The last attempt's."""
    attempt: int = 1
    count: int = 1
    """Ticks of a skip."""
    late_ms: int | None = None
    """How long after its release the first attempt started; None: it was told before, or nothing started."""


class JobStats(Record, frozen=True, kw_only=True):
    """The value of `job_stats`: a job's history added up, a second or two behind it. Pruned runs count on."""

    succeeded: int = 0
    dead: int = 0
    cancelled: int = 0
    skipped: int = 0
    """Records of skips: each of them is a range of ticks."""
    ticks_skipped: int = 0
    retried: int = 0
    """Attempts that failed and were tried again."""
    consecutive_failures: int = 0
    """Dead runs since the last one that succeeded."""
    last_outcome: RunState | None = None
    """Of the last run that ended and was not skipped."""
    last_run_id: str | None = None
    last_ms: int | None = None
    last_success_run_id: str | None = None
    last_success_ms: int | None = None
    last_failure_run_id: str | None = None
    last_failure_ms: int | None = None
    failed_attempts: int = 0
    """Attempts that failed since the last run that succeeded, the last ones of dead runs too."""
    told_failing: bool = False
    """A failure was told, and no recovery since."""
    told_ms: dict[str, int] = msgspec.field(default_factory=dict)
    """When each NotifyEvent was told last."""
    failures_answered: int = 0
    """Of `consecutive_failures`: for so many the job was paused already."""


class Notification(Record, frozen=True, kw_only=True):
    """An entry of `outbox`: what is owed to a receiver. It outlives its job and its run."""

    number: int = 0
    """Of all notifications of this cluster, in order."""
    next_ms: int = 0
    """When it is to be sent (again)."""
    event: NotifyEvent
    url: str
    team: str
    job_id: str
    job_name: str
    run_id: str
    attempt: int
    at_ms: int
    """When it happened."""
    reason: str | None = None
    detail: str | None = None
    failures: int = 0
    """Dead runs in a row."""
    late_ms: int | None = None
    tries: int = 0
    error: str | None = None
    """Why the last try failed."""
    signing_secret: str | None = None

    def __repr__(self) -> str:
        """For logs and assertions: no secret."""
        return f"Notification({self.number}, {self.event} of {self.run_id}, {self.tries} tries)"


BackfillState = Literal["running", "completed", "cancelled"]


class Backfill(Record, frozen=True, kw_only=True):
    """A job is run for its ticks of a range that is past."""

    backfill_id: str
    job_id: str
    team: str
    from_ms: int
    to_ms: int
    """Its ticks are from `from_ms` to before `to_ms`."""
    args: bytes | None = None
    """None: the job's."""
    overlap_policy: OverlapPolicy | None = None
    next_ms: int | None
    """Where it goes on; None: all runs are made."""
    made: int = 0
    state: BackfillState = "running"
    reason: str | None = None
    created_ms: int
    finished_ms: int | None = None


class Calendar(Record, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Days on which the jobs that name it do not run."""

    name: str
    tz: str | None = None
    """Whose days they are; None: those of each job's own zone."""
    spans: tuple[tuple[int, int], ...] = ()
    """First and last day of each (1 is 1 January of the year 1), in order, without overlap."""
    version: int = 0
    updated_ms: int = 0
