"""The requests and responses of applications and their workers. Their texts appear in the OpenAPI document."""

from typing import Annotated, Any

import msgspec

from node.interface.responses import Count, Instant, ResponseBody, Team
from statemachine.model.fields import doc
from statemachine.model.job_spec import JobRequest
from statemachine.model.limits import (
    APPLICATION_SCHEDULES_MAX,
    APPLICATION_TASKS_MAX,
    INT_MAX,
    POLL_HEARTBEATS_MAX,
    POLL_RUNS_MAX,
    RUN_ID_LENGTH_MAX,
    TASK_RESULT_BYTES_MAX,
    TASK_WORKER_SEEN_MS,
)
from statemachine.protocol.commands import TaskOutcome

SCHEDULE_LABEL = "horae/schedule-of"
Owner = Annotated[str | None, doc("Team of the application. Defaults to the token's team or `default`.")]
MaxConcurrent = Annotated[int | None, doc("Maximum attempts in progress, across all workers.", ge=1, le=1_000_000)]
Concurrency = Annotated[int | None, doc("Number of tasks that the worker can run at once.", ge=0, le=1_000_000)]


class _Request(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    pass


class TaskAttempt(_Request, frozen=True, kw_only=True):
    """An attempt that a worker has taken."""

    run_id: Annotated[str, doc("Run ID.", min_length=1, max_length=RUN_ID_LENGTH_MAX)]
    fence_token: Annotated[int, doc("Fencing token of the attempt.", ge=0, le=INT_MAX)]


class TaskHeartbeat(TaskAttempt, frozen=True, kw_only=True):
    """A report that an attempt is still running."""

    progress: Annotated[str | None, doc("Progress text to show on the run.")] = None


class TaskReport(TaskAttempt, frozen=True, kw_only=True):
    """The result of an attempt."""

    outcome: Annotated[
        TaskOutcome,
        doc(
            "`failed` and `timed_out` use a retry. `interrupted` (the worker shuts down) and `lost` (the task's "
            "process crashed) redeliver the run without one, but the tenth `lost` ends it."
        ),
    ]
    detail: Annotated[str | None, doc("Details of the outcome, such as an error message.")] = None
    output: Annotated[str | None, doc("Text to store as the attempt's log.")] = None
    result: Annotated[Any, doc(f"JSON value that the task returned, at most {TASK_RESULT_BYTES_MAX // 1024} KiB.")] = (
        None
    )
    retry: Annotated[bool, doc("If false, a failed run is dead at once, although it may have retries left.")] = True


class PollRequest(_Request, frozen=True, kw_only=True):
    """A worker's reports, and its request for runs."""

    worker: Annotated[str, doc("Name of the worker. Use a new one each time that a process starts.")]
    team: Owner = None
    release: Annotated[str | None, doc("Release that the worker runs.")] = None
    concurrency: Concurrency = None
    tasks: Annotated[tuple[str, ...], doc("Tasks that the worker knows.", max_items=APPLICATION_TASKS_MAX)] = ()
    capacity: Annotated[int, doc("Maximum number of runs to take.", ge=0, le=POLL_RUNS_MAX)] = 0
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
    leaving: Annotated[bool, doc("True in the worker's last request, to remove it from the list.")] = False
    heartbeats: Annotated[
        tuple[TaskHeartbeat, ...], doc("Attempts whose leases to extend.", max_items=POLL_HEARTBEATS_MAX)
    ] = ()
    results: Annotated[tuple[TaskReport, ...], doc("Attempts that have ended.", max_items=POLL_RUNS_MAX)] = ()


class TaskRunResponse(ResponseBody, frozen=True, kw_only=True):
    """An attempt that the worker must start now."""

    run_id: Annotated[str, doc("Run ID. It is the same in every attempt.")]
    fence_token: Annotated[int, doc("Fencing token, which identifies the attempt in reports.")]
    job_id: Annotated[str, doc("Job ID.")]
    job_name: Annotated[str, doc("Job name.")]
    task: Annotated[str, doc("Task name.")]
    args: Annotated[Any, doc("Arguments of the job, or of the manual run or backfill.")]
    attempt: Annotated[int, doc("Attempt number, starting at 1.")]
    retries: Annotated[Count, doc("Retries and redrives so far. Redeliveries do not count.")]
    due_at: Annotated[Instant, doc("Due time of the run.")]
    timeout_s: Annotated[float, doc("Seconds after which the worker must stop the task and report `timed_out`.")]
    kill_grace_s: Annotated[float, doc("Seconds that the task may take to stop.")]
    lease_s: Annotated[float, doc("Seconds without a heartbeat after which the run is redelivered.")]
    holds_lock: Annotated[bool, doc("True if the worker must stop the task before its lease runs out.")]


class PollResponse(ResponseBody, frozen=True, kw_only=True):
    """The runs that a worker has taken, and the reports that were rejected."""

    runs: Annotated[list[TaskRunResponse], doc("Runs to start. The list can be empty before `wait_s` has passed.")]
    fenced: Annotated[
        list[TaskAttempt], doc("Attempts that the worker no longer holds. Stop each, and then report it as `failed`.")
    ]
    waited_s: Annotated[float, doc("Leases count from this many seconds after the request was sent, or later.")]
    is_current: Annotated[bool, doc("False if `release` is not the current release. Register it again every 30 s.")]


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
            "All schedules, each named APPLICATION.TASK with `:` for the dots in TASK. Others are deleted.",
            max_items=APPLICATION_SCHEDULES_MAX,
        ),
    ] = ()
    force: Annotated[bool, doc("Make it the newest release, even while a newer one is alive.")] = False


