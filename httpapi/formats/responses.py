"""Response bodies that render.py fills from records. With node/interface/responses.py, they define the OpenAPI schemas.

Times are RFC 3339 UTC with milliseconds. A field whose default is UNSET is present only when it applies.
"""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, UnsetType

from node.interface.edits import ChangeKind
from node.interface.explanations import FindingCode, Severity
from node.interface.jobs import JobState
from node.interface.responses import (
    Count,
    CreatedAt,
    DeliveryResultResponse,
    GroupResponse,
    Instant,
    KeyUseResponse,
    MissedTicksResponse,
    NextCursor,
    NodeResponse,
    ResponseBody,
    ResumePreviewJobResponse,
    SecretResponse,
    Team,
    UnreachableResponse,
    UpdatedAt,
    Version,
)
from node.interface.tasks import ApplicationResponse
from node.policy.resources import TeamRequest
from node.service.tokens import TokenRequest
from statemachine.model.fields import doc, field_doc
from statemachine.model.health import Health
from statemachine.model.job_spec import IntervalMode, JobRequest, JobSpec, NotifyEvent, OverlapPolicy
from statemachine.model.records import AttemptOutcome, RunKind, RunState, TokenRole, WaitsFor

JobId = Annotated[str, doc("Job ID.")]
RunId = Annotated[str, doc("Run ID.")]
DueAt = Annotated[Instant, doc("Scheduled time of the tick.")]
StartedAt = Annotated[Instant | None, doc("Start time, or null if no start has been reported.")]
FinishedAt = Annotated[Instant | None, doc("Finish time, or null if unfinished.")]
NextRunAt = Annotated[Instant | None, doc("Start of the next run, after its jitter, or null if there is none.")]
_DROPPED = doc("Due runs and ticks that will not run because of the change. Omitted if there are none.")
_STARTED = doc(
    "True if a one-off job got a new time after its run at the old time had started, and that run has succeeded or "
    "still may. The job also runs at the new time. Omitted if false."
)
_WARNINGS = doc("Sentences about parts of the job that are probably mistakes. Omitted if there are none.")
Effective = Annotated[
    bool,
    doc(
        "True if the change is in effect on every node. If false, an unresponsive node may still act on the old state "
        "until its session expires a few seconds later."
    ),
]


class PageResponse[Item](ResponseBody, frozen=True, kw_only=True):
    """Base class of paginated responses."""

    items: Annotated[list[Item], doc("Items on this page.")]
    next_cursor: NextCursor


class ProblemField(ResponseBody, frozen=True, kw_only=True):
    """An invalid field or parameter."""

    path: Annotated[str, doc("Path of the field in the request, such as `target.url`.")]
    message: Annotated[str, doc("The error and how to fix it.")]


class Problem(ResponseBody, frozen=True, kw_only=True):
    """An error, as RFC 9457 problem details."""

    type: Annotated[str, doc("Stable, machine-readable error type.")]
    title: Annotated[str, doc("HTTP status text.")]
    status: Annotated[int, doc("HTTP status code.")]
    detail: Annotated[str, doc("The error and how to fix it.")]
    errors: Annotated[list[ProblemField] | UnsetType, doc("Errors by field.")] = UNSET
    outcome: Annotated[
        Literal["definite", "indefinite"] | UnsetType,
        doc("For writes. `definite`: nothing changed. `indefinite`: the write may have been applied; retry it safely."),
    ] = UNSET
    instance: Annotated[str | UnsetType, doc("ID of this error in the node's log.")] = UNSET


# Jobs


class JobCreatedResponse(ResponseBody, frozen=True, kw_only=True):
    """A job created by this request, or by an earlier one with the same idempotency key."""

    job_id: JobId
    next_run_at: NextRunAt
    version: Version
    warnings: Annotated[list[str] | UnsetType, _WARNINGS] = UNSET


class JobValidatedResponse(ResponseBody, frozen=True, kw_only=True):
    """A job definition that the cluster would accept."""

    completed_at: Annotated[
        Instant | None,
        doc(
            "Time at which `after_completion` deleted a job of this name that has done all of this work, or null. "
            "Creating the job would repeat that work."
        ),
    ]
    runs_used: Annotated[int, doc("Ticks that count towards `max_runs`, including those of such a deleted job.")]
    jobs_left: Annotated[int | None, doc("For a new job of a team with `max_jobs`: the jobs that it may still create.")]


class ChangeResultResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of one change."""

    problem: Annotated[Problem | UnsetType, doc("The error, if the change is rejected.")] = UNSET
    job: Annotated[JobValidatedResponse | UnsetType, doc("The response to `validate_job`.")] = UNSET
    job_id: Annotated[str | UnsetType, doc("ID of the changed job. A dry run has none.")] = UNSET
    version: Annotated[int | UnsetType, doc("Version of the job after the change. A dry run has none.")] = UNSET
    effective: Annotated[bool | UnsetType, doc("False if a run of an earlier version may still start.")] = UNSET
    dropped_runs: Annotated[int | UnsetType, _DROPPED] = UNSET
    already_started: Annotated[bool | UnsetType, _STARTED] = UNSET
    warnings: Annotated[list[str] | UnsetType, doc("Warnings about the calendars of a saved job.")] = UNSET
    changed_credentials: Annotated[
        list[str] | UnsetType, doc("In a dry run: the fields that would get another value behind the same placeholder.")
    ] = UNSET


class ChangesValidatedResponse(ResponseBody, frozen=True, kw_only=True):
    """The results of a sequence of changes."""

    results: Annotated[list[ChangeResultResponse], doc("One result per change, in the order of the request.")]


class EndedRun(ResponseBody, frozen=True, kw_only=True):
    """A finished run."""

    run_id: RunId
    at: Annotated[Instant, doc("Finish time.")]


class RunCounts(ResponseBody, frozen=True, kw_only=True):
    """Finished runs by final state."""

    succeeded: Annotated[Count, doc("Successful runs.")]
    dead: Annotated[Count, doc("Runs that failed permanently: out of retries or time, lost, or quarantined.")]
    cancelled: Annotated[Count, doc("Cancelled runs.")]
    skipped: Annotated[Count, doc("Skipped runs. Each may cover a range of ticks.")]


class JobStatsResponse(ResponseBody, frozen=True, kw_only=True):
    """A job's run statistics. They lag by a second or two."""

    runs: Annotated[RunCounts, doc("Finished runs by final state.")]
    ticks_skipped: Annotated[Count, doc("Skipped ticks.")]
    attempts_retried: Annotated[Count, doc("Failed attempts that were retried.")]
    consecutive_failures: Annotated[Count, doc("Dead runs since the last success.")]
    last_outcome: Annotated[RunState | None, doc("Final state of the last run that was not skipped.")]
    last_run: Annotated[EndedRun | None, doc("Last finished run.")]
    last_success: Annotated[EndedRun | None, doc("Last successful run.")]
    last_failure: Annotated[EndedRun | None, doc("Last dead run.")]


class NotificationTestResponse(ResponseBody, frozen=True, kw_only=True):
    """The results of a test notification."""

    results: Annotated[list[DeliveryResultResponse], doc("The result for each destination.")]


class NotificationFailureResponse(ResponseBody, frozen=True, kw_only=True):
    """The last failed delivery to a destination."""

    destination: Annotated[str, field_doc(DeliveryResultResponse, "destination")]
    event: Annotated[NotifyEvent, doc("Event of the notification.")]
    run_id: Annotated[str, doc("Run that the notification is about.")]
    at: Annotated[Instant, doc("Time of the failure.")]
    error: Annotated[str, doc("Reason for the failure.")]
    retry_at: Annotated[Instant | None, doc("Time of the next try, or null if the notification was dropped.")]


class JobErrorResponse(ResponseBody, frozen=True, kw_only=True):
    """A job's last failure or, if the job is late, the cause. It is kept when the run is archived or deleted."""

    run_id: Annotated[str, doc("The run that failed, waits, was skipped or blocks the others.")]
    at: Annotated[Instant, doc("Time of the failure, or at which the job was found to be late.")]
    reason: Annotated[
        str,
        doc(
            "The run's reason, such as `failed` or `timed_out`; an attempt that is retried is always `failed`. For a "
            "late job: `waiting`, `overlap`, `deadline`, `misfire` or `replaced`."
        ),
    ]
    detail: Annotated[str | None, doc("Details, up to 500 characters.")]
    missed: Annotated[MissedTicksResponse | None, doc("The ticks that the job has missed since it became late.")]


class JobResponse(JobSpec, frozen=True, kw_only=True):
    """A job: its definition, with every default filled in, and its status."""

    job_id: JobId
    schedule: Annotated[str | list[str] | None, field_doc(JobRequest, "schedule")]
    run_at: Annotated[Instant | None, doc("Time of a one-off job's run.")]
    starts_at: Annotated[Instant | None, field_doc(JobRequest, "starts_at")]
    ends_at: Annotated[Instant | None, field_doc(JobRequest, "ends_at")]
    interval_mode: Annotated[IntervalMode | None, field_doc(JobRequest, "interval_mode")]  # type: ignore[assignment]
    misfire_grace_s: Annotated[float | None, field_doc(JobRequest, "misfire_grace_s")]  # type: ignore[assignment]
    args: Annotated[Any, field_doc(JobRequest, "args")]
    state: Annotated[JobState, doc("Job state. Only an active job is scheduled.")]
    health: Annotated[
        Health,
        doc(
            "The first that applies. `quarantined`. `paused`, unless by `pause_on_failure`. `failing`: an attempt has "
            "failed since the last success. `late`: runs do not start. `new`: no run has succeeded yet. `healthy`."
        ),
    ]
    last_error: Annotated[
        JobErrorResponse | None, doc("Why the job is late, or else its last failure, even if it has recovered since.")
    ]
    paused_at: Annotated[Instant | None, doc("Time of the pause, or null if the job is not paused.")]
    paused_until: Annotated[Instant | None, doc("Time at which the pause ends by itself, or null.")]
    pause_reason: Annotated[str | None, doc("Reason given for the pause.")]
    paused_by: Annotated[
        str | None, doc("The caller that paused the job, as in the audit log. Null if unknown or `pause_on_failure`.")
    ]
    effective_misfire_grace_s: Annotated[float, doc("`misfire_grace_s`, or its default for this job if it is null.")]
    quarantined_at: Annotated[Instant | None, doc("Time of the quarantine, or null if the job is not quarantined.")]
    quarantine_reason: Annotated[
        str | None, doc("The internal error that caused the quarantine: its type, operation and log index.")
    ]
    runs_used: Annotated[int, doc("Ticks that count towards `max_runs`, including runs that are about to start.")]
    finished: Annotated[bool, doc("True if the job has no tick left.")]
    previous_success_due_at: Annotated[
        Instant | None, doc("The position of an incremental job, or null. With `all_nodes`, each node has its own.")
    ]
    hash_seed: Annotated[
        str | None, doc("The text from which `H` values and the jitter are derived, if there are any.")
    ]
    version: Version
    next_tick_at: Annotated[Instant | None, doc("The tick of the next run: `next_run_at` without the jitter.")]
    next_run_at: NextRunAt
    created_at: CreatedAt
    updated_at: UpdatedAt
    updated_by: Annotated[
        str | None,
        doc("Author of this version, as in the audit log. Null if the cluster made it, or if it is unknown."),
    ]
    stats: Annotated[JobStatsResponse, doc("Run statistics.")]
    notification_failures: Annotated[
        list[NotificationFailureResponse], doc("Destinations whose last notification failed, newest first.")
    ]


