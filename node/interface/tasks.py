"""The requests and responses of applications and their workers. Their texts appear in the OpenAPI document."""

from typing import Annotated, Any

import msgspec

from node.interface.responses import Count, Instant, ResponseBody, Team
from statemachine.model.fields import doc
from statemachine.model.health import Health
from statemachine.model.job_spec import JobRequest
from statemachine.model.limits import (
    APPLICATION_SCHEDULES_MAX,
    APPLICATION_TASKS_MAX,
    INT_MAX,
    POLL_HEARTBEATS_MAX,
    POLL_QUEUES_MAX,
    POLL_RUNS_MAX,
    RUN_ID_LENGTH_MAX,
    TASK_RESULT_BYTES_MAX,
    TASK_WORKER_SEEN_MS,
)
from statemachine.protocol.commands import TaskOutcome

RETRY_AFTER_S_MAX = 30 * 86_400
SCHEDULE_LABEL = "horae/schedule-of"
Owner = Annotated[str | None, doc("Team of the application. Defaults to the token's team or `default`.")]
MaxConcurrent = Annotated[int | None, doc("Maximum attempts in progress, across all task workers.", ge=1, le=1_000_000)]
Concurrency = Annotated[int | None, doc("Number of tasks that the task worker can run at once.", ge=0, le=1_000_000)]


