"""Read applications, their tasks, workers and queues."""

from collections.abc import Iterator
from heapq import merge
from itertools import groupby, islice
from typing import Any, NamedTuple

from statemachine.model.limits import DECLARATION_KEPT_MS, TASK_LANES_MAX, TASK_WORKER_SILENT_MS
from statemachine.model.tasks import Application, Task, TaskWorker, task_checksum
from statemachine.model.timekeeping import age_cutoff_ms
from statemachine.store.apply_context import read_gaps
from statemachine.store.keys import LANE_END, U64, bounded_team, team_prefix
from statemachine.store.tables import TableReader
from statemachine.store.tasks import (
    QueueRow,
    application_key,
    decode_application,
    decode_task,
    decode_task_worker,
    queue_heads,
)

FUTURE_COUNTED_MAX = 1_000
QUEUES_COUNTED_MAX = 128
WORKERS_READ_MAX = 16


class Backlog(NamedTuple):
    """The due runs in a task's queue, and how long the oldest has waited."""

    runs: int
    age_ms: int


class TaskIndex(TableReader):
    """Queries about applications. An `application` is an `application_key`, and a `task` a `task_key`."""

    def names(self, team: str | None, after: bytes = b"") -> Iterator[tuple[str, str]]:
        """Yield the (team, name) of the applications after a key, including those that only a job names."""
        prefix = b"" if team is None else team_prefix(bounded_team(team))
        start = max(prefix, after and after + LANE_END)
        found = (self._names(table, prefix, start) for table in (self._tables.applications, self._tables.tasks))
        return (name for name, _ in groupby(merge(*found)))

    def _names(self, table: Any, prefix: bytes, start: bytes) -> Iterator[tuple[str, str]]:
        while row := next(self._transaction.rows(prefix, start, db=table), None):
            team, name, _ = row[0].decode().split("\0", 2)
            yield team, name
            start = application_key(team, name) + LANE_END

    def application(self, application: bytes) -> Application | None:
        return self._transaction.read(application, self._tables.applications, decode_application)

    def task(self, task: bytes) -> Task:
        return self._transaction.read(task, self._tables.tasks, decode_task) or Task()

    def tasks(self, application: bytes) -> Iterator[tuple[str, Task]]:
        """Yield the name and the record of each task. Jobs can name any number of them."""
        rows = self._transaction.rows(application, db=self._tables.tasks)
        return ((key[len(application) : -1].decode(), decode_task(value)) for key, value in rows)

    def silent_until_ms(self, now_ms: int) -> int:
        """Return the time after which a worker or a release must have been seen to count as alive."""
        return age_cutoff_ms(read_gaps(self._transaction, self._tables), now_ms, TASK_WORKER_SILENT_MS)

    def undeclared_until_ms(self, now_ms: int) -> int:
        """Return the time after which a task or a schedule must have been declared in order to stay."""
        return age_cutoff_ms(read_gaps(self._transaction, self._tables), now_ms, DECLARATION_KEPT_MS)

    def worker(self, application: bytes, name: str) -> TaskWorker | None:
        return self._transaction.read(application + name.encode(), self._tables.task_workers, decode_task_worker)

    def live_workers(self, application: bytes, now_ms: int) -> Iterator[TaskWorker]:
        rows, cutoff_ms = (
            self._transaction.rows(application, db=self._tables.task_workers),
            self.silent_until_ms(now_ms),
        )
        workers = (decode_task_worker(value) for _, value in rows)
        return (worker for worker in workers if worker.seen_ms > cutoff_ms and not worker.has_left)

    def has_worker(self, task: bytes, now_ms: int, queue: str | None = None) -> bool:
        """Return whether a live worker knows the task, and takes the queue if one is given.

        It reads only the first few workers, and then estimates.
        """
        team, application, name, _ = task.decode().split("\0")
        rows = self._transaction.rows(application_key(team, application), db=self._tables.task_workers)
        cutoff_ms, checksum = self.silent_until_ms(now_ms), task_checksum(name)
        workers = (decode_task_worker(value) for _, value in islice(rows, WORKERS_READ_MAX))
        takers = (one for one in workers if queue is None or not one.queues or queue in one.queues)
        if any(one.seen_ms > cutoff_ms and not one.has_left and checksum in one.tasks for one in takers):
            return True
        return next(rows, None) is not None and self.task(task).seen_ms > cutoff_ms

    def backlog(self, task: bytes, now_ms: int, limit: int = FUTURE_COUNTED_MAX) -> Backlog:
        """Count a task's due runs. If both they and the future ones exceed `limit`, the count is too high."""
        heads, table = list(queue_heads(self._transaction, self._tables, [task])), self._tables.task_queue
        ends = [(head.lane, head.lane + U64.pack(now_ms + 1)) for head in heads]
        due = (row for lane, end in ends for row in self._transaction.rows_before(lane, end, db=table))
        future = (row for lane, end in ends for row in self._transaction.rows(lane, end, db=table))
        age_ms, count = max([0, *(now_ms - head.queue_ms for head in heads)]), 0
        while count < limit and next(future, None):
            if next(due, None) is None:
                return Backlog(count, age_ms)
            count += 1
        return Backlog(self.task(task).queued - count, age_ms)

    def due_runs(self, team: str | None, now_ms: int) -> int | None:
        """Count the due runs of all tasks of a team, or of all teams.

        If more than QUEUES_COUNTED_MAX tasks have a queue, a team's count is None, and that of all teams includes the
        future runs of the remaining tasks.
        """
        prefix = start = b"" if team is None else team_prefix(bounded_team(team))
        table = self._tables.task_queue
        backlogs: dict[bytes, int] = {}
        while row := next(self._transaction.rows(prefix, start, db=table), None):
            if len(backlogs) == QUEUES_COUNTED_MAX:
                future = sum(self.task(task).queued - due for task, due in backlogs.items())
                return self._transaction.count(table) - future if team is None else None
            task = QueueRow.of(row[0]).task
            backlogs[task], start = self.backlog(task, now_ms).runs, task + LANE_END
        return sum(backlogs.values())

    def lane_heads(self, application: bytes) -> Iterator[QueueRow]:
        """Yield the first row of each lane of an application."""
        start = application
        for _ in range(TASK_LANES_MAX):
            if (found := next(self._transaction.rows(application, start, db=self._tables.task_queue), None)) is None:
                return
            yield (head := QueueRow.of(found[0]))
            start = head.lane + LANE_END

    def next_rows(self, head: QueueRow) -> Iterator[QueueRow]:
        """Yield the rows of a lane for which its task's limit has room."""
        rows = islice(self._transaction.rows(head.lane, db=self._tables.task_queue), self.task(head.task).room)
        return (QueueRow.of(key) for key, _ in rows)