class ReleaseResponse(ResponseBody, frozen=True, kw_only=True):
    """The effect of a registration."""

    is_current: Annotated[bool, doc("False if nothing was changed, because a newer release is alive.")]
    current_release: Annotated[str, doc("The release whose schedules and limits apply.")]
    saved: Annotated[list[str], doc("Names of the schedules that were created or changed.")]
    deleted: Annotated[list[str], doc("Names of the schedules that were deleted.")]
    warnings: Annotated[list[str], doc("Sentences about pending work for tasks or schedules that it lacks.")]


class TaskWorkerResponse(ResponseBody, frozen=True, kw_only=True):
    """A worker that has polled in the last 90 seconds."""

    name: Annotated[str, doc("Worker name.")]
    release: Annotated[str | None, doc("Release that it runs.")]
    concurrency: Concurrency
    seen_at: Annotated[Instant, doc("Time of a recent poll. It is recorded every 30 to 60 seconds.")]


class TaskResponse(ResponseBody, frozen=True, kw_only=True):
    """A task that is declared, or that a job names."""

    name: Annotated[str, doc("Task name.")]
    declared: Annotated[bool, doc("True if the current release has it.")]
    max_concurrent: MaxConcurrent
    workers: Annotated[Count, doc("Workers that know it.")]
    jobs: Annotated[Count, doc("Jobs that name it, including those that are not due.")]
    waiting: Annotated[Count, doc("Due runs that no worker has taken, except those behind a group or another run.")]
    running: Annotated[Count, doc("Attempts in progress.")]
    dead: Annotated[Count, doc("Runs in the dead list. Only the team's latest 10,000 groups are counted.")]
    oldest_waiting_s: Annotated[float | None, doc("Seconds that the oldest run has waited, or null if none waits.")]


class ApplicationResponse(ResponseBody, frozen=True, kw_only=True):
    """An application with its workers and tasks."""

    team: Team
    name: Annotated[str, doc("Application name.")]
    release: Annotated[str | None, doc("Current release, or null if none was registered.")]
    registered_at: Annotated[Instant | None, doc("Time at which that release became current.")]
    workers: Annotated[list[TaskWorkerResponse], doc("Live workers.")]
    tasks: Annotated[list[TaskResponse], doc("The first 1,000 tasks by name.")]
