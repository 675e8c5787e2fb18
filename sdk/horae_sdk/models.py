# Generated from the OpenAPI document by `make sdk`. Do not edit.
"""The types of requests and responses. Values are plain dicts, and a newer server may add keys to them."""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, Literal, NotRequired, TypedDict


class AlarmResponse(TypedDict):
    """A corruption alarm. It stays until an operator clears it."""

    node: str
    """ID of the node whose database was damaged."""
    raised_at: str
    """Time at which the node found the damage."""
    reason: str | None
    """Description of the damage. Null unless the caller is a cluster-wide admin."""
    rebuilt: bool
    """True once the node has rebuilt its database from its peers."""


class TaskWorkerResponse(TypedDict):
    """A task worker that has polled in the last 90 seconds."""

    name: str
    """Task worker name."""
    release: str | None
    """Release that it runs."""
    concurrency: int | None
    """Number of tasks that the task worker can run at once."""
    queues: list[str]
    """Queues that it takes runs from. Empty for all of them."""
    seen_at: str
    """Time of a recent poll. It is recorded every 30 to 60 seconds."""


class TaskFailureResponse(TypedDict):
    """A failed attempt of a task."""

    run_id: str
    """Run ID."""
    at: str
    """Time of the failure."""
    error: str
    """Error message."""


class DeadCauseResponse(TypedDict):
    """The dead runs of a task that have one cause."""

    cause: str
    """Exception type, or another cause such as `timeout`."""
    runs: int
    """Number of runs."""
    sample_run_id: str | None
    """The run that died last, or null if it has left the list."""


class TaskResponse(TypedDict):
    """A task that is declared, or that a job names."""

    name: str
    """Task name."""
    declared: bool
    """True if a release that is or was recently alive has it."""
    health: Literal["failing", "healthy", "late", "new", "paused", "quarantined"]
    """`failing` if its last attempt failed, and `late` if a run has waited a minute."""
    paused_at: str | None
    """Start of the pause, or null."""
    pause_reason: str | None
    """Reason given for the pause."""
    succeeded_per_min: float
    """Attempts that succeeded per minute, over the last five minutes."""
    failed_per_min: float
    """Attempts that failed per minute, over the same time."""
    last_failure: TaskFailureResponse | None
    """The last attempt that failed, or null."""
    max_concurrent: int | None
    """Maximum attempts in progress, across all task workers."""
    workers: int
    """Task workers that know it."""
    jobs: int
    """Jobs that name it, including those that are not due."""
    waiting: int
    """Due runs that no task worker has taken, except those behind a group or another run."""
    rejected: int
    """Runs that wait for a task worker that accepts their arguments."""
    unserved_queues: list[str]
    """Queues with due runs that none of those task workers takes."""
    running: int
    """Attempts in progress."""
    dead: int
    """Runs in the dead list. Only the team's latest 10,000 groups are counted."""
    dead_causes: list[DeadCauseResponse]
    """The ten most frequent causes of those runs."""
    oldest_waiting_s: float | None
    """Seconds that the oldest run has waited, or null if none waits."""


class ApplicationResponse(TypedDict):
    """An application with its task workers and tasks."""

    team: str
    """Owning team."""
    name: str
    """Application name."""
    release: str | None
    """Current release, or null if none was registered."""
    registered_at: str | None
    """Time at which that release became current."""
    workers: list[TaskWorkerResponse]
    """Live task workers."""
    tasks: list[TaskResponse]
    """The first 1,000 tasks by name."""


