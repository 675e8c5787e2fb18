"""The records of applications, their tasks and their task workers. See "Tasks" in DESIGN.md."""

from typing import Annotated, NamedTuple
from zlib import crc32

from msgspec import Meta

from statemachine.model.cluster_version import OMIT_DEFAULT
from statemachine.model.limits import INT_MAX
from statemachine.model.records import Job, JobError, Record, Team
from statemachine.model.targets import APPLICATION_NAME, TASK_NAME, NameRule, TaskTarget

WORKER_NAME = NameRule(r"[A-Za-z0-9_.:@-]{1,64}", "1 to 64 letters, digits, '_', '.', ':', '@' or '-'")
"""The rule for the names of workers and releases."""

ApplicationName = Annotated[str, Meta(pattern=rf"\A{APPLICATION_NAME.pattern}\Z")]
TaskName = Annotated[str, Meta(pattern=rf"\A{TASK_NAME.pattern}\Z")]
WorkerName = Annotated[str, Meta(pattern=rf"\A{WORKER_NAME.pattern}\Z")]


class SeenRelease(NamedTuple):
    """A release, and the last time that it was registered or had a worker."""

    name: str
    seen_ms: int


class Application(Record, frozen=True, kw_only=True):
    """An application that has registered a release or has had a worker."""

    version: int = 0
    """Incremented by each registration."""
    release: str | None = None
    registered_ms: int | None = None
    """The current release, which is the newest that is alive, and the time at which it became current."""
    tasks: tuple[str, ...] = ()
    """The tasks that this or another recent release declares."""
    releases: tuple[SeenRelease, ...] = ()
    """The latest releases, in the order of their first registration."""
    workers: int = 0
    swept: bytes = b""
    """The number of its rows in `task_workers`, and the key at which the search for silent ones continues."""
    live_since_ms: Annotated[int, OMIT_DEFAULT] = 0
    """The time since which the current release has been current and alive."""
    forced_ms: Annotated[int, OMIT_DEFAULT] = 0
    """The time of the last registration with `force`."""
    has_leftovers: Annotated[bool, OMIT_DEFAULT] = False
    """True if there may be tasks or schedules that the current release lacks. Its workers then keep registering."""

    def seen_ms(self, release: str | None) -> int:
        return next((one.seen_ms for one in self.releases if one.name == release), 0)

    def newer_releases(self, release: str, cutoff_ms: int) -> set[str]:
        """Return the releases that were first registered after this one, and have been seen since `cutoff_ms`."""
        names = [one.name for one in self.releases]
        newer = self.releases[names.index(release) + 1 :] if release in names else ()
        return {one.name for one in newer if one.seen_ms > cutoff_ms}


class Minute(NamedTuple):
    """The attempts of a task that ended in one minute since 1970."""

    number: int
    succeeded: int = 0
    failed: int = 0


class TaskAlert(NamedTuple):
    """The call about which a task's owner was alerted, and the last time that any call would have caused an alert."""

    job_id: str
    last_ms: int


class Task(Record, frozen=True, kw_only=True):
    """The limit and the counts of a task. It is stored while it is in use."""

    is_declared: bool = False
    max_concurrent: int | None = None
    jobs: int = 0
    queued: int = 0
    """Its rows in `task_queue`, including ticks that were fired shortly before they are due."""
    running: int = 0
    seen_ms: int = 0
    """The last time that a worker knew the task."""
    unused: Annotated[int, OMIT_DEFAULT] = 0
    """Fields are stored by position, and rows of cluster version 6 have a number here."""
    release: Annotated[str | None, OMIT_DEFAULT] = None
    """The release whose declaration applies. None stands for the current one."""
    declared_ms: Annotated[int, OMIT_DEFAULT] = 0
    scheduled_ms: Annotated[int, OMIT_DEFAULT] = 0
    """The last times that a registration had the task, and had a schedule for it."""
    paused_ms: Annotated[int | None, OMIT_DEFAULT] = None
    pause_reason: Annotated[str | None, OMIT_DEFAULT] = None
    minutes: Annotated[tuple[Minute, ...], OMIT_DEFAULT] = ()
    """The latest minutes in which attempts ended, oldest first."""
    last_success_ms: Annotated[int | None, OMIT_DEFAULT] = None
    last_failure: Annotated[JobError | None, OMIT_DEFAULT] = None
    alert: Annotated[TaskAlert | None, OMIT_DEFAULT] = None

    @property
    def is_in_use(self) -> bool:
        has_work = self.jobs + self.queued + self.running > 0
        return has_work or self.is_declared or self.paused_ms is not None

    @property
    def room(self) -> int:
        """The number of further attempts that may start."""
        return 0 if self.paused_ms is not None else max((self.max_concurrent or INT_MAX) - self.running, 0)


class TaskWorker(Record, frozen=True, kw_only=True):
    """A process that polls for an application's runs. It has no session: each of its runs has a lease."""

    name: str
    release: str | None = None
    concurrency: int | None = None
    tasks: tuple[int, ...] = ()
    """The `task_checksum` of each task that it knows. They are only displayed, so a collision is harmless."""
    seen_ms: int = 0
    has_left: bool = False
    sequence: int = 0
    taken: tuple[tuple[str, int], ...] = ()
    """The number of its last logged poll, and the id and fencing token of each run that this poll took."""
    queues: Annotated[tuple[str, ...], OMIT_DEFAULT] = ()


def task_checksum(task: str) -> int:
    return crc32(task.encode())


def task_job_name(application: str, task: str, key: str | None = None) -> str:
    """Return the name of a task's schedule, or of its one-off job with this key. Only the key can contain a dot."""
    name = f"{application}.{task.replace('.', ':')}"
    return name if key is None else f"{name}.{key}"


def is_of_task(job: Job, application: str, task: str | None) -> bool:
    """Return whether a job's target is this task or, without one, any task of the application."""
    target = job.target
    return type(target) is TaskTarget and target.application == application and task in (None, target.task)


def is_call(job: Job) -> bool:
    """Return whether a job is one of a task's many one-offs. People see the task instead of such jobs."""
    target = job.target
    if type(target) is not TaskTarget or job.run_at_ms is None:
        return False
    return job.name.startswith(task_job_name(target.application, target.task, ""))


def is_at_quota(team: Team | None, held: int) -> bool:
    """Return whether a team with this many claims and detached runs has reached its `max_concurrent`."""
    return team is not None and team.max_concurrent is not None and held >= team.max_concurrent