class FieldChangeResponse(ResponseBody, frozen=True, kw_only=True):
    """A field that differs between two versions of a job. Secrets are masked."""

    path: Annotated[str, doc("Path of the field, such as `target.url`.")]
    old: Annotated[Any, doc("Value before the change. Absent if the field was added.")] = UNSET
    new: Annotated[Any, doc("Value after the change. Absent if the field was removed.")] = UNSET


class JobDiffResponse(ResponseBody, frozen=True, kw_only=True):
    """The differences between two versions of a job."""

    from_version: Annotated[int, doc("Version that has the old values.")]
    to_version: Annotated[int, doc("Version that has the new values.")]
    changes: Annotated[list[FieldChangeResponse], doc("The fields that differ.")]


class JobVersionResponse(ResponseBody, frozen=True, kw_only=True):
    """A version of a job."""

    version: Annotated[int, doc("Version number, as in the `job_version` of a run.")]
    updated_at: Annotated[Instant, doc("Time from which the version was in effect.")]
    updated_by: Annotated[str | None, field_doc(JobResponse, "updated_by")]
    change: Annotated[
        ChangeKind, doc("What made the version. `reschedule` follows a change of the clock, zone rules or a calendar.")
    ]
    restored_version: Annotated[int | None, doc("For a rollback, the version that it restored.")]
    paused_at: Annotated[Instant | None, field_doc(JobResponse, "paused_at")]
    paused_until: Annotated[Instant | None, field_doc(JobResponse, "paused_until")]
    pause_reason: Annotated[str | None, field_doc(JobResponse, "pause_reason")]
    changes: Annotated[list[FieldChangeResponse], doc("Differences from the previous version, if that is kept.")]
    definition: Annotated[dict[str, Any], doc("The job's definition, with secrets masked.")]


class JobVersionPageResponse(PageResponse[JobVersionResponse], frozen=True, kw_only=True):
    """A page of a job's versions, newest first."""


class JobBatchResponse(ResponseBody, frozen=True, kw_only=True):
    """The jobs with the requested names, as of one moment."""

    items: Annotated[list[JobResponse], doc("The jobs that exist, in the order of the request.")]
    missing: Annotated[list[str], doc("The names that no job has.")]
    remaining: Annotated[list[str], doc("The names that did not fit in the response. Request them again.")]


class JobDeletionResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of deleting one job of a batch."""

    name: Annotated[str, doc("Job name.")]
    status: Annotated[int, doc("200 if the job was deleted, 404 if there was none, or the status of another error.")]
    job_id: Annotated[str | UnsetType, doc("ID of the deleted job.")] = UNSET
    effective: Annotated[bool | UnsetType, doc("True if none of its runs can still start.")] = UNSET
    problem: Annotated[Problem | UnsetType, doc("The error, if the status is not 200.")] = UNSET
    dropped_runs: Annotated[int | UnsetType, _DROPPED] = UNSET


class JobBatchDeletedResponse(ResponseBody, frozen=True, kw_only=True):
    """The results of deleting jobs by name."""

    results: Annotated[list[JobDeletionResponse], doc("One result per name, in the order of the request.")]


class JobChangedResponse(JobResponse, frozen=True, kw_only=True):
    """A job after a change."""

    effective: Effective
    dropped_runs: Annotated[int | UnsetType, _DROPPED] = UNSET
    already_started: Annotated[bool | UnsetType, _STARTED] = UNSET
    warnings: Annotated[list[str] | UnsetType, _WARNINGS] = UNSET


class JobDeletedResponse(ResponseBody, frozen=True, kw_only=True):
    """A deleted job. Its run history remains readable."""

    job_id: JobId
    effective: Effective
    dropped_runs: Annotated[int | UnsetType, _DROPPED] = UNSET


class JobPageResponse(PageResponse[JobResponse], frozen=True, kw_only=True):
    """A page of jobs."""

    scanned: Annotated[Count | UnsetType, doc("On an empty page with a cursor, the jobs that did not match.")] = UNSET


class FindingKeyResponse(ResponseBody, frozen=True, kw_only=True):
    """A reference to another finding in the same list."""

    code: Annotated[FindingCode, doc("Its type.")]
    node: Annotated[str | None, doc("Its node, if any.")]
    team: Annotated[str | None, doc("Its team, if any.")]


class FindingResponse(ResponseBody, frozen=True, kw_only=True):
    """A cause, or a fact that bears on it. Times in its text are RFC 3339 in UTC."""

    code: Annotated[FindingCode, doc("Type of finding. Later releases may add types.")]
    severity: Annotated[Severity, doc("`error`, `warning`, or `info` for intended behaviour.")]
    message: Annotated[str, doc("What happened.")]
    remedy: Annotated[str | None, doc("What to do, or null if there is nothing to do.")]
    commands: Annotated[list[str], doc("Shell commands that carry out the remedy, in order.")]
    run_id: Annotated[str | None, doc("The run that the message is about, such as the blocking run.")]
    attempt: Annotated[int | None, doc("An attempt of that run whose log may show the cause.")]
    node: Annotated[str | None, doc("The node that a finding about the cluster concerns, if any.")]
    team: Annotated[str | None, doc("The team that a finding about the cluster concerns, if any.")]
    caused_by: Annotated[
        FindingKeyResponse | None,
        doc("The root cause, if this finding about the cluster is a consequence. Only the root cause has a remedy."),
    ]


class ExplanationResponse(ResponseBody, frozen=True, kw_only=True):
    """An explanation of a job's state, a tick or a run."""

    summary: Annotated[str, doc("What happened, in a few sentences.")]
    severity: Annotated[Severity, doc("Overall severity. `ok` if nothing is wrong.")]
    tick_at: Annotated[Instant | None, doc("The tick that is explained, if any.")]
    run_id: Annotated[str | None, doc("The run that is explained, if any.")]
    findings: Annotated[list[FindingResponse], doc("The causes, most severe first.")]
    description: Annotated[str | None, doc("The job's description.")]
    runbook_url: Annotated[str | None, doc("The job's runbook.")]


