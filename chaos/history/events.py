"""What a chaos run leaves behind, as values: what clients asked and were told, what the log did (the truth inside),
what targets saw (the witness outside), which faults there were, and what stood at the end. Checkers read nothing else.

`at_s` is the time of the experiment's own clock, in seconds; `*_ms` are unix milliseconds of the product.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

from node.interface import Backfill, Job, JobRequest, Run

# What there is to know of nodes as such, as values of a history: when they were away, who led, owned and voted, and
# what they held.


@dataclass(frozen=True, kw_only=True, slots=True)
class BucketsAssigned:
    """Buckets became a node's own: how many at once."""

    index: int
    node: str
    count: int


@dataclass(frozen=True, kw_only=True, slots=True)
class VoteSent:
    """A node asked for votes, or answered such a request: seen on the network."""

    at_s: float
    node: str
    message_type: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Outage:
    """A node was really not there: from when it was killed, ended or stopped (SIGSTOP) until it was started or went on;
    `until_s` is infinite if that never came."""

    node: str
    from_s: float
    until_s: float
    kind: Literal["down", "paused"]
    process: Literal["both", "node", "log"] = "both"
    """paused: one of its two processes, or both."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LeaderObserved:
    """From `at_s` on this was the leader that a majority knew; None: there was none."""

    at_s: float
    node: str | None
    term: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Sample:
    """What one process of a node held: read from outside, now and then."""

    at_s: float
    node: str
    process: Literal["node", "log"]
    descriptors: int
    threads: int
    rss_bytes: int
    disk_bytes: int
    """Of the node's data directory: the same for both of its processes."""


# What is recorded about backfills, redrives, calendars and jobs that change by themselves: the parts of a history
# that are taken from history.py.


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillRange:
    """What a client wanted to be filled: a job's ticks from `from_ms` to before `to_ms`."""

    job_id: str
    from_ms: int
    to_ms: int


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillPlanned:
    """What a dry run was answered."""

    count: int
    first_ms: int | None
    last_ms: int | None


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillStepped:
    """Runs were made of some of its ticks."""

    index: int
    backfill_id: str
    ticks_ms: Sequence[int]


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillCancelled:
    """It makes no run any more."""

    index: int
    backfill_id: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Redriven:
    """A dead run began anew."""

    index: int
    at_s: float
    run_id: str


@dataclass(frozen=True, kw_only=True, slots=True)
class CalendarSet:
    """`spans`: first and last of the days on which nothing runs, each counted from 1 January of the year 1; `tz`: whose
    days they are (None: those of each job's own zone)."""

    index: int
    at_s: float
    name: str
    version: int
    tz: str | None
    spans: Sequence[tuple[int, int]]


@dataclass(frozen=True, kw_only=True, slots=True)
class JobAutoChanged:
    """A job was paused or deleted by nobody's wish, but as its definition says. `version`: what its definition came to
    by the pause; None: it was deleted."""

    index: int
    at_s: float
    job_id: str
    version: int | None


PolicyTruth = BackfillStepped | BackfillCancelled | Redriven | CalendarSet | JobAutoChanged


# What becomes of an attempt after its target's first answer, as values of a history: targets that take attempts over
# and complete them later.


