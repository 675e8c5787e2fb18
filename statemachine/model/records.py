"""The records stored in LMDB, and the states of a run.

Times are Unix milliseconds unless the name says otherwise. Add new fields at the end and give them a default (see
"Stored formats" in DESIGN.md).
"""

from enum import StrEnum
from itertools import takewhile
from operator import attrgetter
from typing import Annotated, Literal, NamedTuple, get_args

import msgspec

from statemachine.model.cluster_version import OMIT_DEFAULT, since
from statemachine.model.fields import doc
from statemachine.model.job_spec import (
    GRACE_DEFAULT_MIN_S,
    DeliveryMode,
    JobSpec,
    KeepDays,
    KeepRuns,
    Notify,
    NotifyEvent,
    OverlapPolicy,
)
from statemachine.model.limits import (
    CAUSE_LENGTH_MAX,
    DESTINATION_DOWN_MS,
    HASH_SEED_LENGTH_MAX,
    RUN_ID_LENGTH_MAX,
    STAMP_MAX,
    TEAM_LENGTH_MAX,
    WORD_LENGTH_MAX,
)
from statemachine.model.targets import TargetType

FORMAT_VERSION = 3
BUCKETS = 1024
DISCONNECTED = 0
"""The `Run.session` of a started attempt whose node has no session (cluster/leases.py). Incarnations start at 1."""