class UpcomingResponse(ResponseBody, frozen=True, kw_only=True):
    """A future tick or attempt."""

    at: Annotated[Instant, doc("Earliest start time, including jitter or retry backoff.")]
    due_at: DueAt
    job_id: JobId
    name: Annotated[str, doc("Job name.")]
    team: Team
    run_id: Annotated[str | None, doc("Run ID, or null if the run has not been created yet.")]
    state: Annotated[RunState | None, doc("Run state, if the run exists.")]
    attempt: Annotated[int | None, doc("Number of the attempt that will start, if the run exists.")]


class UpcomingPageResponse(PageResponse[UpcomingResponse], frozen=True, kw_only=True):
    """A page of future ticks and attempts."""


class PreviewResponse(ResponseBody, frozen=True, kw_only=True):
    """A schedule's description and next ticks."""

    schedule: Annotated[list[str], doc("Schedule expressions.")]
    tz: Annotated[str, doc("IANA time zone.")]
    description: Annotated[str, doc("The schedule in plain English.")]
    ticks: Annotated[list[Instant], doc("Next ticks.")]
    special: Annotated[list[str], doc("Clock changes within a year that skip or repeat a scheduled time.")]
    jitter_s: Annotated[float, doc("Seconds by which the job's runs are delayed after each tick.")]
    excluded: Annotated[list[Instant], doc("Ticks that the job's calendars exclude.")]


class TimeResponse(ResponseBody, frozen=True, kw_only=True):
    """The instant that a typed time means."""

    at: Annotated[Instant, doc("The time in UTC.")]


# Runs


class AttemptResponse(ResponseBody, frozen=True, kw_only=True):
    """A finished attempt."""

    attempt: Annotated[int, doc("Attempt number, starting at 1.")]
    node: Annotated[str | None, doc("Node that ran the attempt.")]
    outcome: Annotated[AttemptOutcome, doc("Result of the attempt.")]
    status: Annotated[int | None, doc("HTTP status, gRPC status code or exit code.")]
    started_at: StartedAt
    finished_at: FinishedAt
    detail: Annotated[str | UnsetType, doc("Details of the result.")] = UNSET
    job_version: Annotated[int | UnsetType, doc("Version of the job that the attempt used.")] = UNSET


class NodeRunCounts(ResponseBody, frozen=True, kw_only=True):
    """The node runs of a run, by state."""

    total: Annotated[Count, doc("All node runs.")]
    unfinished: Annotated[Count, doc("Node runs that are waiting or running.")]
    succeeded: Annotated[Count, doc("Node runs that succeeded.")]
    dead: Annotated[Count, doc("Node runs that failed permanently.")]
    cancelled: Annotated[Count, doc("Node runs that were cancelled.")]
    skipped: Annotated[Count, doc("Node runs that were skipped.")]


class RunResponse(ResponseBody, frozen=True, kw_only=True):
    """A scheduled, backfilled or manual run of a job, with its attempts."""

    run_id: RunId
    job_id: JobId
    job_name: Annotated[str | None, doc("Current name of the job, or its last name if it was deleted.")]
    team: Team
    kind: Annotated[RunKind, doc("Origin of the run.")]
    state: Annotated[RunState, doc("Run state.")]
    due_at: DueAt
    release_at: Annotated[Instant, doc("Earliest start time: the tick plus jitter and any wait for its job or group.")]
    started_at: StartedAt
    finished_at: FinishedAt
    attempt: Annotated[int, doc("Current or last attempt number, starting at 1.")]
    node: Annotated[str | None, doc("Node of the current or last attempt, or the node of a node run.")]
    fence_token: Annotated[int, doc("Fencing token, incremented by every claim. Results with an old one are rejected.")]
    reason: Annotated[str | None, doc("Reason for the current state.")]
    job_version: Annotated[int, doc("Version of the job for the current or last attempt.")]
    attempts: Annotated[list[AttemptResponse], doc("The last 50 finished attempts.")]
    log_url: Annotated[str, doc("URL of the run's log.")]
    log_bytes: Annotated[
        int | UnsetType,
        doc("Size of the last attempt's stored log. A cluster worker includes the bytes that were cut."),
    ] = UNSET
    retry_at: Annotated[Instant | UnsetType, doc("Time of the next attempt.")] = UNSET
    parked: Annotated[bool | UnsetType, doc("True while `waits_for` is `earlier_run` or `resume`.")] = UNSET
    catch_up: Annotated[bool | UnsetType, doc("True if the run catches up a missed tick.")] = UNSET
    overlap_policy: Annotated[OverlapPolicy | UnsetType, doc("Overlap policy, if it overrides the job's.")] = UNSET
    stop: Annotated[str | UnsetType, doc("Reason why the run is being stopped.")] = UNSET
    lease_until: Annotated[Instant | UnsetType | None, doc("Deadline for the target's next heartbeat.")] = UNSET
    progress: Annotated[str | UnsetType | None, doc("Progress from the target's last heartbeat.")] = UNSET
    until_at: Annotated[Instant | UnsetType, doc("Last tick of a skipped range. `due_at` is the first.")] = UNSET
    count: Annotated[int | UnsetType, doc("Number of ticks in a skipped range.")] = UNSET
    nodes: Annotated[NodeRunCounts | UnsetType, doc("For a job with `all_nodes`: the run's node runs.")] = UNSET
    cause: Annotated[str | UnsetType, doc("For a dead run: the kind of error, such as `HTTP 503`.")] = UNSET
    dismissed: Annotated[bool | UnsetType, doc("True if the run is dead and has left the dead list.")] = UNSET
    parent_run_id: Annotated[str | UnsetType, doc("For a node run: the run that it is part of.")] = UNSET
    worker: Annotated[str | UnsetType, doc("For a task: the task worker that last took the run.")] = UNSET
    result: Annotated[Any, doc("For a task that has succeeded: the JSON value that it returned, unless null.")] = UNSET
    waits_for: Annotated[WaitsFor | UnsetType, doc("For an unfinished run: what it needs next.")] = UNSET