@dataclass(frozen=True, kw_only=True, slots=True)
class Detached:
    """The holder of a claim let go of it, since the target took the attempt over, and what the state machine said."""

    index: int
    run_id: str
    token: int
    code: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Completed:
    """A target's own report of an attempt's end, and what the state machine said to it: ok to a repeat, too."""

    index: int
    run_id: str
    token: int
    outcome: str
    code: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Notification:
    """A try to tell a receiver what became of a run: written by the receiver."""

    at_s: float
    node: str
    """Who told it."""
    message_id: str
    number: int
    """Of all notifications of the cluster, in the order in which they were owed."""
    event: str
    url: str
    job_id: str
    run_id: str
    attempt: int
    failures: int
    """Dead runs in a row."""
    late_s: float | None
    accepted: bool
    """Whether the receiver took it; its answer may have been lost all the same."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Pruned:
    """A run was forgotten. What it was then stands in the final states."""

    index: int
    at_s: float
    run_id: str
    job_id: str


HOSTILE_TEAM, BYSTANDER_TEAM = "hostile", "bystander"
"""The teams of the hostile-tenant workload, and the names of their clients."""
RESUME_GRACE_S = 0.5
"""So long after a pause has ended, a step that was torn from its check is done."""
EARLY_S = 0.1
"""So much may a node's clock be ahead when a start that was torn is told from one that was made after the pause."""
Answer = Literal["ok", "fail", "info"]
"""ok: it happened; fail: it did not, nor will; info: it may have, or may yet."""


Asked = Literal["create", "delete", "run_now", "cancel", "quota", "read", "read_run", "list", "list_runs"]
AskedOfJobs = Literal["pause", "resume", "update"]
AskedOddly = Literal["repeat", "misuse", "excess", "flood", "attack"]
AskedByTargets = Literal["complete", "heartbeat"]
AskedOfPolicies = Literal["plan", "backfill", "cancel_backfill", "redrive", "redrive_dead", "calendar"]
OperationKind = Asked | AskedOfJobs | AskedOddly | AskedByTargets | AskedOfPolicies
"""plan: a dry run of a backfill; redrive_dead: all dead runs of a job.

repeat: a create again under its key; misuse: another create under that key; excess: one that is beyond a limit.

flood: the hostile team creates a valid job; attack: any other request of that team. `name` names the attack."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Observation:
    """What a read was answered. `jobs`: job id -> (name, version) of those that it found: of the one that was asked
    for, or of a whole team. `stale_s` is what the answer said of its own age: 0 for a linearizable read."""

    applied_index: int | None
    stale_s: float
    jobs: Mapping[str, tuple[str, int]]
    complete: bool = True
    """list: there were no further pages, so what is not in it did not exist."""
    run: tuple[str, int] | None = None
    """read_run: its state and token; None: it was not found."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Operation:
    """A client's request, repeated until its fate was known or the client gave up. `subject` is a job id or run id
    (None if the client never learned it). One whose answer never came is `info`, and ended when the client gave up;
    infinite if it never did."""

    kind: OperationKind
    node: str
    invoked_s: float
    ended_s: float
    result: Answer
    client: str = ""
    subject: str | None = None
    name: str | None = None
    """create: the job's name."""
    definition: JobRequest | None = None
    """create, update: the definition that the client sent."""
    job_id: str | None = None
    """run_now, backfill: the job to run."""
    local: bool = False
    """A read with consistency=local."""
    next_ms: int | None = None
    """create: the first tick, as it was answered."""
    observed: Observation | None = None
    """Of reads that were answered; a job that was not found is an answer too, with no jobs in it."""
    error_status: int | None = None
    """The HTTP status of a refusal; 409 on create: the name is taken."""
    detail: str = ""
    original_job_id: str | None = None
    """repeat, misuse: the job that was made first under the key."""
    version: int | None = None
    """pause, resume, update: what the job's definition came to."""
    effective: bool | None = None
    """pause, resume, update, delete: whether nothing starts any more that an earlier definition made; cancel: whether
    the run has ended, its attempt killed."""
    token: int | None = None
    """complete, heartbeat: that the target was called with."""
    outcome: str | None = None
    """complete: what the target says of the attempt."""
    until_ms: int | None = None
    """heartbeat: until when it has to be heard again, as it was answered."""
    tries: int = 1
    """How often it was sent: to one node after another."""
    args: str | None = None
    """run_now, backfill: the args that take the place of the job's, as JSON."""
    overlap_policy: str | None = None
    """And its overlap policy."""
    backfill_range: BackfillRange | None = None
    """plan, backfill."""
    planned: BackfillPlanned | None = None
    redriven: int | None = None
    """redrive_dead: how many runs began anew, as it was answered."""

    @property
    def stale_s(self) -> float:
        """How old the answer may be: as old as it says, if that was allowed."""
        return self.observed.stale_s if self.local and self.observed is not None else 0.0


