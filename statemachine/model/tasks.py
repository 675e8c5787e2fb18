"""The records of applications, their tasks and their task workers. See "Tasks" in DESIGN.md."""

from typing import Annotated, NamedTuple
from zlib import crc32

from msgspec import Meta

from statemachine.model.records import Record, Team
from statemachine.model.targets import APPLICATION_NAME, TASK_NAME, NameRule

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
    """Incremented by each registration that changes the release or a schedule."""
    release: str | None = None
    registered_ms: int | None = None
    tasks: tuple[str, ...] = ()
    """The current release, the time at which it became current, and the tasks that it declares."""
    releases: tuple[SeenRelease, ...] = ()
    """The latest releases, in the order of their first registration."""
    workers: int = 0
    swept: bytes = b""
    """The number of its rows in `task_workers`, and the key at which the search for silent ones continues."""

    def has_newer_release(self, release: str, cutoff_ms: int) -> bool:
        """Return whether a release that was first registered after this one has been seen since `cutoff_ms`."""
        names = [one.name for one in self.releases]
        return release in names and any(one.seen_ms > cutoff_ms for one in self.releases[names.index(release) + 1 :])


class Task(Record, frozen=True, kw_only=True):
    """The limit and the counts of a task. It is stored while it is declared, or has a job or an unfinished run."""

    is_declared: bool = False
    max_concurrent: int | None = None
    jobs: int = 0
    queued: int = 0
    """Its rows in `task_queue`, including ticks that were fired shortly before they are due."""
    running: int = 0
    seen_ms: int = 0
    """The last time that a worker knew the task."""

    @property
    def is_full(self) -> bool:
        return self.max_concurrent is not None and self.running >= self.max_concurrent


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


def task_checksum(task: str) -> int:
    return crc32(task.encode())


def task_job_name(application: str, task: str, key: str | None = None) -> str:
    """Return the name of a task's schedule, or of its one-off job with this key. Only the key can contain a dot."""
    name = f"{application}.{task.replace('.', ':')}"
    return name if key is None else f"{name}.{key}"


def is_at_quota(team: Team | None, held: int) -> bool:
    """Return whether a team with this many claims and detached runs has reached its `max_concurrent`."""
    return team is not None and team.max_concurrent is not None and held >= team.max_concurrent