class RunCancelledResponse(RunResponse, frozen=True, kw_only=True):
    """A run that is cancelled or is being cancelled."""

    effective: Annotated[bool, doc("True once the run has ended. If false, it is still certain to end cancelled.")]
    detail: Annotated[str, doc("The progress of the cancellation, as a sentence.")]


class RunPageResponse(PageResponse[RunResponse], frozen=True, kw_only=True):
    """A page of runs."""


class DeadRunGroupResponse(ResponseBody, frozen=True, kw_only=True):
    """The dead runs of one job, or of one team, that have the same cause. Its job is the one that failed last."""

    application: Annotated[str | None, doc("The application, if all of the jobs have one task.")]
    task: Annotated[str | None, doc("That task.")]
    job_id: JobId
    job_name: Annotated[str | None, doc("Name of the job.")]
    job_deleted: Annotated[bool, doc("True if its only job is deleted, so that its runs cannot be redriven.")]
    team: Team
    cause: Annotated[str, doc("The kind of error, such as `HTTP 503`, `exit code 2` or `timeout`.")]
    count: Annotated[Count, doc("Number of runs.")]
    jobs: Annotated[Count, doc("Number of jobs.")]
    first_at: Annotated[Instant, doc("Time at which the first run died.")]
    last_at: Annotated[Instant, doc("Time at which the last run died.")]
    sample_run_id: Annotated[str | None, doc("The last run. Null if it was archived and has since left the group.")]
    sample_error: Annotated[str, doc("The error of that run, shortened to 300 characters.")]


class DeadRunGroupPageResponse(PageResponse[DeadRunGroupResponse], frozen=True, kw_only=True):
    """A page of groups of dead runs."""

    total_runs: Annotated[Count, doc("Number of runs in the groups of all pages.")]
    as_of: Annotated[Count, doc("Marks the moment of this read. Send it to act only on the runs that were dead then.")]


class HeartbeatResponse(ResponseBody, frozen=True, kw_only=True):
    """The lease after a heartbeat."""

    run_id: RunId
    lease_until: Annotated[Instant | None, doc("Deadline for the next heartbeat.")]


class BackfillPlanResponse(ResponseBody, frozen=True, kw_only=True):
    """The ticks that a backfill would run."""

    count: Annotated[Count, doc("Number of ticks.")]
    first_at: Annotated[Instant | None, doc("First tick.")]
    last_at: Annotated[Instant | None, doc("Last tick.")]


class BackfillResponse(ResponseBody, frozen=True, kw_only=True):
    """A backfill."""

    backfill_id: Annotated[str, doc("Backfill ID.")]
    job_id: JobId
    team: Team
    state: Annotated[str, doc("`running`, `completed` or `cancelled`.")]
    from_at: Annotated[Instant, doc("Start of the range, inclusive.")] = msgspec.field(name="from")
    to_at: Annotated[Instant, doc("End of the range, exclusive.")] = msgspec.field(name="to")
    next_at: Annotated[Instant | None, doc("Next tick, or null once all runs have been created.")]
    overlap_policy: Annotated[OverlapPolicy | None, doc("Overlap policy of the backfill's runs.")]
    made: Annotated[Count, doc("Runs created so far.")]
    outstanding: Annotated[Count, doc("Created runs that have not finished.")]
    reason: Annotated[str | None, doc("Reason for the cancellation.")]
    created_at: CreatedAt
    finished_at: FinishedAt


class BackfillPageResponse(PageResponse[BackfillResponse], frozen=True, kw_only=True):
    """A page of backfills."""


# Calendars, teams, tokens, secrets and audit


class CalendarResponse(ResponseBody, frozen=True, kw_only=True):
    """A named set of days that jobs can exclude."""

    name: Annotated[str, doc("Calendar name.")]
    tz: Annotated[str | None, doc("Time zone of the days, or null for each job's own time zone.")]
    days: Annotated[list[str], doc("Dates and inclusive date ranges, in order.")]
    version: Version
    updated_at: UpdatedAt
    warnings: Annotated[
        list[str] | UnsetType, doc("After a write: sentences about the calendar and its jobs, if there are any.")
    ] = UNSET


class CalendarPageResponse(PageResponse[CalendarResponse], frozen=True, kw_only=True):
    """A page of calendars."""


class TeamResponse(TeamRequest, frozen=True, kw_only=True):
    """A team's settings and usage. Version 0 means that it has the default settings."""

    team: Annotated[str, doc("Team name.")]
    version: Version
    jobs: Annotated[Count, doc("Number of jobs.")]
    claims: Annotated[Count, doc("Number of runs that nodes have claimed.")]
    updated_at: Annotated[Instant | None, doc("Time of the last change, or null for the default settings.")]


