"""The commands of the log, their replies and the events of applying them.

A command is one format-version byte followed by tagged msgpack. Each is idempotent or a compare-and-set; each carries
what its proposer decided (ids, times, jitter, the next instants), and `now_ms`, the proposer's wall clock, which is
believed as far as the cluster's allows (clock.py). A bad command is a value in the reply, never an exception.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from statemachine.model.limits import (
    ADDRESS_LENGTH_MAX,
    ARGS_BYTES_MAX,
    BACKFILL_SLICE_MAX,
    CALENDAR_NAME_LENGTH_MAX,
    DETAIL_LENGTH_MAX,
    DIGEST_BYTES_MAX,
    HEAL_KEY_BYTES_MAX,
    IDEMPOTENCY_KEY_LENGTH_MAX,
    INT_MAX,
    JOB_ID_LENGTH_MAX,
    KIND_SLOTS_MAX,
    LABEL_LENGTH_MAX,
    MOVES_MAX,
    NAME_LENGTH_MAX,
    NODE_LENGTH_MAX,
    NONCE_LENGTH_MAX,
    PRUNED_BACKFILLS_MAX,
    PRUNED_RUNS_MAX,
    REPAIR_ITEMS_MAX,
    RUN_ID_LENGTH_MAX,
    SECRET_NAME_LENGTH_MAX,
    SLOTS_MAX,
    TAGS_MAX,
    TEAM_LENGTH_MAX,
    TIME_MS_MAX,
    TOKEN_ID_LENGTH_MAX,
    WORD_LENGTH_MAX,
)
from statemachine.model.records import AttemptOutcome, Calendar, Job, OverlapPolicy, Secret, Team, Token
from statemachine.protocol.events import (
    BucketsMoved,
    DueChanged,
    JobDeleted,
    JobUpdated,
    RunClaimed,
    RunsChanged,
    RunsPruned,
    SessionEnded,
    SessionRenewed,
    StopRequested,
)

TimeMs = Annotated[int, Meta(ge=0, le=TIME_MS_MAX)]
Count = Annotated[int, Meta(ge=0, le=INT_MAX)]
Slots = Annotated[int, Meta(ge=0, le=SLOTS_MAX)]
JobId = Annotated[str, Meta(min_length=1, max_length=JOB_ID_LENGTH_MAX)]
RunId = Annotated[str, Meta(min_length=1, max_length=RUN_ID_LENGTH_MAX)]
NodeId = Annotated[str, Meta(min_length=1, max_length=NODE_LENGTH_MAX, pattern=r"\A[0-9A-Za-z._-]+\Z")]
Address = Annotated[str, Meta(max_length=ADDRESS_LENGTH_MAX)]
Tag = Annotated[str, Meta(max_length=LABEL_LENGTH_MAX)]
Word = Annotated[str, Meta(max_length=WORD_LENGTH_MAX)]
Reason = Annotated[str, Meta(max_length=DETAIL_LENGTH_MAX)]


class Command(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag=True, forbid_unknown_fields=True):
    """Base of the commands: `now_ms` is the proposer's wall clock.

    Unknown fields are refused, at every depth: an older replica must not apply half of what a newer one meant."""

    now_ms: TimeMs


class Reply(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag=True):
    """`code` is 'ok' or the name of a refusal (see REFUSALS); `detail` says it for a person."""

    code: str = "ok"
    detail: str | None = None


IdempotencyKey = Annotated[str, Meta(min_length=1, max_length=IDEMPOTENCY_KEY_LENGTH_MAX)]
Digest = Annotated[bytes, Meta(max_length=DIGEST_BYTES_MAX)]


class FireSkip(msgspec.Struct, frozen=True, kw_only=True, array_like=True, forbid_unknown_fields=True):
    """A range of ticks that are not run: one record, one decision. `reason` is a SkipReason, maybe with ': detail'."""

    from_ms: int
    until_ms: int
    count: int
    reason: str
    recorded: int = 0
    """How many of the `count` ticks already have a record from an earlier definition. Only the proposer can tell: the
    state machine does not evaluate schedules, and other records in the range may belong to another schedule."""
    offset_ms: int = 0
    """Distance from `from_ms` to the first tick without a record. The range is stored under that tick."""


class PutJob(Command, frozen=True, kw_only=True, tag="put_job"):
    """Create (expected_version 0) or replace (expected_version = the current one) a job.

    `job.version` must be expected_version + 1. An idempotency key (scoped to the team) with the same body digest
    answers the first job again (`existing`); with another digest it is refused (`idempotency_conflict`)."""

    job: Job
    expected_version: Count = 0
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""
    skip: FireSkip | None = None
    """Of an update: the ticks of the definition before that are due and were not fired. An update that passes over
    one without a word is refused (`not_due`): it would never have a record."""


class DeleteJob(Command, frozen=True, kw_only=True, tag="delete_job"):
    """Delete a job (a tombstone stays, for its history). Its runs that nobody holds end skipped(superseded) when they
    would be handed out; sessions that hold unstarted ones are told by JobDeleted and answer Withdraw. expected_version
    None = any."""

    job_id: JobId
    expected_version: Count | None = None


class PauseJob(Command, frozen=True, kw_only=True, tag="pause_job"):
    """Stop a job's schedule: the next version of its definition stands at no tick. Runs of ticks that were not
    attempted end skipped(paused), as `DeleteJob` tells; what was asked for by hand goes on. A paused job stays as it
    is. expected_version None = any."""

    job_id: JobId
    reason: Reason | None = None
    expected_version: Count | None = None
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""


class ResumeJob(Command, frozen=True, kw_only=True, tag="resume_job"):
    """Let a paused job stand at a tick again, under the next version of its definition. The ticks from the one that it
    stood at (`first_due_ms` of the paused job) to the new one are one recorded `skip`, or there are none: else
    `malformed`. A job that is not paused stays as it is."""

    job_id: JobId
    expected_version: Count
    first_due_ms: TimeMs | None
    skip: FireSkip | None = None
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""


class ReleaseQuarantine(Command, frozen=True, kw_only=True, tag="release_quarantine"):
    """Return a quarantined job to service. Any other job is left unchanged."""

    job_id: JobId


BackfillId = Annotated[str, Meta(min_length=1, max_length=NONCE_LENGTH_MAX)]


class StartBackfill(Command, frozen=True, kw_only=True, tag="start_backfill"):
    """Run a job for each of its ticks from `from_ms` to before `to_ms`, which is past. The id is made of letters,
    digits, '_' and '-'; with an idempotency key, as of RunNow."""

    backfill_id: BackfillId
    job_id: JobId
    from_ms: TimeMs
    to_ms: TimeMs
    args: Annotated[bytes, Meta(max_length=ARGS_BYTES_MAX)] | None = None
    overlap_policy: OverlapPolicy | None = None
    """Of its runs. None: `allow` if that is the job's, else `queue_all`."""
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""