class _Request(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    pass


class TaskAttempt(_Request, frozen=True, kw_only=True):
    """An attempt that a task worker has taken."""

    run_id: Annotated[str, doc("Run ID.", min_length=1, max_length=RUN_ID_LENGTH_MAX)]
    fence_token: Annotated[int, doc("Fencing token of the attempt.", ge=0, le=INT_MAX)]


class TaskHeartbeat(TaskAttempt, frozen=True, kw_only=True):
    """A report that an attempt is still running."""

    progress: Annotated[str | None, doc("Progress text to show on the run.")] = None
    output: Annotated[
        str | None, doc("The attempt's log so far. Later heartbeats and the result must begin with the same text.")
    ] = None


class TaskReport(TaskAttempt, frozen=True, kw_only=True):
    """The result of an attempt."""

    outcome: Annotated[
        TaskOutcome,
        doc(
            "`failed` and `timed_out` use a retry. `interrupted` (a shutdown), `returned` (see `ahead`) "
            "and `lost` (it could not keep the lease) redeliver the run without one, but the tenth `lost` ends it. "
            "`rejected` (the arguments do not fit, "
            "and the task has not started) lets the run wait for another task worker, for up to a day."
        ),
    ]
    detail: Annotated[str | None, doc("Details of the outcome, such as an error message.")] = None
    output: Annotated[
        str | None, doc("Text to store as the attempt's log. A line `[horae: N bytes were omitted]` records a cut.")
    ] = None
    result: Annotated[Any, doc(f"JSON value that the task returned, at most {TASK_RESULT_BYTES_MAX // 1024} KiB.")] = (
        None
    )
    retry: Annotated[bool, doc("If false, a failed run is dead at once, although it may have retries left.")] = True
    retry_after_s: Annotated[
        float | None, doc("Seconds until the retry, instead of the job's backoff.", ge=0, le=RETRY_AFTER_S_MAX)
    ] = None


class PollRequest(_Request, frozen=True, kw_only=True):
    """A task worker's reports, and its request for runs."""

    worker: Annotated[str, doc("Name of the task worker. Use a new one each time that a process starts.")]
    team: Owner = None
    release: Annotated[str | None, doc("Release that the task worker runs.")] = None
    concurrency: Concurrency = None
    tasks: Annotated[tuple[str, ...], doc("Tasks that the task worker knows.", max_items=APPLICATION_TASKS_MAX)] = ()
    queues: Annotated[
        tuple[str, ...], doc("Queues to take runs from. Defaults to all of them.", max_items=POLL_QUEUES_MAX)
    ] = ()
    capacity: Annotated[int, doc("Maximum number of runs to take.", ge=0, le=POLL_RUNS_MAX)] = 0
    ahead: Annotated[
        int,
        doc(
            "Further runs of `quick_tasks` to take, which follow the others. Start them within a second, or report "
            "them as `returned`. Only a request with reports gets any.",
            ge=0,
            le=POLL_RUNS_MAX,
        ),
    ] = 0
    quick_tasks: Annotated[
        tuple[str, ...], doc("Tasks whose runs end within milliseconds.", max_items=APPLICATION_TASKS_MAX)
    ] = ()
    sequence: Annotated[
        int,
        doc(
            "Number of the poll. Raise it for each new poll, which ends any earlier one. Repeat it after an error, to "
            "get the same runs. A request with 0 only reports.",
            ge=0,
            le=INT_MAX,
        ),
    ] = 0
    wait_s: Annotated[
        float,
        doc("Seconds to wait for a run. A request with reports never waits.", ge=0, le=TASK_WORKER_SEEN_MS // 1000),
    ] = 0.0
    leaving: Annotated[bool, doc("True in the task worker's last request, to remove it from the list.")] = False
    heartbeats: Annotated[
        tuple[TaskHeartbeat, ...], doc("Attempts whose leases to extend.", max_items=POLL_HEARTBEATS_MAX)
    ] = ()
    results: Annotated[tuple[TaskReport, ...], doc("Attempts that have ended.", max_items=POLL_RUNS_MAX)] = ()


class TaskRunResponse(ResponseBody, frozen=True, kw_only=True):
    """An attempt that the task worker must start now."""

    run_id: Annotated[str, doc("Run ID. It is the same in every attempt.")]
    fence_token: Annotated[int, doc("Fencing token, which identifies the attempt in reports.")]
    job_id: Annotated[str, doc("Job ID.")]
    job_name: Annotated[str, doc("Job name.")]
    task: Annotated[str, doc("Task name.")]
    args: Annotated[Any, doc("Arguments of the job, or of the manual run or backfill.")]
    attempt: Annotated[int, doc("Attempt number, starting at 1.")]
    retries: Annotated[Count, doc("Retries and redrives so far. Redeliveries do not count.")]
    due_at: Annotated[Instant, doc("Due time of the run.")]
    timeout_s: Annotated[float, doc("Seconds after which the task worker must stop the task and report `timed_out`.")]
    kill_grace_s: Annotated[float, doc("Seconds that the task may take to stop.")]
    lease_s: Annotated[float, doc("Seconds without a heartbeat after which the run is redelivered.")]
    holds_lock: Annotated[bool, doc("True if the task worker must stop the task before its lease runs out.")]
    is_suspect: Annotated[
        bool,
        doc(
            "True if it may have crashed its task workers. Run one such run at a time, and report others as `rejected`."
        ),
    ]
    max_retries: Annotated[Count, doc("Retries that the job allows.")]


class PollResponse(ResponseBody, frozen=True, kw_only=True):
    """The runs that a task worker has taken, and the reports that were rejected."""

    runs: Annotated[list[TaskRunResponse], doc("Runs to start. The list can be empty before `wait_s` has passed.")]
    fenced: Annotated[
        list[TaskAttempt],
        doc("Attempts that the task worker no longer holds. Stop each, and then report it as `failed`."),
    ]
    waited_s: Annotated[float, doc("Leases count from this many seconds after the request was sent, or later.")]
    is_current: Annotated[
        bool,
        doc("False while other releases are alive or have left something behind. Register `release` every 30 s then."),
    ]


class TaskDeclaration(_Request, frozen=True, kw_only=True):
    """A task of a release."""

    name: Annotated[str, doc("Task name.")]
    max_concurrent: MaxConcurrent = None


class ReleaseRequest(_Request, frozen=True, kw_only=True):
    """The tasks and schedules of one release of an application."""

    release: Annotated[str, doc("Name of the release, such as a commit or a digest of its declarations.")]
    team: Owner = None
    tasks: Annotated[tuple[TaskDeclaration, ...], doc("All tasks.", min_items=1, max_items=APPLICATION_TASKS_MAX)]
    schedules: Annotated[
        tuple[JobRequest, ...],
        doc(
            "All schedules, each named APPLICATION.TASK with `:` for the dots in TASK.",
            max_items=APPLICATION_SCHEDULES_MAX,
        ),
    ] = ()
    force: Annotated[bool, doc("Make it the newest release, and delete the schedules that it lacks at once.")] = False


class ReleaseResponse(ResponseBody, frozen=True, kw_only=True):
    """The effect of a registration."""

    is_current: Annotated[bool, doc("False if a newer release is alive. That one defines the tasks that both have.")]
    current_release: Annotated[str, doc("The newest release that is alive.")]
    saved: Annotated[list[str], doc("Names of the schedules that were created or changed.")]
    deleted: Annotated[list[str], doc("Names of the schedules that were deleted.")]
    warnings: Annotated[list[str], doc("Sentences about pending work for tasks or schedules that it lacks.")]


class TaskWorkerResponse(ResponseBody, frozen=True, kw_only=True):
    """A task worker that has polled in the last 90 seconds."""

    name: Annotated[str, doc("Task worker name.")]
    release: Annotated[str | None, doc("Release that it runs.")]
    concurrency: Concurrency
    queues: Annotated[list[str], doc("Queues that it takes runs from. Empty for all of them.")]
    seen_at: Annotated[Instant, doc("Time of a recent poll. It is recorded every 30 to 60 seconds.")]


class DeadCauseResponse(ResponseBody, frozen=True, kw_only=True):
    """The dead runs of a task that have one cause."""

    cause: Annotated[str, doc("Exception type, or another cause such as `timeout`.")]
    runs: Annotated[Count, doc("Number of runs.")]
    sample_run_id: Annotated[str | None, doc("The run that died last, or null if it has left the list.")]


class TaskFailureResponse(ResponseBody, frozen=True, kw_only=True):
    """A failed attempt of a task."""

    run_id: Annotated[str, doc("Run ID.")]
    at: Annotated[Instant, doc("Time of the failure.")]
    error: Annotated[str, doc("Error message.")]


class TaskResponse(ResponseBody, frozen=True, kw_only=True):
    """A task that is declared, or that a job names."""

    name: Annotated[str, doc("Task name.")]
    declared: Annotated[bool, doc("True if a release that is or was recently alive has it.")]
    health: Annotated[Health, doc("`failing` if its last attempt failed, and `late` if a run has waited a minute.")]
    paused_at: Annotated[Instant | None, doc("Start of the pause, or null.")]
    pause_reason: Annotated[str | None, doc("Reason given for the pause.")]
    succeeded_per_min: Annotated[float, doc("Attempts that succeeded per minute, over the last five minutes.")]
    failed_per_min: Annotated[float, doc("Attempts that failed per minute, over the same time.")]
    last_failure: Annotated[TaskFailureResponse | None, doc("The last attempt that failed, or null.")]
    max_concurrent: MaxConcurrent
    workers: Annotated[Count, doc("Task workers that know it.")]
    jobs: Annotated[Count, doc("Jobs that name it, including those that are not due.")]
    waiting: Annotated[
        Count, doc("Due runs that no task worker has taken, except those behind a group or another run.")
    ]
    rejected: Annotated[Count, doc("Runs that wait for a task worker that accepts their arguments.")]
    unserved_queues: Annotated[list[str], doc("Queues with due runs that none of those task workers takes.")]
    running: Annotated[Count, doc("Attempts in progress.")]
    dead: Annotated[Count, doc("Runs in the dead list. Only the team's latest 10,000 groups are counted.")]
    dead_causes: Annotated[list[DeadCauseResponse], doc("The ten most frequent causes of those runs.")]
    oldest_waiting_s: Annotated[float | None, doc("Seconds that the oldest run has waited, or null if none waits.")]


class UnhealthyTaskResponse(ResponseBody, frozen=True, kw_only=True):
    """The calls of one task that are failing, or that are late."""

    team: Team
    application: Annotated[str, doc("Application name.")]
    task: Annotated[str, doc("Task name.")]
    health: Annotated[Health, doc("`failing` or `late`.")]
    calls: Annotated[Count, doc("Number of calls. Only the first 10,000 jobs with this health are counted.")]
    last_failure: Annotated[TaskFailureResponse | None, doc("The task's last attempt that failed, or null.")]


class PurgeScope(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The calls that a purge deletes."""

    future: Annotated[bool, doc("Also delete the calls that are not due yet.")] = False
    as_of: Annotated[
        Count | None, doc("The `as_of` of an earlier response. Calls that were scheduled or fell due after it stay.")
    ] = None
    dry_run: Annotated[bool, doc("Only count the calls.")] = False
    cursor: Annotated[str | None, doc("The `next_cursor` of the previous response.")] = None


class PurgedResponse(ResponseBody, frozen=True, kw_only=True):
    """The progress of a purge."""

    deleted: Annotated[Count, doc("Calls that this request has deleted, or would delete.")]
    as_of: Annotated[Count, doc("Send this in later requests, so that they leave newer calls alone.")]
    next_cursor: Annotated[str | None, doc("Send this as `cursor` to continue, or null at the end.")]


class ApplicationResponse(ResponseBody, frozen=True, kw_only=True):
    """An application with its task workers and tasks."""

    team: Team
    name: Annotated[str, doc("Application name.")]
    release: Annotated[str | None, doc("Current release, or null if none was registered.")]
    registered_at: Annotated[Instant | None, doc("Time at which that release became current.")]
    workers: Annotated[list[TaskWorkerResponse], doc("Live task workers.")]
    tasks: Annotated[list[TaskResponse], doc("The first 1,000 tasks by name.")]