class TeamPageResponse(PageResponse[TeamResponse], frozen=True, kw_only=True):
    """A page of teams."""


Roles = Annotated[
    dict[str, str],
    doc("With single sign-on, the role in each team (`*` is all teams), which overrides `role` and `team`."),
]


class TokenResponse(ResponseBody, frozen=True, kw_only=True):
    """An API token, without its secret."""

    token_id: Annotated[str, doc("Token ID: the middle part of the token.")]
    name: Annotated[str, field_doc(TokenRequest, "name")]
    role: Annotated[TokenRole, doc("Role of the token. A `join` token is from `horae cluster invite`.", "Role")]
    team: Annotated[str | None, field_doc(TokenRequest, "team")]
    tags: Annotated[dict[str, str], field_doc(TokenRequest, "tags")]
    roles: Roles
    person: Annotated[str | None, doc("For a session, the person's caller ID in the audit log.")]
    owner: Annotated[
        str | None, doc("The person or JWT subject who created the token, directly or through other tokens.")
    ]
    created_at: CreatedAt
    expires_at: Annotated[Instant | None, field_doc(TokenRequest, "expires_at")]
    joins_left: Annotated[int | None, doc("For a join token, the number of further machines that it admits.")]


class TokenCreatedResponse(TokenResponse, frozen=True, kw_only=True):
    """A new API token."""

    token: Annotated[str, doc("The value to send as `Authorization: Bearer`. It is shown only once.")]


class TokenPageResponse(PageResponse[TokenResponse], frozen=True, kw_only=True):
    """A page of tokens."""


class RevokedTokensResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of revoking an owner's tokens."""

    revoked: Annotated[list[TokenResponse], doc("The revoked sessions and tokens.")]


class CallerResponse(ResponseBody, frozen=True, kw_only=True):
    """The identity and permissions of the caller."""

    caller_id: Annotated[
        str, doc("Token ID, `cluster-key` for a bootstrap token, or `anonymous` if the cluster needs no token.")
    ]
    name: Annotated[str, doc("Name of the token, `sso:` and a person, or `jwt:` and the subject of a JWT.")]
    role: Annotated[TokenRole, doc("Role of the caller.")]
    team: Annotated[str | None, doc("Team that the caller is limited to, or null for all teams.")]
    roles: Roles
    expires_at: Annotated[Instant | None, doc("Expiry time of the token, if it has one.")]


class LoginOptionsResponse(ResponseBody, frozen=True, kw_only=True):
    """How a browser signs in."""

    url: Annotated[str | None, doc("The link that starts single sign-on, or null if it is not configured.")]


class LoginStartedResponse(ResponseBody, frozen=True, kw_only=True):
    """A sign-in that is in progress."""

    url: Annotated[str, doc("The identity provider's page, which ends by showing a code.")]
    verifier: Annotated[str, doc("A secret to send with that code.")]
    redirect_uri: Annotated[str, doc("The page that shows the code.")]


class GroupPageResponse(PageResponse[GroupResponse], frozen=True, kw_only=True):
    """A page of concurrency groups."""


class ApplicationPageResponse(PageResponse[ApplicationResponse], frozen=True, kw_only=True):
    """A page of applications."""


class TaskStatusResponse(ResponseBody, frozen=True, kw_only=True):
    """A task's one-off job and its run."""

    job: Annotated[JobResponse, doc("The job, which may have been deleted after its completion.")]
    run: Annotated[RunResponse | None, doc("The run for the job's `run_at`. Null until shortly before that time.")]


class JobSummaryResponse(ResponseBody, frozen=True, kw_only=True):
    """The identity and the state of a job."""

    job_id: Annotated[str, doc("Job ID.")]
    name: Annotated[str, doc("Name of the job.")]
    team: Annotated[str, doc("Owning team.")]
    version: Annotated[int, doc("Current version of the job.")]
    state: Annotated[JobState, doc("State of the job.")]
    paused_at: Annotated[Instant | None, doc("Start of the pause, if the job is paused.")]
    paused_until: Annotated[Instant | None, doc("End of the pause, if it has one.")]


class JobSummaryPageResponse(PageResponse[JobSummaryResponse], frozen=True, kw_only=True):
    """A page of job summaries."""


class DeletedJobResponse(ResponseBody, frozen=True, kw_only=True):
    """A deleted job that still has a history."""

    job_id: Annotated[str, doc("Job ID, by which its runs and versions are listed.")]
    name: Annotated[str, doc("Name of the job when it was deleted.")]
    team: Annotated[str, doc("Owning team.")]
    deleted_at: Annotated[Instant, doc("Time of the deletion.")]


class DeletedJobPageResponse(PageResponse[DeletedJobResponse], frozen=True, kw_only=True):
    """A page of deleted jobs."""


class SecretPageResponse(PageResponse[SecretResponse], frozen=True, kw_only=True):
    """A page of secrets."""