class StepBackfill(Command, frozen=True, kw_only=True, tag="step_backfill"):
    """Make the next runs of a backfill: a compare-and-set on where it stands, by the owner of the job's bucket.
    `due_ms` are the ticks from there on, in order, and `next_ms` is where to go on (None: there are no more)."""

    node: NodeId
    epoch: Count
    backfill_id: BackfillId
    job_version: Count
    expected_ms: TimeMs | None
    due_ms: Annotated[tuple[TimeMs, ...], Meta(max_length=BACKFILL_SLICE_MAX)] = ()
    next_ms: TimeMs | None = None


class CancelBackfill(Command, frozen=True, kw_only=True, tag="cancel_backfill"):
    """Make no further runs of a backfill, and end those that are not over."""

    backfill_id: BackfillId
    reason: Reason | None = None


class BackfillReply(Reply, frozen=True, kw_only=True, tag="backfill"):
    """code: ok | existing | idempotency_conflict | unknown_job | unknown_backfill | backfills_limit | not_due |
    stale_epoch | stale_version | backlog | illegal_state | clock_off."""

    backfill_id: str | None = None


class PutCalendar(Command, frozen=True, kw_only=True, tag="put_calendar"):
    """Set the days of a calendar. `expected_version` None: whatever it was; 0: there is none yet; else a
    compare-and-set. The machine itself counts the version on and stamps it."""

    calendar: Calendar
    expected_version: Count | None = None


