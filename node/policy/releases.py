"""Decide what a registration changes. Several releases of an application can be alive, each with other tasks.

The newest live release that has a task defines its limit and its schedule. Only the current release removes anything,
and only what no other has declared for a while. To show that, the workers of the others register every 30 seconds.
"""

from node.interface.tasks import ReleaseRequest
from statemachine.model.limits import TASK_WORKER_SEEN_MS
from statemachine.model.records import Job
from statemachine.model.targets import TaskTarget
from statemachine.model.tasks import Application, Task
from statemachine.queries.task_index import TaskIndex
from statemachine.store.tasks import task_key


class Registration:
    """A request, judged by the state of its application. `key` is an `application_key`."""

    def __init__(self, index: TaskIndex, key: bytes, request: ReleaseRequest, now_ms: int) -> None:
        self.stored = index.application(key) or Application()
        self._request = request
        self._now_ms = now_ms
        self._silent_until_ms = index.silent_until_ms(now_ms)
        self._undeclared_until_ms = index.undeclared_until_ms(now_ms)
        self._newer = set() if request.force else self.stored.newer_releases(request.release, self._silent_until_ms)
        names = {*self.stored.tasks, *(task.name for task in request.tasks)}
        self._tasks = {name: index.task(task_key(key, name)) for name in names}
        self.limits = {task.name: task.max_concurrent for task in request.tasks if self._defines(task.name)}
        """The tasks that this release defines."""
        self.scheduled = tuple(job.target.task for job in request.schedules if isinstance(job.target, TaskTarget))
        requested = {task.name for task in request.tasks}
        self.other_tasks = [name for name in self.stored.tasks if name not in requested]
        self.dropped_tasks = [name for name in self.other_tasks if self._has_lapsed(self._tasks[name].declared_ms)]

    @property
    def is_current(self) -> bool:
        return not self._newer

    @property
    def is_overruled(self) -> bool:
        """True while the workers that a forced release replaces are stopping. They must not undo its deletions."""
        return not self.is_current and self.stored.forced_ms > self._undeclared_until_ms

    def drops(self, schedule: Job) -> bool:
        """Return whether a schedule that the request lacks is deleted."""
        assert isinstance(schedule.target, TaskTarget)
        return self._has_lapsed(self._tasks.get(schedule.target.task, Task()).scheduled_ms)

    def is_news(self, *, has_leftovers: bool) -> bool:
        """Return whether the registration must be logged even if it changes no schedule."""
        stored, release = self.stored, self._request.release
        if self._request.force or self.dropped_tasks or (self.is_current and stored.release != release):
            return True
        if self.is_current and has_leftovers != stored.has_leftovers:
            return True
        tasks = [(self._tasks[name], limit) for name, limit in self.limits.items()]
        if any((task.release, task.max_concurrent) != (release, limit) for task, limit in tasks):
            return True
        times_ms = [stored.seen_ms(release), *(task.declared_ms for task, _ in tasks)]
        times_ms += [self._tasks[name].scheduled_ms for name in self.scheduled]
        return any(abs(self._now_ms - at_ms) >= TASK_WORKER_SEEN_MS for at_ms in times_ms)

    def _defines(self, name: str) -> bool:
        task = self._tasks[name]
        return not task.is_declared or (task.release or self.stored.release) not in self._newer

    def _has_lapsed(self, declared_ms: int) -> bool:
        """The others get the whole period after this release has started, in case all workers were down."""
        if self._request.force:
            return True
        release = self._request.release
        is_alive = self.stored.release == release and self.stored.seen_ms(release) > self._silent_until_ms
        since_ms = max(declared_ms, self.stored.live_since_ms)
        return self.is_current and is_alive and since_ms <= self._undeclared_until_ms