class AuditResponse(ResponseBody, frozen=True, kw_only=True):
    """An audit log entry."""

    number: Annotated[int, doc("Sequence number.")]
    at: Annotated[Instant, doc("Time of the request.")]
    caller: Annotated[str, doc("Token ID, `anonymous` if no token is required, or `cluster-key`.")]
    caller_name: Annotated[str, doc("The token's name at the time. It is not unique, so show `actor` instead.")]
    actor: Annotated[
        str,
        doc(
            "The caller: `token:TEAM/NAME` (`*` for all teams, `?` if unknown), `sso:NAME`, `jwt:NAME`, "
            "`anonymous`, `cluster-key`, or `unauthenticated` for a denied request without valid credentials."
        ),
    ]
    address: Annotated[str, doc("Address of the client, or of the node that forwarded the request.")]
    action: Annotated[str, doc("Requested action, such as `rollback_job`, `reset_team` or `pause_group`.")]
    verb: Annotated[str, doc("Kind of write behind the action, such as `put_job`, `delete_team` or `put_group`.")]
    about: Annotated[str, doc("ID or name of the object.")]
    name: Annotated[str | None, doc("Display name of the object, if it differs from `about`.")]
    team: Annotated[str | None, doc("Team that owns the object, if any.")]
    version_before: Annotated[int | None, doc("Previous version, or null if the object was new or is unversioned.")]
    version_after: Annotated[int | None, doc("New version, or null if the object was deleted or is unversioned.")]
    outcome: Annotated[
        str,
        doc(
            "`ok`, `existing` for a repeated request, or the error code. "
            "An action such as a backup first has an entry with `started`."
        ),
    ]
    removed_after: Annotated[
        int, doc("Number of entries like this one, by the same caller later that day, that were removed as overflow.")
    ]


class AuditPageResponse(PageResponse[AuditResponse], frozen=True, kw_only=True):
    """A page of audit log entries, newest first."""


# Cluster


WorkerState = Literal["available", "draining", "unresponsive", "clock_skewed", "stopped"]


class WorkerResponse(ResponseBody, frozen=True, kw_only=True):
    """A cluster worker."""

    node: Annotated[str, doc("Node ID.")]
    state: Annotated[
        WorkerState, doc("Only an `available` cluster worker gets new runs. A `stopped` one has no session.")
    ]
    http: Annotated[str, doc("API address of the member through which the cluster worker last renewed its session.")]
    token_id: Annotated[str, doc("ID of the worker token that it uses.")]
    incarnation: Annotated[int, doc("Number of its session. It rises with each restart and each lost lease.")]
    running: Annotated[int, doc("Attempts in progress.")]
    claims: Annotated[int, field_doc(NodeResponse, "claims")]
    slots: Annotated[int, field_doc(NodeResponse, "slots")]
    kind_slots: Annotated[dict[str, int], field_doc(NodeResponse, "kind_slots")]
    tags: Annotated[dict[str, str], field_doc(NodeResponse, "tags")]
    version: Annotated[str, field_doc(NodeResponse, "version")]
    renewed_at: Annotated[Instant, doc("Time of the last session renewal.")]


class WorkerPageResponse(PageResponse[WorkerResponse], frozen=True, kw_only=True):
    """A page of cluster workers."""


class WorkerTotalsResponse(ResponseBody, frozen=True, kw_only=True):
    """Totals over all cluster workers."""

    known: Annotated[int, doc("Cluster workers that are live or have stopped recently.")]
    live: Annotated[int, doc("Cluster workers that have a session.")]
    available: Annotated[int, doc("Live cluster workers that get new runs.")]
    slots: Annotated[int, doc("Slots of the available cluster workers.")]
    running: Annotated[int, doc("Attempts in progress.")]
    claims: Annotated[int, doc("Runs that cluster workers hold, started or not.")]


class PurgeResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of purging a node."""

    node: Annotated[str, doc("Node ID.")]
    revoked: Annotated[int, doc("Number of runs that the node held.")]


class AlarmResponse(ResponseBody, frozen=True, kw_only=True):
    """A corruption alarm. It stays until an operator clears it."""

    node: Annotated[str, doc("ID of the node whose database was damaged.")]
    raised_at: Annotated[Instant, doc("Time at which the node found the damage.")]
    reason: Annotated[str | None, doc("Description of the damage. Null unless the caller is a cluster-wide admin.")]
    rebuilt: Annotated[bool, doc("True once the node has rebuilt its database from its peers.")]


class ClusterPauseResponse(ResponseBody, frozen=True, kw_only=True):
    """A cluster-wide pause."""

    since_at: Annotated[Instant, doc("Start of the pause. For a restored cluster, the time of the backup.")]
    reason: Annotated[str | None, doc("Reason for the pause.")]
    restored: Annotated[bool, doc("True after a restore. Notifications and history retention are paused too.")]


class ClockJumpResponse(ResponseBody, frozen=True, kw_only=True):
    """A jump of most members' clocks that the cluster has not followed. Times are cluster time."""

    offset_s: Annotated[float, doc("Seconds by which the clocks are ahead of the cluster time. Negative if behind.")]
    since_at: Annotated[Instant, doc("Time of the jump.")]
    accept_at: Annotated[Instant, doc("Time at which the cluster follows the clocks, unless they are corrected.")]


class ClusterPausedResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of pausing the cluster."""

    effective: Annotated[bool, doc("True if no attempt can start. If false, repeat the request.")]


class ResumePreviewResponse(ResponseBody, frozen=True, kw_only=True):
    """The effect of resuming the cluster now."""

    pause: Annotated[ClusterPauseResponse | None, doc("The current pause, or null if the cluster is running.")]
    complete: Annotated[bool, doc("False if the backlog was too large to count completely.")]
    jobs_affected: Annotated[int, doc("Jobs with missed ticks or waiting runs.")]
    missed_to_run: Annotated[int, doc("Total missed ticks that would run.")]
    missed_to_skip: Annotated[int, doc("Total missed ticks that would be recorded as skipped.")]
    waiting_runs: Annotated[int, doc("Total existing runs that would start.")]
    jobs: Annotated[list[ResumePreviewJobResponse], doc("The jobs with the most runs to start.")]
    due_ticks: Annotated[int, doc("Missed ticks, and ticks that are ready to start. `skip_missed` drops them.")]


class DatabaseResponse(ResponseBody, frozen=True, kw_only=True):
    """The size of a node's database, including its Raft log."""

    file_bytes: Annotated[int, doc("Size of the file. Only `horae cluster defrag` lowers it.")]
    live_bytes: Annotated[int, doc("The part of the file that holds data. The rest is reused for new data.")]
    state_bytes: Annotated[int, doc("The part of `live_bytes` that holds the state, without the Raft log.")]
    max_bytes: Annotated[int, doc("Maximum size, set by `--db-max-mib`.")]


