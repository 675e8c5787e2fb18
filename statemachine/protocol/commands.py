"""The commands of the Raft log and their replies.

Every command is idempotent or a compare-and-set. It carries everything non-deterministic that its proposer decided:
ids, times, jitter and next ticks. An invalid command gets an error code in its reply and never raises.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from statemachine.model.cluster_version import OMIT_DEFAULT, since
from statemachine.model.groups import GroupSpec
from statemachine.model.history_files import HistoryFile
from statemachine.model.job_spec import OverlapPolicy
from statemachine.model.limits import (
    ADDRESS_LENGTH_MAX,
    APPLICATION_SCHEDULES_MAX,
    APPLICATION_TASKS_MAX,
    ARCHIVED_RUNS_MAX,
    ARGS_BYTES_MAX,
    BACKFILL_SLICE_MAX,
    CALENDAR_NAME_LENGTH_MAX,
    DECLARED_TASKS_MAX,
    DETAIL_LENGTH_MAX,
    DIGEST_BYTES_MAX,
    DISMISS_GROUPS_MAX,
    GROUP_NAME_LENGTH_MAX,
    HISTORY_FILES_REMOVED_MAX,
    HOLDER_LENGTH_MAX,
    IDEMPOTENCY_KEY_LENGTH_MAX,
    INT_MAX,
    JOB_ID_LENGTH_MAX,
    KIND_SLOTS_MAX,
    LABEL_LENGTH_MAX,
    MOVES_MAX,
    NAME_LENGTH_MAX,
    NODE_LENGTH_MAX,
    NONCE_LENGTH_MAX,
    POLL_HEARTBEATS_MAX,
    POLL_QUEUES_MAX,
    POLL_RUNS_MAX,
    PRUNED_BACKFILLS_MAX,
    PRUNED_RUNS_MAX,
    REDATED_RUNS_MAX,
    REENCRYPTED_SECRETS_MAX,
    REPAIR_ITEMS_MAX,
    REPAIR_KEY_BYTES_MAX,
    RESCHEDULE_ITEMS_MAX,
    RUN_ID_LENGTH_MAX,
    SEALED_KEY_BYTES_MAX,
    SEALED_ROWS_MAX,
    SECRET_NAME_LENGTH_MAX,
    SLOTS_MAX,
    STUBS_DELETED_MAX,
    TAGS_MAX,
    TASK_RESULT_BYTES_MAX,
    TEAM_LENGTH_MAX,
    TIME_MS_MAX,
    TIMEOUT_SCALE_MAX,
    TOKEN_ID_LENGTH_MAX,
    WALKED_JOBS_MAX,
    WORD_LENGTH_MAX,
    WORKER_ID_LENGTH_MAX,
    WORKER_RENEWALS_MAX,
)
from statemachine.model.records import (
    Answer,
    AttemptLease,
    AttemptOutcome,
    Calendar,
    Cause,
    DeadRun,
    DigestReport,
    Job,
    KeyReport,
    Run,
    SealedTable,
    SealingPass,
    Secret,
    Stamp,
    Team,
    TeamName,
    TickCheck,
    Token,
)
from statemachine.model.tasks import ApplicationName, TaskName, WorkerName
from statemachine.model.timekeeping import ClockJump, StepMs
from statemachine.protocol.events import (
    BucketsMoved,
    ClockSet,
    ClusterPaused,
    DueChanged,
    JobDeleted,
    JobUpdated,
    PollLogged,
    RunClaimed,
    RunsChanged,
    RunsPruned,
    SessionEnded,
    SessionRenewed,
    StopRequested,
    TasksReady,
    WithdrawRequested,
)

CREATED_JOBS_MAX = 256
"""Jobs per CreateJobs: about 10 ms."""
CHANGED_JOBS_MAX = 128
"""Jobs per ChangeJobs: about 10 ms."""
GROUP_KEY_BYTES_MAX = 160
FIRE_ITEMS_MAX = 512
FIRE_RUNS_MAX = 64
"""Runs that one item of a Fire may create."""
REAP_SLICE_MAX = 1000
"""Claims revoked per ExpireSession. The reply says whether more remain."""

TimeMs = Annotated[int, Meta(ge=0, le=TIME_MS_MAX)]
Count = Annotated[int, Meta(ge=0, le=INT_MAX)]
Slots = Annotated[int, Meta(ge=0, le=SLOTS_MAX)]
JobId = Annotated[str, Meta(min_length=1, max_length=JOB_ID_LENGTH_MAX)]
RunId = Annotated[str, Meta(min_length=1, max_length=RUN_ID_LENGTH_MAX)]
BackfillId = Annotated[str, Meta(min_length=1, max_length=NONCE_LENGTH_MAX)]
NodeId = Annotated[str, Meta(min_length=1, max_length=NODE_LENGTH_MAX, pattern=r"\A[0-9A-Za-z._-]+\Z")]
SessionNode = Annotated[
    str,
    Meta(
        max_length=WORKER_ID_LENGTH_MAX,
        pattern=rf"\A[0-9A-Za-z._-]{{1,{NODE_LENGTH_MAX}}}(/[0-9A-Za-z._-]{{1,{NODE_LENGTH_MAX}}})?\Z",
    ),
]
"""A NodeId, or the TEAM/NAME of a team's worker."""
GroupName = Annotated[str, Meta(max_length=GROUP_NAME_LENGTH_MAX)]
TokenId = Annotated[str, Meta(min_length=1, max_length=TOKEN_ID_LENGTH_MAX)]
Address = Annotated[str, Meta(max_length=ADDRESS_LENGTH_MAX)]
Tag = Annotated[str, Meta(max_length=LABEL_LENGTH_MAX)]
Word = Annotated[str, Meta(max_length=WORD_LENGTH_MAX)]
Reason = Annotated[str, Meta(max_length=DETAIL_LENGTH_MAX)]
IdempotencyKey = Annotated[str, Meta(min_length=1, max_length=IDEMPOTENCY_KEY_LENGTH_MAX)]
Digest = Annotated[bytes, Meta(max_length=DIGEST_BYTES_MAX)]
Down = Annotated[tuple[Word, ...], Meta(max_length=KIND_SLOTS_MAX)]
"""Target kinds that the node currently cannot run, regardless of its slots."""


class Command(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag=True):
    """Base class of commands. `now_ms` is the proposer's wall clock, trusted within limits (model/clock.py)."""

    now_ms: TimeMs


class Reply(msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag=True):
    """Base class of replies. `code` is "ok" or a key of ERROR_CODES; `detail` is a human-readable message."""

    code: str = "ok"
    detail: str | None = None


class PlainReply(Reply, frozen=True, kw_only=True, tag="plain"):
    """A reply with only a code and a detail."""


# Firing ticks