class DeleteCalendar(Command, frozen=True, kw_only=True, tag="delete_calendar"):
    """Take a calendar away. Refused (`calendar_in_use`) while a job names it."""

    name: Annotated[str, Meta(min_length=1, max_length=CALENDAR_NAME_LENGTH_MAX)]
    expected_version: Count | None = None


class CalendarReply(Reply, frozen=True, kw_only=True, tag="calendar"):
    """code: ok | version_conflict | unknown_calendar | calendar_in_use (detail: the id of a job) | calendars_limit."""

    version: int | None = None


class RunNow(Command, frozen=True, kw_only=True, tag="run_now"):
    """Make a manual run, due now. Repeating (job, now_ms, nonce) answers the same run. `nonce` is made of letters,
    digits, '_' and '-'. Overlap is judged at once, by `overlap_policy` if that is set: the run may be made as
    skipped(overlap). An idempotency key
    (scoped to the job's team) with the same body digest answers the first run again (`existing`); with another digest
    it is refused (`idempotency_conflict`)."""

    job_id: JobId
    nonce: str
    args: Annotated[bytes, Meta(max_length=ARGS_BYTES_MAX)] | None = None
    idempotency_key: Annotated[str, Meta(min_length=1, max_length=IDEMPOTENCY_KEY_LENGTH_MAX)] | None = None
    body_digest: Annotated[bytes, Meta(max_length=DIGEST_BYTES_MAX)] = b""
    overlap_policy: OverlapPolicy | None = None


class Release(Command, frozen=True, kw_only=True, tag="release"):
    """A scheduled run's time has come (overlap is judged now), or a retry fell due. Refused unless `token` is the
    run's; `clock_off` if its time is too far ahead of the cluster's clock."""

    run_id: RunId
    token: Count


class Deadline(Command, frozen=True, kw_only=True, tag="deadline"):
    """A run's deadline has passed: it is skipped(deadline) if it has not begun, else it ends dead. `no_deadline` if it
    has another or none, `clock_off` if it is still to come by the cluster's clock."""

    run_id: RunId
    at_ms: TimeMs


class Redrive(Command, frozen=True, kw_only=True, tag="redrive"):
    """Try a dead run anew, by the job's current definition and with its number of attempts; they are counted on, and
    the token rises. Refused: `unknown_job` (it was deleted), `illegal_state` (not dead), `backlog` (too many of the
    job's runs are held back already)."""

    run_id: RunId


class CancelRun(Command, frozen=True, kw_only=True, tag="cancel_run"):
    """End a run for good, in whatever state it is: at once if nobody holds it; else its holder is told, and whatever
    it reports ends the run `cancelled`. Refused (`illegal_state`) if it has ended otherwise."""

    run_id: RunId
    reason: Reason | None = None


class Detach(Command, frozen=True, kw_only=True, tag="detach"):
    """The target took the attempt over and will complete it (HTTP 202): the holder lets go of it. `left_ms` is left of
    the attempt's timeout, `heartbeat_ms` how long it may go unheard, `backoff_ms` the wait before the next attempt,
    should it go unheard for longer."""

    run_id: RunId
    token: Count
    started_ms: TimeMs
    left_ms: TimeMs
    heartbeat_ms: TimeMs
    backoff_ms: TimeMs
    log_bytes: Count | None = None


class Heartbeat(Command, frozen=True, kw_only=True, tag="heartbeat"):
    """The target is still at it: extends the lease of a detached attempt, at most to the end of its timeout."""

    run_id: RunId
    token: Count
    progress: str | None = None