@dataclass(frozen=True, kw_only=True, slots=True)
class Defined:
    """A job was made (version 1) or given another definition, and stands at the first tick of that."""

    index: int
    job_id: str
    version: int
    first_ms: int | None
    misfire_grace_s: float


@dataclass(frozen=True, kw_only=True, slots=True)
class Fired:
    """An item of a Fire that was accepted: which ticks of a job got a run, and which were skipped."""

    index: int
    job_id: str
    runs_ms: Sequence[int]
    skips: Sequence[tuple[int, int, int, str]]
    """(from_ms, until_ms, count, reason)."""
    at_s: float | None = None
    """When the first replica applied it."""
    version: int = 1
    """Of the job's definition by which it was fired."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Claimed:
    """A run was handed to a session."""

    index: int
    at_s: float
    run_id: str
    job_id: str
    token: int
    attempt: int
    node: str
    session: int
    release_ms: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Started:
    """The start of an attempt was committed."""

    index: int
    run_id: str
    token: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Finished:
    """A report of an attempt's end, and what the state machine said to it."""

    index: int
    run_id: str
    token: int
    outcome: str
    code: str
    at_s: float | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class Withdrawn:
    """The holder of a claim gave it back unstarted, and what the state machine said to it."""

    index: int
    run_id: str
    token: int
    code: str


@dataclass(frozen=True, kw_only=True, slots=True)
class SessionOpened:
    index: int
    at_s: float
    node: str
    incarnation: int
    capacity: int | None = None
    """How many claims it will hold at once, due or ahead of their time."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SessionEnded:
    """`at_s`: when the first replica applied it, which is when another node may be given its claims."""

    index: int
    at_s: float
    node: str
    incarnation: int


@dataclass(frozen=True, kw_only=True, slots=True)
class QuotaSet:
    """From this index on, nodes may hold so many claims of a team's runs at once (None: any number)."""

    index: int
    team: str
    max_concurrent: int | None


OfRuns = Fired | Claimed | Started | Finished | Withdrawn | Detached | Completed | Pruned
Truth = Defined | OfRuns | SessionOpened | SessionEnded | BucketsAssigned | QuotaSet | PolicyTruth


@dataclass(frozen=True, kw_only=True, slots=True)
class TargetCall:
    """A target was called: written by the target, not by the node."""

    at_s: float
    node: str
    run_id: str
    job_id: str
    attempt: int
    token: int
    args: str | None = None
    """What it was handed, as JSON."""
    due_at: str | None = None
    """What it was told of the run's due time."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TargetCallEnd:
    """The call of a target ended. `how` is what the target answered: "succeeded", "failed", "timed_out" (it was given
    up in time); or "killed": the caller hung up before there was an answer. None of a node that died in between."""

    at_s: float
    node: str
    run_id: str
    token: int
    outcome: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Fault:
    """What was done to the cluster. `what` begins with the kind; `node`: to one node; `until_s`: if it lasts."""

    at_s: float
    description: str
    node: str | None = None
    until_s: float | None = None

    @property
    def kind(self) -> str:
        return self.description.partition(" ")[0]


@dataclass(frozen=True, kw_only=True, slots=True)
class Metadata:
    """Where a history comes from, for whoever reads its report."""

    harness: Literal["simulated", "live"]
    seed: int
    nodes: int
    commit: str
    """Of the build that was tried; empty if it is not known."""
    command: str
    """What runs the same again."""
    started_ms: int | None = None
    """Real time of the beginning; None where time is virtual."""
    real_s: float | None = None
    """How long it took."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FinalState:
    """One node's state at the end. `jobs`: those that are known to the history, deleted ones too."""

    node: str
    applied_index: int
    digest: str
    jobs: Mapping[str, Job]
    next_ms: Mapping[str, int | None]
    runs: Mapping[str, Run]
    pruned_ids: Sequence[str] = ()
    """Ids of the runs and deleted jobs among those that are in fact there no more: they are shown as they were last."""
    held: Mapping[str, int] = field(default_factory=dict)
    """Of each team with jobs: the claims that it is charged with."""
    backfills: Mapping[str, Backfill] = field(default_factory=dict)
    hostile_jobs: Sequence[str] = ()
    """Ids of the hostile team's jobs. They are left out of the other fields: their runs may wait for ever."""