class FireRun(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A tick to create a run for. `release_ms` is its due time plus jitter."""

    due_ms: int
    release_ms: int
    catch_up: bool = False
    """True for a missed tick that must run in order (runs/overlap/admission.py)."""


class FireSkip(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A range of skipped ticks, stored as one record. `reason` is a SkipReason, optionally followed by ": detail"."""

    from_ms: int
    until_ms: int
    count: int
    reason: str
    recorded: int = 0
    """The number of these ticks that already have a record from an earlier job version. The proposer computes it: the
    state machine does not evaluate schedules, and other records in the range may belong to another schedule."""
    offset_ms: int = 0
    """Milliseconds from `from_ms` to the first tick that has no record yet. That tick determines the range's run id."""
    recorded_ms: tuple[int, ...] = ()
    """The first of the recorded ticks. Any that was withdrawn gets the reason of this range."""


class FireItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """One job's advance from the tick `expected_ms` to `next_ms` (None: no further ticks).

    The runs and skips must not overlap, must start at `expected_ms` and must end before `next_ms`. An item with neither
    is `malformed`.
    """

    job_id: str
    expected_ms: int
    version: int
    epoch: int
    runs: tuple[FireRun, ...] = ()
    skips: tuple[FireSkip, ...] = ()
    next_ms: int | None


class Fire(Command, frozen=True, kw_only=True, tag="fire"):
    """Create runs for due ticks and advance their jobs' schedules, atomically."""

    node: str
    items: Annotated[tuple[FireItem, ...], Meta(max_length=FIRE_ITEMS_MAX)]


class FireReply(Reply, frozen=True, kw_only=True, tag="fire"):
    """One code per item: ok | not_due (compare-and-set failed) | stale_epoch | stale_version | clock_off | backlog (too
    many catch-up runs) | malformed.
    """

    codes: tuple[str, ...] = ()


class JobTimes(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The instants of a job's `run_at`, `starts_at` and `ends_at`."""

    run_at_ms: TimeMs | None
    starts_at_ms: TimeMs | None
    ends_at_ms: TimeMs | None


class RescheduleItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The result of comparing one job's stored next tick with its schedule."""

    job_id: JobId
    version: Count
    action: Literal["keep", "report", "move", "rewind"]
    """keep: the next tick is right. report: it is wrong, so make the job late. move: replace it. rewind: replace it in
    a new job version, which may fire earlier ticks again."""
    stored_ms: TimeMs | None = None
    next_ms: TimeMs | None = None
    run_ids: Annotated[tuple[RunId, ...], Meta(max_length=REDATED_RUNS_MAX)] = ()
    """Runs and skips that were written at a time that has not come yet (runs/misdated.py)."""
    skip: FireSkip | None = None
    """The ticks of those skips that stay skipped."""
    times: JobTimes | None = None
    """New instants for the local times of the job, in a rewind."""
    detail: Reason | None = None
    """The text of a report."""
    default_grace_s: Annotated[Annotated[float, Meta(ge=0, le=86_400)] | None, since(8)] = None
    """The long default grace of a job that was saved without it. The job keeps its version."""


class Reschedule(Command, frozen=True, kw_only=True, tag="reschedule"):
    """Correct or report next ticks. Each correction is a compare-and-set on the job's version and next tick."""

    items: Annotated[tuple[RescheduleItem, ...], Meta(max_length=RESCHEDULE_ITEMS_MAX)] = ()
    checked: TickCheck | None = None
    """Set once all jobs have been checked."""


class RescheduleReply(Reply, frozen=True, kw_only=True, tag="reschedule"):
    """One code per item: ok | not_due (compare-and-set failed) | unknown_job | quarantined | name_taken | malformed."""

    codes: tuple[str, ...] = ()


# Jobs


class PutJob(Command, frozen=True, kw_only=True, tag="put_job"):
    """Create a job (`expected_version` 0) or replace it. `job.version` must be `expected_version` + 1.

    Reusing an idempotency key within the team returns the first job (`existing`) if the body digest matches, and
    `idempotency_conflict` otherwise. An update whose cursor would pass an unfired tick gets `not_due`.
    """

    job: Job
    expected_version: Count = 0
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""
    runs_used: Annotated[Count, OMIT_DEFAULT] = 0
    """The part of `max_runs` that a new job has already used elsewhere. An update ignores it."""
    unless_started: Annotated[bool, OMIT_DEFAULT] = False
    """Reject an update with `already_started` if the one-off job's run is claimed, is running or has succeeded."""
    previous_success_ms: Annotated[TimeMs | None, OMIT_DEFAULT] = None
    """The time up to which a new incremental job has done its work elsewhere. An update ignores it."""
    is_put: Annotated[bool, OMIT_DEFAULT] = False
    """True for the create of a PUT, whose node replaces the job instead if the name is taken."""
    second_due_ms: Annotated[TimeMs | None, since(8)] = None
    """The tick after `job.first_due_ms`. It only chooses the job's shelf (store/shelves.py)."""


class CreateJobs(Command, frozen=True, kw_only=True, tag="create_jobs"):
    """Create several jobs. Each gets the reply and the audit entry that it would get alone."""

    creates: Annotated[tuple[PutJob, ...], Meta(min_length=1, max_length=CREATED_JOBS_MAX)]


class DeleteJob(Command, frozen=True, kw_only=True, tag="delete_job"):
    """Delete a job, leaving a tombstone for its history. `expected_version` None matches any version.

    Its unclaimed runs are skipped as `superseded`. Nodes receive JobDeleted and withdraw unstarted claims.
    """

    job_id: JobId
    expected_version: Count | None = None


class PauseJob(Command, frozen=True, kw_only=True, tag="pause_job"):
    """Pause a job by creating a version without a next tick. `expected_version` None matches any version.

    Future ticks are skipped as `paused`, and due ones wait for the resume. Other runs continue. Idempotent.
    """

    job_id: JobId
    reason: Reason | None = None
    expected_version: Count | None = None
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""
    until_ms: Annotated[TimeMs | None, OMIT_DEFAULT] = None
    """The time at which the leader resumes the job. It replaces that of a job that is already paused."""


class ResumeJob(Command, frozen=True, kw_only=True, tag="resume_job"):
    """Resume a paused job at `first_due_ms`, under a new version. A job that is not paused is left unchanged.

    `skip` must cover any ticks between the paused job's position and `first_due_ms`, or the command is `malformed`.
    """

    job_id: JobId
    expected_version: Count
    first_due_ms: TimeMs | None
    skip: FireSkip | None = None
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""


@since(8)
class ChangeJobs(Command, frozen=True, kw_only=True, tag="change_jobs"):
    """Pause, resume or delete several jobs in order. Each gets the reply and the audit entry that it would alone."""

    changes: Annotated[tuple[PauseJob | ResumeJob | DeleteJob, ...], Meta(max_length=CHANGED_JOBS_MAX)]


class ReleaseQuarantine(Command, frozen=True, kw_only=True, tag="release_quarantine"):
    """Return a quarantined job to service. Any other job is left unchanged."""

    job_id: JobId


class ReportStall(Command, frozen=True, kw_only=True, tag="report_stall"):
    """Quarantine a job whose work stalled a node. A member may send the job's id as `run_id`."""

    run_id: RunId
    reason: Reason


class JobReply(Reply, frozen=True, kw_only=True, tag="job"):
    """code: ok | existing | idempotency_conflict | name_taken | version_conflict | unknown_job | jobs_limit |
    runs_active | already_started | clock_off."""

    job_id: str | None = None
    version: int | None = None
    next_ms: int | None = None


class CreateJobsReply(Reply, frozen=True, kw_only=True, tag="jobs"):
    """One reply per create, in order."""

    replies: tuple[JobReply, ...]


@since(8)
class ChangeJobsReply(Reply, frozen=True, kw_only=True, tag="changed_jobs"):
    """One reply per change, in order."""

    replies: tuple[JobReply | PlainReply, ...]


# Backfills and calendars


class StartBackfill(Command, frozen=True, kw_only=True, tag="start_backfill"):
    """Run a job for each of its past ticks in [`from_ms`, `to_ms`).

    The id may contain letters, digits, '_' and '-'. The idempotency key works as in RunNow.
    """

    backfill_id: BackfillId
    job_id: JobId
    from_ms: TimeMs
    to_ms: TimeMs
    args: Annotated[bytes, Meta(max_length=ARGS_BYTES_MAX)] | None = None
    overlap_policy: OverlapPolicy | None = None
    """Policy for the backfill's runs. None means `allow` if the job's policy is `allow`, else `queue_all`."""
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""


class StepBackfill(Command, frozen=True, kw_only=True, tag="step_backfill"):
    """Create a backfill's next runs: a compare-and-set on its position, proposed by the bucket owner.

    `due_ms` lists the ticks in order. `next_ms` is the new position, or None if no ticks remain.
    """

    node: NodeId
    epoch: Count
    backfill_id: BackfillId
    job_version: Count
    expected_ms: TimeMs | None
    due_ms: Annotated[tuple[TimeMs, ...], Meta(max_length=BACKFILL_SLICE_MAX)] = ()
    next_ms: TimeMs | None = None
    previous_ms: Annotated[TimeMs, OMIT_DEFAULT] = 0
    """The tick before `due_ms`, if there is one and the job has `uses_previous_success`."""


class CancelBackfill(Command, frozen=True, kw_only=True, tag="cancel_backfill"):
    """Stop a backfill and cancel its unfinished runs."""

    backfill_id: BackfillId
    reason: Reason | None = None


class BackfillReply(Reply, frozen=True, kw_only=True, tag="backfill"):
    """code: ok | existing | idempotency_conflict | unknown_job | unknown_backfill | backfills_limit | not_due |
    stale_epoch | stale_version | backlog | illegal_state | clock_off."""

    backfill_id: str | None = None


class PutCalendar(Command, frozen=True, kw_only=True, tag="put_calendar"):
    """Create or replace a calendar. The state machine sets its version and timestamp.

    `expected_version` None matches any version, and 0 requires that the calendar does not exist.
    """

    calendar: Calendar
    expected_version: Count | None = None


class DeleteCalendar(Command, frozen=True, kw_only=True, tag="delete_calendar"):
    """Delete a calendar. Rejected with `calendar_in_use` while a job refers to it."""

    name: Annotated[str, Meta(min_length=1, max_length=CALENDAR_NAME_LENGTH_MAX)]
    expected_version: Count | None = None


class CalendarReply(Reply, frozen=True, kw_only=True, tag="calendar"):
    """code: ok | version_conflict | unknown_calendar | calendar_in_use (detail: the id of a job) | calendars_limit."""

    version: int | None = None


# Concurrency groups


class PutGroup(Command, frozen=True, kw_only=True, tag="put_group"):
    """Create a group or replace its settings. `expected_version` is as in PutCalendar."""

    team: TeamName
    name: GroupName
    spec: GroupSpec
    expected_version: Count | None = None


class DeleteGroup(Command, frozen=True, kw_only=True, tag="delete_group"):
    """Delete a group. Rejected with `group_in_use` while it has jobs or runs."""

    team: TeamName
    name: GroupName
    expected_version: Count | None = None


class WakeGroups(Command, frozen=True, kw_only=True, tag="wake_groups"):
    """Cause a dispatch, because a group's timer is due."""


@since(8)
class WalkRuns(Command, frozen=True, kw_only=True, tag="walk_runs"):
    """Continue the walks over the unfinished runs of these changed jobs. A job without a walk is ignored."""

    job_ids: Annotated[tuple[JobId, ...], Meta(max_length=WALKED_JOBS_MAX)]


class GroupReply(Reply, frozen=True, kw_only=True, tag="group"):
    """code: ok | version_conflict | unknown_group | group_in_use (detail: the id of a job, if any) | groups_limit."""

    version: int | None = None


# Runs


class RunNow(Command, frozen=True, kw_only=True, tag="run_now"):
    """Create a manual run that is due now. The same job, `now_ms` and `nonce` return the same run.

    `nonce` may contain letters, digits, '_' and '-'. Overlap is checked immediately, with `overlap_policy` if set, so
    the run may be skipped. Reusing an idempotency key within the job's team returns the first run (`existing`) if the
    body digest matches, and `idempotency_conflict` otherwise.
    """

    job_id: JobId
    nonce: str
    args: Annotated[bytes, Meta(max_length=ARGS_BYTES_MAX)] | None = None
    idempotency_key: IdempotencyKey | None = None
    body_digest: Digest = b""
    overlap_policy: OverlapPolicy | None = None


class Release(Command, frozen=True, kw_only=True, tag="release"):
    """Release a scheduled run or a retry that is due, or expire the lease of a detached attempt.

    Rejected with `fenced` if `token` is not the run's, with `clock_off` if it is too early by the cluster clock, and
    with `out_of_order` while an earlier tick of the job waits for its own Release.
    """

    run_id: RunId
    token: Count


class Deadline(Command, frozen=True, kw_only=True, tag="deadline"):
    """Enforce a deadline: an unstarted run is skipped, and any other run ends dead.

    Rejected with `no_deadline` if `at_ms` is not the run's deadline, and with `clock_off` if it has not passed.
    """

    run_id: RunId
    at_ms: TimeMs


class Redrive(Command, frozen=True, kw_only=True, tag="redrive"):
    """Retry a dead run under the job's current version, with a new retry budget. Attempt numbers continue.

    Errors: `unknown_job` (deleted), `illegal_state` (not dead), `backlog` (the job has too many parked runs).
    """

    run_id: RunId
    as_of: Annotated[Stamp | None, OMIT_DEFAULT] = None
    """Reply `illegal_state` unless the run is in the dead list, and has been since this stamp."""


class DismissRun(Command, frozen=True, kw_only=True, tag="dismiss_run"):
    """Remove a run from the dead list. `sequence` is that of the archive when the proposer read the run.

    Errors: `illegal_state` (it has been redriven), `version_conflict` (the archive has changed).
    """

    run: DeadRun
    sequence: Count


class DismissRuns(Command, frozen=True, kw_only=True, tag="dismiss_runs"):
    """Remove the runs of a team, a job or one cause of a job from the dead list, up to the stamp `as_of`."""

    team: TeamName
    job_id: JobId | None = None
    cause: Cause | None = None
    as_of: Stamp
    start: Annotated[bytes, Meta(max_length=GROUP_KEY_BYTES_MAX)] = b""
    """The `start` of the previous reply."""
    groups: Annotated[tuple[tuple[JobId, Cause], ...], Meta(max_length=DISMISS_GROUPS_MAX), OMIT_DEFAULT] = ()
    """Only these groups of the team, in key order. `job_id` and `cause` then merely describe them for the audit log."""


class DismissReply(Reply, frozen=True, kw_only=True, tag="dismiss"):
    """The number of runs dismissed. If `start` is set, there may be more."""

    dismissed: int = 0
    start: bytes | None = None


class CancelRun(Command, frozen=True, kw_only=True, tag="cancel_run"):
    """Cancel a run. A held run ends `cancelled` on its holder's next report, any other run immediately.

    Rejected with `illegal_state` if the run has already finished in another state.
    """

    run_id: RunId
    reason: Reason | None = None


class RunReply(Reply, frozen=True, kw_only=True, tag="run"):
    """code: ok | existing | idempotency_conflict | clock_off."""

    run_id: str | None = None


# Attempts


class Start(Command, frozen=True, kw_only=True, tag="start"):
    """Report that an attempt has started or, with `intent`, ask for permission to start it.

    An intent leaves the run `claimed`. It is rejected if the job has changed (`stale_version`), the run is stopping
    (`illegal_state`) or the holder's session has ended (`unknown_session`); the holder then withdraws the claim.

    With `lease`, the claim stays with the node when its session ends.
    """

    run_id: RunId
    token: Count
    started_ms: TimeMs
    intent: bool = False
    lease: AttemptLease | None = None


class Finish(Command, frozen=True, kw_only=True, tag="finish"):
    """Report an attempt's result.

    `retry_at_ms` is the time of the retry, if retries remain. If the proposer's clock is skewed, only its distance from
    `now_ms` is used.
    """

    run_id: RunId
    token: Count
    outcome: AttemptOutcome
    status: Annotated[int, Meta(ge=-INT_MAX, le=INT_MAX)] | None = None
    detail: str | None = None
    started_ms: TimeMs
    finished_ms: TimeMs
    retry_at_ms: TimeMs | None = None
    log_bytes: Count | None = None


class FinishUnsent(Finish, frozen=True, kw_only=True, tag="finish_unsent"):
    """Report an attempt that could not be sent or started. Another node tries, or the run waits."""


class FinishFailed(Finish, frozen=True, kw_only=True, tag="finish_failed"):
    """Report an attempt that did not succeed. Further fields in Finish would slow down the report of every success."""

    answer: Answer | None = None
    is_unconfirmed: bool = False
    """True if the target may still be working, as after a timeout. A run that holds a lock keeps it."""


class Withdraw(Command, frozen=True, kw_only=True, tag="withdraw"):
    """Return an unstarted claim. The run is queued again if `reason` is None, and otherwise skipped.

    A claim that came too late for its group's start window has the reason `deadline`, but is queued again too.
    """

    run_id: RunId
    token: Count
    reason: Reason | None = None


AbandonCause = Literal[
    "lease_expired", "session_replaced", "node_shutdown", "node_drained", "job_missing", "stale_connection"
]


class Abandon(Command, frozen=True, kw_only=True, tag="abandon"):
    """Report that a started attempt was killed or is gone, without a result. It is recorded as lost."""

    run_id: RunId
    token: Count
    cause: AbandonCause


class Detach(Command, frozen=True, kw_only=True, tag="detach"):
    """Hand an attempt over to its target, which returned HTTP 202 and will complete it.

    `left_ms` is the remaining timeout, `heartbeat_ms` the longest time between heartbeats, and `backoff_ms` the retry
    delay if the lease expires.
    """

    run_id: RunId
    token: Count
    started_ms: TimeMs
    left_ms: TimeMs
    heartbeat_ms: TimeMs
    backoff_ms: TimeMs
    log_bytes: Count | None = None


class Heartbeat(Command, frozen=True, kw_only=True, tag="heartbeat"):
    """Extend the lease of a detached attempt, at most to its timeout. The first `holder` fences all others."""

    run_id: RunId
    token: Count
    progress: str | None = None
    holder: Annotated[Annotated[str, Meta(max_length=HOLDER_LENGTH_MAX)] | None, OMIT_DEFAULT] = None


class Complete(Command, frozen=True, kw_only=True, tag="complete"):
    """Report an attempt's result on behalf of its target, through any node. It may arrive before the Detach.

    A repeat with the same token and outcome succeeds. `retry_at_ms` works as in Finish. `log_bytes` is the size of the
    target's output, which `log_node` stores in place of the initial response. A failure without `retry` ends the run.
    """

    run_id: RunId
    token: Count
    outcome: AttemptOutcome
    detail: str | None = None
    retry_at_ms: TimeMs | None = None
    log_node: NodeId | None = None
    log_bytes: Count | None = None
    retry: Annotated[bool, OMIT_DEFAULT] = True


class LeaseReply(Reply, frozen=True, kw_only=True, tag="lease"):
    """The lease expiry, or None if the attempt has not been detached yet."""

    until_ms: int | None = None


# Tasks

TaskOutcome = Literal["succeeded", "failed", "timed_out", "interrupted", "lost", "rejected", "returned"]


class TaskResult(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The end of a worker's attempt. The fields are those of Complete, and the proposer stores the log."""

    run_id: RunId
    token: Count
    outcome: TaskOutcome
    detail: Reason | None = None
    result: Annotated[bytes, Meta(max_length=TASK_RESULT_BYTES_MAX)] | None = None
    retry_at_ms: TimeMs | None = None
    log_bytes: Count = 0
    retry: bool = True


class PollTasks(Command, frozen=True, kw_only=True, tag="poll_tasks"):
    """Apply a worker's reports, and give it up to `capacity` runs if `sequence` is higher than in its earlier polls.

    A repeat of its highest `sequence` gets the same runs. Rejected with `backlog` if the team has used up its budget in
    this entry, and with `applications_limit` or `workers_limit`.
    """

    team: TeamName
    application: ApplicationName
    worker: WorkerName
    release: WorkerName | None = None
    concurrency: Count | None = None
    tasks: Annotated[tuple[TaskName, ...], Meta(max_length=APPLICATION_TASKS_MAX)] = ()
    sequence: Count = 0
    capacity: Annotated[int, Meta(ge=0, le=POLL_RUNS_MAX)] = 0
    results: Annotated[tuple[TaskResult, ...], Meta(max_length=POLL_RUNS_MAX)] = ()
    heartbeats: Annotated[tuple[Heartbeat, ...], Meta(max_length=POLL_HEARTBEATS_MAX)] = ()
    is_leaving: bool = False
    queues: Annotated[tuple[TaskName, ...], Meta(max_length=POLL_QUEUES_MAX), OMIT_DEFAULT] = ()
    """The queues from which the worker takes runs, or none for all."""
    ahead: Annotated[int, Meta(ge=0, le=POLL_RUNS_MAX), OMIT_DEFAULT] = 0
    quick_tasks: Annotated[tuple[TaskName, ...], Meta(max_length=APPLICATION_TASKS_MAX), OMIT_DEFAULT] = ()
    """Up to `ahead` further runs of these tasks may wait in the worker for a slot."""


class PulledRun(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """All that a worker needs for an attempt, so that the proposer can answer before it has applied the entry."""

    run_id: str
    token: int
    job_name: str
    task: str
    args: bytes
    attempt: int
    retries: int
    timeout_s: float
    kill_grace_s: float
    lease_s: float
    holds_lock: bool
    max_retries: int
    losses: int


class PollReply(Reply, frozen=True, kw_only=True, tag="poll"):
    """The runs that a poll took, and the fate of its reports."""

    runs: tuple[PulledRun, ...] = ()
    logs: tuple[int | None, ...] = ()
    """For each result: None if it was fenced, else the attempt whose log the proposer must store, or 0."""
    extended: tuple[bool, ...] = ()
    """For each heartbeat: False if it was fenced."""


class RegisterRelease(Command, frozen=True, kw_only=True, tag="register_release"):
    """Change an application's schedules and declare tasks, each with its limit.

    The release becomes the current one, unless a newer one is alive and `force` is not set. Rejected with
    `version_conflict` if the application has another version.
    Each change must be about another job. If one is rejected, nothing changes, and the reply is that change's.
    """

    team: TeamName
    application: ApplicationName
    release: WorkerName
    tasks: Annotated[
        dict[TaskName, Annotated[int, Meta(ge=1, le=INT_MAX)] | None], Meta(max_length=APPLICATION_TASKS_MAX)
    ] = {}
    changes: Annotated[tuple[PutJob | DeleteJob, ...], Meta(max_length=2 * APPLICATION_SCHEDULES_MAX)] = ()
    expected_version: Count = 0
    force: bool = False
    scheduled: Annotated[tuple[TaskName, ...], Meta(max_length=APPLICATION_SCHEDULES_MAX), OMIT_DEFAULT] = ()
    """The tasks for which the release has a schedule."""
    dropped: Annotated[tuple[TaskName, ...], Meta(max_length=DECLARED_TASKS_MAX), OMIT_DEFAULT] = ()
    """The tasks that no live release declares."""
    has_leftovers: Annotated[bool, OMIT_DEFAULT] = False


class PauseTask(Command, frozen=True, kw_only=True, tag="pause_task"):
    """Keep workers from taking a task's runs. Idempotent. Rejected with `unknown_task`."""

    team: TeamName
    application: ApplicationName
    task: TaskName
    reason: Reason | None = None


class ResumeTask(Command, frozen=True, kw_only=True, tag="resume_task"):
    """End the pause of a task. Idempotent. Rejected with `unknown_task`."""

    team: TeamName
    application: ApplicationName
    task: TaskName


class DeleteApplication(Command, frozen=True, kw_only=True, tag="delete_application"):
    """Forget an application's releases and workers. Its jobs and runs are not affected."""

    team: TeamName
    application: ApplicationName


# Sessions and buckets


class OpenSession(Command, frozen=True, kw_only=True, tag="open_session"):
    """Open a node's session and end its previous one. `incarnation` must be higher than the node's last."""

    node: NodeId
    incarnation: Count
    http: Address
    raft: Address
    slots: Slots
    ahead: Slots
    version: Word
    tzdata: Word
    takes_buckets: bool = True
    """False for a worker-only node, which fires no ticks."""
    kind_slots: Annotated[dict[Word, Slots], Meta(max_length=KIND_SLOTS_MAX)] = msgspec.field(default_factory=dict)
    tags: Annotated[dict[Tag, Tag], Meta(max_length=TAGS_MAX)] = msgspec.field(default_factory=dict)
    down: Down = ()
    requires_tokens: bool = False
    """Turn authentication on for the whole cluster."""
    version_min: Count = 1
    version_max: Count = 1
    """The cluster versions that the node's build supports. `version` is its release."""
    keys: KeyReport | None = None
    first_token: Token | None = None
    """A token to create if this command turns authentication on. Revoking it is therefore permanent."""
    timeout_scale: Annotated[int, Meta(ge=1, le=TIMEOUT_SCALE_MAX), OMIT_DEFAULT] = 1
    """The factor by which the node extends this session's timeouts, and so the leader must too."""
    started_until_ms: Annotated[TimeMs | None, OMIT_DEFAULT] = None
    """The node's word that it started no remaining claim of session `incarnation` - 1 with a later release time."""


class RenewSession(Command, frozen=True, kw_only=True, tag="renew_session"):
    """Renew a session. `renewal` increases with each renewal, and `draining` stops further claims."""

    node: NodeId
    incarnation: Count
    renewal: Count
    draining: bool = False
    applied_index: Count = 0
    """The node's applied index when it sent the renewal. Informational."""
    running: Count = 0
    """The number of attempts in progress on the node. Informational."""
    commands_failed: Count = 0
    """The node's `Counters.commands_failed` at `applied_index`. Shows that a failure hit every replica."""
    down: Down = ()
    digest: DigestReport | None = None
    keys: KeyReport | None = None


class SuspectSession(Command, frozen=True, kw_only=True, tag="suspect_session"):
    """Stop dispatching to a session that is late to renew. Rejected if a renewal newer than `renewal` was applied."""

    node: SessionNode
    incarnation: Count
    renewal: Count


class ExpireSession(Command, frozen=True, kw_only=True, tag="expire_session"):
    """End a session whose TTL has passed or whose node is leaving, and revoke up to REAP_SLICE_MAX claims.

    Claims with an attempt lease stay with the node. Repeat while the reply has `remaining` set. Rejected if a renewal
    newer than `renewal` was applied.
    """

    node: SessionNode
    incarnation: Count
    renewal: Count


class ExpireLeases(Command, frozen=True, kw_only=True, tag="expire_leases"):
    """Revoke claims of a node without a session, because their attempt leases have run out.

    Rejected with `renewed` unless `incarnation` and `renewal` are the node's latest, and that session has ended.
    """

    node: SessionNode
    incarnation: Count
    renewal: Count
    run_ids: Annotated[tuple[RunId, ...], Meta(max_length=REAP_SLICE_MAX)]


class SessionReply(Reply, frozen=True, kw_only=True, tag="session"):
    """`remaining` is True if an ended session has more claims to revoke."""

    remaining: bool = False


class WorkerRequest(Command, frozen=True, kw_only=True, tag="worker_request"):
    """A stateless worker's encoded OpenSession, ExpireSession or attempt report. The reply is that command's reply.

    `now_ms` and the API address `http` are those of the proposing member, which has authenticated the token.
    """

    node: SessionNode
    token_id: TokenId
    http: Address
    command: bytes


class WorkerRenewal(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """One worker's renewal. The fields are those of RenewSession; `wall_ms` is the worker's clock."""

    node: SessionNode
    token_id: TokenId
    incarnation: Count
    renewal: Count
    wall_ms: TimeMs
    draining: bool = False
    running: Slots = 0
    down: Down = ()


class RenewWorkers(Command, frozen=True, kw_only=True, tag="renew_workers"):
    """Renew the sessions of stateless workers that are connected to the member with the API address `http`."""

    http: Address
    renewals: Annotated[tuple[WorkerRenewal, ...], Meta(max_length=WORKER_RENEWALS_MAX)]


class RenewWorkersReply(Reply, frozen=True, kw_only=True, tag="renew_workers"):
    """One code per renewal."""

    codes: tuple[str, ...] = ()


class ForgetWorkers(Command, frozen=True, kw_only=True, tag="forget_workers"):
    """Delete workers that are gone, given as (node, incarnation of its ended session)."""

    sessions: Annotated[tuple[tuple[SessionNode, Count], ...], Meta(max_length=WORKER_RENEWALS_MAX)]


class RetireMember(Command, frozen=True, kw_only=True, tag="retire_member"):
    """Take the slots from the ended session of a removed member, so that `all_nodes` jobs no longer expect it."""

    node: NodeId
    incarnation: Count


class RaiseVersion(Command, frozen=True, kw_only=True, tag="raise_version"):
    """Raise the cluster version. It never falls, so a version that is not higher is ignored.

    Rejected with `upgrade_required` unless the Raft `members` and all live nodes support the version.
    """

    version: Count
    members: Annotated[tuple[NodeId, ...], Meta(min_length=1)]


class BucketMove(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A new owner for a bucket, or None to leave it unowned."""

    bucket: int
    expected_epoch: int
    node: str | None


class AssignBuckets(Command, frozen=True, kw_only=True, tag="assign_buckets"):
    """Reassign buckets. Each move is a compare-and-set that increments the bucket's epoch."""

    moves: Annotated[tuple[BucketMove, ...], Meta(max_length=MOVES_MAX)]


class AssignReply(Reply, frozen=True, kw_only=True, tag="assign"):
    """One code per move: ok | stale_epoch | unknown_session | draining | takes_no_buckets | malformed."""

    codes: tuple[str, ...] = ()


# Teams, tokens, secrets and audit


class PutTeam(Command, frozen=True, kw_only=True, tag="put_team"):
    """Create or replace a team's settings. The state machine sets their version and timestamp.

    `expected_version` None matches any version, and 0 requires that the team has no settings.
    """

    team: Team
    expected_version: Count | None = None


class DeleteTeam(Command, frozen=True, kw_only=True, tag="delete_team"):
    """Reset a team to the default settings. Its jobs are kept."""

    team: Annotated[str, Meta(min_length=1, max_length=TEAM_LENGTH_MAX)]
    expected_version: Count | None = None


class TeamReply(Reply, frozen=True, kw_only=True, tag="team"):
    """code: ok | version_conflict | unknown_team | teams_limit. `version` is the team's current version."""

    version: int | None = None


class CreateToken(Command, frozen=True, kw_only=True, tag="create_token"):
    """Store an API token. The proposer generates the secret and sends only its digest."""

    token: Token


class RevokeToken(Command, frozen=True, kw_only=True, tag="revoke_token"):
    """Revoke an API token. If `team` is set, a token of another team is reported as `unknown_token`."""

    token_id: Annotated[str, Meta(min_length=1, max_length=TOKEN_ID_LENGTH_MAX)]
    team: str | None = None


class UseJoinToken(Command, frozen=True, kw_only=True, tag="use_join_token"):
    """Record that a join token has admitted a node with the Raft address `raft`."""

    token_id: Annotated[str, Meta(min_length=1, max_length=TOKEN_ID_LENGTH_MAX)]
    node: NodeId
    raft: Address
    machine: Annotated[str, Meta(max_length=2 * DIGEST_BYTES_MAX)]


class TokenReply(Reply, frozen=True, kw_only=True, tag="token"):
    """code: ok | unknown_token | token_name_taken | tokens_limit | token_used_up | node_id_taken."""


class PutSecret(Command, frozen=True, kw_only=True, tag="put_secret"):
    """Create or replace a secret. `expected_version` is 0 for a new one.

    This is always a compare-and-set, because the value is encrypted for one specific version.
    """

    secret: Secret
    expected_version: Count


class DeleteSecret(Command, frozen=True, kw_only=True, tag="delete_secret"):
    """Delete a secret. `expected_version` None matches any version."""

    team: Annotated[str, Meta(min_length=1, max_length=TEAM_LENGTH_MAX)]
    name: Annotated[str, Meta(min_length=1, max_length=SECRET_NAME_LENGTH_MAX)]
    expected_version: Count | None = None


class ReencryptItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A secret under a new key, and the SHA-256 digest of the ciphertext that it replaces."""

    secret: Secret
    expected_digest: bytes


class ReencryptSecrets(Command, frozen=True, kw_only=True, tag="reencrypt_secrets"):
    """Replace the ciphertext of secrets, keeping their versions and times. Secrets that changed are left alone."""

    items: Annotated[tuple[ReencryptItem, ...], Meta(max_length=REENCRYPTED_SECRETS_MAX)]


@since(8)
class AddDataKey(Command, frozen=True, kw_only=True, tag="add_data_key"):
    """Store a key for sealing credentials as a secret of DATA_KEY_TEAM, unless one has its name."""

    secret: Secret


@since(8)
class SealedRow(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A row with its credentials sealed, and the SHA-256 digest of the value that it replaces."""

    table: SealedTable
    key: Annotated[bytes, Meta(min_length=1, max_length=SEALED_KEY_BYTES_MAX)]
    """For `jobs`, the job's ID without its shelf."""
    value: bytes
    expected_digest: bytes


@since(8)
class SealRows(Command, frozen=True, kw_only=True, tag="seal_rows"):
    """Replace rows that have plain credentials, and store the place of the scan. Rows that changed are left alone."""

    rows: Annotated[tuple[SealedRow, ...], Meta(max_length=SEALED_ROWS_MAX)]
    place: SealingPass


class SecretReply(Reply, frozen=True, kw_only=True, tag="secret"):
    """code: ok | version_conflict | unknown_secret | secrets_limit (detail: the limit that was reached)."""

    version: int | None = None


class Audited(Command, frozen=True, kw_only=True, tag="audited"):
    """Apply an encoded command and record it in the audit log, atomically. The reply is the inner command's.

    A nested Audited command is `malformed`.
    """

    caller_id: Word
    caller: Annotated[str, Meta(max_length=NAME_LENGTH_MAX)]
    address: Word
    command: bytes
    caller_team: Word | None = None


class NoteAction(Command, frozen=True, kw_only=True, tag="note_action"):
    """A no-op that, wrapped in Audited, records an action outside the Raft log, or a request that a node refused."""

    verb: Word
    about: Annotated[str, Meta(max_length=NAME_LENGTH_MAX)] = ""
    name: Annotated[str, Meta(max_length=NAME_LENGTH_MAX)] | None = None
    team: Word | None = None
    code: Word = "ok"


# Maintenance


class RaiseAlarm(Command, frozen=True, kw_only=True, tag="raise_alarm"):
    """Record that a node's database is damaged, or that the node has rebuilt it."""

    node: NodeId
    raised_ms: Count
    reason: Reason
    rebuilt: bool


class ClearAlarm(Command, frozen=True, kw_only=True, tag="clear_alarm"):
    """Delete a node's corruption alarm."""

    node: NodeId


class SetClock(Command, frozen=True, kw_only=True, tag="set_clock"):
    """Move the cluster clock to `now_ms`, the leader's time, which includes a step of `step_ms`.

    Rejected with `version_conflict` unless `epoch` is the current one.
    """

    epoch: Count = 0
    step_ms: StepMs = 0
    jump: ClockJump | None = None
    synced: tuple[NodeId, ...] = ()
    """Members that reported a skewed clock, and have learned the cluster time since."""
    disputed_ms: Annotated[tuple[StepMs, ...], OMIT_DEFAULT] = ()


class AcceptClock(Command, frozen=True, kw_only=True, tag="accept_clock"):
    """Follow the recorded jump of the wall clocks at once. code: ok | no_clock_jump."""


class PauseCluster(Command, frozen=True, kw_only=True, tag="pause_cluster"):
    """Stop firing ticks and dispatching runs."""

    reason: Reason | None = None


class ResumeCluster(Command, frozen=True, kw_only=True, tag="resume_cluster"):
    """End a cluster-wide pause. code: ok | clock_off."""

    skip_missed: bool = False


class ClaimBackup(Command, frozen=True, kw_only=True, tag="claim_backup"):
    """Claim the scheduled backup of the interval that starts at `due_ms`. code: ok | not_due."""

    node: NodeId
    due_ms: TimeMs


class ReportBackup(Command, frozen=True, kw_only=True, tag="report_backup"):
    """Report a claimed backup. `location` is None if it was not written. code: ok | not_due."""

    node: NodeId
    due_ms: TimeMs
    location: Reason | None = None
    size_bytes: Count = 0
    error: Reason | None = None


class ReportNotification(Command, frozen=True, kw_only=True, tag="report_notification"):
    """Report a delivery attempt for the notification with this outbox key. `error` is None on success.

    A failed notification is retried with backoff until its attempts run out. A repeat gets `unknown_notification`.
    """

    at_ms: TimeMs
    number: Count
    error: Reason | None = None
    is_final: Annotated[bool, OMIT_DEFAULT] = False
    """True if the notification must not be tried again."""


class PruneItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The expired records of one job. Ignored unless `version` is the job's latest version."""

    job_id: JobId
    version: Count
    run_ids: Annotated[tuple[RunId, ...], Meta(max_length=PRUNED_RUNS_MAX)] = ()
    versions: bool = False
    """Delete archived versions that have no runs left."""
    job: bool = False
    """Delete the tombstone of a deleted job that has no runs or backfills left."""
    backfills: Annotated[tuple[BackfillId, ...], Meta(max_length=PRUNED_BACKFILLS_MAX)] = ()
    """Finished backfills to delete."""
    dead_before_ms: TimeMs | None = None
    """Remove the runs that died before this time from the dead list."""


class PruneRuns(Command, frozen=True, kw_only=True, tag="prune_runs"):
    """Delete expired records, including at most PRUNED_RUNS_MAX runs. Records that are still needed are kept."""

    items: Annotated[tuple[PruneItem, ...], Meta(max_length=PRUNED_RUNS_MAX)]


class ChangeHistoryFiles(Command, frozen=True, kw_only=True, tag="change_history_files"):
    """Change the archive's manifest and increment its sequence number. The added file must already be durable.

    Errors: `version_conflict` (the manifest has another sequence number, or lacks a file to remove).
    """

    sequence: Count
    added: HistoryFile | None = None
    removed: Annotated[tuple[HistoryFile, ...], Meta(max_length=HISTORY_FILES_REMOVED_MAX)] = ()


@since(8)
class SpareTicks(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Rows in `job_runs` that a job no longer needs once their runs are gone. Ignored if the job has changed."""

    job_id: JobId
    job_checksum: Count
    """The CRC-32 of the job's record when the rows were chosen, or 0 for a deleted job."""
    due_ms: Annotated[tuple[TimeMs, ...], Meta(max_length=STUBS_DELETED_MAX + 1)]


class ArchiveRuns(Command, frozen=True, kw_only=True, tag="archive_runs"):
    """Delete runs that a file of the archive holds. Errors: `version_conflict` (the file is not in the manifest)."""

    file: HistoryFile
    runs: Annotated[tuple[tuple[RunId, Count], ...], Meta(max_length=ARCHIVED_RUNS_MAX)]
    """(run id, CRC-32 of the record that was written to the file), in order of job and due time."""
    spare_ticks: Annotated[Annotated[tuple[SpareTicks, ...], Meta(max_length=ARCHIVED_RUNS_MAX)], since(8)] = ()


class RestoreRun(Command, frozen=True, kw_only=True, tag="restore_run"):
    """Copy a dead run back from the archive, which had this sequence number when it was read.

    Errors: `version_conflict` (the archive has changed), `unknown_job` (deleted), `unknown_backfill` (expired),
    `unknown_run` (the copy predates a redrive).
    """

    run: Run
    sequence: Count


HEALTHY = "healthy"
RepairTable = Literal[
    "timers",
    "deadlines",
    "stops",
    "claims",
    "parked",
    "active_by_job",
    "backfill_runs",
    "unfinished_runs",
    "ended_sessions",
    "due",
    "jobs",
    "runs",
]
"""The tables that are scanned for stuck records."""


class RepairItem(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A row that appears stuck or inconsistent: its table and its key."""

    table: Annotated[RepairTable, since(8, "unfinished_runs")]
    key: Annotated[bytes, Meta(min_length=1, max_length=REPAIR_KEY_BYTES_MAX)]


class Repair(Command, frozen=True, kw_only=True, tag="heal"):
    """Check rows again, and repair those that are stuck or inconsistent."""

    items: Annotated[tuple[RepairItem, ...], Meta(max_length=REPAIR_ITEMS_MAX)]


class RepairReply(Reply, frozen=True, kw_only=True, tag="heal"):
    """One code per item: the `Defect` that was repaired, or `healthy` if nothing changed."""

    codes: tuple[str, ...] = ()


AuditedCommand = (
    PutJob
    | CreateJobs
    | DeleteJob
    | PauseJob
    | ResumeJob
    | ReleaseQuarantine
    | RunNow
    | StartBackfill
    | CancelBackfill
    | CancelRun
    | Redrive
    | DismissRun
    | DismissRuns
    | PutTeam
    | DeleteTeam
    | PutCalendar
    | DeleteCalendar
    | PutGroup
    | DeleteGroup
    | RegisterRelease
    | PauseTask
    | ResumeTask
    | DeleteApplication
    | CreateToken
    | RevokeToken
    | UseJoinToken
    | PutSecret
    | DeleteSecret
    | ClearAlarm
    | PauseCluster
    | ResumeCluster
    | AcceptClock
)
"""The commands that API callers cause. Their tags are the verbs of the audit log (access/audit_actions.py)."""

AnyCommand = (
    PutJob
    | CreateJobs
    | DeleteJob
    | PauseJob
    | ResumeJob
    | ChangeJobs
    | ReleaseQuarantine
    | ReportStall
    | PutCalendar
    | DeleteCalendar
    | PutGroup
    | DeleteGroup
    | StartBackfill
    | WakeGroups
    | WalkRuns
    | StepBackfill
    | CancelBackfill
    | RunNow
    | Fire
    | Release
    | Start
    | Finish
    | FinishUnsent
    | FinishFailed
    | Withdraw
    | Abandon
    | Detach
    | Heartbeat
    | Complete
    | PollTasks
    | RegisterRelease
    | PauseTask
    | ResumeTask
    | DeleteApplication
    | CancelRun
    | Deadline
    | Redrive
    | DismissRun
    | DismissRuns
    | OpenSession
    | RenewSession
    | SuspectSession
    | ExpireSession
    | ExpireLeases
    | WorkerRequest
    | RenewWorkers
    | ForgetWorkers
    | RetireMember
    | AssignBuckets
    | RaiseVersion
    | PutTeam
    | DeleteTeam
    | ReportNotification
    | ClaimBackup
    | ReportBackup
    | PruneRuns
    | ChangeHistoryFiles
    | ArchiveRuns
    | RestoreRun
    | Repair
    | Reschedule
    | CreateToken
    | RevokeToken
    | UseJoinToken
    | PutSecret
    | DeleteSecret
    | ClearAlarm
    | PauseCluster
    | ResumeCluster
    | ReencryptSecrets
    | AddDataKey
    | SealRows
    | RaiseAlarm
    | SetClock
    | AcceptClock
    | Audited
    | NoteAction
)

AnyReply = (
    PlainReply
    | JobReply
    | CreateJobsReply
    | ChangeJobsReply
    | TeamReply
    | RunReply
    | LeaseReply
    | PollReply
    | DismissReply
    | BackfillReply
    | CalendarReply
    | GroupReply
    | FireReply
    | SessionReply
    | RenewWorkersReply
    | AssignReply
    | RepairReply
    | RescheduleReply
    | TokenReply
    | SecretReply
)

AnyEvent = (
    RunClaimed
    | StopRequested
    | WithdrawRequested
    | JobDeleted
    | JobUpdated
    | SessionEnded
    | SessionRenewed
    | BucketsMoved
    | ClusterPaused
    | ClockSet
    | DueChanged
    | RunsPruned
    | RunsChanged
    | TasksReady
    | PollLogged
)

ERROR_CODES = {
    "malformed": "the command cannot be decoded or exceeds a limit",
    "upgrade_required": "the command needs a cluster version that not all nodes support",
    "unknown_job": "no such job, or it is deleted",
    "internal_error": "the command raised an unexpected exception and was rolled back",
    "quarantined": "the job is quarantined",
    "unknown_run": "no such run",
    "unknown_notification": "no such notification, or this delivery attempt was already reported",
    "unknown_session": "no such session, or it has ended",
    "node_taken": "the node id belongs to a member or to a worker of another token",
    "workers_limit": "the limit on workers is reached",
    "cluster_paused": "the cluster is paused",
    "draining": "the node is draining",
    "takes_no_buckets": "the node is a worker and owns no buckets",
    "unknown_team": "the team has no settings of its own",
    "jobs_limit": "the team has reached its job limit",
    "teams_limit": "the cluster has reached its team limit",
    "name_taken": "another job of the team has this name",
    "unknown_task": "no release declares the task, and no job names it",
    "already_started": "the run of the one-off job is claimed, is running or has succeeded",
    "runs_active": "all_nodes cannot change while runs count towards the job's concurrency limit",
    "unknown_backfill": "no such backfill",
    "backfills_limit": "the limit on running backfills is reached",
    "backlog": "too many runs are waiting",
    "unknown_calendar": "no such calendar",
    "calendar_in_use": "a job uses the calendar",
    "unknown_group": "no such concurrency group",
    "group_in_use": "a job or a run uses the concurrency group",
    "groups_limit": "the team or the cluster has reached its limit of concurrency groups",
    "applications_limit": "the team has reached its limit of applications",
    "calendars_limit": "the cluster has reached its calendar limit",
    "token_required": "the cluster requires tokens and the caller presented none",
    "target_not_granted": "the team may not use this target type",
    "unknown_token": "no such token, or it is revoked",
    "token_name_taken": "another token has this name",
    "token_used_up": "the join token has admitted all its nodes",
    "node_id_taken": "another machine has joined with this node ID",
    "tokens_limit": "the token limit is reached",
    "unknown_secret": "the team has no secret of this name",
    "secrets_limit": "the secret limit is reached",
    "idempotency_conflict": "the idempotency key was used with another body",
    "version_conflict": "the current version differs from expected_version",
    "not_due": "the job's next tick changed after the proposer read it",
    "stale_epoch": "the bucket was reassigned",
    "stale_version": "the job was changed",
    "clock_off": "the proposer's wall clock is too far from the cluster clock",
    "out_of_order": "an earlier tick of the job has not been released yet",
    "no_clock_jump": "the cluster time agrees with the members' clocks",
    "stale_incarnation": "a newer incarnation of the proposer or session exists",
    "stale_proposal": "the result was already acknowledged and is no longer kept",
    "renewed": "the session has been renewed since the command was proposed",
    "no_deadline": "the run has another deadline, or none",
    "fenced": "the fencing token is not the run's current one",
    "leased": "the target's lease has not expired",
    "illegal_state": "the run's state does not allow this transition",
}