class BackupsResponse(ResponseBody, frozen=True, kw_only=True):
    """The cluster's scheduled backups."""

    interval_s: Annotated[int | None, doc("The responding node's backup interval, or null if it takes no backups.")]
    last_success_at: Annotated[Instant | None, doc("Time of the last successful backup.")]
    last_location: Annotated[str | None, doc("Its path or S3 address.")]
    last_bytes: Annotated[int | None, doc("Its size.")]
    last_node: Annotated[str | None, doc("The node that wrote it.")]
    last_error: Annotated[str | None, doc("Why the last attempt failed, or null if it succeeded.")]
    last_error_at: Annotated[Instant | None, doc("Time of that failure.")]


class ArchiveResponse(ResponseBody, frozen=True, kw_only=True):
    """The history archive, as of the responding node's last check."""

    files: Annotated[int, doc("Number of files.")]
    runs: Annotated[int, doc("Number of runs.")]
    size_bytes: Annotated[int, doc("Size of one copy of all files.")]
    files_missing: Annotated[int, doc("Files that the node lacks or found corrupt, or that the leader misses in S3.")]
    lag_s: Annotated[float, doc("On the leader, the time since archiving last caught up, rounded down to minutes.")]
    last_error: Annotated[str | None, doc("Why the leader's last pass failed, or null.")]


class LostHistoryResponse(ResponseBody, frozen=True, kw_only=True):
    """History files of which no copy was found."""

    files: Annotated[list[str], doc("Their paths.")]
    runs: Annotated[int, doc("Number of runs in them.")]
    unreachable: Annotated[list[str], doc("Members that did not respond, and may have copies.")]


class ClusterResponse(ResponseBody, frozen=True, kw_only=True):
    """The cluster, as seen by the responding node."""

    cluster_id: Annotated[str, doc("Cluster ID.")]
    node: Annotated[str, doc("ID of the responding node.")]
    leader: Annotated[str | None, doc("ID of the leader, or null if none is known.")]
    term: Annotated[int, doc("Current Raft term.")]
    applied_index: Annotated[int, doc("Index of the last Raft log entry that the node applied.")]
    quorum: Annotated[bool, doc("True if the node can reach a majority.")]
    stale_s: Annotated[float | None, doc("Maximum age of this data in seconds, or null if the node has no data.")]
    requires_tokens: Annotated[bool, doc("True if the cluster requires API tokens.")]
    disk_free_bytes: Annotated[int | None, doc("Free space for the responding node's data.")]
    cluster_version: Annotated[int, doc("Cluster version. It rises once all nodes support a newer one.")]
    cluster_version_held_by: Annotated[list[str], doc("The nodes whose `--hold-cluster-version` keeps it from rising.")]
    tzdata: Annotated[str, doc("Version of the time zone database.")]
    pause: Annotated[ClusterPauseResponse | None, doc("The current pause, or null if the cluster is running.")]
    keys: Annotated[KeyUseResponse | None, doc("The encryption keys that stored secrets need. Null for a team token.")]
    alarms: Annotated[list[AlarmResponse], doc("The corruption alarms that have not been cleared.")]
    unreachable: Annotated[
        list[UnreachableResponse], doc("Nodes that cannot reach a target. A team token sees those of its own targets.")
    ]
    database: Annotated[DatabaseResponse | None, doc("The responding node's database. Null for a team token.")]
    archive: Annotated[ArchiveResponse | None, doc("The history archive. Null for a team token.")]
    backups: Annotated[BackupsResponse | None, doc("Scheduled backups. Null for a team token.")]
    workers: Annotated[WorkerTotalsResponse, doc("The cluster workers. `GET /v1/cluster/workers` lists them.")]
    nodes: Annotated[list[NodeResponse], doc("The nodes that have a replica of the state.")]
    clock_jump: Annotated[ClockJumpResponse | None, doc("The clock jump that the cluster is not following, or null.")]
    tzdata_after_restart: Annotated[str | None, doc("Version that was installed since the node started, or null.")]


class VerdictResponse(ResponseBody, frozen=True, kw_only=True):
    """The cluster's health."""

    node: Annotated[str, doc("ID of the responding node.")]
    cluster_id: Annotated[str, doc("Cluster ID.")]
    quorum: Annotated[bool, doc("True if the node's data is current. Otherwise, findings about jobs are omitted.")]
    severity: Annotated[Severity, doc("Severity of the worst finding, or `ok` if there is none.")]
    findings: Annotated[
        list[FindingResponse], doc("The root causes, most severe first, each followed by its consequences.")
    ]


class MembersResponse(ResponseBody, frozen=True, kw_only=True):
    """The cluster's members."""

    members: Annotated[list[str], doc("IDs of the voters.")]


class LeaderResponse(ResponseBody, frozen=True, kw_only=True):
    """The cluster's leader."""

    leader: Annotated[str, doc("ID of the leader.")]


class StatusResponse(ResponseBody, frozen=True, kw_only=True):
    """A successful health or readiness check."""

    status: Annotated[Literal["ok", "ready"], doc("Result of the check.")]