class Record(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Base of the records that are encoded as arrays."""


class RunState(StrEnum):
    """Run states. transitions.py lists the allowed transitions."""

    SCHEDULED = "scheduled"  # Created ahead of time; the bucket owner proposes Release when it is due.
    QUEUED = "queued"  # Waiting to be dispatched to a session with capacity.
    CLAIMED = "claimed"  # Held by a session, whose node starts it at the release time.
    RUNNING = "running"  # Started; moved on by Finish, Abandon or the end of its lease.
    RETRYING = "retrying"  # Failed with attempts left; the bucket owner proposes Release at retry_at.
    SUCCEEDED = "succeeded"
    DEAD = "dead"
    CANCELLED = "cancelled"
    SKIPPED = "skipped"


WAITING_STATES = frozenset({RunState.SCHEDULED, RunState.QUEUED, RunState.RETRYING})
FINAL_STATES = frozenset({RunState.SUCCEEDED, RunState.DEAD, RunState.CANCELLED, RunState.SKIPPED})


class WaitsFor(StrEnum):
    """The next thing that an unfinished run needs. Each comment names the run's state, and the table that it is in."""

    TIME = "time"  # scheduled, `timers`: its release time.
    BACKOFF = "backoff"  # retrying, `timers`: the time of its retry.
    RESUME = "resume"  # queued, `parked`: the end of its job's pause.
    EARLIER_RUN = "earlier_run"  # queued, `parked`: the end of other runs of its job (runs/overlap/admission.py).
    GROUP = "group"  # queued, `group_queue`: room in its concurrency group.
    DESTINATION = "destination"  # queued, `destination_queue`: its destination, or its backoff after a refusal.
    TASK_WORKER = "task_worker"  # queued, `task_queue`: a worker that asks for its task.
    NODE = "node"  # queued, `waiting`: a session that can take it.
    HOLDER = "holder"  # claimed or running, `claims`: the report of the node that has the claim.
    COMPLETION = "completion"  # running, `timers`: the report of its target or task worker, or the end of its lease.
    NODE_RUNS = "node_runs"  # queued or running, `fan_outs` while it has work: the node runs of a parent.


_PARKED = (WaitsFor.RESUME, WaitsFor.EARLIER_RUN)


class AttemptOutcome(StrEnum):
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    TIMED_OUT = "timed_out"
    LOST = "lost"
    CANCELLED = "cancelled"
    UNREACHABLE = "unreachable"  # Nothing was sent, and the run moved to another node or waits for its destination.


class SkipReason(StrEnum):
    OVERLAP = "overlap"
    MISFIRE = "misfire"
    DEADLINE = "deadline"
    PAUSED = "paused"
    SUPERSEDED = "superseded"
    CALENDAR = "calendar"


SKIP_REASONS = frozenset(reason.value for reason in SkipReason)
OVERDUE = "misfire: it was overdue when a newer tick was due"
"""The reason of a tick that has given way (runs/ticks/overdue.py)."""
UNAVAILABLE = "unavailable"
"""The reason of a job's failure while a run waits for its destination, and of a run that died waiting."""
NOT_RETRYABLE = "not_retryable"
"""The reason of a dead run whose target refused a retry."""


class RunKind(StrEnum):
    SCHEDULED = "scheduled"
    MANUAL = "manual"
    BACKFILL = "backfill"
    NODE = "node"  # One node's part of a run of an `all_nodes` job.


class Quarantine(Record, frozen=True, kw_only=True):
    """The time and cause of a job's quarantine."""

    since_ms: int
    reason: str


class Interruption(Record, frozen=True, kw_only=True):
    """A period in which a job or the whole cluster fired no ticks. `until_ms` is None while it lasts."""

    kind: Literal["job_paused", "quarantined", "cluster_paused", "outage"]
    since_ms: int
    until_ms: int | None = None
    by: str | None = None
    reason: str | None = None


JobChange = Literal["edit", "describe", "pause", "resume", "reschedule"]
"""describe: an edit of only `description` and `runbook_url`. reschedule: a correction by jobs/reschedule.py."""
TimeField = Literal["run_at_ms", "starts_at_ms", "ends_at_ms"]
LocalTime = Annotated[str, msgspec.Meta(max_length=WORD_LENGTH_MAX)]


class EarlierSchedule(NamedTuple):
    """A replaced part of a job's timeline: its ticks t with `after_ms` < t <= `until_ms`, and the settings for them."""

    after_ms: int
    until_ms: int
    spec: bytes
    """The schedule's fields as JSON. Only nodes evaluate them (node/policy/timeline.py)."""
    jitter_s: float = 0.0
    exclude_calendars: tuple[str, ...] = ()
    max_runs: int | None = None


class Calendar(Record, frozen=True, kw_only=True):
    """A named set of days that jobs can exclude."""

    name: str
    tz: str | None = None
    """Time zone of the days. None means each job's own time zone."""
    spans: tuple[tuple[int, int], ...] = ()
    """Sorted, disjoint (first day, last day) pairs, as `date.toordinal()` values."""
    version: int = 0
    updated_ms: int = 0


class TickMoves(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a job's moved ticks depend on, besides its definition. Nodes evaluate it (node/policy/moved_ticks.py)."""

    calendars: tuple[Calendar, ...] = ()
    """A copy of the job's calendars. A change of one reaches the job as an edit."""
    since_ms: int = 0
    """The time of the last edit of the timeline. Earlier versions have decided on the ticks up to it."""
    carried_ms: tuple[int, ...] = ()
    """The times after `since_ms` to which earlier ticks were moved, in order. They are ticks of this version."""
    early_ms: tuple[int, ...] = ()
    """The ticks after `since_ms` that were moved to a time before it. They stay excluded, and do not move again."""


@since(8)
class Sealed(Record, frozen=True, kw_only=True):
    """A text with a credential, encrypted by the proposer. The field that `keys` lead to holds its placeholder.

    Equal texts of one team have equal ciphertexts under one data key, so they can be compared without it.
    """

    keys: tuple[str | int, ...]
    """The place in the job or team, such as ("target", "headers", "Authorization")."""
    data_key: str
    """The name of the secret of DATA_KEY_TEAM that encrypts it."""
    ciphertext: bytes


SealedTexts = Annotated[tuple[Sealed, ...], since(8)]
SealedTable = Literal["teams", "jobs", "job_archive", "outbox", "notification_failures"]
"""The tables that can hold credentials. Text is copied only from an earlier one to a later one."""


@since(8)
class SealingPass(Record, frozen=True, kw_only=True):
    """The place of the scan that seals the credentials which an earlier release has stored in plain text."""

    table: SealedTable | None = "teams"
    """None once a whole pass has found nothing to seal."""
    after: bytes = b""
    has_found: bool = False


class Job(JobSpec, frozen=True, kw_only=True, omit_defaults=True):
    """A stored job: its spec, its parsed times and its status. Ticks never rewrite it.

    It is encoded as a map, so that both `JobSpec` and this class can gain fields. `args` holds JSON text.
    """

    job_id: str
    expressions: tuple[str, ...] = ()
    run_at_ms: int | None = None
    starts_at_ms: int | None = None
    ends_at_ms: int | None = None
    version: int = 1
    created_ms: int
    updated_ms: int
    deleted_ms: int | None = None
    first_due_ms: int | None = None
    """The job's cursor, which is its first unrecorded tick, until this version fires (store/schedule_cursor.py)."""
    ticks_after_ms: int = 0
    """The start of the current schedule in the job's timeline."""
    stopped_ms: Annotated[int | None, OMIT_DEFAULT] = None
    """The cursor of a job that fires no more, because `max_runs` is used up or the job was deleted."""
    paused_ms: int | None = None
    """The time of the pause. A paused job has no next tick, and stays paused when it is updated."""
    pause_reason: str | None = None
    quarantine: Quarantine | None = None
    paused_by: str | None = None
    """The name of the token that paused the job. None if `pause_on_failure` did, or if it was not recorded."""
    interruptions: tuple[Interruption, ...] = ()
    """The job's recent pauses and quarantines that have ended, oldest first."""
    local_times: Annotated[dict[TimeField, LocalTime], OMIT_DEFAULT] = msgspec.field(default_factory=dict)
    """The text of the times that were given without an offset, so that they can follow a change of the zone's rules."""
    is_put_by_name: Annotated[bool, OMIT_DEFAULT] = False
    """True for a one-off job that deletes itself and must not run again if its PUT is repeated (jobs/completed.py)."""
    has_run_values: Annotated[bool, OMIT_DEFAULT] = False
    """True if run values in the target are expanded. Otherwise such text is literal."""
    uses_previous_success: Annotated[bool, OMIT_DEFAULT] = False
    """True if the target contains `${run:previous_success_due_at}` (statemachine/successes.py)."""
    updated_by: Annotated[str | None, OMIT_DEFAULT] = None
    """The caller who made this version. None if the cluster did, or if it was not recorded."""
    change: Annotated[JobChange | None, OMIT_DEFAULT] = None
    """What made this version. None for a new job, or if it was not recorded."""
    restored_version: Annotated[int | None, OMIT_DEFAULT] = None
    """The version whose definition this edit restored, if it was a rollback."""
    paused_until_ms: Annotated[int | None, OMIT_DEFAULT] = None
    """The time at which the pause ends by itself."""
    earlier_schedules: Annotated[tuple[EarlierSchedule, ...] | None, OMIT_DEFAULT] = None
    """The rest of the job's timeline, oldest first: the schedules that had unfired ticks at the last edit."""
    is_completed: Annotated[bool, OMIT_DEFAULT] = False
    """True if `after_completion` has deleted the job, rather than a request."""
    requested_ms: Annotated[int | None, OMIT_DEFAULT] = None
    """The time that a task's caller gave, if it had passed. `run_at_ms` is then the time of the request."""
    inherited_ms: Annotated[int | None, OMIT_DEFAULT] = None
    """The place in line that a one-off had when it was moved (jobs/moves.py)."""
    earlier_run_id: Annotated[str | None, OMIT_DEFAULT] = None
    """The run of an earlier time that a node or worker held when the one-off was moved."""
    moves: Annotated[TickMoves | None, OMIT_DEFAULT] = None
    """Set if the job has `move_ticks`, or if its timeline may still have moved ticks."""
    sealed: SealedTexts = ()
    has_long_default_grace: Annotated[bool, since(8)] = msgspec.field(default=False, name="lg")
    """True if `misfire_grace_s` exceeds a minute, and follows from the schedule (node/policy/default_grace.py).

    Most jobs have it, so its stored name is short.
    """
    has_own_short_grace: Annotated[bool, since(8)] = False
    """True if the user has set `misfire_grace_s` to a minute, which would otherwise count as the default."""
    hash_seed: Annotated[str | None, doc("Seed.", max_length=HASH_SEED_LENGTH_MAX), since(8)] = None
    """The seed of the job that this one continues. No edit changes it, so it holds for the whole timeline."""

    @property
    def seed(self) -> str:
        """The text from which `H` values and the jitter are derived."""
        return self.hash_seed or self.job_id

    @property
    def own_grace_s(self) -> float | None:
        """Return the `misfire_grace_s` that the user has set, if any."""
        is_short_default = self.misfire_grace_s == GRACE_DEFAULT_MIN_S and not self.has_own_short_grace
        return None if is_short_default or self.has_long_default_grace else self.misfire_grace_s

    @property
    def target_type(self) -> str:
        return str(self.target.__struct_config__.tag)

    def whole(self, field: str) -> tuple[object, list[Sealed]]:
        """Return a field with its sealed texts, for comparisons. `target` alone hides a changed credential."""
        return getattr(self, field), [one for one in self.sealed if one.keys[0] == field]


def has_concurrency_limit(job: Job) -> bool:
    """Return whether the job's runs must be checked for overlap before they are queued.

    This includes `catch_up` jobs, whose newer ticks wait behind the missed ones, and jobs that use the previous
    success, whose next tick must not be claimed ahead of time while an earlier run may still succeed.
    """
    has_limit = job.overlap_policy != "allow" or job.max_concurrent is not None
    return has_limit or job.misfire_policy == "catch_up" or job.uses_previous_success


PAUSE_FIELDS = ("paused_ms", "pause_reason", "paused_by", "paused_until_ms", "interruptions")
"""The fields of a job that an update keeps, and cannot set."""
_SERVER_FIELDS = (
    "version",
    "created_ms",
    "updated_ms",
    "first_due_ms",
    "ticks_after_ms",
    "stopped_ms",
    "local_times",
    "is_put_by_name",
    "updated_by",
    "change",
    "restored_version",
    "earlier_schedules",
    "is_completed",
    "inherited_ms",
    "earlier_run_id",
    "moves",
    "quarantine",
    *PAUSE_FIELDS,
)
"""Job fields that a request cannot set."""


def is_same_definition(job: Job, before: Job) -> bool:
    """Return whether `job` equals the version that it replaces in every field that a request can set."""
    return msgspec.structs.replace(job, **{name: getattr(before, name) for name in _SERVER_FIELDS}) == before


_timeline_fields = attrgetter(
    *("expressions", "run_at_ms", "tz", "dst_gap", "dst_fold", "interval_mode", "starts_at_ms", "ends_at_ms"),
    *("jitter_s", "exclude_calendars", "max_runs", "move_ticks", "work_week", "moves"),
)


def has_same_timeline(job: Job, before: Job) -> bool:
    """Return whether an edit changes neither which ticks run nor when they are due."""
    return bool(_timeline_fields(job) == _timeline_fields(before))


def is_same_for_runs(job: Job, before: Job) -> bool:
    """Return whether two versions differ at most in the fields that no run reads."""
    described = msgspec.structs.replace(before, description=job.description, runbook_url=job.runbook_url)
    return is_same_definition(job, described)


class CompletedJob(Record, frozen=True, kw_only=True):
    """A job that `after_completion: delete` removed."""

    number: int
    """Position among the team's completed jobs."""
    at_ms: int
    run_at_ms: int | None
    runs_used: int


class Team(Record, frozen=True, kw_only=True):
    """A team's settings. A team without a record has the defaults."""

    team: str
    max_concurrent: int | None = None
    """Maximum number of claims, including claims ahead of time. None means no limit."""
    weight: int = 1
    """Share of contended slots, relative to other teams."""
    max_jobs: int | None = None
    version: int = 1
    updated_ms: int = 0
    notify: Annotated[Notify | None, doc("Default notification settings for the team's jobs.")] = None
    keep_runs: KeepRuns = None
    keep_days: KeepDays = None
    target_types: tuple[TargetType, ...] | None = None
    """The target types its jobs may use. None means the cluster's default (access/grants.py)."""
    namespaces: Annotated[tuple[str, ...] | None, OMIT_DEFAULT] = None
    """The Kubernetes namespaces its jobs may use, where `*` stands for all. None means the cluster's default."""
    sealed: SealedTexts = ()


class Attempt(Record, frozen=True, kw_only=True):
    """A finished attempt of a run."""

    attempt: int
    node: str
    outcome: AttemptOutcome
    status: int | None = None
    """HTTP status or exit code, if any."""
    detail: str | None = None
    started_ms: int | None = None
    finished_ms: int | None = None
    token: int | None = None
    """The fencing token of an asynchronous completion, used to recognize a repeated request."""
    log_node: str | None = None
    """The node that stores the log, if the target sent its output to a node other than `node`."""
    log_bytes: int | None = None
    """Size of the log, or None if it was not reported. It tells a log that was lost from one that was empty."""


class AttemptClaim(NamedTuple):
    """The job version and the fencing token that an attempt had."""

    attempt: int
    job_version: int
    token: int


Answer = Literal["rate_limit", "outage", "no_retry_code", "no_retry_header", "rejected"]
"""The answers of a target that change how its run is retried. `rejected` is from a task worker that did not start."""


class Ending(Record, frozen=True, kw_only=True):
    """The end of an attempt, stored while it holds a lock until it is confirmed (runs/locks.py)."""

    attempt: Attempt
    retry_at_ms: int = 0
    no_retry_reason: str | None = None
    """The reason why the run must not be retried."""
    answer: Annotated[Answer | None, OMIT_DEFAULT] = None


class Lease(Record, frozen=True, kw_only=True):
    """The lease on an attempt that its target completes asynchronously. No session holds such an attempt."""

    until_ms: int
    """Cluster time at which the attempt times out unless a heartbeat arrives."""
    ends_ms: int
    """The attempt's timeout. Heartbeats cannot extend the lease beyond it."""
    heartbeat_ms: int
    """The extension granted by each heartbeat."""
    backoff_ms: int
    """Retry delay if the lease expires. The proposer computes it because it includes random jitter."""
    progress: str | None = None
    """Progress text from the last heartbeat."""
    holder: Annotated[str | None, OMIT_DEFAULT] = None
    """The first of the target's processes that named itself in a heartbeat."""
    ending: Annotated[Ending | None, OMIT_DEFAULT] = None
    """Set once the attempt is over for Horae. Heartbeats are then fenced."""
    times_out: Annotated[bool, OMIT_DEFAULT] = False
    """True if the expiry means that the attempt took too long. Otherwise it means that a heartbeat is missing."""


class AttemptLease(Record, frozen=True, kw_only=True):
    """The lease that keeps a started attempt with its node after the node's session has ended."""

    length_ms: int
    """The job's `lease_s`, counted from the node's last session renewal."""
    host: str = ""
    """Identifies the machine that runs the attempt, in case another machine takes over the node id."""
    remote: Annotated[str | None, OMIT_DEFAULT] = None
    """NAMESPACE/NAME of the attempt's Kubernetes Job. Any node can follow such an attempt (cluster/leases.py)."""


class GroupTurn(Record, frozen=True, kw_only=True):
    """The place of a run's current attempt in a concurrency group (dispatch/groups.py)."""

    group: str
    job_version: int
    """The job's version when the run joined."""
    ready_ms: int
    """The run's release time when it joined. Once it leaves the group's queue, `release_ms` is its start time."""
    is_lock: bool = False
    """Set by a claim under a `max_concurrent` of one."""
    until_ms: int | None = None
    """Set by a claim under `max_per_s`: the holder must start the attempt before this time, or withdraw it."""
    is_awaited: bool = False
    """Set by a claim under `max_concurrent`: the holder must report the result at once."""
    misses: int = 0
    """Claims that were withdrawn because `until_ms` had passed."""


class DestinationWait(Record, frozen=True, kw_only=True):
    """A run's wait for its destination (runs/attempts/refusals.py)."""

    name: str
    since_ms: int
    connection: int
    """With `name`, the `DestinationId`."""
    next_ms: int = 0
    """The earliest time of the next attempt."""
    released_ms: int | None = None
    """The time at which the run last left the destination's queue to be tried."""
    joined_ms: int = 0
    attempt: int = 1
    """The time at which the run last joined that queue, and the number of its first attempt since."""
    failures: int = 0
    group: Annotated[str | None, OMIT_DEFAULT] = None
    """The run's concurrency group, whose later runs wait behind it while it cannot be sent."""


class Withdrawal(NamedTuple):
    """Marks a run whose tick a job change has taken back while a node held it (runs/ticks/withdrawals.py)."""

    reason: SkipReason
    refired_ms: int | None = None
    """The tick's new release time, if the job has fired it again."""


class Pull(Record, frozen=True, kw_only=True):
    """The worker that last took a task's run and, if it succeeded, the JSON text that the task returned."""

    worker: str
    result: bytes | None = None


class FanOut(Record, frozen=True, kw_only=True):
    """The progress of a parent: a run of an `all_nodes` job, which has one node run per node instead of attempts."""

    step: Literal["create", "cancel", "redrive"] | None = "create"
    """The pending operation on the node runs (dispatch/fan_out.py)."""
    after: str = ""
    """The position of that step: the last node id for `create`, else the last run id."""
    unfinished: int = 0
    succeeded: int = 0
    dead: int = 0
    cancelled: int = 0
    skipped: int = 0
    """Node runs by state, including those that have been archived or pruned."""
    failures: dict[str, str] = {}
    """The cause of the first few dead node runs, by node."""
    skip_reason: str | None = None
    """The reason of the last skipped node run."""
    has_executed: bool = False
    """True once a finished node run may have done work. Only then does the tick count against `max_runs`."""

    @property
    def total(self) -> int:
        return self.unfinished + self.succeeded + self.dead + self.cancelled + self.skipped

    def summary(self) -> str:
        """Return the counts as text, such as "2 succeeded, 1 skipped"."""
        names = ("succeeded", "dead", "cancelled", "skipped", "unfinished")
        return ", ".join(f"{getattr(self, name)} {name}" for name in names if getattr(self, name))


WaitCause = Literal[
    "overlap",
    "no_matching_node",
    "target_type_disabled",
    "target_type_down",
    "team_quota",
    "nodes_draining",
    "nodes_unavailable",
    "node_unavailable",
    "slow_target",
    "slots_reserved",
    "no_free_slot",
    "group_paused",
    "group_concurrency",
    "group_rate",
    "destination_unavailable",
    "no_task_worker",
    "task_workers_busy",
    "task_concurrency",
    "task_paused",
]


class Wait(Record, frozen=True, kw_only=True):
    """An obstacle that kept a due run from starting, as it was seen at `at_ms` (dispatch/obstacles.py)."""

    cause: WaitCause
    at_ms: int
    about: str = ""
    """The id of the blocking run, the required tags, the group, the destination, the task, or the nodes concerned."""
    target_type: str = ""
    limit: int = 0
    used: int = 0


Stamp = Annotated[int, msgspec.Meta(ge=0, le=STAMP_MAX)]
"""The time of a death in Unix microseconds, raised if necessary so that stamps increase in the order of the log."""
Cause = Annotated[str, msgspec.Meta(max_length=CAUSE_LENGTH_MAX, pattern=r"\A[ -~]+\Z")]


class Death(Record, frozen=True, kw_only=True):
    """The place of a dead run in the dead list (statemachine/dead)."""

    stamp: Stamp
    cause: Cause


SAMPLE_LENGTH_MAX = 300
"""Characters of a sample error."""
TeamName = Annotated[str, msgspec.Meta(max_length=TEAM_LENGTH_MAX, pattern=r"\A[!-~]+\Z")]


class DeadRun(Record, frozen=True, kw_only=True):
    """The fields of a dead run that the dead list uses."""

    run_id: Annotated[str, msgspec.Meta(max_length=RUN_ID_LENGTH_MAX)]
    team: TeamName
    cause: Cause
    stamp: Stamp
    error: Annotated[str, msgspec.Meta(max_length=SAMPLE_LENGTH_MAX)]


class Run(Record, frozen=True, kw_only=True):
    """A run of a job or, in state `skipped`, a range of skipped ticks.

    `run_id` is also the key: `due_ms` as 12 hex digits, "-" and the job id. Other kinds append "-", the
    kind's first letter and a nonce. Ids sort by time, and a scheduled run's id is unique per job and tick.
    """

    run_id: str
    job_id: str
    job_version: int
    team: str
    kind: RunKind
    due_ms: int
    release_ms: int
    """The earliest start of the current attempt. A promotion, a redrive and a group's start time move it."""
    priority: int
    state: RunState
    reason: str | None = None
    """The reason for a skipped, dead or cancelled state, optionally followed by ": detail"."""
    attempt: int = 1
    attempts_max: int = 1
    """The number of the last attempt allowed. Each lost or unreachable attempt raises it by one. An edit can lower it
    below `attempt`, which is still made."""
    token: int = 0
    """Fencing token: 0 before the first claim, and incremented by each claim or takeover."""
    node: str | None = None
    """The holder of the current or last claim. In a node run, always its node."""
    session: int | None = None
    ahead: bool = False
    """True if claimed ahead of time. Such a claim counts against the session's `ahead` capacity, not its slots."""
    args: bytes | None = None
    """Overrides the job's args in a manual run. A backfill stores its args once, not in each run."""
    created_ms: int
    claimed_ms: int | None = None
    started_ms: int | None = None
    finished_ms: int | None = None
    retry_at_ms: int | None = None
    """The end of the backoff of a retry, or of a refused run while it is parked."""
    until_ms: int | None = None
    """The last tick of a skipped range."""
    count: int = 1
    """The number of ticks in a skipped range."""
    log_bytes: int | None = None
    attempts: tuple[Attempt, ...] = ()
    exclusive: bool = False
    """True if released under an overlap policy or concurrency limit. It is in `active_by_job` until it finishes."""
    lease: Lease | None = None
    """Set while the target completes the attempt asynchronously, or may still be working under a lock."""
    lane: bytes = b""
    """The current or last lane in the ready queue (runs/lanes.py)."""
    run_on: dict[str, str] = {}
    """The job's `run_on` at the time the run was queued."""
    stop: str | None = None
    """The reason why the holder must stop the run. It decides the final state, whatever the holder reports."""
    waits_for: WaitsFor | bool = False
    """False in a finished run. It is not None, because the finished runs of older versions have a flag in its place."""
    catch_up: bool = False
    """True for a missed tick that is being caught up. It runs alone, and newer ticks wait for it."""
    overlap_policy: OverlapPolicy | None = None
    """Overrides the job's policy in a manual run, or in a moved one-off's run that must wait for the earlier one."""
    start_by_ms: int | None = None
    """Start deadline. A run that has not started by then is skipped."""
    end_by_ms: int | None = None
    """Run deadline, set by the first claim. A run that has not finished by then is dead."""
    rearm_release_ms: int | None = None
    """The release time of a run that was released early (runs/overlap/early_release.py)."""
    late_noted: bool = False
    """True if the run was already reported as late before it started."""
    delivery: DeliveryMode = "at_least_once"
    commit_start: bool = False
    """True if the node must commit a Start command, which sets `started_ms`, before it begins the attempt."""
    retries: int = 0
    """Number of retries and redrives so far, including `outage_retries` but not redeliveries."""
    losses: int = 0
    """Lost attempts that count towards LOSSES_MAX."""
    redelivered: bool = False
    """True if a claim on the run, started or not, was revoked from a lost node, or if the run was rerouted."""
    budget_id: int | None = None
    """Id of the `max_runs` budget that this run counts against (runs/max_runs.py)."""
    attempt_lease: AttemptLease | None = None
    """Set by Start, until the claim ends. Without it, the claim is revoked when its session ends."""
    fan_out: Annotated[FanOut | None, OMIT_DEFAULT] = None
    """Set in a parent, from its release on."""
    waits: Annotated[tuple[Wait, ...], OMIT_DEFAULT] = ()
    """The obstacles to its first start, one per cause. Empty for a run that started on time."""
    death: Annotated[Death | None, OMIT_DEFAULT] = None
    """A dead run's place in the dead list. Without it, the place follows from its end and its error, except that a
    parent with dead node runs has none."""
    previous_success_ms: Annotated[int | None, OMIT_DEFAULT] = None
    """The value of `${run:previous_success_due_at}`, if the job uses it (statemachine/successes.py)."""
    turn: Annotated[GroupTurn | None, OMIT_DEFAULT] = None
    """Set in a run of a concurrency group, from when it is queued and not parked until its attempt ends."""
    earlier_claims: Annotated[tuple[AttemptClaim, ...] | None, OMIT_DEFAULT] = None
    """The claims of the attempts before the current one, from which their requests can be rebuilt."""
    destination_wait: Annotated[DestinationWait | None, OMIT_DEFAULT] = None
    """Set from when the run first waits for its destination until an attempt has a result."""
    backoffs: Annotated[int, OMIT_DEFAULT] = 0
    """Failures and refusing answers since the run was created or redriven. Each lengthens the next backoff."""
    pull: Annotated[Pull | None, OMIT_DEFAULT] = None
    """Set once a task's worker has taken the run. `node` is then the member that answered its poll."""
    jitter_until_ms: Annotated[int | None, OMIT_DEFAULT] = None
    """The time at which a tick with jitter is due."""
    outage_retries: Annotated[int, OMIT_DEFAULT] = 0
    """How many of its job's `outage_retries` the run has used since it was created or redriven."""
    inherited_ms: Annotated[int | None, OMIT_DEFAULT] = None
    """The place in line of a waiting run that has given way to this one, or that this one has replaced."""
    grace_from_ms: Annotated[int | None, OMIT_DEFAULT] = None
    """The time of the last edit of `misfire_grace_s` since the tick fell due."""
    displaced_by: Annotated[str | None, OMIT_DEFAULT] = None
    """The run for which the overlap policy has skipped, stopped or cancelled this one. Older versions left it unset."""
    withdrawal: Annotated[Withdrawal | None, OMIT_DEFAULT] = None
    is_redriven: Annotated[bool, OMIT_DEFAULT] = False

    @property
    def last_tick_ms(self) -> int:
        """Return the last tick of a skipped range, or else the due time."""
        return self.until_ms or self.due_ms

    @property
    def ending(self) -> Ending | None:
        """Return the unconfirmed end of the current attempt, if the run is running only to keep its lock."""
        return None if self.lease is None else self.lease.ending

    @property
    def parked(self) -> bool:
        """Return whether the run is due, but its own job holds it back."""
        return self.waits_for in _PARKED

    @property
    def refusal_detail(self) -> str | None:
        """Return the error of the run's own attempt after which it waits for its destination, if there was one."""
        was_refused = self.destination_wait is not None and self.destination_wait.failures > 0
        return self.attempts[-1].detail if was_refused else None

    @property
    def waits_after_answer(self) -> bool:
        """Return whether the run's wait for its destination is its own backoff, rather than for a connection."""
        was_refused = self.destination_wait is not None and self.destination_wait.failures > 0
        return was_refused and self.attempts[-1].outcome is not AttemptOutcome.UNREACHABLE

    @property
    def ready_ms(self) -> int:
        """Return the release time without the delay that a concurrency group has added."""
        return self.release_ms if self.turn is None else min(self.release_ms, self.turn.ready_ms)

    @property
    def place_ms(self) -> int:
        """Return the time by which the run is ordered among those that wait for the same thing."""
        return self.ready_ms if self.inherited_ms is None else min(self.ready_ms, self.inherited_ms)

    @property
    def queue_ms(self) -> int:
        """Return the time in the key of a queued run: its place, unless its group has given it a later start."""
        if self.inherited_ms is None or self.release_ms > self.ready_ms:
            return self.release_ms
        return self.place_ms

    @property
    def is_withdrawn(self) -> bool:
        """Return whether the run's tick was taken back, has not been fired again, and has not run after all."""
        if self.withdrawal is None or self.withdrawal.refired_ms is not None:
            return False
        return self.state not in FINAL_STATES and not self.retries

    @property
    def first_release_ms(self) -> int:
        """Return when a tick is due, after its jitter. Unlike `release_ms`, this never moves."""
        return self.jitter_until_ms or self.due_ms

    def was_due_at(self, at_ms: int) -> bool:
        """Return whether the run was due. A node run exists only once its parent has been released."""
        return (self.due_ms if self.kind is RunKind.NODE else self.ready_ms) <= at_ms

    @property
    def has_executed(self) -> bool:
        """Return whether a finished run or one of its node runs had an attempt."""
        return bool(self.attempts) or (self.fan_out is not None and self.fan_out.has_executed)

    @property
    def repeats_node_runs(self) -> bool:
        """Return whether this is a parent whose result is also that of a node run. Counters leave it out."""
        return (
            self.fan_out is not None
            and self.state is not RunState.SKIPPED
            and bool(getattr(self.fan_out, self.state, 0))
        )

    @property
    def previous_node(self) -> str | None:
        """Return the node of the latest finished attempt, if there is one."""
        return self.attempts[-1].node if self.attempts else None

    @property
    def unreachable_attempts(self) -> list[Attempt]:
        """Return the attempts that sent nothing since the run last used a retry or waited, newest first."""
        first = 0 if self.destination_wait is None else self.destination_wait.attempt
        recent = (one for one in reversed(self.attempts) if one.outcome != "lost" and one.attempt >= first)
        return list(takewhile(lambda attempt: attempt.outcome is AttemptOutcome.UNREACHABLE, recent))

    @property
    def is_remote(self) -> bool:
        """Return whether the current attempt keeps running without its node."""
        return self.attempt_lease is not None and self.attempt_lease.remote is not None

    @property
    def has_started(self) -> bool:
        """Return whether an earlier attempt is known to have started. A lost or unreachable one may not have."""
        return self.retries > 0 or (
            bool(self.attempts)
            and any(attempt.started_ms is not None and attempt.outcome != "unreachable" for attempt in self.attempts)
        )


class KeyReport(Record, frozen=True, kw_only=True):
    """The cluster secret file that a node uses, as fingerprints. The primary key comes first."""

    version: int
    cluster_secrets: tuple[str, ...]
    encryption_keys: tuple[str, ...]
    file_invalid: bool = False
    """True if the file on disk is unusable, so that the node still uses an earlier one."""


class DigestReport(Record, frozen=True, kw_only=True):
    """A node's state digest at a checkpoint (cluster/integrity.py). `index` is 0 before the first checkpoint."""

    index: Annotated[int, msgspec.Meta(ge=0)]
    digest: Annotated[bytes, msgspec.Meta(max_length=32)]
    scrubbed_ms: int | None = None
    """The cluster time at which the node last finished verifying all of its rows."""


class ReplicaCheck(Record, frozen=True, kw_only=True):
    """A node's latest report, and whether it matches this replica's digest at the same index."""

    report: DigestReport
    matches: bool
    repeats: int = 1
    """The number of times that the node has reported this checkpoint."""


ClaimCounts = tuple[list[int], list[int]]
"""The numbers of due claims and of claims ahead of time, each indexed like TARGET_TYPES."""


class Session(Record, frozen=True, kw_only=True):
    """A node's lease, with the capacity that the node offers."""

    node: str
    incarnation: int
    live: bool = True
    http: str
    raft: str
    slots: int
    """Maximum number of claims on due runs."""
    ahead: int
    """Maximum number of claims ahead of time."""
    held_due: int = 0
    held_ahead: int = 0
    renewal: int = 0
    """Sequence number of the last logged renewal. Heartbeats do not change it."""
    wall_ms: int
    """The node's wall clock at its last renewal or later command."""
    opened_ms: int
    version: str
    tzdata: str
    draining: bool = False
    """True if the node gets no new claims and no buckets."""
    applied_index: int = 0
    """The node's applied index at the last logged renewal, or else the index of that entry."""
    commands_failed: int = 0
    """The node's own `Counters.commands_failed` at `applied_index`."""
    running: int = 0
    """Attempts in progress on the node at the last renewal."""
    suspect: bool = False
    """True if the leader has seen no recent renewal. The session gets no new claims until it renews."""
    alone: int = 0
    """Consecutive renewals that found no other open session."""
    takes_buckets: bool = True
    """True if the node fires ticks."""
    kind_slots: dict[str, int] = {}
    """Claim limits per target type, applied separately to due runs and to claims ahead of time. Other types are limited
    only by `slots` and `ahead`.
    """
    tags: dict[str, str] = {}
    """Tags that a job's `run_on` is matched against."""
    kinds_due: dict[str, int] = {}
    kinds_ahead: dict[str, int] = {}
    """Claims held of each type in `kind_slots`."""
    down: tuple[str, ...] = ()
    """Target types that the node currently cannot run. It gets no claims for them."""
    off_at_ms: int | None = None
    """The cluster time at which the node last reported a skewed clock. None if its latest report was not skewed."""
    version_min: int = 1
    version_max: int = 1
    """The cluster versions that the node's build supports. `version` is its release."""
    keys: KeyReport | None = None

    @property
    def accepts_heartbeats(self) -> bool:
        return self.live and not self.suspect

    @property
    def is_available(self) -> bool:
        return self.live and not self.draining and not self.suspect and self.off_at_ms is None


class BucketOwner(Record, frozen=True, kw_only=True):
    """The node that fires a bucket's ticks. Each assignment increments the epoch."""

    node: str | None
    epoch: int


class DueEntry(Record, frozen=True, kw_only=True):
    """A job's next tick: the value in `due`, keyed by (due_ms, bucket, job_id)."""

    version: int
    """The job version that this tick belongs to."""
    team: str = ""
    """Lets the ticker queue ticks per team without reading their jobs."""
    timing: Annotated[bytes, since(8)] = b""
    """The digest of the job's timing (model/timing.py). Without one, the ticker reads the job."""


class TickCheck(Record, frozen=True, kw_only=True):
    """The conditions under which the leader last checked the next ticks of all jobs."""

    epoch: int
    """The number of steps of the cluster's time."""
    tzdata: Annotated[str, msgspec.Meta(max_length=WORD_LENGTH_MAX)]
    """The members' version of the time zone data, or "" if they differed."""
    cluster_version: Annotated[int, since(8)] = 7
    """A new version can bring new rules, such as the default grace."""


class TimerEntry(Record, frozen=True, kw_only=True):
    """A pending release, retry or lease expiry: the value in `timers`, keyed by (at_ms, bucket, run_id)."""

    token: int
    kind: Literal["release", "retry", "lease"]
    team: str = ""


class TargetScore(Record, frozen=True, kw_only=True):
    """A target's recent timeout score (store/ready_queue.py)."""

    target: str
    score: int = 0
    slow: bool = False


class Unreachable(Record, frozen=True, kw_only=True):
    """A target that `node` could not reach, although `reached_by` then reached it for the same run."""

    node: str
    target: str
    reached_by: str
    error: str
    since_ms: int
    last_ms: int
    """The times of the first and the last failure."""
    probe_ms: int
    """The time from which the node may get one run for the target again."""


class Destination(Record, frozen=True, kw_only=True):
    """A host, image or namespace that has recently refused a team's runs (store/destinations.py)."""

    team: str
    name: str
    """Such as "host example.com:8443"."""
    error: str = ""
    waiting: int = 0
    """The runs that have a `destination_wait` for it, including those that are being tried."""
    nodes: tuple[str, ...] = ()
    """The nodes that have recently failed to connect."""
    since_ms: int
    """The start of its latest outage, or else the time of its first refusal."""
    failed_ms: int = 0
    """The time of its last refusal on any node."""
    down_ms: int | None = None
    """The last time that no node could connect, or None if it has answered since."""
    probe_ms: int
    """The earliest time of the next round of releases."""
    wake_ms: int = 0
    """The time of its row in `destination_timers`."""
    updated_ms: int = 0
    recovered_ms: int = 0
    """The last time that it answered after an outage. Earlier failures to connect were not their nodes' fault."""

    def is_down(self, now_ms: int) -> bool:
        """Return whether runs wait without being tried. This lapses, because a long attempt gives no early answer."""
        return self.down_ms is not None and now_ms < self.down_ms + DESTINATION_DOWN_MS


class AuditEntry(Record, frozen=True, kw_only=True):
    """An audit log entry. It omits the content of the change, which may contain secrets."""

    number: int
    """Sequence number."""
    at_ms: int
    caller_id: str
    caller: str
    """The token's name at the time. The token may have been revoked since."""
    address: str
    verb: str
    """The requested action. Read it with the functions of access/audit_actions.py, which know older entries."""
    about: str = ""
    """The id or name of the object to change."""
    name: str | None = None
    """The object's display name, if it differs from `about`."""
    team: str | None = None
    version_before: int | None = None
    version_after: int | None = None
    """None if the object is unversioned or does not exist."""
    code: str = "ok"
    """"ok", "existing", "started" or the error code."""
    caller_team: str | None = None
    """The team of the caller's token; None for cluster-wide callers."""


Role = Literal["viewer", "operator", "editor", "admin"]
ROLES: tuple[Role, ...] = get_args(Role)
"""Roles in order of privilege. Each includes the permissions of the previous ones."""
TokenRole = Literal["viewer", "operator", "editor", "admin", "worker", "join"]
"""A worker token connects stateless workers, and a join token admits new members. They grant nothing in the API."""
ALL_TEAMS = "*"
"""The team of a cluster-wide role, in a mapping of teams to roles."""
LOGIN_ID_PREFIX = "sso-"
"""The start of a login token's ID. A ULID follows, so these tokens are stored together, oldest first."""
ANONYMOUS = "anonymous"
"""The caller id of requests to a cluster that requires no tokens."""
CLUSTER_KEY = "cluster-key"
"""The ID of callers that authenticate with a token derived from the cluster secret."""


class JoinedNode(Record, frozen=True, kw_only=True):
    """A node that a join token has admitted, and its Raft address."""

    node: str
    raft: str
    machine: str
    """The digest of a secret that the machine has chosen, with which it can repeat its request."""


class Token(Record, frozen=True, kw_only=True):
    """An API token, or the login token of a person who signed in through single sign-on.

    `digest` is the SHA-256 of the whole token. A slow, salted hash would add latency to every request and no security,
    because the token's secret is 256 random bits.
    """

    token_id: str
    name: str
    role: TokenRole
    team: str | None = None
    """The only team that the token can access. None means cluster-wide access."""
    digest: bytes
    created_ms: int = 0
    expires_ms: int | None = None
    tags: Annotated[dict[str, str], OMIT_DEFAULT] = {}
    """Added to the tags of the token's workers, which then get only the runs whose `run_on` has all of them."""
    person: Annotated[str | None, OMIT_DEFAULT] = None
    """For a login token, the caller ID that all of the person's sign-ins share."""
    roles: Annotated[dict[str, Role], OMIT_DEFAULT] = {}
    """For a login token, the role in each team. It replaces `role` and `team`."""
    owner_key: Annotated[str | None, OMIT_DEFAULT] = None
    """The key of an API token's owner, if `token_id` does not contain it (node/service/core/token_owners.py)."""
    joins_max: Annotated[int, OMIT_DEFAULT] = 0
    """The number of machines that a join token admits."""
    joined: Annotated[tuple[JoinedNode, ...], OMIT_DEFAULT] = ()

    def joined_besides(self, machine: str) -> list[JoinedNode]:
        return [one for one in self.joined if one.machine != machine]

    def has_expired(self, now_ms: int) -> bool:
        return self.expires_ms is not None and self.expires_ms <= now_ms

    def admits_workers(self, now_ms: int) -> bool:
        return self.role == "worker" and not self.has_expired(now_ms)


class Secret(Record, frozen=True, kw_only=True):
    """A team's secret, encrypted by the proposer. The log, the state and snapshots never hold the plaintext."""

    team: str
    name: str
    sealed: bytes
    """Ciphertext, bound to this team, name and version."""
    version: int = 1
    created_ms: int = 0
    updated_ms: int = 0
    key: str = ""
    """Fingerprint of the encryption key."""


class Alarm(Record, frozen=True, kw_only=True):
    """The last time that a node found its database damaged. `raised_ms` is on that node's clock."""

    node: str
    raised_ms: int
    reason: str
    rebuilt: bool


class ClusterPause(Record, frozen=True, kw_only=True):
    """The time and reason of a cluster-wide pause."""

    since_ms: int
    reason: str | None = None
    restored: bool = False
    """True if the state comes from another cluster, which may still exist. Notifications and retention wait too."""
    by: Annotated[str | None, OMIT_DEFAULT] = None
    """The name of the token that paused the cluster."""


class Downtime(Record, frozen=True, kw_only=True):
    """The time for which all members were stopped, to convert their data to a new format (model/grace.py)."""

    since_ms: int
    until_ms: int | None = None
    """None until the first member has opened a session."""


class Scheduling(Record, frozen=True, kw_only=True):
    """The cluster-wide scheduling state."""

    pause: ClusterPause | None = None
    skip_until_ms: int = -1
    """Time of the last resume with `skip_missed`. Ticks that were due then and had not started are skipped."""
    token_floor: int = 0
    """New fencing tokens exceed this. It rises when history is lost, so that no token is issued twice."""
    downtime: Annotated[Downtime | None, OMIT_DEFAULT] = None

    @property
    def is_restored(self) -> bool:
        """Return whether the cluster was restored and has not been resumed since."""
        return self.pause is not None and self.pause.restored


class BackupStatus(Record, frozen=True, kw_only=True):
    """The scheduled backup in progress and the outcome of the last ones."""

    claimed_by: str | None = None
    claimed_ms: int = 0
    due_ms: int = -1
    """The start of the last interval that has a backup."""
    last_success_ms: int | None = None
    last_node: str | None = None
    last_location: str | None = None
    last_bytes: int | None = None
    last_error: str | None = None
    """None if the last attempt succeeded."""
    last_error_ms: int | None = None


class Counters(Record, frozen=True, kw_only=True):
    """Cluster-wide counters. They are replicated, so a failover does not reset them."""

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
    """Unexpected exceptions that were rolled back (recovery/rollback.py)."""
    ticks_skipped: dict[str, int] = msgspec.field(default_factory=dict)
    """By SkipReason; a skipped range counts each of its ticks."""
    dead_by_team: dict[str, int] = msgspec.field(default_factory=dict)
    runs_pruned: int = 0
    notifications_sent: int = 0
    notifications_failed: int = 0
    """Notifications dropped after the last try, or because the outbox was full."""
    healed: dict[str, int] = msgspec.field(default_factory=dict)
    """Repairs by type of defect (repair/handler.py)."""
    next_ticks_corrected: Annotated[int, OMIT_DEFAULT] = 0


class IdempotencyEntry(Record, frozen=True, kw_only=True):
    """The result recorded for an idempotency key."""

    digest: bytes
    job_id: str
    created_ms: int
    run_id: str | None = None
    """The run that was created, if the key belongs to a manual run."""

    def is_for(self, digest: bytes) -> bool:
        """Return whether a request repeats the recorded one. Any does if no digest was recorded."""
        return self.digest in (digest, b"")


class Proposer(Record, frozen=True, kw_only=True):
    """A proposing node's deduplication state. It has received the results of all proposals up to `acknowledged`."""

    incarnation: int
    acknowledged: int


RollupKind = Literal["ended", "reopened", "retried", "started", "waiting", "spent", "node_ended", "start_delay"]


class RollupEntry(Record, frozen=True, kw_only=True):
    """A run event awaiting rollup. It is self-contained, because the run may be changed or pruned first."""

    run_id: str
    kind: RollupKind
    """ended: the run finished. reopened: it left the terminal `state`. retried: an attempt failed and will be retried.
    started: a long run started late. waiting: it is late and has not started. spent: the job may have
    completed; there is no run, and `run_id` holds the job id. node_ended: a node run finished; only its parent counts.
    start_delay: a long run started on time, or was already reported as late; only the time series count it."""
    state: RunState
    at_ms: int
    reason: str | None = None
    detail: str | None = None
    """Detail of the last attempt."""
    attempt: int = 1
    count: int = 1
    """Ticks in a skipped range."""
    late_ms: int | None = None
    """Delay from release to the first start. None if it was already reported or nothing started."""


class JobStats(Record, frozen=True, kw_only=True):
    """A job's run statistics. They lag by a second or two and include pruned runs."""

    succeeded: int = 0
    dead: int = 0
    cancelled: int = 0
    skipped: int = 0
    """Skip records. Each covers a range of ticks."""
    ticks_skipped: int = 0
    retried: int = 0
    """Failed attempts that were retried."""
    consecutive_failures: int = 0
    """Dead runs since the last success."""
    last_outcome: RunState | None = None
    """State of the last finished run that was not skipped."""
    last_run_id: str | None = None
    last_ms: int | None = None
    last_success_run_id: str | None = None
    last_success_ms: int | None = None
    last_failure_run_id: str | None = None
    last_failure_ms: int | None = None
    failed_attempts: int = 0
    """Failed attempts since the last successful run, including the last attempts of dead runs.

    Zero again once a finished job's dead runs have all left the dead list.
    """
    told_failing: bool = False
    """True if a failure notification was sent and no recovery notification has followed."""
    told_ms: dict[str, int] = msgspec.field(default_factory=dict)
    """Time of the last notification for each NotifyEvent."""
    failures_answered: int = 0
    """The value of `consecutive_failures` that `pause_on_failure` counts from, so that a resume restarts the count."""


class TickSpan(NamedTuple):
    """Consecutive ticks of a job, including the first and the last."""

    first_ms: int
    last_ms: int


class MissedTicks(Record, frozen=True, kw_only=True):
    """Ticks that were skipped as `misfire` although nobody asked for that (history/missed_ticks.py)."""

    count: int
    spans: tuple[TickSpan, ...]
    """The newest MISSED_SPANS_MAX ranges, oldest first."""


class JobError(Record, frozen=True, kw_only=True):
    """A job's last failure, or the reason why it is late. It is a copy, so that it outlives the run."""

    run_id: str
    at_ms: int
    reason: str
    detail: str | None = None
    missed: Annotated[MissedTicks | None, OMIT_DEFAULT] = None
    """The ticks that the job has missed since it became late."""


class Incident(Record, frozen=True, kw_only=True):
    """The state of the alerts of a job that has stopped, or has not been reported as recovered (history/alerts.py)."""

    succeeded_when_told: int = 0
    """`JobStats.succeeded` when `unhealthy` was sent, or a tick was missed. The job has recovered once that rises."""
    since_ms: int | None = None
    """The time since which the job's health has differed from its last notification, or None if they agree."""
    results: int = 0
    """A count of the job's results at `since_ms`, which shows whether the difference was interrupted."""
    check_ms: int | None = None
    """The time of the job's row in `alert_timers`."""
    missed: Annotated[MissedTicks | None, OMIT_DEFAULT] = None
    """The missed ticks that no notification has reported yet."""


class Notification(Record, frozen=True, kw_only=True):
    """A pending notification in `outbox`. It outlives its job and its run."""

    number: int = 0
    """Cluster-wide sequence number."""
    next_ms: int = 0
    """Time of the next delivery attempt."""
    event: NotifyEvent
    url: str
    team: str
    job_id: str
    job_name: str
    run_id: str
    attempt: int
    at_ms: int
    """Time of the event."""
    reason: str | None = None
    detail: str | None = None
    failures: int = 0
    """Consecutive dead runs."""
    late_ms: int | None = None
    tries: int = 0
    error: str | None = None
    """Error from the last delivery attempt."""
    signing_secret: str | None = None
    to: Annotated[str | None, OMIT_DEFAULT] = None
    """An entry of `notify.to`, or None for the webhook `url`. Only such a notification has the fields below."""
    node: Annotated[str | None, OMIT_DEFAULT] = None
    """The node that ran `attempt`, or None if it did not run."""
    log_bytes: Annotated[int | None, OMIT_DEFAULT] = None
    is_whole_log: Annotated[bool, OMIT_DEFAULT] = False
    """True if the job subscribes to `output`, so that the message should have as much of the log as possible."""
    may_digest: Annotated[bool, OMIT_DEFAULT] = False
    """True if it may be delayed, and sent in one message with others for the same team and destination."""
    missed: Annotated[MissedTicks | None, OMIT_DEFAULT] = None
    include_output: Annotated[bool, OMIT_DEFAULT] = False
    """True if the message may quote the log, and the target's words in `reason` and `detail`."""
    sealed: SealedTexts = ()
    """The sealed texts of `url`, `signing_secret` and `to`, with the names of these fields as their keys."""

    @property
    def destination(self) -> str:
        return self.to or self.url

    def __repr__(self) -> str:
        """Omit the secret and the destination."""
        return f"Notification({self.number}, {self.event} of {self.run_id}, {self.tries} tries)"


class NotificationFailure(Record, frozen=True, kw_only=True):
    """A job's last failed delivery to a destination. The next successful one removes it."""

    destination: str
    event: NotifyEvent
    run_id: str
    at_ms: int
    error: str
    retry_ms: int | None
    """Time of the next try, or None if the notification was dropped."""

    def __repr__(self) -> str:
        """Omit the destination."""
        return f"NotificationFailure({self.event} of {self.run_id}: {self.error})"


BackfillState = Literal["running", "completed", "cancelled"]


class Backfill(Record, frozen=True, kw_only=True):
    """A request to run a job for its ticks in a past time range."""

    backfill_id: str
    job_id: str
    team: str
    from_ms: int
    to_ms: int
    """End of the range, exclusive."""
    args: bytes | None = None
    """Overrides the job's args."""
    overlap_policy: OverlapPolicy | None = None
    next_ms: int | None
    """The next tick, or None once all runs have been created."""
    made: int = 0
    state: BackfillState = "running"
    reason: str | None = None
    created_ms: int
    finished_ms: int | None = None


class DiskUsage(NamedTuple):
    """The size of the database, including the Raft log."""

    file_bytes: int
    """The high-water mark of the LMDB file, which reuses freed pages but never shrinks."""
    live_bytes: int
    """The pages that hold data."""
    state_bytes: int
    """The part of `live_bytes` that holds the replicated state, without the Raft log."""
    max_bytes: int