class Complete(Command, frozen=True, kw_only=True, tag="complete"):
    """The target's own report of the end (succeeded or failed), by any node; it may overtake the holder's Detach. A
    repeat with the same token and outcome is answered ok. `retry_at_ms` as in Finish. `log_bytes`: the target's output,
    which `log_node` keeps in the place of what it answered at first."""

    run_id: RunId
    token: Count
    outcome: AttemptOutcome
    detail: str | None = None
    retry_at_ms: TimeMs | None = None
    log_node: NodeId | None = None
    log_bytes: Count | None = None


class Audited(Command, frozen=True, kw_only=True, tag="audited"):
    """A command that somebody asked for: it is applied, and its outcome recorded, or neither. The reply is its own.

    `command` is encoded as it would be alone. One that is itself Audited is refused as malformed."""

    caller_id: Word
    caller: Annotated[str, Meta(max_length=NAME_LENGTH_MAX)]
    address: Word
    command: bytes
    caller_team: Word | None = None


class NoteAction(Command, frozen=True, kw_only=True, tag="note_action"):
    """Changes nothing: in an Audited it records what is done beside the log."""

    verb: Word
    about: Word = ""


class PutSecret(Command, frozen=True, kw_only=True, tag="put_secret"):
    """Set a secret. Always a compare-and-set, from `expected_version` (0: there is none yet) to the next one: that is
    the version that the value was sealed for. The machine itself stamps the times."""

    secret: Secret
    expected_version: Count


class DeleteSecret(Command, frozen=True, kw_only=True, tag="delete_secret"):
    """Take a secret away. `expected_version` None: whatever it was."""

    team: Annotated[str, Meta(min_length=1, max_length=TEAM_LENGTH_MAX)]
    name: Annotated[str, Meta(min_length=1, max_length=SECRET_NAME_LENGTH_MAX)]
    expected_version: Count | None = None


class SecretReply(Reply, frozen=True, kw_only=True, tag="secret"):
    """code: ok | version_conflict | unknown_secret | secrets_limit (detail: how many there may be, and of whom)."""

    version: int | None = None


class PutTeam(Command, frozen=True, kw_only=True, tag="put_team"):
    """Set what a team may use. `expected_version` None: whatever it was; 0: it has no settings yet; else a
    compare-and-set. The machine itself counts the version on and stamps it."""

    team: Team
    expected_version: Count | None = None


class DeleteTeam(Command, frozen=True, kw_only=True, tag="delete_team"):
    """Take a team's settings away: it has the defaults again. Its jobs stay."""

    team: Annotated[str, Meta(min_length=1, max_length=TEAM_LENGTH_MAX)]
    expected_version: Count | None = None


class CreateToken(Command, frozen=True, kw_only=True, tag="create_token"):
    """Let somebody in. The proposer made the secret and hands over its digest; the machine itself stamps the time."""

    token: Token


class RevokeToken(Command, frozen=True, kw_only=True, tag="revoke_token"):
    """Let them in no more. `team`: only if the token is that team's (any other is `unknown_token`)."""

    token_id: Annotated[str, Meta(min_length=1, max_length=TOKEN_ID_LENGTH_MAX)]
    team: str | None = None


class TokenReply(Reply, frozen=True, kw_only=True, tag="token"):
    """code: ok | unknown_token | token_name_taken | tokens_limit."""


HEALTHY = "healthy"

RepairTable = Literal[
    "timers",
    "deadlines",
    "stops",
    "claims",
    "parked",
    "active_by_job",
    "backfill_runs",
    "ended_sessions",
    "due",
    "jobs",
    "runs",
]
"""The tables that are gone through."""


class RepairItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True, forbid_unknown_fields=True):
    """A row, of whatever should have been moved on from there long ago."""

    place: RepairTable
    key: Annotated[bytes, Meta(min_length=1, max_length=HEAL_KEY_BYTES_MAX)]


class Repair(Command, frozen=True, kw_only=True, tag="heal"):
    """Heal what rests at these places; each is judged again. Verdict an item in RepairReply.codes."""

    items: Annotated[tuple[RepairItem, ...], Meta(max_length=REPAIR_ITEMS_MAX)]


