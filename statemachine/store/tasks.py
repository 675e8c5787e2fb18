"""The rows of applications, tasks and their queues. statemachine/tasks decides when a run leaves a queue.

`task_queue` is separate from `waiting`, so that an application that is down does not look like a lack of nodes. A
task's limit is not a group, because a job has only one group, and its offers would cost a second commit per run.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from msgspec.structs import replace

from statemachine.model.limits import TASK_LANES_MAX
from statemachine.model.records import Job, Run
from statemachine.model.targets import DEFAULT_QUEUE, TaskTarget
from statemachine.model.tasks import Application, Task, TaskWorker
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.keys import LANE_END, SEPARATOR, U64, team_prefix
from statemachine.store.tables import Tables

TASK_KIND = bytes((TaskTarget.code,))
"""The second byte of the lane of a task's run. The application and the task follow, each with a separator.
The name of its queue comes last, unless that is the default one."""
_NAMED_QUEUE = b"\x10"
"""In a key of `task_queue`, this marks the name of a queue where the default queue has the priority class."""

decode_application: Callable[[bytes], Application] = decoder_of(Application)
decode_task: Callable[[bytes], Task] = decoder_of(Task)
decode_task_worker: Callable[[bytes], TaskWorker] = decoder_of(TaskWorker)


def application_key(team: str, application: str) -> bytes:
    """Return a key of `applications`, which is also a prefix in `tasks`, `task_queue` and `task_workers`."""
    return f"{team}\0{application}\0".encode()


def task_key(application: bytes, task: str) -> bytes:
    """Return a key of `tasks`, which is also a prefix in `task_queue`, given an `application_key`."""
    return application + task.encode() + SEPARATOR


def task_key_for(job: Job) -> bytes:
    """Return the `task_key` of a job with a task target."""
    assert isinstance(job.target, TaskTarget)
    return task_key(application_key(job.team, job.target.application), job.target.task)


def task_lane(priority: int, target: TaskTarget) -> bytes:
    queue = "" if target.queue in (None, DEFAULT_QUEUE) else target.queue
    return bytes((9 - priority,)) + TASK_KIND + f"{target.application}\0{target.task}\0{queue}".encode()


def is_task_run(run: Run) -> bool:
    """Return whether the run is or was last queued for a task's workers."""
    return run.lane[1:2] == TASK_KIND


def task_key_of(run: Run) -> bytes:
    return team_prefix(run.team) + run.lane[2 : run.lane.rindex(SEPARATOR) + 1]


def task_queue_key(run: Run) -> bytes:
    name = run.lane.rpartition(SEPARATOR)[2]
    queue = name and _NAMED_QUEUE + name + SEPARATOR
    return task_key_of(run) + queue + run.lane[:1] + U64.pack(run.queue_ms) + run.run_id.encode()


class QueueRow(NamedTuple):
    """A key of `task_queue`, and its parts."""

    key: bytes
    task: bytes
    lane: bytes
    """The prefix of the rows with the same task, queue and priority."""
    queue: str
    class_: int
    queue_ms: int
    run_id: str

    @classmethod
    def of(cls, key: bytes) -> QueueRow:
        rest = key.split(SEPARATOR, 3)[3]
        task = key[: -len(rest)]
        queue = DEFAULT_QUEUE
        if rest.startswith(_NAMED_QUEUE):
            name, _, rest = rest[1:].partition(SEPARATOR)
            queue = name.decode()
        lane = key[: 1 - len(rest)]
        return cls(key, task, lane, queue, rest[0], U64.unpack_from(rest, 1)[0], rest[1 + U64.size :].decode())


def queue_heads(transaction: Transaction, tables: Tables, tasks: Iterable[bytes]) -> Iterator[QueueRow]:
    """Yield the first row of each lane of these tasks. One seek passes all consecutive tasks that have no run."""
    keys, cursor, index, start = sorted(tasks), transaction.cursor(db=tables.task_queue), 0, b""
    for _ in range(TASK_LANES_MAX):
        if index == len(keys) or not cursor.set_range(max(start, keys[index])):
            return
        row = QueueRow.of(cursor.key())
        index, start = bisect_left(keys, row.task), row.lane + LANE_END
        if row.task in keys[index : index + 1]:
            yield row


class Tasks:
    """One apply's view of the tasks. Each is identified by its `task_key`."""

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self.changed: dict[bytes, Task] = {}

    def get(self, key: bytes) -> Task | None:
        return self.changed.get(key) or self._transaction.read(key, self._tables.tasks, decode_task)

    def __getitem__(self, key: bytes) -> Task:
        return self.get(key) or Task()

    def update(self, key: bytes, **fields: Any) -> None:
        self.changed[key] = replace(self[key], **fields)

    def count(self, key: bytes, name: str, change: int) -> None:
        """Add `change` to one of a task's counts."""
        task = self[key]
        self.changed[key] = replace(task, **{name: getattr(task, name) + change})

    def count_job(self, job: Job, change: int) -> None:
        self.count(task_key_for(job), "jobs", change)

    def enqueue(self, run: Run) -> None:
        self._transaction.put(task_queue_key(run), b"", db=self._tables.task_queue)
        self.count(task_key_of(run), "queued", 1)

    def dequeue(self, run: Run) -> None:
        self._transaction.delete(task_queue_key(run), db=self._tables.task_queue)
        self.count(task_key_of(run), "queued", -1)

    def flush(self) -> tuple[bytes, ...]:
        """Write the changed tasks. Return the keys of those that have queued runs and room for one."""
        for key, task in sorted(self.changed.items()):
            if task.is_in_use:
                self._transaction.put(key, encode(task), db=self._tables.tasks)
            else:
                self._transaction.delete(key, db=self._tables.tasks)
        return tuple(key for key, task in self.changed.items() if task.queued and task.room)