@dataclass(frozen=True, kw_only=True, slots=True)
class History:
    """Everything about one run."""

    operations: Sequence[Operation]
    truth: Sequence[Truth]
    calls: Sequence[TargetCall]
    call_ends: Sequence[TargetCallEnd]
    faults: Sequence[Fault]
    states: Sequence[FinalState]
    healed_s: float
    """When everything was healed."""
    leader_agreed_s: float | None
    """When all nodes knew one leader after that; None if they never did."""
    end_s: float
    epoch_ms: int
    """Unix time of at_s = 0, on a right clock."""
    errors: Sequence[str] = field(default=())
    """Invariants that broke while it ran: errors that nobody caught, replicas that parted."""
    outages: Sequence[Outage] = field(default=())
    leaders: Sequence[LeaderObserved] = field(default=())
    """In order of time, each only when it differs from the one before."""
    samples: Sequence[Sample] = field(default=())
    notifications: Sequence[Notification] = field(default=())
    votes: Sequence[VoteSent] = field(default=())
    workers: Sequence[str] = field(default=())
    """Nodes that only run, and are no members."""
    tags: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """What each node has that others may not, for the `run_on` of jobs."""
    caught_up_s: float | None = None
    """When every node had applied what any node had applied at the healing; None if that never came."""
    recorded_targets: Sequence[str] = field(default=("http", "noop"))
    """The kinds of targets that write to the witness."""
    preemptive_pauses: bool = False
    """A pause may fall between a check and the step that follows it, as it may in real processes."""
    metadata: Metadata | None = None

    def wall_ms(self, at_s: float) -> int:
        """The right wall clock at a time of the experiment."""
        return self.epoch_ms + round(at_s * 1000)

    def is_preempted_start(self, node: str, at_s: float, release_ms: int) -> bool:
        """Whether a start of that node then may have been checked before a pause that had just ended (I9 excuses it):
        only if its time had come before the pause."""
        return self.preemptive_pauses and any(
            absence.node == node
            and absence.kind == "paused"
            and absence.from_s < at_s <= absence.until_s + RESUME_GRACE_S
            and release_ms <= self.wall_ms(absence.from_s + EARLY_S)
            for absence in self.outages
        )

    def went_down(self, node: str, from_s: float, until_s: float) -> bool:
        """Whether the node was killed or ended between then and then."""
        return any(
            absence.node == node and absence.kind == "down" and from_s <= absence.from_s <= until_s
            for absence in self.outages
        )

    def outage_end_s(self, node: str, at_s: float) -> float | None:
        """If what runs attempts on the node was not there then: until when; else None."""
        found = [
            absence.until_s
            for absence in self.outages
            if absence.node == node and absence.process != "log" and absence.from_s <= at_s < absence.until_s
        ]
        return max(found, default=None)


@dataclass(frozen=True, kw_only=True, slots=True)
class Violation:
    """A promise that was not kept: which one, and what was seen."""

    guarantee: str
    message: str
    decided: bool = True
    """False: the checker gave up; it is not known whether the promise was kept."""

    def __str__(self) -> str:
        return f"{self.guarantee}: {self.message}"