class RepairReply(Reply, frozen=True, kw_only=True, tag="heal"):
    """codes: one an item: a Fault that was healed (resting.py), or `healthy`: nothing was changed."""

    codes: tuple[str, ...] = ()


class ReportNotification(Command, frozen=True, kw_only=True, tag="report_notification"):
    """A try to deliver the notification at this place of the outbox has ended. error None: the receiver took it, and
    it leaves. Else it is tried again after a while, or leaves undelivered after the last try. A repeat finds it gone
    from there (`unknown_notification`)."""

    at_ms: TimeMs
    number: Count
    error: Reason | None = None


class PruneItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True, forbid_unknown_fields=True):
    """What of a job, as it is in this version (of a deleted one: was last), may be forgotten."""

    job_id: JobId
    version: Count
    run_ids: Annotated[tuple[RunId, ...], Meta(max_length=PRUNED_RUNS_MAX)] = ()
    versions: bool = False
    """Its earlier definitions of which no run is left."""
    job: bool = False
    """All that is left of it: it was deleted, and has neither runs nor backfills any more."""
    backfills: Annotated[tuple[BackfillId, ...], Meta(max_length=PRUNED_BACKFILLS_MAX)] = ()
    """Backfills that are over."""


class PruneRuns(Command, frozen=True, kw_only=True, tag="prune_runs"):
    """Forget runs that are over, PRUNED_RUNS_MAX in all. What must stay, does."""

    items: Annotated[tuple[PruneItem, ...], Meta(max_length=PRUNED_RUNS_MAX)]


FIRE_ITEMS_MAX = 512
FIRE_RUNS_MAX = 64
"""Runs that one item of a Fire may create."""
REAP_SLICE_MAX = 1000
"""Claims that one ExpireSession gives back; the reply says whether more remain."""


class FireRun(msgspec.Struct, frozen=True, kw_only=True, array_like=True, forbid_unknown_fields=True):
    due_ms: int
    release_ms: int
    catch_up: bool = False
    """A missed tick that is to be made good in order (overlap.py)."""


class FireItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True, forbid_unknown_fields=True):
    """One job's step: from the tick it stands at to the next, with everything in between accounted for.

    Runs and skips, in order of time, do not overlap; the first of them is at `expected_ms`, the last before `next_ms`
    (None: no tick is to come). An item that accounts for nothing is `malformed`."""

    job_id: str
    expected_ms: int
    version: int
    epoch: int
    runs: tuple[FireRun, ...] = ()
    skips: tuple[FireSkip, ...] = ()
    next_ms: int | None


class Fire(Command, frozen=True, kw_only=True, tag="fire"):
    """Create runs and move next_run_at past them, in one step. Verdict an item in FireReply.codes."""

    node: str
    items: Annotated[tuple[FireItem, ...], Meta(max_length=FIRE_ITEMS_MAX)]


class Start(Command, frozen=True, kw_only=True, tag="start"):
    """Report that an attempt has started or, with `intent`, ask for permission to start it.

    An intent leaves the run `claimed`. It is refused if the job has changed (`stale_version`), the run is being stopped
    (`illegal_state`) or the holder's session has ended (`unknown_session`); the holder then withdraws the claim."""

    run_id: RunId
    token: Count
    started_ms: TimeMs
    intent: bool = False


class Finish(Command, frozen=True, kw_only=True, tag="finish"):
    """An attempt's end. `retry_at_ms` is the proposer's choice of when to try again, used if attempts are left; as a
    delay from `now_ms` if that clock is off."""

    run_id: RunId
    token: Count
    outcome: AttemptOutcome
    status: Annotated[int, Meta(ge=-INT_MAX, le=INT_MAX)] | None = None
    detail: str | None = None
    started_ms: TimeMs
    finished_ms: TimeMs
    retry_at_ms: TimeMs | None = None
    log_bytes: Count | None = None


class Withdraw(Command, frozen=True, kw_only=True, tag="withdraw"):
    """The holder gives an unstarted claim back. reason None: to the queue (draining; no attempt is used); else the run
    ends skipped with that reason."""

    run_id: RunId
    token: Count
    reason: Reason | None = None