class ApplicationPageResponse(TypedDict):
    """A page of applications."""

    items: list[ApplicationResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class ArchiveResponse(TypedDict):
    """The history archive, as of the responding node's last check."""

    files: int
    """Number of files."""
    runs: int
    """Number of runs."""
    size_bytes: int
    """Size of one copy of all files."""
    files_missing: int
    """Files that the node lacks or found corrupt, or that the leader misses in S3."""
    lag_s: float
    """On the leader, the time since archiving last caught up, rounded down to minutes."""
    last_error: str | None
    """Why the leader's last pass failed, or null."""


AttemptOutcome = Literal["cancelled", "failed", "lost", "succeeded", "timed_out", "unreachable"]


class AttemptResponse(TypedDict):
    """A finished attempt."""

    attempt: int
    """Attempt number, starting at 1."""
    node: str | None
    """Node that ran the attempt."""
    outcome: AttemptOutcome
    """Result of the attempt."""
    status: int | None
    """HTTP status, gRPC status code or exit code."""
    started_at: str | None
    """Start time, or null if no start has been reported."""
    finished_at: str | None
    """Finish time, or null if unfinished."""
    detail: NotRequired[str]
    """Details of the result."""
    job_version: NotRequired[int]
    """Version of the job that the attempt used."""


class AuditResponse(TypedDict):
    """An audit log entry."""

    number: int
    """Sequence number."""
    at: str
    """Time of the request."""
    caller: str
    """Token ID, `anonymous` if no token is required, or `cluster-key`."""
    caller_name: str
    """The token's name at the time. It is not unique, so show `actor` instead."""
    actor: str
    """The caller: `token:TEAM/NAME` (`*` for all teams, `?` if unknown), `sso:NAME`, `jwt:NAME`, `anonymous`,
    `cluster-key`, or `unauthenticated` for a denied request without valid credentials."""
    address: str
    """Address of the client, or of the node that forwarded the request."""
    action: str
    """Requested action, such as `rollback_job`, `reset_team` or `pause_group`."""
    verb: str
    """Kind of write behind the action, such as `put_job`, `delete_team` or `put_group`."""
    about: str
    """ID or name of the object."""
    name: str | None
    """Display name of the object, if it differs from `about`."""
    team: str | None
    """Team that owns the object, if any."""
    version_before: int | None
    """Previous version, or null if the object was new or is unversioned."""
    version_after: int | None
    """New version, or null if the object was deleted or is unversioned."""
    outcome: str
    """`ok`, `existing` for a repeated request, or the error code. An action such as a backup first has an entry
    with `started`."""
    removed_after: int
    """Number of entries like this one, by the same caller later that day, that were removed as overflow."""


class AuditPageResponse(TypedDict):
    """A page of audit log entries, newest first."""

    items: list[AuditResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class Aws(TypedDict):
    """The scope and the keys of an AWS Signature Version 4."""

    region: str
    """AWS region to sign for, such as eu-west-1."""
    service: NotRequired[str]
    """AWS service to sign for, such as `execute-api` or `sqs`."""
    access_key_id: NotRequired[str | None]
    """AWS access key ID, which may contain `${secret:NAME}`. Without it, the node's own identity is used if the
    node allows it."""
    secret_access_key: NotRequired[str | None]
    """AWS secret access key. Must be `${secret:NAME}`."""
    session_token: NotRequired[str | None]
    """Session token of temporary keys. Must be `${secret:NAME}`."""


BackfillResponse = TypedDict(
    "BackfillResponse",
    {
        "backfill_id": str,
        "job_id": str,
        "team": str,
        "state": str,
        "from": str,
        "to": str,
        "next_at": str | None,
        "overlap_policy": Literal["allow", "queue_all", "queue_one", "replace", "skip"] | None,
        "made": int,
        "outstanding": int,
        "reason": str | None,
        "created_at": str,
        "finished_at": str | None,
    },
)


class BackfillPageResponse(TypedDict):
    """A page of backfills."""

    items: list[BackfillResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class BackfillPlanResponse(TypedDict):
    """The ticks that a backfill would run."""

    count: int
    """Number of ticks."""
    first_at: str | None
    """First tick."""
    last_at: str | None
    """Last tick."""


class BackupsResponse(TypedDict):
    """The cluster's scheduled backups."""

    interval_s: int | None
    """The responding node's backup interval, or null if it takes no backups."""
    last_success_at: str | None
    """Time of the last successful backup."""
    last_location: str | None
    """Its path or S3 address."""
    last_bytes: int | None
    """Its size."""
    last_node: str | None
    """The node that wrote it."""
    last_error: str | None
    """Why the last attempt failed, or null if it succeeded."""
    last_error_at: str | None
    """Time of that failure."""


class CalendarResponse(TypedDict):
    """A named set of days that jobs can exclude."""

    name: str
    """Calendar name."""
    tz: str | None
    """Time zone of the days, or null for each job's own time zone."""
    days: list[str]
    """Dates and inclusive date ranges, in order."""
    version: int
    """Version, incremented by every change. It is also the `ETag`."""
    updated_at: str
    """Time of the last change."""
    warnings: NotRequired[list[str]]
    """After a write: sentences about the calendar and its jobs, if there are any."""


class CalendarPageResponse(TypedDict):
    """A page of calendars."""

    items: list[CalendarResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class CalendarRequest(TypedDict):
    """A request to create or replace a calendar."""

    days: list[str]
    """Dates such as 2026-12-25, or inclusive ranges such as 2026-12-24/2027-01-01."""
    tz: NotRequired[str | None]
    """Time zone of the days. Defaults to each job's own time zone."""


class CallerResponse(TypedDict):
    """The identity and permissions of the caller."""

    caller_id: str
    """Token ID, `cluster-key` for a bootstrap token, or `anonymous` if the cluster needs no token."""
    name: str
    """Name of the token, `sso:` and a person, or `jwt:` and the subject of a JWT."""
    role: Literal["admin", "editor", "join", "operator", "viewer", "worker"]
    """Role of the caller."""
    team: str | None
    """Team that the caller is limited to, or null for all teams."""
    roles: dict[str, str]
    """With single sign-on, the role in each team (`*` is all teams), which overrides `role` and `team`."""
    expires_at: str | None
    """Expiry time of the token, if it has one."""


class ChangeRequest(TypedDict):
    """A request to make or try."""

    operation: Literal[
        "create_job",
        "delete_job",
        "patch_job",
        "pause_job",
        "put_calendar",
        "put_group",
        "put_team",
        "resume_job",
        "rollback_job",
        "update_job",
        "validate_job",
    ]
    """The kind of request. `update_job` is a PUT to the job's ID."""
    name: NotRequired[str]
    """Name of the team, calendar, group or existing job."""
    team: NotRequired[str | None]
    """Team of the existing job. With `name`, it defaults to the token's team, or `default`. With only `job_id`,
    fail with 412 if the job has another team."""
    job_id: NotRequired[str | None]
    """ID of the existing job. With `name`, fail with 412 unless the job of that name has this ID."""
    version: NotRequired[int | None]
    """Fail with 412 unless the resource has this version."""
    body: NotRequired[Mapping[str, Any]]
    """Body of the request."""


class ProblemField(TypedDict):
    """An invalid field or parameter."""

    path: str
    """Path of the field in the request, such as `target.url`."""
    message: str
    """The error and how to fix it."""


class Problem(TypedDict):
    """An error, as RFC 9457 problem details."""

    type: str
    """Stable, machine-readable error type."""
    title: str
    """HTTP status text."""
    status: int
    """HTTP status code."""
    detail: str
    """The error and how to fix it."""
    errors: NotRequired[list[ProblemField]]
    """Errors by field."""
    outcome: NotRequired[Literal["definite", "indefinite"]]
    """For writes. `definite`: nothing changed. `indefinite`: the write may have been applied; retry it safely."""
    instance: NotRequired[str]
    """ID of this error in the node's log."""


class JobValidatedResponse(TypedDict):
    """A job definition that the cluster would accept."""

    completed_at: str | None
    """Time at which `after_completion` deleted a job of this name that has done all of this work, or null. Creating
    the job would repeat that work."""
    runs_used: int
    """Ticks that count towards `max_runs`, including those of such a deleted job."""
    jobs_left: int | None
    """For a new job of a team with `max_jobs`: the jobs that it may still create."""


class ChangeResultResponse(TypedDict):
    """The result of one change."""

    problem: NotRequired[Problem]
    """The error, if the change is rejected."""
    job: NotRequired[JobValidatedResponse]
    """The response to `validate_job`."""
    job_id: NotRequired[str]
    """ID of the changed job. A dry run has none."""
    version: NotRequired[int]
    """Version of the job after the change. A dry run has none."""
    effective: NotRequired[bool]
    """False if a run of an earlier version may still start."""
    dropped_runs: NotRequired[int]
    """Due runs and ticks that will not run because of the change. Omitted if there are none."""
    already_started: NotRequired[bool]
    """True if a one-off job got a new time after its run at the old time had started, and that run has succeeded or
    still may. The job also runs at the new time. Omitted if false."""
    warnings: NotRequired[list[str]]
    """Warnings about the calendars of a saved job."""
    changed_credentials: NotRequired[list[str]]
    """In a dry run: the fields that would get another value behind the same placeholder."""


class ChangesValidatedResponse(TypedDict):
    """The results of a sequence of changes."""

    results: list[ChangeResultResponse]
    """One result per change, in the order of the request."""


class ClockJumpResponse(TypedDict):
    """A jump of most members' clocks that the cluster has not followed. Times are cluster time."""

    offset_s: float
    """Seconds by which the clocks are ahead of the cluster time. Negative if behind."""
    since_at: str
    """Time of the jump."""
    accept_at: str
    """Time at which the cluster follows the clocks, unless they are corrected."""


class ClusterPauseResponse(TypedDict):
    """A cluster-wide pause."""

    since_at: str
    """Start of the pause. For a restored cluster, the time of the backup."""
    reason: str | None
    """Reason for the pause."""
    restored: bool
    """True after a restore. Notifications and history retention are paused too."""


class ClusterPausedResponse(TypedDict):
    """The result of pausing the cluster."""

    effective: bool
    """True if no attempt can start. If false, repeat the request."""


class KeyUseResponse(TypedDict):
    """The encryption keys that stored secrets need."""

    checked_at: str
    """Time of this response on the node's clock (RFC 3339)."""
    secrets_by_key: dict[str, int]
    """Number of stored secrets for each key fingerprint."""
    secrets_without_key: int
    """Stored secrets whose key is not in the responding node's file."""


class UnreachableResponse(TypedDict):
    """A member or cluster worker that cannot reach a target that another node reaches. The target's runs avoid
    it."""

    node: str
    """ID of the member or cluster worker."""
    team: str
    """Team whose jobs have the target."""
    target: str
    """The target that failed last, such as `host example.com`."""
    targets: int
    """Number of the team's targets that the node cannot reach."""
    reached_by: str
    """ID of a node that reached the target."""
    error: str
    """The last error."""
    since_at: str
    """Time of the first failure."""
    last_at: str
    """Time of the last failure."""


class DatabaseResponse(TypedDict):
    """The size of a node's database, including its Raft log."""

    file_bytes: int
    """Size of the file. Only `horae cluster defrag` lowers it."""
    live_bytes: int
    """The part of the file that holds data. The rest is reused for new data."""
    state_bytes: int
    """The part of `live_bytes` that holds the state, without the Raft log."""
    max_bytes: int
    """Maximum size, set by `--db-max-mib`."""


class WorkerTotalsResponse(TypedDict):
    """Totals over all cluster workers."""

    known: int
    """Cluster workers that are live or have stopped recently."""
    live: int
    """Cluster workers that have a session."""
    available: int
    """Live cluster workers that get new runs."""
    slots: int
    """Slots of the available cluster workers."""
    running: int
    """Attempts in progress."""
    claims: int
    """Runs that cluster workers hold, started or not."""


class NodeKeysResponse(TypedDict):
    """The cluster secret file that a node uses. Fingerprints do not reveal the keys."""

    version: int
    """Version of the file. Each step of a rotation adds one."""
    cluster_secrets: list[str]
    """Fingerprints of the accepted cluster secrets, the primary one first."""
    encryption_keys: list[str]
    """Fingerprints of the encryption keys, the primary one first."""
    file_invalid: bool
    """True if the file on disk is unusable, so the node uses an earlier one."""


class NodeResponse(TypedDict):
    """A node of the cluster."""

    node: str
    """Node ID."""
    http: str
    """API address."""
    raft: str
    """Raft address."""
    role: str
    """`leader`, `follower`, `learner` (not yet or no longer a voter) or `worker`."""
    live: bool | None
    """True if the node's session has not ended. Without a quorum, null (unknown) unless the node is reachable."""
    reachable: bool | None
    """True if the responding node has a Raft connection to the node. Null between two non-members."""
    connection_error: str | None
    """Why the responding node cannot connect to this member."""
    buckets: int
    """Number of buckets (groups of jobs) that the node schedules."""
    running: int
    """Attempts in progress."""
    claims: int
    """Runs that the node holds, started or not. A node that is down holds started attempts for `lease_s`."""
    slots: int
    """Maximum number of attempts in progress."""
    kind_slots: dict[str, int]
    """Slot limits by target type."""
    tags: dict[str, str]
    """Tags that a job's `run_on` is matched against."""
    applied_index: int | None
    """Index of the last Raft log entry that the node applied."""
    skew_s: float | None
    """Seconds by which the node's clock is ahead of the other nodes'."""
    draining: bool
    """True if the node accepts no new claims or buckets."""
    disk_low: bool
    """True if the node's disk is nearly full."""
    slow_commit_s: float | None
    """Seconds that a commit (two syncs) takes if the node's disk is slow or stuck, otherwise null."""
    timeout_scale: int
    """Factor by which the node's session extends its timeouts (`--timeout-scale`)."""
    digest_matches: bool | None
    """True if the node's state digest equals the responding node's. Null if not compared yet."""
    digest_index: int | None
    """Raft log index at which the digests were last compared."""
    scrubbed_at: str | None
    """When the node last finished verifying all of its stored records."""
    version: str
    """Horae release that the node runs, or last ran."""
    cluster_version_min: int | None
    """Oldest cluster version that this release supports."""
    cluster_version_max: int | None
    """Newest cluster version that the node supports or is held at."""
    keys: NodeKeysResponse | None
    """The keys that the node last reported, or null."""


class ClusterResponse(TypedDict):
    """The cluster, as seen by the responding node."""

    cluster_id: str
    """Cluster ID."""
    node: str
    """ID of the responding node."""
    leader: str | None
    """ID of the leader, or null if none is known."""
    term: int
    """Current Raft term."""
    applied_index: int
    """Index of the last Raft log entry that the node applied."""
    quorum: bool
    """True if the node can reach a majority."""
    stale_s: float | None
    """Maximum age of this data in seconds, or null if the node has no data."""
    requires_tokens: bool
    """True if the cluster requires API tokens."""
    disk_free_bytes: int | None
    """Free space for the responding node's data."""
    cluster_version: int
    """Cluster version. It rises once all nodes support a newer one."""
    cluster_version_held_by: list[str]
    """The nodes whose `--hold-cluster-version` keeps it from rising."""
    tzdata: str
    """Version of the time zone database."""
    pause: ClusterPauseResponse | None
    """The current pause, or null if the cluster is running."""
    keys: KeyUseResponse | None
    """The encryption keys that stored secrets need. Null for a team token."""
    alarms: list[AlarmResponse]
    """The corruption alarms that have not been cleared."""
    unreachable: list[UnreachableResponse]
    """Nodes that cannot reach a target. A team token sees those of its own targets."""
    database: DatabaseResponse | None
    """The responding node's database. Null for a team token."""
    archive: ArchiveResponse | None
    """The history archive. Null for a team token."""
    backups: BackupsResponse | None
    """Scheduled backups. Null for a team token."""
    workers: WorkerTotalsResponse
    """The cluster workers. `GET /v1/cluster/workers` lists them."""
    nodes: list[NodeResponse]
    """The nodes that have a replica of the state."""
    clock_jump: ClockJumpResponse | None
    """The clock jump that the cluster is not following, or null."""
    tzdata_after_restart: str | None
    """Version that was installed since the node started, or null."""


class MissedTicksResponse(TypedDict):
    """Ticks of one job that were missed and skipped."""

    count: int
    """Number of ticks. The other fields cover the newest five ranges of them."""
    first_at: str
    """The first tick."""
    last_at: str
    """The last tick."""
    commands: list[str]
    """Shell commands that run the ticks, except those that a backfill or a manual run has taken on."""


class MissedJobResponse(TypedDict):
    """A job whose ticks a resume has skipped."""

    job_id: str
    """Job ID."""
    name: str
    """Job name."""
    team: str
    """Team that owns the job."""
    missed: MissedTicksResponse
    """The skipped ticks."""


class ClusterResumedResponse(TypedDict):
    """The ticks that a resume of the cluster has skipped."""

    complete: bool
    """False if the backlog was too large to count completely, or the node was too busy."""
    skipped_ticks: int
    """Total ticks that are skipped."""
    jobs_affected: int
    """Jobs that have such ticks."""
    jobs: list[MissedJobResponse]
    """Up to `limit` of those jobs, fewest ticks first."""


class CommandTarget(TypedDict):
    """A program on a node that allows commands."""

    type: Literal["command"]
    """Target type."""
    argv: list[str]
    """Program to run on a node, and its arguments. No shell is used. Arguments may contain run values such as
    `${run:due_at}`."""
    env: NotRequired[Mapping[str, str]]
    """Environment variables. Values may contain `${secret:NAME}` and run values such as `${run:due_at}`."""
    cwd: NotRequired[str | None]
    """Absolute path of the working directory. Defaults to `HOME`."""
    memory_mb: NotRequired[int | None]
    """Address space limit per process in MiB. Unlimited by default."""
    cpu_s: NotRequired[timedelta | int | str | None]
    """CPU time limit per process in seconds. Unlimited by default."""
    open_files: NotRequired[int | None]
    """Open file limit per process. Unlimited by default."""
    user: NotRequired[str | None]
    """User to run as, which the node must allow. Defaults to the node's user."""
    stdin: NotRequired[str | None]
    """Text for standard input, which may contain `${secret:NAME}` and run values such as `${run:due_at}`. Empty by
    default."""
    allow_daemons: NotRequired[bool]
    """Leave background processes running once they have closed their output. By default the run waits for them."""
    no_retry_codes: NotRequired[str | None]
    """Exit codes that end the run without a retry, such as 2,64-78."""


class ContainerTarget(TypedDict):
    """A Docker container on a node."""

    type: Literal["container"]
    """Target type."""
    image: str
    """Container image to run, with a tag or digest."""
    command: NotRequired[list[str]]
    """Command to run in the container. Defaults to the image's. Arguments may contain run values such as
    `${run:due_at}`."""
    env: NotRequired[Mapping[str, str]]
    """Environment variables. Values may contain `${secret:NAME}` and run values such as `${run:due_at}`."""
    cpu: NotRequired[float | None]
    """CPU limit in cores, such as 0.5. Unlimited by default."""
    memory_mb: NotRequired[int | None]
    """Memory limit in MiB. Unlimited by default."""
    pull: NotRequired[Literal["always", "missing", "never"]]
    """Image pull policy. `missing` pulls the image only if the node does not have it."""
    network: NotRequired[str | None]
    """Docker network: none, bridge, host or a network name."""
    entrypoint: NotRequired[list[str]]
    """Override the image's entrypoint. The limit on arguments applies to this and `command` together."""
    user: NotRequired[str | None]
    """User in the container, as USER[:GROUP] by name or id. Defaults to the image's."""
    workdir: NotRequired[str | None]
    """Absolute path of the working directory. Defaults to the image's."""
    mounts: NotRequired[list[str]]
    """Host paths or volumes to mount, each as SOURCE:PATH or SOURCE:PATH:ro. The node must allow the source."""
    registry_auth: NotRequired[str | None]
    """Credentials for the image's registry, as `USER:${secret:NAME}`, or a `${secret:NAME}` that holds
    USER:PASSWORD."""
    no_retry_codes: NotRequired[str | None]
    """Exit codes that end the run without a retry, such as 2,64-78."""


class DeadRunGroupResponse(TypedDict):
    """The dead runs of one job, or of one team, that have the same cause. Its job is the one that failed last."""

    application: str | None
    """The application, if all of the jobs have one task."""
    task: str | None
    """That task."""
    job_id: str
    """Job ID."""
    job_name: str | None
    """Name of the job."""
    job_deleted: bool
    """True if its only job is deleted, so that its runs cannot be redriven."""
    team: str
    """Owning team."""
    cause: str
    """The kind of error, such as `HTTP 503`, `exit code 2` or `timeout`."""
    count: int
    """Number of runs."""
    jobs: int
    """Number of jobs."""
    first_at: str
    """Time at which the first run died."""
    last_at: str
    """Time at which the last run died."""
    sample_run_id: str | None
    """The last run. Null if it was archived and has since left the group."""
    sample_error: str
    """The error of that run, shortened to 300 characters."""


class DeadRunGroupPageResponse(TypedDict):
    """A page of groups of dead runs."""

    items: list[DeadRunGroupResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""
    total_runs: int
    """Number of runs in the groups of all pages."""
    as_of: int
    """Marks the moment of this read. Send it to act only on the runs that were dead then."""


class DeletedJobResponse(TypedDict):
    """A deleted job that still has a history."""

    job_id: str
    """Job ID, by which its runs and versions are listed."""
    name: str
    """Name of the job when it was deleted."""
    team: str
    """Owning team."""
    deleted_at: str
    """Time of the deletion."""


class DeletedJobPageResponse(TypedDict):
    """A page of deleted jobs."""

    items: list[DeletedJobResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class DeliveryResultResponse(TypedDict):
    """The result of a test notification."""

    destination: str
    """Webhook URL or entry of `notify.to`. URLs are masked."""
    error: str | None
    """Reason for the failure, or null if the message was delivered."""


class DismissedResponse(TypedDict):
    """The result of dismissing a batch of dead runs."""

    dismissed: int
    """Runs that were dismissed."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class EndedRun(TypedDict):
    """A finished run."""

    run_id: str
    """Run ID."""
    at: str
    """Finish time."""


class FindingKeyResponse(TypedDict):
    """A reference to another finding in the same list."""

    code: Literal[
        "api_unreachable",
        "archive_behind",
        "archive_failed",
        "archive_files_missing",
        "attempt_failed",
        "audit_stream_gap",
        "audit_stream_stalled",
        "backup_failed",
        "backup_overdue",
        "before_creation",
        "calendar",
        "calendar_ended",
        "calendar_outdated",
        "cancelled",
        "certificate_expired",
        "certificate_expiring",
        "clock_jump",
        "clock_skew",
        "cluster_behind",
        "cluster_paused",
        "cluster_starting",
        "connection_error",
        "connection_refused",
        "corruption_alarm",
        "cpu_starved",
        "data_missing",
        "database_filling",
        "database_fragmented",
        "destination_unavailable",
        "different_clusters",
        "disk_full",
        "disk_low",
        "disk_slow",
        "dns_error",
        "dns_unavailable",
        "dst",
        "exit_code",
        "failing_since_edit",
        "fired_late",
        "group_concurrency",
        "group_paused",
        "group_rate",
        "history_expired",
        "http_status",
        "jitter",
        "job_deleted",
        "job_paused",
        "jobs_late",
        "key_file_invalid",
        "key_missing",
        "key_rotation_unfinished",
        "link_lossy",
        "link_slow",
        "log_blocked",
        "made_up",
        "max_runs",
        "member_down",
        "member_lagging",
        "misfire",
        "missing_secret",
        "no_free_slot",
        "no_matching_node",
        "no_quorum",
        "no_record",
        "no_task_worker",
        "no_tick",
        "node_draining",
        "node_lost",
        "node_not_ready",
        "node_run_limit",
        "node_runs_failed",
        "node_stalled",
        "node_unavailable",
        "nodes_draining",
        "nodes_unavailable",
        "not_retryable",
        "not_started",
        "notification_failed",
        "outage",
        "overlap",
        "paused_on_failure",
        "peer_unreachable",
        "quarantined",
        "quorum_at_risk",
        "raft_frozen",
        "rebuilding",
        "replaced",
        "retry_backoff",
        "run_logs_lost",
        "run_timeout",
        "running",
        "runs_held",
        "runs_unplaceable",
        "s3_unavailable",
        "sandbox",
        "schedule_ended",
        "server_unavailable",
        "settings_differ",
        "slots_reserved",
        "slow_target",
        "sso_unavailable",
        "start_deadline",
        "started_late",
        "state_mismatch",
        "superseded",
        "target_not_granted",
        "target_type_disabled",
        "target_type_down",
        "target_unreachable",
        "task_concurrency",
        "task_paused",
        "task_workers_busy",
        "team_quota",
        "tick_moved",
        "tick_not_moved",
        "tick_overdue",
        "timeout",
        "tls_error",
        "tzdata_outdated",
        "unconfirmed",
        "upgrade_unfinished",
        "waiting",
        "workers_unavailable",
        "wrong_next_tick",
    ]
    """Its type."""
    node: str | None
    """Its node, if any."""
    team: str | None
    """Its team, if any."""


class FindingResponse(TypedDict):
    """A cause, or a fact that bears on it. Times in its text are RFC 3339 in UTC."""

    code: Literal[
        "api_unreachable",
        "archive_behind",
        "archive_failed",
        "archive_files_missing",
        "attempt_failed",
        "audit_stream_gap",
        "audit_stream_stalled",
        "backup_failed",
        "backup_overdue",
        "before_creation",
        "calendar",
        "calendar_ended",
        "calendar_outdated",
        "cancelled",
        "certificate_expired",
        "certificate_expiring",
        "clock_jump",
        "clock_skew",
        "cluster_behind",
        "cluster_paused",
        "cluster_starting",
        "connection_error",
        "connection_refused",
        "corruption_alarm",
        "cpu_starved",
        "data_missing",
        "database_filling",
        "database_fragmented",
        "destination_unavailable",
        "different_clusters",
        "disk_full",
        "disk_low",
        "disk_slow",
        "dns_error",
        "dns_unavailable",
        "dst",
        "exit_code",
        "failing_since_edit",
        "fired_late",
        "group_concurrency",
        "group_paused",
        "group_rate",
        "history_expired",
        "http_status",
        "jitter",
        "job_deleted",
        "job_paused",
        "jobs_late",
        "key_file_invalid",
        "key_missing",
        "key_rotation_unfinished",
        "link_lossy",
        "link_slow",
        "log_blocked",
        "made_up",
        "max_runs",
        "member_down",
        "member_lagging",
        "misfire",
        "missing_secret",
        "no_free_slot",
        "no_matching_node",
        "no_quorum",
        "no_record",
        "no_task_worker",
        "no_tick",
        "node_draining",
        "node_lost",
        "node_not_ready",
        "node_run_limit",
        "node_runs_failed",
        "node_stalled",
        "node_unavailable",
        "nodes_draining",
        "nodes_unavailable",
        "not_retryable",
        "not_started",
        "notification_failed",
        "outage",
        "overlap",
        "paused_on_failure",
        "peer_unreachable",
        "quarantined",
        "quorum_at_risk",
        "raft_frozen",
        "rebuilding",
        "replaced",
        "retry_backoff",
        "run_logs_lost",
        "run_timeout",
        "running",
        "runs_held",
        "runs_unplaceable",
        "s3_unavailable",
        "sandbox",
        "schedule_ended",
        "server_unavailable",
        "settings_differ",
        "slots_reserved",
        "slow_target",
        "sso_unavailable",
        "start_deadline",
        "started_late",
        "state_mismatch",
        "superseded",
        "target_not_granted",
        "target_type_disabled",
        "target_type_down",
        "target_unreachable",
        "task_concurrency",
        "task_paused",
        "task_workers_busy",
        "team_quota",
        "tick_moved",
        "tick_not_moved",
        "tick_overdue",
        "timeout",
        "tls_error",
        "tzdata_outdated",
        "unconfirmed",
        "upgrade_unfinished",
        "waiting",
        "workers_unavailable",
        "wrong_next_tick",
    ]
    """Type of finding. Later releases may add types."""
    severity: Literal["error", "info", "ok", "warning"]
    """`error`, `warning`, or `info` for intended behaviour."""
    message: str
    """What happened."""
    remedy: str | None
    """What to do, or null if there is nothing to do."""
    commands: list[str]
    """Shell commands that carry out the remedy, in order."""
    run_id: str | None
    """The run that the message is about, such as the blocking run."""
    attempt: int | None
    """An attempt of that run whose log may show the cause."""
    node: str | None
    """The node that a finding about the cluster concerns, if any."""
    team: str | None
    """The team that a finding about the cluster concerns, if any."""
    caused_by: FindingKeyResponse | None
    """The root cause, if this finding about the cluster is a consequence. Only the root cause has a remedy."""


class ExplanationResponse(TypedDict):
    """An explanation of a job's state, a tick or a run."""

    summary: str
    """What happened, in a few sentences."""
    severity: Literal["error", "info", "ok", "warning"]
    """Overall severity. `ok` if nothing is wrong."""
    tick_at: str | None
    """The tick that is explained, if any."""
    run_id: str | None
    """The run that is explained, if any."""
    findings: list[FindingResponse]
    """The causes, most severe first."""
    description: str | None
    """The job's description."""
    runbook_url: str | None
    """The job's runbook."""


class FailingDestinationResponse(TypedDict):
    """A notification destination whose last delivery failed. The job's `notification_failures` names it."""

    team: str
    """The team that uses the destination."""
    job_id: str
    """ID of a job whose notification was not delivered."""
    job_name: str
    """Name of that job."""
    error: str
    """Error of the last try."""


class FieldChangeResponse(TypedDict):
    """A field that differs between two versions of a job. Secrets are masked."""

    path: str
    """Path of the field, such as `target.url`."""
    old: NotRequired[Any]
    """Value before the change. Absent if the field was added."""
    new: NotRequired[Any]
    """Value after the change. Absent if the field was removed."""


class PeakResponse(TypedDict):
    """The first of the minutes with the most starts."""

    at: str
    """Start of the minute."""
    runs: int
    """Runs that start in it."""


class ForecastResponse(TypedDict):
    """The scheduled starts of the next 24 hours."""

    team: str | None
    """The team that the numbers are limited to, or null for all teams."""
    peak_1h: PeakResponse | None
    """The peak of the next hour, or null if nothing starts."""
    peak_24h: PeakResponse | None
    """The peak of the next 24 hours, or null if nothing starts."""
    is_estimate: bool
    """True if the numbers are extrapolated from a random sample of the jobs."""
    jobs_examined: int
    """Number of jobs that the forecast is based on."""
    start_at: str
    """Start of the next minute, which is the first in `runs`."""
    runs: list[int]
    """Runs that start in each minute."""


class GroupResponse(TypedDict):
    """A concurrency group's limits and usage."""

    name: str
    """Group name. The team's jobs refer to it in `group`."""
    team: str
    """Owning team."""
    max_concurrent: int | None
    """Maximum concurrent attempts, or null for no limit."""
    max_per_s: float | None
    """Maximum attempts started per second, or null for no limit."""
    paused: bool
    """True if the group starts no attempts."""
    running: int
    """Attempts in progress. With `max_per_s`, also those of the next second."""
    waiting: int
    """Runs that are due and wait for their turn or their destination."""
    version: int
    """Version, incremented by every change. It is also the `ETag`."""


class GroupPageResponse(TypedDict):
    """A page of concurrency groups."""

    items: list[GroupResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class GroupRequest(TypedDict):
    """A concurrency group's settings. An omitted limit is removed."""

    max_concurrent: NotRequired[int | None]
    """Maximum attempts in progress at once. Defaults to no limit."""
    max_per_s: NotRequired[timedelta | float | None]
    """Maximum attempts started per second. Defaults to no limit."""
    paused: NotRequired[bool | None]
    """Whether the group's runs wait. If omitted, the group stays as it is."""
    team: NotRequired[str | None]
    """Owning team. Defaults to the token's team, or `default`."""


class Tls(TypedDict):
    """A custom certificate authority and a client certificate."""

    ca_cert: NotRequired[str | None]
    """CA certificates to trust instead of the system's, as PEM text or `${secret:NAME}`."""
    client_cert: NotRequired[str | None]
    """Client certificate and its intermediates, as PEM text or `${secret:NAME}`."""
    client_key: NotRequired[str | None]
    """Unencrypted PEM private key of the client certificate. Must be `${secret:NAME}`."""


class GrpcTarget(TypedDict):
    """A unary gRPC call."""

    type: Literal["grpc"]
    """Target type."""
    address: str
    """gRPC server to call, as HOST:PORT."""
    rpc: str
    """Unary method to call, as PACKAGE.SERVICE/METHOD."""
    request: NotRequired[str | None]
    """Request message as JSON text, whose strings may contain `${secret:NAME}` and run values such as
    `${run:due_at}`. Defaults to `args`."""
    metadata: NotRequired[Mapping[str, str]]
    """Extra request metadata. Values may contain `${secret:NAME}` and run values such as `${run:due_at}`."""
    descriptor_set: NotRequired[str | None]
    """The service's FileDescriptorSet with its imports, in base64. Defaults to server reflection."""
    plaintext: NotRequired[bool]
    """Connect without TLS."""
    tls: NotRequired[Tls | None]
    """Custom CA and client certificate."""
    no_retry_codes: NotRequired[str | None]
    """Status codes that end the run without a retry, such as INVALID_ARGUMENT,NOT_FOUND."""


class HeartbeatResponse(TypedDict):
    """The lease after a heartbeat."""

    run_id: str
    """Run ID."""
    lease_until: str | None
    """Deadline for the next heartbeat."""


class OAuth2(TypedDict):
    """An OAuth 2.0 client that uses the client credentials grant."""

    token_url: str
    """URL of the OAuth2 token endpoint."""
    client_id: str
    """OAuth2 client ID, which may contain `${secret:NAME}`."""
    client_secret: str
    """OAuth2 client secret. Must be `${secret:NAME}`."""
    client_auth: NotRequired[Literal["basic", "body"]]
    """Send the client ID and secret by `basic` authentication or in the `body`."""
    scopes: NotRequired[list[str]]
    """Scopes to request."""
    audience: NotRequired[str | None]
    """Audience to request."""
    params: NotRequired[Mapping[str, str]]
    """Extra parameters of the token request, such as `resource`."""


class HttpTarget(TypedDict):
    """An HTTP request."""

    type: Literal["http"]
    """Target type."""
    url: str
    """URL to call. Its path and query may contain `${secret:NAME}` and run values such as `${run:due_at}`."""
    method: NotRequired[str]
    """HTTP method."""
    headers: NotRequired[Mapping[str, str]]
    """Extra request headers. Values may contain `${secret:NAME}` and run values such as `${run:due_at}`."""
    body: NotRequired[str | None]
    """Request body, which may contain `${secret:NAME}` and run values such as `${run:due_at}`. Defaults to `args`
    as JSON."""
    success_codes: NotRequired[str]
    """Status codes that count as success, such as 2xx or 200-204,304."""
    success_text: NotRequired[str | None]
    """Text that the body of a successful response must contain. By default only the status counts."""
    no_retry_codes: NotRequired[str | None]
    """Status codes that end the run without a retry, such as 410,422 or `none`. Defaults to 410, except in jobs
    created before release 0.5."""
    verify_tls: NotRequired[bool]
    """Verify the server's TLS certificate."""
    tls: NotRequired[Tls | None]
    """Custom CA and client certificate."""
    oauth2: NotRequired[OAuth2 | None]
    """Send an OAuth2 access token."""
    aws: NotRequired[Aws | None]
    """Sign requests with AWS Signature Version 4."""
    follow_redirects: NotRequired[bool]
    """Follow up to five redirects, but none that would drop credentials."""
    signing_secret: NotRequired[str | None]
    """Key for signing requests (Standard Webhooks). Use 16 to 256 characters of text, a `whsec_` key (24 to 64
    bytes in base64), or `${secret:NAME}`. A literal key is never shown again."""
    heartbeat_s: NotRequired[timedelta | float | str | None]
    """After an HTTP 202, time out if the target sends no heartbeat for this many seconds. Off by default."""


class IntervalResponse(TypedDict):
    """Run statistics of an interval. A value is null if it was not measured, for example without a quorum."""

    start_at: str
    """Start of the interval."""
    succeeded: int | None
    """Runs that succeeded."""
    dead: int | None
    """Runs that ended dead."""
    retried: int | None
    """Attempts that failed and were to be retried."""
    skipped: int | None
    """Runs that were skipped. A range of skipped ticks is one run."""
    missed_ticks: int | None
    """Ticks that were skipped as `misfire` or `deadline`."""
    cancelled: int | None
    """Runs that were cancelled."""
    start_delay_p50_ms: int | None
    """Median start delay, to within 7%. Null if no run started."""
    start_delay_p99_ms: int | None
    """99th percentile of the start delay."""
    queued_max: int | None
    """Most runs that waited for a node, sampled every 15 seconds."""


class JobDeletionResponse(TypedDict):
    """The result of deleting one job of a batch."""

    name: str
    """Job name."""
    status: int
    """200 if the job was deleted, 404 if there was none, or the status of another error."""
    job_id: NotRequired[str]
    """ID of the deleted job."""
    effective: NotRequired[bool]
    """True if none of its runs can still start."""
    problem: NotRequired[Problem]
    """The error, if the status is not 200."""
    dropped_runs: NotRequired[int]
    """Due runs and ticks that will not run because of the change. Omitted if there are none."""


class JobBatchDeletedResponse(TypedDict):
    """The results of deleting jobs by name."""

    results: list[JobDeletionResponse]
    """One result per name, in the order of the request."""


class KubernetesTarget(TypedDict):
    """A Kubernetes Job."""

    type: Literal["kubernetes"]
    """Target type."""
    namespace: str
    """Kubernetes namespace in which to run a Job."""
    job_template: Mapping[str, Any]
    """The Job's `metadata` and `spec`, as in the `jobTemplate` of a CronJob."""
    no_retry_codes: NotRequired[str | None]
    """Exit codes that end the run without a retry, such as 2,64-78."""


class TaskTarget(TypedDict):
    """A function of an application, whose task workers poll for its runs."""

    type: Literal["task"]
    """Target type."""
    application: str
    """Application whose task workers run the task."""
    task: str
    """Name of the task, which receives `args`."""
    queue: NotRequired[str | None]
    """Queue, which selects the task workers. Defaults to `default`."""


class NoopTarget(TypedDict):
    """A target that does nothing and succeeds, for tests and benchmarks."""

    type: Literal["noop"]
    """Target type."""


class Notify(TypedDict):
    """Notification settings."""

    on: NotRequired[list[Literal["dead", "failed", "late", "output", "overdue", "recovered", "skipped", "unhealthy"]]]
    """Events to send notifications for. The default pair, `dead` and `recovered`, also covers `unhealthy`: it sends
    one message when the job stops working for any reason, and one when it recovers."""
    to: NotRequired[list[str]]
    """Destinations: e-mail addresses, Apprise URLs such as `slack://…`, or `${secret:NAME}` references to them."""
    url: NotRequired[str]
    """Webhook URL that receives notifications by POST."""
    threshold: NotRequired[int]
    """Consecutive failures before a `dead` or `failed` notification is sent."""
    silence_s: NotRequired[timedelta | float | str]
    """Minimum seconds between two notifications for the same event."""
    late_s: NotRequired[timedelta | float | str]
    """A run is late if it has not started this many seconds after its due time plus jitter."""
    overdue_s: NotRequired[timedelta | float | str | None]
    """Send `overdue` for a run that is unfinished this many seconds after its due time."""
    include_output: NotRequired[bool]
    """Quote the end of the log and the target's own error text, which can contain passwords or personal data. The
    event `output` implies this."""
    signing_secret: NotRequired[str | None]
    """Key for signing requests (Standard Webhooks). Use 16 to 256 characters of text, a `whsec_` key (24 to 64
    bytes in base64), or `${secret:NAME}`. A literal key is never shown again."""


class SourceEntry(TypedDict):
    """An entry of a set of files or of another scheduler."""

    name: str
    """Collection of entries, such as `crontab:web1:/etc/crontab`."""
    keys: list[str]
    """Identifiers of the entry, most specific first."""
    digests: NotRequired[Mapping[str, str]]
    """Digest of each imported value by field path, which lets the next import detect edits."""


class JobSource(TypedDict):
    """The file that a job was applied from, or the entry of another scheduler that it was imported from."""

    name: str
    """Collection of entries, such as `crontab:web1:/etc/crontab`."""
    keys: list[str]
    """Identifiers of the entry, most specific first."""
    digests: NotRequired[Mapping[str, str]]
    """Digest of each imported value by field path, which lets the next import detect edits."""
    file: NotRequired[SourceEntry | None]
    """For an imported job: the manifest that it was applied from."""


class JobErrorResponse(TypedDict):
    """A job's last failure or, if the job is late, the cause. It is kept when the run is archived or deleted."""

    run_id: str
    """The run that failed, waits, was skipped or blocks the others."""
    at: str
    """Time of the failure, or at which the job was found to be late."""
    reason: str
    """The run's reason, such as `failed` or `timed_out`; an attempt that is retried is always `failed`. For a late
    job: `waiting`, `overlap`, `deadline`, `misfire` or `replaced`."""
    detail: str | None
    """Details, up to 500 characters."""
    missed: MissedTicksResponse | None
    """The ticks that the job has missed since it became late."""


class RunCounts(TypedDict):
    """Finished runs by final state."""

    succeeded: int
    """Successful runs."""
    dead: int
    """Runs that failed permanently: out of retries or time, lost, or quarantined."""
    cancelled: int
    """Cancelled runs."""
    skipped: int
    """Skipped runs. Each may cover a range of ticks."""


RunState = Literal["cancelled", "claimed", "dead", "queued", "retrying", "running", "scheduled", "skipped", "succeeded"]


class JobStatsResponse(TypedDict):
    """A job's run statistics. They lag by a second or two."""

    runs: RunCounts
    """Finished runs by final state."""
    ticks_skipped: int
    """Skipped ticks."""
    attempts_retried: int
    """Failed attempts that were retried."""
    consecutive_failures: int
    """Dead runs since the last success."""
    last_outcome: RunState | None
    """Final state of the last run that was not skipped."""
    last_run: EndedRun | None
    """Last finished run."""
    last_success: EndedRun | None
    """Last successful run."""
    last_failure: EndedRun | None
    """Last dead run."""


class NotificationFailureResponse(TypedDict):
    """The last failed delivery to a destination."""

    destination: str
    """Webhook URL or entry of `notify.to`. URLs are masked."""
    event: Literal["dead", "failed", "late", "output", "overdue", "recovered", "skipped", "unhealthy"]
    """Event of the notification."""
    run_id: str
    """Run that the notification is about."""
    at: str
    """Time of the failure."""
    error: str
    """Reason for the failure."""
    retry_at: str | None
    """Time of the next try, or null if the notification was dropped."""


class JobResponse(TypedDict):
    """A job: its definition, with every default filled in, and its status."""

    job_id: str
    """Job ID."""
    name: str
    """Job name, unique within the team."""
    team: str
    """Team that owns the job."""
    description: str | None
    """Purpose of the job, as plain text. Shown on its page and in alerts."""
    runbook_url: str | None
    """Link to instructions for when the job fails. Shown on its page and in alerts."""
    schedule: str | list[str] | None
    """Cron expression, macro such as `@daily`, or interval such as `@every 90s`. With several schedules, the job
    runs whenever any of them matches."""
    run_at: str | None
    """Time of a one-off job's run."""
    tz: str
    """Time zone of the schedule, as an IANA name such as Europe/Berlin or UTC. Required for a cron expression or a
    time without an offset. Otherwise, the default is UTC."""
    target: HttpTarget | ContainerTarget | CommandTarget | KubernetesTarget | GrpcTarget | TaskTarget | NoopTarget
    """Action that each run performs."""
    args: Any
    """JSON value passed to the target, at most 64 KiB."""
    timeout_s: float
    """Timeout for each attempt, in seconds."""
    kill_grace_s: float
    """Seconds between SIGTERM and SIGKILL when a command or container is stopped or times out. A stopped call that
    holds a lock gets this long to answer."""
    lease_s: float
    """Seconds that a started attempt stays with a node that is restarting or cannot reach the cluster. It is then
    killed and counts as lost. Also the least time for which an attempt keeps its lock if its target may still be
    working."""
    delivery: Literal["at_least_once", "at_most_once"]
    """Policy for a node failure during an attempt: `at_least_once` runs the attempt again, `at_most_once` marks the
    run dead. A run that had not started is always reassigned."""
    max_retries: int
    """Retries after a failure or timeout. Redeliveries do not count. Defaults to 3, or 0 for `at_most_once`."""
    outage_retries: int | None
    """Further retries, once `max_retries` is used up, after HTTP 502, 503 or 504, gRPC UNAVAILABLE or a broken
    connection. Defaults to 7, or 0 with `max_retries: 0` or `at_most_once`."""
    backoff_base_s: float
    """Delay before the first retry, in seconds."""
    backoff_multiplier: float
    """Factor by which the retry delay grows after each retry."""
    backoff_max_s: float
    """Maximum delay before a retry, in seconds."""
    backoff_jitter: float
    """Add a random extra delay of up to this fraction to each retry delay."""
    priority: int
    """Priority within the team, from 0 (lowest) to 9 (highest), or `low` (2), `normal` (5) or `high` (8)."""
    overlap_policy: Literal["allow", "queue_all", "queue_one", "replace", "skip"]
    """Policy for a run that is due while an earlier run of the job is unfinished."""
    max_concurrent: int | None
    """Maximum concurrent runs of this job. Defaults to 1, or no limit if the overlap policy is `allow`."""
    group: str | None
    """Concurrency group of the job's team. All jobs in a group share its limits."""
    start_deadline_s: float | None
    """Skip a run that has not started this many seconds after its due time plus jitter. A run that is waiting for
    an unavailable destination ends `dead` instead."""
    run_timeout_s: float | None
    """Timeout for a run and all its retries, in seconds from when it is assigned to a node. It restarts if the run
    is reassigned before it has started. A run ends at once if its next retry would be too late."""
    misfire_policy: Literal["catch_up", "run_once", "skip"]
    """Policy for missed ticks, such as during an outage. Defaults to `skip`, or `run_once` for one-off jobs."""
    misfire_grace_s: float | None
    """Seconds a tick may be late before it is missed or overdue. Defaults to half the schedule's shortest gap, from
    60 s to two hours, if the misfire policy is `skip`, and otherwise to 60 s."""
    misfire_window_s: float | None
    """Skip missed ticks older than this many seconds, whatever the misfire policy."""
    max_runs: int | None
    """Stop after this many ticks have run. Skipped ticks do not count."""
    jitter_s: float
    """Delay every run by a fixed per-job offset of up to this many seconds."""
    interval_mode: Literal["anchored", "epoch"] | None
    """Timing of `@every`. `anchored` counts from `starts_at`, and days and weeks follow local time. `epoch` ticks
    at multiples of the interval since 1970-01-01T00:00Z. Defaults to `anchored`, but an update that keeps
    `schedule`, `tz` and `starts_at` keeps the mode. It is null where it makes no difference."""
    dst_gap: Literal["after", "skip"]
    """If a daylight saving change skips the scheduled time: run `after` the change, or `skip` the tick."""
    dst_fold: Literal["both", "default", "first", "last"]
    """Occurrence to run if a daylight saving change repeats the scheduled time. `default` means `first` for a fixed
    time and `both` for a wildcard schedule."""
    starts_at: str | None
    """Schedule no ticks before this time. `@every` counts from it."""
    ends_at: str | None
    """Schedule no ticks after this time."""
    exclude_calendars: list[str]
    """Skip ticks on the days in these calendars."""
    move_ticks: Literal["next", "previous"] | None
    """Move a tick from an excluded day to the same local time on the `next` or `previous` working day: one that is
    in `work_week` and not in `exclude_calendars`. If a clock change skips that time, the tick runs after the
    change. The schedule may have 24 ticks a day, and the calendars 2,000 dates or ranges in all. `starts_at` and
    `ends_at` apply before the move."""
    work_week: list[Literal["fri", "mon", "sat", "sun", "thu", "tue", "wed"]]
    """Working days of the week, for `move_ticks`. Defaults to Monday to Friday."""
    labels: dict[str, str]
    """Labels for filtering jobs."""
    run_on: dict[str, str]
    """Run only on nodes that have these tags (`horae serve --tag`)."""
    all_nodes: bool
    """Run each tick on every node that matches `run_on`, with a result per node."""
    notify: Notify | None
    """Notification settings. Defaults to the team's."""
    pause_on_failure: int | None
    """Pause the job after this many consecutive dead runs."""
    after_completion: Literal["delete", "keep"]
    """Keep or delete the job after its last run finishes. A run in the dead list keeps it."""
    keep_runs: int | None
    """Number of runs to keep per job. Defaults to the team's setting, or no limit."""
    keep_days: float | None
    """Days to keep finished runs. Defaults to the team's or the cluster's setting."""
    source: JobSource | None
    """Origin of the job, set by `job apply` and the imports. An update without it keeps it."""
    state: Literal["active", "paused", "quarantined"]
    """Job state. Only an active job is scheduled."""
    health: Literal["failing", "healthy", "late", "new", "paused", "quarantined"]
    """The first that applies. `quarantined`. `paused`, unless by `pause_on_failure`. `failing`: an attempt has
    failed since the last success. `late`: runs do not start. `new`: no run has succeeded yet. `healthy`."""
    last_error: JobErrorResponse | None
    """Why the job is late, or else its last failure, even if it has recovered since."""
    paused_at: str | None
    """Time of the pause, or null if the job is not paused."""
    paused_until: str | None
    """Time at which the pause ends by itself, or null."""
    pause_reason: str | None
    """Reason given for the pause."""
    paused_by: str | None
    """The caller that paused the job, as in the audit log. Null if unknown or `pause_on_failure`."""
    effective_misfire_grace_s: float
    """`misfire_grace_s`, or its default for this job if it is null."""
    quarantined_at: str | None
    """Time of the quarantine, or null if the job is not quarantined."""
    quarantine_reason: str | None
    """The internal error that caused the quarantine: its type, operation and log index."""
    runs_used: int
    """Ticks that count towards `max_runs`, including runs that are about to start."""
    finished: bool
    """True if the job has no tick left."""
    previous_success_due_at: str | None
    """The position of an incremental job, or null. With `all_nodes`, each node has its own."""
    hash_seed: str | None
    """The text from which `H` values and the jitter are derived, if there are any."""
    version: int
    """Version, incremented by every change. It is also the `ETag`."""
    next_tick_at: str | None
    """The tick of the next run: `next_run_at` without the jitter."""
    next_run_at: str | None
    """Start of the next run, after its jitter, or null if there is none."""
    created_at: str
    """Creation time."""
    updated_at: str
    """Time of the last change."""
    updated_by: str | None
    """Author of this version, as in the audit log. Null if the cluster made it, or if it is unknown."""
    stats: JobStatsResponse
    """Run statistics."""
    notification_failures: list[NotificationFailureResponse]
    """Destinations whose last notification failed, newest first."""


class JobBatchResponse(TypedDict):
    """The jobs with the requested names, as of one moment."""

    items: list[JobResponse]
    """The jobs that exist, in the order of the request."""
    missing: list[str]
    """The names that no job has."""
    remaining: list[str]
    """The names that did not fit in the response. Request them again."""


class JobChangedResponse(TypedDict):
    """A job after a change."""

    job_id: str
    """Job ID."""
    name: str
    """Job name, unique within the team."""
    team: str
    """Team that owns the job."""
    description: str | None
    """Purpose of the job, as plain text. Shown on its page and in alerts."""
    runbook_url: str | None
    """Link to instructions for when the job fails. Shown on its page and in alerts."""
    schedule: str | list[str] | None
    """Cron expression, macro such as `@daily`, or interval such as `@every 90s`. With several schedules, the job
    runs whenever any of them matches."""
    run_at: str | None
    """Time of a one-off job's run."""
    tz: str
    """Time zone of the schedule, as an IANA name such as Europe/Berlin or UTC. Required for a cron expression or a
    time without an offset. Otherwise, the default is UTC."""
    target: HttpTarget | ContainerTarget | CommandTarget | KubernetesTarget | GrpcTarget | TaskTarget | NoopTarget
    """Action that each run performs."""
    args: Any
    """JSON value passed to the target, at most 64 KiB."""
    timeout_s: float
    """Timeout for each attempt, in seconds."""
    kill_grace_s: float
    """Seconds between SIGTERM and SIGKILL when a command or container is stopped or times out. A stopped call that
    holds a lock gets this long to answer."""
    lease_s: float
    """Seconds that a started attempt stays with a node that is restarting or cannot reach the cluster. It is then
    killed and counts as lost. Also the least time for which an attempt keeps its lock if its target may still be
    working."""
    delivery: Literal["at_least_once", "at_most_once"]
    """Policy for a node failure during an attempt: `at_least_once` runs the attempt again, `at_most_once` marks the
    run dead. A run that had not started is always reassigned."""
    max_retries: int
    """Retries after a failure or timeout. Redeliveries do not count. Defaults to 3, or 0 for `at_most_once`."""
    outage_retries: int | None
    """Further retries, once `max_retries` is used up, after HTTP 502, 503 or 504, gRPC UNAVAILABLE or a broken
    connection. Defaults to 7, or 0 with `max_retries: 0` or `at_most_once`."""
    backoff_base_s: float
    """Delay before the first retry, in seconds."""
    backoff_multiplier: float
    """Factor by which the retry delay grows after each retry."""
    backoff_max_s: float
    """Maximum delay before a retry, in seconds."""
    backoff_jitter: float
    """Add a random extra delay of up to this fraction to each retry delay."""
    priority: int
    """Priority within the team, from 0 (lowest) to 9 (highest), or `low` (2), `normal` (5) or `high` (8)."""
    overlap_policy: Literal["allow", "queue_all", "queue_one", "replace", "skip"]
    """Policy for a run that is due while an earlier run of the job is unfinished."""
    max_concurrent: int | None
    """Maximum concurrent runs of this job. Defaults to 1, or no limit if the overlap policy is `allow`."""
    group: str | None
    """Concurrency group of the job's team. All jobs in a group share its limits."""
    start_deadline_s: float | None
    """Skip a run that has not started this many seconds after its due time plus jitter. A run that is waiting for
    an unavailable destination ends `dead` instead."""
    run_timeout_s: float | None
    """Timeout for a run and all its retries, in seconds from when it is assigned to a node. It restarts if the run
    is reassigned before it has started. A run ends at once if its next retry would be too late."""
    misfire_policy: Literal["catch_up", "run_once", "skip"]
    """Policy for missed ticks, such as during an outage. Defaults to `skip`, or `run_once` for one-off jobs."""
    misfire_grace_s: float | None
    """Seconds a tick may be late before it is missed or overdue. Defaults to half the schedule's shortest gap, from
    60 s to two hours, if the misfire policy is `skip`, and otherwise to 60 s."""
    misfire_window_s: float | None
    """Skip missed ticks older than this many seconds, whatever the misfire policy."""
    max_runs: int | None
    """Stop after this many ticks have run. Skipped ticks do not count."""
    jitter_s: float
    """Delay every run by a fixed per-job offset of up to this many seconds."""
    interval_mode: Literal["anchored", "epoch"] | None
    """Timing of `@every`. `anchored` counts from `starts_at`, and days and weeks follow local time. `epoch` ticks
    at multiples of the interval since 1970-01-01T00:00Z. Defaults to `anchored`, but an update that keeps
    `schedule`, `tz` and `starts_at` keeps the mode. It is null where it makes no difference."""
    dst_gap: Literal["after", "skip"]
    """If a daylight saving change skips the scheduled time: run `after` the change, or `skip` the tick."""
    dst_fold: Literal["both", "default", "first", "last"]
    """Occurrence to run if a daylight saving change repeats the scheduled time. `default` means `first` for a fixed
    time and `both` for a wildcard schedule."""
    starts_at: str | None
    """Schedule no ticks before this time. `@every` counts from it."""
    ends_at: str | None
    """Schedule no ticks after this time."""
    exclude_calendars: list[str]
    """Skip ticks on the days in these calendars."""
    move_ticks: Literal["next", "previous"] | None
    """Move a tick from an excluded day to the same local time on the `next` or `previous` working day: one that is
    in `work_week` and not in `exclude_calendars`. If a clock change skips that time, the tick runs after the
    change. The schedule may have 24 ticks a day, and the calendars 2,000 dates or ranges in all. `starts_at` and
    `ends_at` apply before the move."""
    work_week: list[Literal["fri", "mon", "sat", "sun", "thu", "tue", "wed"]]
    """Working days of the week, for `move_ticks`. Defaults to Monday to Friday."""
    labels: dict[str, str]
    """Labels for filtering jobs."""
    run_on: dict[str, str]
    """Run only on nodes that have these tags (`horae serve --tag`)."""
    all_nodes: bool
    """Run each tick on every node that matches `run_on`, with a result per node."""
    notify: Notify | None
    """Notification settings. Defaults to the team's."""
    pause_on_failure: int | None
    """Pause the job after this many consecutive dead runs."""
    after_completion: Literal["delete", "keep"]
    """Keep or delete the job after its last run finishes. A run in the dead list keeps it."""
    keep_runs: int | None
    """Number of runs to keep per job. Defaults to the team's setting, or no limit."""
    keep_days: float | None
    """Days to keep finished runs. Defaults to the team's or the cluster's setting."""
    source: JobSource | None
    """Origin of the job, set by `job apply` and the imports. An update without it keeps it."""
    state: Literal["active", "paused", "quarantined"]
    """Job state. Only an active job is scheduled."""
    health: Literal["failing", "healthy", "late", "new", "paused", "quarantined"]
    """The first that applies. `quarantined`. `paused`, unless by `pause_on_failure`. `failing`: an attempt has
    failed since the last success. `late`: runs do not start. `new`: no run has succeeded yet. `healthy`."""
    last_error: JobErrorResponse | None
    """Why the job is late, or else its last failure, even if it has recovered since."""
    paused_at: str | None
    """Time of the pause, or null if the job is not paused."""
    paused_until: str | None
    """Time at which the pause ends by itself, or null."""
    pause_reason: str | None
    """Reason given for the pause."""
    paused_by: str | None
    """The caller that paused the job, as in the audit log. Null if unknown or `pause_on_failure`."""
    effective_misfire_grace_s: float
    """`misfire_grace_s`, or its default for this job if it is null."""
    quarantined_at: str | None
    """Time of the quarantine, or null if the job is not quarantined."""
    quarantine_reason: str | None
    """The internal error that caused the quarantine: its type, operation and log index."""
    runs_used: int
    """Ticks that count towards `max_runs`, including runs that are about to start."""
    finished: bool
    """True if the job has no tick left."""
    previous_success_due_at: str | None
    """The position of an incremental job, or null. With `all_nodes`, each node has its own."""
    hash_seed: str | None
    """The text from which `H` values and the jitter are derived, if there are any."""
    version: int
    """Version, incremented by every change. It is also the `ETag`."""
    next_tick_at: str | None
    """The tick of the next run: `next_run_at` without the jitter."""
    next_run_at: str | None
    """Start of the next run, after its jitter, or null if there is none."""
    created_at: str
    """Creation time."""
    updated_at: str
    """Time of the last change."""
    updated_by: str | None
    """Author of this version, as in the audit log. Null if the cluster made it, or if it is unknown."""
    stats: JobStatsResponse
    """Run statistics."""
    notification_failures: list[NotificationFailureResponse]
    """Destinations whose last notification failed, newest first."""
    effective: bool
    """True if the change is in effect on every node. If false, an unresponsive node may still act on the old state
    until its session expires a few seconds later."""
    dropped_runs: NotRequired[int]
    """Due runs and ticks that will not run because of the change. Omitted if there are none."""
    already_started: NotRequired[bool]
    """True if a one-off job got a new time after its run at the old time had started, and that run has succeeded or
    still may. The job also runs at the new time. Omitted if false."""
    warnings: NotRequired[list[str]]
    """Sentences about parts of the job that are probably mistakes. Omitted if there are none."""


class JobCountsResponse(TypedDict):
    """Jobs by health."""

    total: int
    """All jobs."""
    failing: int
    """Failing jobs."""
    late: int
    """Late jobs."""
    quarantined: int
    """Quarantined jobs."""
    paused: int
    """Paused jobs."""
    new: int
    """Jobs without a result yet."""
    healthy: int
    """Healthy jobs."""


class JobCreatedResponse(TypedDict):
    """A job created by this request, or by an earlier one with the same idempotency key."""

    job_id: str
    """Job ID."""
    next_run_at: str | None
    """Start of the next run, after its jitter, or null if there is none."""
    version: int
    """Version, incremented by every change. It is also the `ETag`."""
    warnings: NotRequired[list[str]]
    """Sentences about parts of the job that are probably mistakes. Omitted if there are none."""


class JobDeletedResponse(TypedDict):
    """A deleted job. Its run history remains readable."""

    job_id: str
    """Job ID."""
    effective: bool
    """True if the change is in effect on every node. If false, an unresponsive node may still act on the old state
    until its session expires a few seconds later."""
    dropped_runs: NotRequired[int]
    """Due runs and ticks that will not run because of the change. Omitted if there are none."""


class JobDiffResponse(TypedDict):
    """The differences between two versions of a job."""

    from_version: int
    """Version that has the old values."""
    to_version: int
    """Version that has the new values."""
    changes: list[FieldChangeResponse]
    """The fields that differ."""


class JobPageResponse(TypedDict):
    """A page of jobs."""

    items: list[JobResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""
    scanned: NotRequired[int]
    """On an empty page with a cursor, the jobs that did not match."""


class JobRequest(TypedDict):
    """A job definition. Exactly one of `schedule`, `run_at` and `run_in` is required."""

    name: str
    """Job name, unique within the team."""
    team: NotRequired[str]
    """Team that owns the job. With a team's token, it defaults to that team."""
    description: NotRequired[str | None]
    """Purpose of the job, as plain text. Shown on its page and in alerts."""
    runbook_url: NotRequired[str | None]
    """Link to instructions for when the job fails. Shown on its page and in alerts."""
    schedule: NotRequired[str | list[str] | None]
    """Cron expression, macro such as `@daily`, or interval such as `@every 90s`. With several schedules, the job
    runs whenever any of them matches."""
    run_at: NotRequired[datetime | str | None]
    """Run once at this time, such as 2030-01-01T09:00:00. Without a UTC offset, it is in the job's time zone."""
    run_in: NotRequired[timedelta | float | str | None]
    """Run once after this delay, such as `3d`. The server converts it to `run_at` when it receives the request."""
    tz: NotRequired[str | None]
    """Time zone of the schedule, as an IANA name such as Europe/Berlin or UTC. Required for a cron expression or a
    time without an offset. Otherwise, the default is UTC."""
    target: HttpTarget | ContainerTarget | CommandTarget | KubernetesTarget | GrpcTarget | TaskTarget | NoopTarget
    """Action that each run performs."""
    args: NotRequired[Any]
    """JSON value passed to the target, at most 64 KiB."""
    timeout_s: NotRequired[timedelta | float | str | None]
    """Timeout for each attempt, in seconds. Defaults to an hour for a command, container or Kubernetes Job, and
    otherwise to 60. An update that omits it keeps 60, unless it changes the target type."""
    kill_grace_s: NotRequired[timedelta | float | str]
    """Seconds between SIGTERM and SIGKILL when a command or container is stopped or times out. A stopped call that
    holds a lock gets this long to answer."""
    lease_s: NotRequired[timedelta | float | str]
    """Seconds that a started attempt stays with a node that is restarting or cannot reach the cluster. It is then
    killed and counts as lost. Also the least time for which an attempt keeps its lock if its target may still be
    working."""
    delivery: NotRequired[Literal["at_least_once", "at_most_once"]]
    """Policy for a node failure during an attempt: `at_least_once` runs the attempt again, `at_most_once` marks the
    run dead. A run that had not started is always reassigned."""
    max_retries: NotRequired[int | None]
    """Retries after a failure or timeout. Redeliveries do not count. Defaults to 3, or 0 for `at_most_once`."""
    outage_retries: NotRequired[int | None]
    """Further retries, once `max_retries` is used up, after HTTP 502, 503 or 504, gRPC UNAVAILABLE or a broken
    connection. Defaults to 7, or 0 with `max_retries: 0` or `at_most_once`."""
    backoff_base_s: NotRequired[timedelta | float | str]
    """Delay before the first retry, in seconds."""
    backoff_multiplier: NotRequired[float]
    """Factor by which the retry delay grows after each retry."""
    backoff_max_s: NotRequired[timedelta | float | str]
    """Maximum delay before a retry, in seconds."""
    backoff_jitter: NotRequired[float]
    """Add a random extra delay of up to this fraction to each retry delay."""
    priority: NotRequired[int | Literal["high", "low", "normal"]]
    """Priority within the team, from 0 (lowest) to 9 (highest), or `low` (2), `normal` (5) or `high` (8)."""
    overlap_policy: NotRequired[Literal["allow", "queue_all", "queue_one", "replace", "skip"]]
    """Policy for a run that is due while an earlier run of the job is unfinished."""
    max_concurrent: NotRequired[int | None]
    """Maximum concurrent runs of this job. Defaults to 1, or no limit if the overlap policy is `allow`."""
    group: NotRequired[str | None]
    """Concurrency group of the job's team. All jobs in a group share its limits."""
    start_deadline_s: NotRequired[timedelta | float | str | None]
    """Skip a run that has not started this many seconds after its due time plus jitter. A run that is waiting for
    an unavailable destination ends `dead` instead."""
    run_timeout_s: NotRequired[timedelta | float | str | None]
    """Timeout for a run and all its retries, in seconds from when it is assigned to a node. It restarts if the run
    is reassigned before it has started. A run ends at once if its next retry would be too late."""
    misfire_policy: NotRequired[Literal["catch_up", "run_once", "skip"] | None]
    """Policy for missed ticks, such as during an outage. Defaults to `skip`, or `run_once` for one-off jobs."""
    misfire_grace_s: NotRequired[timedelta | float | str | None]
    """Seconds a tick may be late before it is missed or overdue. Defaults to half the schedule's shortest gap, from
    60 s to two hours, if the misfire policy is `skip`, and otherwise to 60 s."""
    misfire_window_s: NotRequired[timedelta | float | str | None]
    """Skip missed ticks older than this many seconds, whatever the misfire policy."""
    max_runs: NotRequired[int | None]
    """Stop after this many ticks have run. Skipped ticks do not count."""
    jitter_s: NotRequired[timedelta | float | str]
    """Delay every run by a fixed per-job offset of up to this many seconds."""
    interval_mode: NotRequired[Literal["anchored", "epoch"] | None]
    """Timing of `@every`. `anchored` counts from `starts_at`, and days and weeks follow local time. `epoch` ticks
    at multiples of the interval since 1970-01-01T00:00Z. Defaults to `anchored`, but an update that keeps
    `schedule`, `tz` and `starts_at` keeps the mode. It is null where it makes no difference."""
    dst_gap: NotRequired[Literal["after", "skip"]]
    """If a daylight saving change skips the scheduled time: run `after` the change, or `skip` the tick."""
    dst_fold: NotRequired[Literal["both", "default", "first", "last"]]
    """Occurrence to run if a daylight saving change repeats the scheduled time. `default` means `first` for a fixed
    time and `both` for a wildcard schedule."""
    starts_at: NotRequired[datetime | str | None]
    """Schedule no ticks before this time. `@every` counts from it."""
    ends_at: NotRequired[datetime | str | None]
    """Schedule no ticks after this time."""
    exclude_calendars: NotRequired[list[str]]
    """Skip ticks on the days in these calendars."""
    move_ticks: NotRequired[Literal["next", "previous"] | None]
    """Move a tick from an excluded day to the same local time on the `next` or `previous` working day: one that is
    in `work_week` and not in `exclude_calendars`. If a clock change skips that time, the tick runs after the
    change. The schedule may have 24 ticks a day, and the calendars 2,000 dates or ranges in all. `starts_at` and
    `ends_at` apply before the move."""
    work_week: NotRequired[list[Literal["fri", "mon", "sat", "sun", "thu", "tue", "wed"]]]
    """Working days of the week, for `move_ticks`. Defaults to Monday to Friday."""
    labels: NotRequired[Mapping[str, str]]
    """Labels for filtering jobs."""
    run_on: NotRequired[Mapping[str, str]]
    """Run only on nodes that have these tags (`horae serve --tag`)."""
    all_nodes: NotRequired[bool]
    """Run each tick on every node that matches `run_on`, with a result per node."""
    notify: NotRequired[Notify | None]
    """Notification settings. Defaults to the team's."""
    pause_on_failure: NotRequired[int | None]
    """Pause the job after this many consecutive dead runs."""
    after_completion: NotRequired[Literal["delete", "keep"]]
    """Keep or delete the job after its last run finishes. A run in the dead list keeps it."""
    keep_runs: NotRequired[int | None]
    """Number of runs to keep per job. Defaults to the team's setting, or no limit."""
    keep_days: NotRequired[timedelta | float | str | None]
    """Days to keep finished runs. Defaults to the team's or the cluster's setting."""
    source: NotRequired[JobSource | None]
    """Origin of the job, set by `job apply` and the imports. An update without it keeps it."""
    runs_used: NotRequired[int]
    """Ticks that count towards `max_runs`. Set it to continue a job from another cluster. Updates ignore it."""
    finished: NotRequired[bool]
    """Create the job although `run_at` or `ends_at` has passed, and run no past tick. Updates ignore it."""
    previous_success_due_at: NotRequired[datetime | str | None]
    """First value of `${run:previous_success_due_at}`, to continue a job from another cluster. Updates ignore
    it."""
    first_tick_at: NotRequired[datetime | str | None]
    """Give a new job its past ticks from this time on, to continue a job from another cluster. The misfire policy
    applies to them. Updates ignore it."""
    hash_seed: NotRequired[str | None]
    """Text from which `H` values and the jitter are derived. Defaults to the job's ID. Set it to keep the times of
    a job from another team or cluster. Updates ignore it."""
    idempotency_key: NotRequired[str | None]
    """Repeating a request with the same key and body within 7 days returns the same job."""


class JobRequestPatch(TypedDict):
    name: NotRequired[str | None]
    """Job name, unique within the team."""
    team: NotRequired[str | None]
    """Team that owns the job. With a team's token, it defaults to that team."""
    description: NotRequired[str | None | None]
    """Purpose of the job, as plain text. Shown on its page and in alerts."""
    runbook_url: NotRequired[str | None | None]
    """Link to instructions for when the job fails. Shown on its page and in alerts."""
    schedule: NotRequired[str | list[str] | None | None]
    """Cron expression, macro such as `@daily`, or interval such as `@every 90s`. With several schedules, the job
    runs whenever any of them matches."""
    run_at: NotRequired[datetime | str | None | None]
    """Run once at this time, such as 2030-01-01T09:00:00. Without a UTC offset, it is in the job's time zone."""
    run_in: NotRequired[timedelta | float | str | None | None]
    """Run once after this delay, such as `3d`. The server converts it to `run_at` when it receives the request."""
    tz: NotRequired[str | None | None]
    """Time zone of the schedule, as an IANA name such as Europe/Berlin or UTC. Required for a cron expression or a
    time without an offset. Otherwise, the default is UTC."""
    target: NotRequired[Mapping[str, Any] | None]
    """Action that each run performs."""
    args: NotRequired[Any | None]
    """JSON value passed to the target, at most 64 KiB."""
    timeout_s: NotRequired[timedelta | float | str | None | None]
    """Timeout for each attempt, in seconds. Defaults to an hour for a command, container or Kubernetes Job, and
    otherwise to 60. An update that omits it keeps 60, unless it changes the target type."""
    kill_grace_s: NotRequired[timedelta | float | str | None]
    """Seconds between SIGTERM and SIGKILL when a command or container is stopped or times out. A stopped call that
    holds a lock gets this long to answer."""
    lease_s: NotRequired[timedelta | float | str | None]
    """Seconds that a started attempt stays with a node that is restarting or cannot reach the cluster. It is then
    killed and counts as lost. Also the least time for which an attempt keeps its lock if its target may still be
    working."""
    delivery: NotRequired[Literal["at_least_once", "at_most_once"] | None]
    """Policy for a node failure during an attempt: `at_least_once` runs the attempt again, `at_most_once` marks the
    run dead. A run that had not started is always reassigned."""
    max_retries: NotRequired[int | None | None]
    """Retries after a failure or timeout. Redeliveries do not count. Defaults to 3, or 0 for `at_most_once`."""
    outage_retries: NotRequired[int | None | None]
    """Further retries, once `max_retries` is used up, after HTTP 502, 503 or 504, gRPC UNAVAILABLE or a broken
    connection. Defaults to 7, or 0 with `max_retries: 0` or `at_most_once`."""
    backoff_base_s: NotRequired[timedelta | float | str | None]
    """Delay before the first retry, in seconds."""
    backoff_multiplier: NotRequired[float | None]
    """Factor by which the retry delay grows after each retry."""
    backoff_max_s: NotRequired[timedelta | float | str | None]
    """Maximum delay before a retry, in seconds."""
    backoff_jitter: NotRequired[float | None]
    """Add a random extra delay of up to this fraction to each retry delay."""
    priority: NotRequired[int | Literal["high", "low", "normal"] | None]
    """Priority within the team, from 0 (lowest) to 9 (highest), or `low` (2), `normal` (5) or `high` (8)."""
    overlap_policy: NotRequired[Literal["allow", "queue_all", "queue_one", "replace", "skip"] | None]
    """Policy for a run that is due while an earlier run of the job is unfinished."""
    max_concurrent: NotRequired[int | None | None]
    """Maximum concurrent runs of this job. Defaults to 1, or no limit if the overlap policy is `allow`."""
    group: NotRequired[str | None | None]
    """Concurrency group of the job's team. All jobs in a group share its limits."""
    start_deadline_s: NotRequired[timedelta | float | str | None | None]
    """Skip a run that has not started this many seconds after its due time plus jitter. A run that is waiting for
    an unavailable destination ends `dead` instead."""
    run_timeout_s: NotRequired[timedelta | float | str | None | None]
    """Timeout for a run and all its retries, in seconds from when it is assigned to a node. It restarts if the run
    is reassigned before it has started. A run ends at once if its next retry would be too late."""
    misfire_policy: NotRequired[Literal["catch_up", "run_once", "skip"] | None | None]
    """Policy for missed ticks, such as during an outage. Defaults to `skip`, or `run_once` for one-off jobs."""
    misfire_grace_s: NotRequired[timedelta | float | str | None | None]
    """Seconds a tick may be late before it is missed or overdue. Defaults to half the schedule's shortest gap, from
    60 s to two hours, if the misfire policy is `skip`, and otherwise to 60 s."""
    misfire_window_s: NotRequired[timedelta | float | str | None | None]
    """Skip missed ticks older than this many seconds, whatever the misfire policy."""
    max_runs: NotRequired[int | None | None]
    """Stop after this many ticks have run. Skipped ticks do not count."""
    jitter_s: NotRequired[timedelta | float | str | None]
    """Delay every run by a fixed per-job offset of up to this many seconds."""
    interval_mode: NotRequired[Literal["anchored", "epoch"] | None | None]
    """Timing of `@every`. `anchored` counts from `starts_at`, and days and weeks follow local time. `epoch` ticks
    at multiples of the interval since 1970-01-01T00:00Z. Defaults to `anchored`, but an update that keeps
    `schedule`, `tz` and `starts_at` keeps the mode. It is null where it makes no difference."""
    dst_gap: NotRequired[Literal["after", "skip"] | None]
    """If a daylight saving change skips the scheduled time: run `after` the change, or `skip` the tick."""
    dst_fold: NotRequired[Literal["both", "default", "first", "last"] | None]
    """Occurrence to run if a daylight saving change repeats the scheduled time. `default` means `first` for a fixed
    time and `both` for a wildcard schedule."""
    starts_at: NotRequired[datetime | str | None | None]
    """Schedule no ticks before this time. `@every` counts from it."""
    ends_at: NotRequired[datetime | str | None | None]
    """Schedule no ticks after this time."""
    exclude_calendars: NotRequired[list[str] | None]
    """Skip ticks on the days in these calendars."""
    move_ticks: NotRequired[Literal["next", "previous"] | None | None]
    """Move a tick from an excluded day to the same local time on the `next` or `previous` working day: one that is
    in `work_week` and not in `exclude_calendars`. If a clock change skips that time, the tick runs after the
    change. The schedule may have 24 ticks a day, and the calendars 2,000 dates or ranges in all. `starts_at` and
    `ends_at` apply before the move."""
    work_week: NotRequired[list[Literal["fri", "mon", "sat", "sun", "thu", "tue", "wed"]] | None]
    """Working days of the week, for `move_ticks`. Defaults to Monday to Friday."""
    labels: NotRequired[Mapping[str, str | None] | None]
    """Labels for filtering jobs."""
    run_on: NotRequired[Mapping[str, str | None] | None]
    """Run only on nodes that have these tags (`horae serve --tag`)."""
    all_nodes: NotRequired[bool | None]
    """Run each tick on every node that matches `run_on`, with a result per node."""
    notify: NotRequired[Mapping[str, Any] | None]
    """Notification settings. Defaults to the team's."""
    pause_on_failure: NotRequired[int | None | None]
    """Pause the job after this many consecutive dead runs."""
    after_completion: NotRequired[Literal["delete", "keep"] | None]
    """Keep or delete the job after its last run finishes. A run in the dead list keeps it."""
    keep_runs: NotRequired[int | None | None]
    """Number of runs to keep per job. Defaults to the team's setting, or no limit."""
    keep_days: NotRequired[timedelta | float | str | None | None]
    """Days to keep finished runs. Defaults to the team's or the cluster's setting."""
    source: NotRequired[Mapping[str, Any] | None]
    """Origin of the job, set by `job apply` and the imports. An update without it keeps it."""


class JobSummaryResponse(TypedDict):
    """The identity and the state of a job."""

    job_id: str
    """Job ID."""
    name: str
    """Name of the job."""
    team: str
    """Owning team."""
    version: int
    """Current version of the job."""
    state: Literal["active", "paused", "quarantined"]
    """State of the job."""
    paused_at: str | None
    """Start of the pause, if the job is paused."""
    paused_until: str | None
    """End of the pause, if it has one."""


class JobSummaryPageResponse(TypedDict):
    """A page of job summaries."""

    items: list[JobSummaryResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class JobVersionResponse(TypedDict):
    """A version of a job."""

    version: int
    """Version number, as in the `job_version` of a run."""
    updated_at: str
    """Time from which the version was in effect."""
    updated_by: str | None
    """Author of this version, as in the audit log. Null if the cluster made it, or if it is unknown."""
    change: Literal["create", "edit", "pause", "reschedule", "resume", "rollback"]
    """What made the version. `reschedule` follows a change of the clock, zone rules or a calendar."""
    restored_version: int | None
    """For a rollback, the version that it restored."""
    paused_at: str | None
    """Time of the pause, or null if the job is not paused."""
    paused_until: str | None
    """Time at which the pause ends by itself, or null."""
    pause_reason: str | None
    """Reason given for the pause."""
    changes: list[FieldChangeResponse]
    """Differences from the previous version, if that is kept."""
    definition: dict[str, Any]
    """The job's definition, with secrets masked."""


class JobVersionPageResponse(TypedDict):
    """A page of a job's versions, newest first."""

    items: list[JobVersionResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class LabelResponse(TypedDict):
    """A label name in use."""

    name: str
    """Label name."""
    values: list[str]
    """Up to 50 of its values, in order."""
    has_more_values: bool
    """Whether it has other values too."""


class LabelListResponse(TypedDict):
    """The labels of jobs."""

    items: list[LabelResponse]
    """Up to 100 labels, in order of name."""
    has_more: bool
    """Whether jobs may have other labels too."""


class LeaderResponse(TypedDict):
    """The cluster's leader."""

    leader: str
    """ID of the leader."""


class LoginOptionsResponse(TypedDict):
    """How a browser signs in."""

    url: str | None
    """The link that starts single sign-on, or null if it is not configured."""


class LoginStartedResponse(TypedDict):
    """A sign-in that is in progress."""

    url: str
    """The identity provider's page, which ends by showing a code."""
    verifier: str
    """A secret to send with that code."""
    redirect_uri: str
    """The page that shows the code."""


class LostHistoryResponse(TypedDict):
    """History files of which no copy was found."""

    files: list[str]
    """Their paths."""
    runs: int
    """Number of runs in them."""
    unreachable: list[str]
    """Members that did not respond, and may have copies."""


class MembersResponse(TypedDict):
    """The cluster's members."""

    members: list[str]
    """IDs of the voters."""


class NodeRunCounts(TypedDict):
    """The node runs of a run, by state."""

    total: int
    """All node runs."""
    unfinished: int
    """Node runs that are waiting or running."""
    succeeded: int
    """Node runs that succeeded."""
    dead: int
    """Node runs that failed permanently."""
    cancelled: int
    """Node runs that were cancelled."""
    skipped: int
    """Node runs that were skipped."""


class NotificationTestResponse(TypedDict):
    """The results of a test notification."""

    results: list[DeliveryResultResponse]
    """The result for each destination."""


class UnhealthyTaskResponse(TypedDict):
    """The calls of one task that are failing, or that are late."""

    team: str
    """Owning team."""
    application: str
    """Application name."""
    task: str
    """Task name."""
    health: Literal["failing", "healthy", "late", "new", "paused", "quarantined"]
    """`failing` or `late`."""
    calls: int
    """Number of calls. Only the first 10,000 jobs with this health are counted."""
    last_failure: TaskFailureResponse | None
    """The task's last attempt that failed, or null."""


RunKind = Literal["backfill", "manual", "node", "scheduled"]

WaitsFor = Literal[
    "backoff",
    "completion",
    "destination",
    "earlier_run",
    "group",
    "holder",
    "node",
    "node_runs",
    "resume",
    "task_worker",
    "time",
]


class RunResponse(TypedDict):
    """A scheduled, backfilled or manual run of a job, with its attempts."""

    run_id: str
    """Run ID."""
    job_id: str
    """Job ID."""
    job_name: str | None
    """Current name of the job, or its last name if it was deleted."""
    team: str
    """Owning team."""
    kind: RunKind
    """Origin of the run."""
    state: RunState
    """Run state."""
    due_at: str
    """Scheduled time of the tick."""
    release_at: str
    """Earliest start time: the tick plus jitter and any wait for its job or group."""
    started_at: str | None
    """Start time, or null if no start has been reported."""
    finished_at: str | None
    """Finish time, or null if unfinished."""
    attempt: int
    """Current or last attempt number, starting at 1."""
    node: str | None
    """Node of the current or last attempt, or the node of a node run."""
    fence_token: int
    """Fencing token, incremented by every claim. Results with an old one are rejected."""
    reason: str | None
    """Reason for the current state."""
    job_version: int
    """Version of the job for the current or last attempt."""
    attempts: list[AttemptResponse]
    """The last 50 finished attempts."""
    log_url: str
    """URL of the run's log."""
    log_bytes: NotRequired[int]
    """Size of the last attempt's stored log. A cluster worker includes the bytes that were cut."""
    retry_at: NotRequired[str]
    """Time of the next attempt."""
    parked: NotRequired[bool]
    """True while `waits_for` is `earlier_run` or `resume`."""
    catch_up: NotRequired[bool]
    """True if the run catches up a missed tick."""
    overlap_policy: NotRequired[Literal["allow", "queue_all", "queue_one", "replace", "skip"]]
    """Overlap policy, if it overrides the job's."""
    stop: NotRequired[str]
    """Reason why the run is being stopped."""
    lease_until: NotRequired[str | None]
    """Deadline for the target's next heartbeat."""
    progress: NotRequired[str | None]
    """Progress from the target's last heartbeat."""
    until_at: NotRequired[str]
    """Last tick of a skipped range. `due_at` is the first."""
    count: NotRequired[int]
    """Number of ticks in a skipped range."""
    nodes: NotRequired[NodeRunCounts]
    """For a job with `all_nodes`: the run's node runs."""
    cause: NotRequired[str]
    """For a dead run: the kind of error, such as `HTTP 503`."""
    dismissed: NotRequired[bool]
    """True if the run is dead and has left the dead list."""
    parent_run_id: NotRequired[str]
    """For a node run: the run that it is part of."""
    worker: NotRequired[str]
    """For a task: the task worker that last took the run."""
    result: NotRequired[Any]
    """For a task that has succeeded: the JSON value that it returned, unless null."""
    waits_for: NotRequired[WaitsFor]
    """For an unfinished run: what it needs next."""


class UnavailableDestinationResponse(TypedDict):
    """A host for which a team's runs wait, because it cannot be reached or refuses calls."""

    team: str
    """Team whose jobs call the destination."""
    destination: str
    """The destination, such as `host example.com:8443`."""
    error: str
    """The last error."""
    waiting_runs: int
    """Runs that wait for it, including those that are being tried."""
    since_at: str
    """Time of the first of its latest failures in a row."""


class OverviewResponse(TypedDict):
    """The state of jobs, runs and the cluster."""

    team: str | None
    """The team that the numbers are limited to, or null for all teams."""
    jobs: JobCountsResponse
    """Number of jobs by health."""
    unhealthy_jobs: list[JobResponse]
    """Up to 10 each of the failing, late and quarantined jobs."""
    unhealthy_tasks: list[UnhealthyTaskResponse]
    """Failing and late calls by task. `jobs` counts them, and `unhealthy_jobs` omits them."""
    running: int
    """Runs in the state `running`."""
    has_more_running: bool
    """True if there were too many runs to count them all."""
    running_runs: list[RunResponse]
    """Up to 10 of the counted runs, longest running first."""
    queued: int | None
    """Due runs that wait for a node, group, destination or task worker. Null if too many to count by team."""
    dead: int
    """Runs in the dead list."""
    step_s: int
    """Length of an interval: 60 for the last hour, 900 for the last 24 hours."""
    intervals: list[IntervalResponse]
    """The time series, oldest first. The last one is in progress."""
    total: IntervalResponse
    """All intervals together."""
    cluster: ClusterResponse
    """The cluster's status."""
    failing_destinations: list[FailingDestinationResponse]
    """Up to 10 notification destinations that failed in the last 24 hours."""
    unavailable_destinations: list[UnavailableDestinationResponse]
    """The 10 destinations with the most waiting runs. `unhealthy_jobs` omits the jobs that wait for them."""


class TaskHeartbeat(TypedDict):
    """A report that an attempt is still running."""

    run_id: str
    """Run ID."""
    fence_token: int
    """Fencing token of the attempt."""
    progress: NotRequired[str | None]
    """Progress text to show on the run."""
    output: NotRequired[str | None]
    """The attempt's log so far. Later heartbeats and the result must begin with the same text."""


class TaskReport(TypedDict):
    """The result of an attempt."""

    run_id: str
    """Run ID."""
    fence_token: int
    """Fencing token of the attempt."""
    outcome: Literal["failed", "interrupted", "lost", "rejected", "returned", "succeeded", "timed_out"]
    """`failed` and `timed_out` use a retry. `interrupted` (a shutdown), `returned` (see `ahead`) and `lost` (it
    could not keep the lease) redeliver the run without one, but the tenth `lost` ends it. `rejected` (the arguments
    do not fit, and the task has not started) lets the run wait for another task worker, for up to a day."""
    detail: NotRequired[str | None]
    """Details of the outcome, such as an error message."""
    output: NotRequired[str | None]
    """Text to store as the attempt's log. A line `[horae: N bytes were omitted]` records a cut."""
    result: NotRequired[Any]
    """JSON value that the task returned, at most 16 KiB."""
    retry: NotRequired[bool]
    """If false, a failed run is dead at once, although it may have retries left."""
    retry_after_s: NotRequired[timedelta | float | str | None]
    """Seconds until the retry, instead of the job's backoff."""


class PollRequest(TypedDict):
    """A task worker's reports, and its request for runs."""

    worker: str
    """Name of the task worker. Use a new one each time that a process starts."""
    team: NotRequired[str | None]
    """Team of the application. Defaults to the token's team or `default`."""
    release: NotRequired[str | None]
    """Release that the task worker runs."""
    concurrency: NotRequired[int | None]
    """Number of tasks that the task worker can run at once."""
    tasks: NotRequired[list[str]]
    """Tasks that the task worker knows."""
    queues: NotRequired[list[str]]
    """Queues to take runs from. Defaults to all of them."""
    capacity: NotRequired[int]
    """Maximum number of runs to take."""
    ahead: NotRequired[int]
    """Further runs of `quick_tasks` to take, which follow the others. Start them within a second, or report them as
    `returned`. Only a request with reports gets any."""
    quick_tasks: NotRequired[list[str]]
    """Tasks whose runs end within milliseconds."""
    sequence: NotRequired[int]
    """Number of the poll. Raise it for each new poll, which ends any earlier one. Repeat it after an error, to get
    the same runs. A request with 0 only reports."""
    wait_s: NotRequired[timedelta | float | str]
    """Seconds to wait for a run. A request with reports never waits."""
    leaving: NotRequired[bool]
    """True in the task worker's last request, to remove it from the list."""
    heartbeats: NotRequired[list[TaskHeartbeat]]
    """Attempts whose leases to extend."""
    results: NotRequired[list[TaskReport]]
    """Attempts that have ended."""


class TaskRunResponse(TypedDict):
    """An attempt that the task worker must start now."""

    run_id: str
    """Run ID. It is the same in every attempt."""
    fence_token: int
    """Fencing token, which identifies the attempt in reports."""
    job_id: str
    """Job ID."""
    job_name: str
    """Job name."""
    task: str
    """Task name."""
    args: Any
    """Arguments of the job, or of the manual run or backfill."""
    attempt: int
    """Attempt number, starting at 1."""
    retries: int
    """Retries and redrives so far. Redeliveries do not count."""
    due_at: str
    """Due time of the run."""
    timeout_s: float
    """Seconds after which the task worker must stop the task and report `timed_out`."""
    kill_grace_s: float
    """Seconds that the task may take to stop."""
    lease_s: float
    """Seconds without a heartbeat after which the run is redelivered."""
    holds_lock: bool
    """True if the task worker must stop the task before its lease runs out."""
    is_suspect: bool
    """True if it may have crashed its task workers. Run one such run at a time, and report others as `rejected`."""
    max_retries: int
    """Retries that the job allows."""


class TaskAttempt(TypedDict):
    """An attempt that a task worker has taken."""

    run_id: str
    """Run ID."""
    fence_token: int
    """Fencing token of the attempt."""


class PollResponse(TypedDict):
    """The runs that a task worker has taken, and the reports that were rejected."""

    runs: list[TaskRunResponse]
    """Runs to start. The list can be empty before `wait_s` has passed."""
    fenced: list[TaskAttempt]
    """Attempts that the task worker no longer holds. Stop each, and then report it as `failed`."""
    waited_s: float
    """Leases count from this many seconds after the request was sent, or later."""
    is_current: bool
    """False while other releases are alive or have left something behind. Register `release` every 30 s then."""


class PreviewResponse(TypedDict):
    """A schedule's description and next ticks."""

    schedule: list[str]
    """Schedule expressions."""
    tz: str
    """IANA time zone."""
    description: str
    """The schedule in plain English."""
    ticks: list[str]
    """Next ticks."""
    special: list[str]
    """Clock changes within a year that skip or repeat a scheduled time."""
    jitter_s: float
    """Seconds by which the job's runs are delayed after each tick."""
    excluded: list[str]
    """Ticks that the job's calendars exclude."""


class PurgeResponse(TypedDict):
    """The result of purging a node."""

    node: str
    """Node ID."""
    revoked: int
    """Number of runs that the node held."""


class PurgedResponse(TypedDict):
    """The progress of a purge."""

    deleted: int
    """Calls that this request has deleted, or would delete."""
    as_of: int
    """Send this in later requests, so that they leave newer calls alone."""
    next_cursor: str | None
    """Send this as `cursor` to continue, or null at the end."""


class RedrivenResponse(TypedDict):
    """The result of redriving a batch of dead runs."""

    redriven: int
    """Runs that were redriven."""
    refused: int
    """Runs that could not be redriven."""
    remaining: bool
    """True if more dead runs remain."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""
    left_out: int
    """Lost or timed-out `at_most_once` runs, which may have done their work. Redrive them by ID."""


class TaskDeclaration(TypedDict):
    """A task of a release."""

    name: str
    """Task name."""
    max_concurrent: NotRequired[int | None]
    """Maximum attempts in progress, across all task workers."""


class ReleaseRequest(TypedDict):
    """The tasks and schedules of one release of an application."""

    release: str
    """Name of the release, such as a commit or a digest of its declarations."""
    team: NotRequired[str | None]
    """Team of the application. Defaults to the token's team or `default`."""
    tasks: list[TaskDeclaration]
    """All tasks."""
    schedules: NotRequired[list[JobRequest]]
    """All schedules, each named APPLICATION.TASK with `:` for the dots in TASK."""
    force: NotRequired[bool]
    """Make it the newest release, and delete the schedules that it lacks at once."""


class ReleaseResponse(TypedDict):
    """The effect of a registration."""

    is_current: bool
    """False if a newer release is alive. That one defines the tasks that both have."""
    current_release: str
    """The newest release that is alive."""
    saved: list[str]
    """Names of the schedules that were created or changed."""
    deleted: list[str]
    """Names of the schedules that were deleted."""
    warnings: list[str]
    """Sentences about pending work for tasks or schedules that it lacks."""


class ResumePreviewJobResponse(TypedDict):
    """A job that a resume would affect."""

    job_id: str
    """Job ID."""
    name: str
    """Job name."""
    team: str
    """Team that owns the job."""
    misfire_policy: str
    """The job's misfire policy."""
    missed_to_run: int
    """Missed ticks that would run."""
    missed_to_skip: int
    """Missed ticks that would be recorded as skipped."""
    waiting_runs: int
    """Existing runs that would start, including retries and interrupted runs."""


class ResumePreviewResponse(TypedDict):
    """The effect of resuming the cluster now."""

    pause: ClusterPauseResponse | None
    """The current pause, or null if the cluster is running."""
    complete: bool
    """False if the backlog was too large to count completely."""
    jobs_affected: int
    """Jobs with missed ticks or waiting runs."""
    missed_to_run: int
    """Total missed ticks that would run."""
    missed_to_skip: int
    """Total missed ticks that would be recorded as skipped."""
    waiting_runs: int
    """Total existing runs that would start."""
    jobs: list[ResumePreviewJobResponse]
    """The jobs with the most runs to start."""
    due_ticks: int
    """Missed ticks, and ticks that are ready to start. `skip_missed` drops them."""


class TokenResponse(TypedDict):
    """An API token, without its secret."""

    token_id: str
    """Token ID: the middle part of the token."""
    name: str
    """Unique name that identifies the token's holder."""
    role: Literal["admin", "editor", "join", "operator", "viewer", "worker"]
    """Role of the token. A `join` token is from `horae cluster invite`."""
    team: str | None
    """The only team that the token can access, or null for cluster-wide access."""
    tags: dict[str, str]
    """For a worker token: tags that its workers get. They then run only jobs whose `run_on` has all of them."""
    roles: dict[str, str]
    """With single sign-on, the role in each team (`*` is all teams), which overrides `role` and `team`."""
    person: str | None
    """For a session, the person's caller ID in the audit log."""
    owner: str | None
    """The person or JWT subject who created the token, directly or through other tokens."""
    created_at: str
    """Creation time."""
    expires_at: str | None
    """Token expiry time, or null if it never expires."""
    joins_left: int | None
    """For a join token, the number of further machines that it admits."""


class RevokedTokensResponse(TypedDict):
    """The result of revoking an owner's tokens."""

    revoked: list[TokenResponse]
    """The revoked sessions and tokens."""


class RunCancelledResponse(TypedDict):
    """A run that is cancelled or is being cancelled."""

    run_id: str
    """Run ID."""
    job_id: str
    """Job ID."""
    job_name: str | None
    """Current name of the job, or its last name if it was deleted."""
    team: str
    """Owning team."""
    kind: RunKind
    """Origin of the run."""
    state: RunState
    """Run state."""
    due_at: str
    """Scheduled time of the tick."""
    release_at: str
    """Earliest start time: the tick plus jitter and any wait for its job or group."""
    started_at: str | None
    """Start time, or null if no start has been reported."""
    finished_at: str | None
    """Finish time, or null if unfinished."""
    attempt: int
    """Current or last attempt number, starting at 1."""
    node: str | None
    """Node of the current or last attempt, or the node of a node run."""
    fence_token: int
    """Fencing token, incremented by every claim. Results with an old one are rejected."""
    reason: str | None
    """Reason for the current state."""
    job_version: int
    """Version of the job for the current or last attempt."""
    attempts: list[AttemptResponse]
    """The last 50 finished attempts."""
    log_url: str
    """URL of the run's log."""
    log_bytes: NotRequired[int]
    """Size of the last attempt's stored log. A cluster worker includes the bytes that were cut."""
    retry_at: NotRequired[str]
    """Time of the next attempt."""
    parked: NotRequired[bool]
    """True while `waits_for` is `earlier_run` or `resume`."""
    catch_up: NotRequired[bool]
    """True if the run catches up a missed tick."""
    overlap_policy: NotRequired[Literal["allow", "queue_all", "queue_one", "replace", "skip"]]
    """Overlap policy, if it overrides the job's."""
    stop: NotRequired[str]
    """Reason why the run is being stopped."""
    lease_until: NotRequired[str | None]
    """Deadline for the target's next heartbeat."""
    progress: NotRequired[str | None]
    """Progress from the target's last heartbeat."""
    until_at: NotRequired[str]
    """Last tick of a skipped range. `due_at` is the first."""
    count: NotRequired[int]
    """Number of ticks in a skipped range."""
    nodes: NotRequired[NodeRunCounts]
    """For a job with `all_nodes`: the run's node runs."""
    cause: NotRequired[str]
    """For a dead run: the kind of error, such as `HTTP 503`."""
    dismissed: NotRequired[bool]
    """True if the run is dead and has left the dead list."""
    parent_run_id: NotRequired[str]
    """For a node run: the run that it is part of."""
    worker: NotRequired[str]
    """For a task: the task worker that last took the run."""
    result: NotRequired[Any]
    """For a task that has succeeded: the JSON value that it returned, unless null."""
    waits_for: NotRequired[WaitsFor]
    """For an unfinished run: what it needs next."""
    effective: bool
    """True once the run has ended. If false, it is still certain to end cancelled."""
    detail: str
    """The progress of the cancellation, as a sentence."""


class RunPageResponse(TypedDict):
    """A page of runs."""

    items: list[RunResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class RunRequestResponse(TypedDict):
    """The request of an attempt, with secrets shown as `***`. Fields that do not apply are null or empty."""

    method: str | None
    """HTTP method, or gRPC method as PACKAGE.SERVICE/METHOD."""
    url: str | None
    """URL, or address of the gRPC server."""
    headers: Mapping[str, str]
    """HTTP headers or gRPC metadata."""
    image: str | None
    """Container image."""
    argv: list[str]
    """Program and arguments, or a container's entrypoint and command."""
    env: Mapping[str, str]
    """Environment variables."""
    body: str | None
    """HTTP body, standard input, or the gRPC request or Kubernetes Job as JSON."""
    notes: list[str]
    """Sentences that say what is not shown, and whether the request was sent."""
    attempt: int
    """Attempt number."""
    job_version: int
    """Version of the job that the attempt used."""
    type: str
    """Target type."""


class SecretResponse(TypedDict):
    """A secret, without its value."""

    name: str
    """Secret name. Jobs refer to it as `${secret:NAME}`."""
    team: str
    """Owning team."""
    version: int
    """Version, incremented by every change. It is also the `ETag`."""
    created_at: str
    """Creation time."""
    updated_at: str
    """Time of the last change."""


class SecretPageResponse(TypedDict):
    """A page of secrets."""

    items: list[SecretResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class SecretRequest(TypedDict):
    """A request to create or replace a secret."""

    value: str
    """Secret value. The API never returns it."""
    team: NotRequired[str | None]
    """Owning team. Defaults to the token's team, or `default`."""


class StatusResponse(TypedDict):
    """A successful health or readiness check."""

    status: Literal["ok", "ready"]
    """Result of the check."""


class TaskStatusResponse(TypedDict):
    """A task's one-off job and its run."""

    job: JobResponse
    """The job, which may have been deleted after its completion."""
    run: RunResponse | None
    """The run for the job's `run_at`. Null until shortly before that time."""


class TeamResponse(TypedDict):
    """A team's settings and usage. Version 0 means that it has the default settings."""

    max_concurrent: int | None
    """Maximum number of runs claimed at once. Unlimited by default."""
    weight: int
    """Share of contended slots, relative to other teams."""
    max_jobs: int | None
    """Maximum number of jobs. Unlimited by default."""
    notify: Notify | None
    """Default notification settings for the team's jobs."""
    keep_runs: int | None
    """Number of runs to keep per job. Defaults to the team's setting, or no limit."""
    keep_days: float | None
    """Days to keep finished runs. Defaults to the team's or the cluster's setting."""
    target_types: list[Literal["command", "container", "grpc", "http", "kubernetes", "noop", "task"]] | None
    """Target types allowed besides noop. Defaults to http if tokens are required, otherwise all types."""
    namespaces: list[str] | None
    """Kubernetes namespaces allowed, or `*` for all. Defaults to none if tokens are required, otherwise all."""
    team: str
    """Team name."""
    version: int
    """Version, incremented by every change. It is also the `ETag`."""
    jobs: int
    """Number of jobs."""
    claims: int
    """Number of runs that nodes have claimed."""
    updated_at: str | None
    """Time of the last change, or null for the default settings."""


class TeamPageResponse(TypedDict):
    """A page of teams."""

    items: list[TeamResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class TeamRequest(TypedDict):
    """A team's settings. Omitted fields are reset to their defaults."""

    max_concurrent: NotRequired[int | None]
    """Maximum number of runs claimed at once. Unlimited by default."""
    weight: NotRequired[int]
    """Share of contended slots, relative to other teams."""
    max_jobs: NotRequired[int | None]
    """Maximum number of jobs. Unlimited by default."""
    notify: NotRequired[Notify | None]
    """Default notification settings for the team's jobs."""
    keep_runs: NotRequired[int | None]
    """Number of runs to keep per job. Defaults to the team's setting, or no limit."""
    keep_days: NotRequired[timedelta | float | str | None]
    """Days to keep finished runs. Defaults to the team's or the cluster's setting."""
    target_types: NotRequired[
        list[Literal["command", "container", "grpc", "http", "kubernetes", "noop", "task"]] | None
    ]
    """Target types allowed besides noop. Defaults to http if tokens are required, otherwise all types."""
    namespaces: NotRequired[list[str] | None]
    """Kubernetes namespaces allowed, or `*` for all. Defaults to none if tokens are required, otherwise all."""


class TickRangeResponse(TypedDict):
    """Ticks of one job that are unaccounted for or unverifiable."""

    job_id: str
    """Job ID."""
    job_name: str
    """Job name."""
    team: str
    """Owning team."""
    reason: str
    """The reason, such as `lost`, `doubled` or `keep_days`."""
    first_at: str
    """Start of the range."""
    last_at: str
    """End of the range, inclusive."""
    ticks: int | None
    """Number of ticks affected, or null if the schedule is no longer stored."""


class TickResultsResponse(TypedDict):
    """Ticks by their present result. A redriven run counts once."""

    succeeded: int
    """Ticks whose run succeeded."""
    dead: int
    """Ticks whose run is dead, even if it never started or was dismissed."""
    cancelled: int
    """Ticks whose run was cancelled, before or after its start."""
    running: int
    """Ticks whose run is running."""
    waiting: int
    """Ticks that wait for their first or next attempt. `pending` has the reasons."""
    skipped: int
    """Ticks that were skipped."""


class TimeResponse(TypedDict):
    """The instant that a typed time means."""

    at: str
    """The time in UTC."""


class TokenCreatedResponse(TypedDict):
    """A new API token."""

    token_id: str
    """Token ID: the middle part of the token."""
    name: str
    """Unique name that identifies the token's holder."""
    role: Literal["admin", "editor", "join", "operator", "viewer", "worker"]
    """Role of the token. A `join` token is from `horae cluster invite`."""
    team: str | None
    """The only team that the token can access, or null for cluster-wide access."""
    tags: dict[str, str]
    """For a worker token: tags that its workers get. They then run only jobs whose `run_on` has all of them."""
    roles: dict[str, str]
    """With single sign-on, the role in each team (`*` is all teams), which overrides `role` and `team`."""
    person: str | None
    """For a session, the person's caller ID in the audit log."""
    owner: str | None
    """The person or JWT subject who created the token, directly or through other tokens."""
    created_at: str
    """Creation time."""
    expires_at: str | None
    """Token expiry time, or null if it never expires."""
    joins_left: int | None
    """For a join token, the number of further machines that it admits."""
    token: str
    """The value to send as `Authorization: Bearer`. It is shown only once."""


class TokenPageResponse(TypedDict):
    """A page of tokens."""

    items: list[TokenResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class TokenRequest(TypedDict):
    """A request to create an API token."""

    name: str
    """Unique name that identifies the token's holder."""
    role: Literal["admin", "editor", "operator", "viewer", "worker"]
    """Each role includes the previous ones. `viewer` reads. `operator` pauses, resumes, runs, cancels, redrives and
    backfills. `editor` changes jobs, calendars and secrets. `admin` manages teams, tokens and the cluster. `worker`
    is separate: it only lets `horae worker` join."""
    team: NotRequired[str | None]
    """The only team that the token can access, or null for cluster-wide access."""
    expires_at: NotRequired[datetime | str | None]
    """Token expiry time, or null if it never expires."""
    expires_in: NotRequired[timedelta | float | str | None]
    """Lifetime of the token, such as `90d`, instead of `expires_at`."""
    tags: NotRequired[Mapping[str, str]]
    """For a worker token: tags that its workers get. They then run only jobs whose `run_on` has all of them."""


class UnrunnableJobResponse(TypedDict):
    """A job that no live node can run."""

    job_id: str
    """Job ID."""
    team: str
    """The job's team."""
    name: str
    """The job's name."""
    reason: str
    """The requirement that is not met."""


class UnrunnableJobsResponse(TypedDict):
    """The result of checking one page of jobs."""

    checked: int
    """Jobs checked by this request."""
    total: int
    """Jobs in the cluster."""
    unrunnable: int
    """Checked jobs that have a next tick and that no live node can run."""
    examples: list[UnrunnableJobResponse]
    """The first few of those jobs."""
    queued_runs: int
    """Queued runs of any job that no live node can run, up to 10,000."""
    next_cursor: str | None
    """Cursor of the next page, or null after the last job."""
    wrong_next_ticks: int
    """Jobs of any page whose next tick differs from their schedule, up to 10,000."""


class UpcomingResponse(TypedDict):
    """A future tick or attempt."""

    at: str
    """Earliest start time, including jitter or retry backoff."""
    due_at: str
    """Scheduled time of the tick."""
    job_id: str
    """Job ID."""
    name: str
    """Job name."""
    team: str
    """Owning team."""
    run_id: str | None
    """Run ID, or null if the run has not been created yet."""
    state: RunState | None
    """Run state, if the run exists."""
    attempt: int | None
    """Number of the attempt that will start, if the run exists."""


class UpcomingPageResponse(TypedDict):
    """A page of future ticks and attempts."""

    items: list[UpcomingResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class VerdictResponse(TypedDict):
    """The cluster's health."""

    node: str
    """ID of the responding node."""
    cluster_id: str
    """Cluster ID."""
    quorum: bool
    """True if the node's data is current. Otherwise, findings about jobs are omitted."""
    severity: Literal["error", "info", "ok", "warning"]
    """Severity of the worst finding, or `ok` if there is none."""
    findings: list[FindingResponse]
    """The root causes, most severe first, each followed by its consequences."""


class VerificationResponse(TypedDict):
    """One part of a verification. The result is the sum of all pages."""

    from_at: str
    """Start of the whole check."""
    to_at: str
    """End of the whole check, exclusive."""
    jobs: int
    """Jobs whose check ended in this page."""
    due: int
    """Ticks that were due."""
    results: TickResultsResponse
    """The ticks of `ran`, `skipped` and `pending`, by result."""
    ran: int
    """Ticks whose run is running, or has ended after an attempt, whatever its result."""
    skipped: dict[str, int]
    """Ticks that are recorded as not run, by skip reason, `dead` or `cancelled`."""
    backfilled: dict[str, int]
    """The skipped, dead and cancelled ticks that a backfill has run successfully, by reason."""
    pending: dict[str, int]
    """Ticks that may still run, by reason."""
    unverifiable: dict[str, int]
    """Ticks whose record may have been deleted, by reason."""
    unaccounted: int
    """Ticks without a record, and records too many."""
    unaccounted_ranges: list[TickRangeResponse]
    """The unaccounted ticks, in up to 1,000 ranges."""
    unverifiable_ranges: list[TickRangeResponse]
    """The unverifiable ticks, in up to 1,000 ranges."""
    progress: float
    """Estimated share of the check that is done, from 0 to 1."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class WorkerResponse(TypedDict):
    """A cluster worker."""

    node: str
    """Node ID."""
    state: Literal["available", "clock_skewed", "draining", "stopped", "unresponsive"]
    """Only an `available` cluster worker gets new runs. A `stopped` one has no session."""
    http: str
    """API address of the member through which the cluster worker last renewed its session."""
    token_id: str
    """ID of the worker token that it uses."""
    incarnation: int
    """Number of its session. It rises with each restart and each lost lease."""
    running: int
    """Attempts in progress."""
    claims: int
    """Runs that the node holds, started or not. A node that is down holds started attempts for `lease_s`."""
    slots: int
    """Maximum number of attempts in progress."""
    kind_slots: dict[str, int]
    """Slot limits by target type."""
    tags: dict[str, str]
    """Tags that a job's `run_on` is matched against."""
    version: str
    """Horae release that the node runs, or last ran."""
    renewed_at: str
    """Time of the last session renewal."""


class WorkerPageResponse(TypedDict):
    """A page of cluster workers."""

    items: list[WorkerResponse]
    """Items on this page."""
    next_cursor: str | None
    """Cursor for the next page, or null on the last page."""


class TaskOptions(TypedDict):
    """The job fields that a task may set."""

    description: NotRequired[str | None]
    """Purpose of the job, as plain text. Shown on its page and in alerts."""
    runbook_url: NotRequired[str | None]
    """Link to instructions for when the job fails. Shown on its page and in alerts."""
    tz: NotRequired[str | None]
    """Time zone of the schedule, as an IANA name such as Europe/Berlin or UTC. Required for a cron expression or a
    time without an offset. Otherwise, the default is UTC."""
    timeout_s: NotRequired[timedelta | float | str | None]
    """Timeout for each attempt, in seconds. Defaults to an hour for a command, container or Kubernetes Job, and
    otherwise to 60. An update that omits it keeps 60, unless it changes the target type."""
    kill_grace_s: NotRequired[timedelta | float | str]
    """Seconds between SIGTERM and SIGKILL when a command or container is stopped or times out. A stopped call that
    holds a lock gets this long to answer."""
    lease_s: NotRequired[timedelta | float | str]
    """Seconds that a started attempt stays with a node that is restarting or cannot reach the cluster. It is then
    killed and counts as lost. Also the least time for which an attempt keeps its lock if its target may still be
    working."""
    delivery: NotRequired[Literal["at_least_once", "at_most_once"]]
    """Policy for a node failure during an attempt: `at_least_once` runs the attempt again, `at_most_once` marks the
    run dead. A run that had not started is always reassigned."""
    max_retries: NotRequired[int | None]
    """Retries after a failure or timeout. Redeliveries do not count. Defaults to 3, or 0 for `at_most_once`."""
    outage_retries: NotRequired[int | None]
    """Further retries, once `max_retries` is used up, after HTTP 502, 503 or 504, gRPC UNAVAILABLE or a broken
    connection. Defaults to 7, or 0 with `max_retries: 0` or `at_most_once`."""
    backoff_base_s: NotRequired[timedelta | float | str]
    """Delay before the first retry, in seconds."""
    backoff_multiplier: NotRequired[float]
    """Factor by which the retry delay grows after each retry."""
    backoff_max_s: NotRequired[timedelta | float | str]
    """Maximum delay before a retry, in seconds."""
    backoff_jitter: NotRequired[float]
    """Add a random extra delay of up to this fraction to each retry delay."""
    priority: NotRequired[int | Literal["high", "low", "normal"]]
    """Priority within the team, from 0 (lowest) to 9 (highest), or `low` (2), `normal` (5) or `high` (8)."""
    overlap_policy: NotRequired[Literal["allow", "queue_all", "queue_one", "replace", "skip"]]
    """Policy for a run that is due while an earlier run of the job is unfinished."""
    max_concurrent: NotRequired[int | None]
    """Maximum concurrent runs of this job. Defaults to 1, or no limit if the overlap policy is `allow`."""
    group: NotRequired[str | None]
    """Concurrency group of the job's team. All jobs in a group share its limits."""
    start_deadline_s: NotRequired[timedelta | float | str | None]
    """Skip a run that has not started this many seconds after its due time plus jitter. A run that is waiting for
    an unavailable destination ends `dead` instead."""
    run_timeout_s: NotRequired[timedelta | float | str | None]
    """Timeout for a run and all its retries, in seconds from when it is assigned to a node. It restarts if the run
    is reassigned before it has started. A run ends at once if its next retry would be too late."""
    misfire_policy: NotRequired[Literal["catch_up", "run_once", "skip"] | None]
    """Policy for missed ticks, such as during an outage. Defaults to `skip`, or `run_once` for one-off jobs."""
    misfire_grace_s: NotRequired[timedelta | float | str | None]
    """Seconds a tick may be late before it is missed or overdue. Defaults to half the schedule's shortest gap, from
    60 s to two hours, if the misfire policy is `skip`, and otherwise to 60 s."""
    misfire_window_s: NotRequired[timedelta | float | str | None]
    """Skip missed ticks older than this many seconds, whatever the misfire policy."""
    max_runs: NotRequired[int | None]
    """Stop after this many ticks have run. Skipped ticks do not count."""
    jitter_s: NotRequired[timedelta | float | str]
    """Delay every run by a fixed per-job offset of up to this many seconds."""
    interval_mode: NotRequired[Literal["anchored", "epoch"] | None]
    """Timing of `@every`. `anchored` counts from `starts_at`, and days and weeks follow local time. `epoch` ticks
    at multiples of the interval since 1970-01-01T00:00Z. Defaults to `anchored`, but an update that keeps
    `schedule`, `tz` and `starts_at` keeps the mode. It is null where it makes no difference."""
    dst_gap: NotRequired[Literal["after", "skip"]]
    """If a daylight saving change skips the scheduled time: run `after` the change, or `skip` the tick."""
    dst_fold: NotRequired[Literal["both", "default", "first", "last"]]
    """Occurrence to run if a daylight saving change repeats the scheduled time. `default` means `first` for a fixed
    time and `both` for a wildcard schedule."""
    starts_at: NotRequired[datetime | str | None]
    """Schedule no ticks before this time. `@every` counts from it."""
    ends_at: NotRequired[datetime | str | None]
    """Schedule no ticks after this time."""
    exclude_calendars: NotRequired[list[str]]
    """Skip ticks on the days in these calendars."""
    move_ticks: NotRequired[Literal["next", "previous"] | None]
    """Move a tick from an excluded day to the same local time on the `next` or `previous` working day: one that is
    in `work_week` and not in `exclude_calendars`. If a clock change skips that time, the tick runs after the
    change. The schedule may have 24 ticks a day, and the calendars 2,000 dates or ranges in all. `starts_at` and
    `ends_at` apply before the move."""
    work_week: NotRequired[list[Literal["fri", "mon", "sat", "sun", "thu", "tue", "wed"]]]
    """Working days of the week, for `move_ticks`. Defaults to Monday to Friday."""
    labels: NotRequired[Mapping[str, str]]
    """Labels for filtering jobs."""
    notify: NotRequired[Notify | None]
    """Notification settings. Defaults to the team's."""
    pause_on_failure: NotRequired[int | None]
    """Pause the job after this many consecutive dead runs."""
    after_completion: NotRequired[Literal["delete", "keep"]]
    """Keep or delete the job after its last run finishes. A run in the dead list keeps it."""
    keep_runs: NotRequired[int | None]
    """Number of runs to keep per job. Defaults to the team's setting, or no limit."""
    keep_days: NotRequired[timedelta | float | str | None]
    """Days to keep finished runs. Defaults to the team's or the cluster's setting."""
    queue: NotRequired[str | None]
    """Queue, which selects the task workers. Defaults to `default`."""