Down = Annotated[tuple[Word, ...], Meta(max_length=KIND_SLOTS_MAX)]
"""Kinds of targets that the node cannot run at present, whatever it has slots for."""


class OpenSession(Command, frozen=True, kw_only=True, tag="open_session"):
    """Open a node's session. Refused unless `incarnation` is newer than the node's last; ends an older one at once."""

    node: NodeId
    incarnation: Count
    http: Address
    raft: Address
    slots: Slots
    ahead: Slots
    version: Word
    tzdata: Word
    takes_buckets: bool = True
    """Whether the node fires ticks: a worker-only node runs what others fired."""
    kind_slots: Annotated[dict[Word, Slots], Meta(max_length=KIND_SLOTS_MAX)] = msgspec.field(default_factory=dict)
    tags: Annotated[dict[Tag, Tag], Meta(max_length=TAGS_MAX)] = msgspec.field(default_factory=dict)
    down: Down = ()
    requires_tokens: bool = False
    """Turn authentication on for the whole cluster."""


class RenewSession(Command, frozen=True, kw_only=True, tag="renew_session"):
    """Renew a session (now_ms is the node's wall clock); renewals count up. `draining` asks for no further claims."""

    node: NodeId
    incarnation: Count
    renewal: Count
    draining: bool = False
    applied_index: Count = 0
    """Where the node's own state stood when it sent this: shown to people, decides nothing."""
    running: Count = 0
    """Attempts under way on the node then: likewise."""
    commands_failed: Count = 0
    """The node's `Counters.commands_failed` at `applied_index`. Other nodes compare it with their own."""
    down: Down = ()


class SuspectSession(Command, frozen=True, kw_only=True, tag="suspect_session"):
    """The leader has seen no renewal newer than `renewal` for a while: the session gets no further claims until its
    next one. Refused if a newer renewal was applied."""

    node: NodeId
    incarnation: Count
    renewal: Count


class ExpireSession(Command, frozen=True, kw_only=True, tag="expire_session"):
    """End a session: the leader saw no renewal newer than `renewal` for a TTL, or the node itself leaves (its own last
    renewal). Refused if a newer renewal was applied. Gives back up to REAP_SLICE_MAX claims; repeat while the reply
    says `remaining`."""

    node: NodeId
    incarnation: Count
    renewal: Count


class BucketMove(msgspec.Struct, frozen=True, kw_only=True, array_like=True, forbid_unknown_fields=True):
    bucket: int
    expected_epoch: int
    node: str | None


class AssignBuckets(Command, frozen=True, kw_only=True, tag="assign_buckets"):
    """Move buckets; each move is a compare-and-set on the bucket's epoch, which it raises by one. Verdict a move in
    AssignReply.codes: ok | stale_epoch | unknown_session (the node has no live one) | draining | takes_no_buckets |
    malformed."""

    moves: Annotated[tuple[BucketMove, ...], Meta(max_length=MOVES_MAX)]


AnyCommand = (
    PutJob
    | DeleteJob
    | PauseJob
    | ResumeJob
    | ReleaseQuarantine
    | PutCalendar
    | DeleteCalendar
    | StartBackfill
    | StepBackfill
    | CancelBackfill
    | RunNow
    | Fire
    | Release
    | Start
    | Finish
    | Withdraw
    | Detach
    | Heartbeat
    | Complete
    | CancelRun
    | Deadline
    | Redrive
    | OpenSession
    | RenewSession
    | SuspectSession
    | ExpireSession
    | AssignBuckets
    | PutTeam
    | DeleteTeam
    | ReportNotification
    | PruneRuns
    | Repair
    | CreateToken
    | RevokeToken
    | PutSecret
    | DeleteSecret
    | Audited
    | NoteAction
)


class PlainReply(Reply, frozen=True, kw_only=True, tag="plain"):
    """Nothing to add to the code."""


class JobReply(Reply, frozen=True, kw_only=True, tag="job"):
    """code: ok | existing | idempotency_conflict | name_taken | version_conflict | unknown_job | jobs_limit |
    clock_off."""

    job_id: str | None = None
    version: int | None = None
    next_ms: int | None = None


class TeamReply(Reply, frozen=True, kw_only=True, tag="team"):
    """code: ok | version_conflict | unknown_team | teams_limit; `version` is the one that the team has now."""

    version: int | None = None


class RunReply(Reply, frozen=True, kw_only=True, tag="run"):
    """code: ok | existing | idempotency_conflict | clock_off."""

    run_id: str | None = None


class LeaseReply(Reply, frozen=True, kw_only=True, tag="lease"):
    """Until when the target may go unheard (None: the node that called it has not let go of the run yet)."""

    until_ms: int | None = None


class FireReply(Reply, frozen=True, kw_only=True, tag="fire"):
    """codes: one an item: ok | not_due (compare-and-set failed) | stale_epoch | stale_version | clock_off |
    backlog (so many runs that catch up are enough) | malformed."""

    codes: tuple[str, ...] = ()


class SessionReply(Reply, frozen=True, kw_only=True, tag="session"):
    remaining: bool = False


class AssignReply(Reply, frozen=True, kw_only=True, tag="assign"):
    codes: tuple[str, ...] = ()


AnyReply = (
    PlainReply
    | JobReply
    | TeamReply
    | RunReply
    | LeaseReply
    | BackfillReply
    | CalendarReply
    | FireReply
    | SessionReply
    | AssignReply
    | RepairReply
    | TokenReply
    | SecretReply
)

REFUSALS = {
    "malformed": "the command's bytes do not decode, or break a named limit",
    "unknown_job": "no such job, or it is deleted",
    "internal_error": "the command raised an unexpected exception and was rolled back",
    "quarantined": "the job is quarantined",
    "unknown_run": "no such run",
    "unknown_notification": "nothing is owed at this place: its delivery was reported before",
    "unknown_session": "no such session, or it has ended",
    "draining": "the node's session is leaving",
    "takes_no_buckets": "the node runs what others fired, and fires nothing itself",
    "unknown_team": "the team has no settings of its own",
    "jobs_limit": "the team has as many jobs as it may have",
    "teams_limit": "there are as many teams with settings as there may be",
    "name_taken": "another job of the team has this name",
    "unknown_backfill": "no such backfill",
    "backfills_limit": "there are as many backfills running as there may be",
    "backlog": "so many runs that are not over are enough",
    "unknown_calendar": "no such calendar",
    "calendar_in_use": "a job names the calendar",
    "calendars_limit": "there are as many calendars as there may be",
    "token_required": "the cluster requires tokens and the caller presented none",
    "target_not_granted": "the team may not use this target type",
    "unknown_token": "no such token, or it is revoked",
    "token_name_taken": "another token has this name",
    "tokens_limit": "there are as many tokens as there may be",
    "unknown_secret": "the team has no secret of this name",
    "secrets_limit": "there are as many secrets as there may be",
    "idempotency_conflict": "the idempotency key was used with another body",
    "version_conflict": "the version is not the expected one",
    "not_due": "the job's next tick is not the expected one",
    "stale_epoch": "the bucket has been assigned anew",
    "stale_version": "the job was changed",
    "clock_off": "the proposer's wall clock is too far from the cluster's",
    "stale_incarnation": "a newer incarnation of the proposer or session exists",
    "stale_proposal": "the proposer has acknowledged this result before; it is no longer kept",
    "renewed": "a newer renewal was applied",
    "no_deadline": "the run has another deadline, or none",
    "fenced": "the fencing token is not the run's current one",
    "leased": "the lease of the run's target has not lapsed",
    "illegal_state": "the run's state does not allow this move",
}


AnyEvent = (
    RunClaimed
    | StopRequested
    | JobDeleted
    | JobUpdated
    | SessionEnded
    | SessionRenewed
    | BucketsMoved
    | DueChanged
    | RunsPruned
    | RunsChanged
)
