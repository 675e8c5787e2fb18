"""A backend for `django.tasks`.

Each Django task is a Horae task named after its module path, and each `enqueue` is a one-off with a random key.
"""

import hashlib
import re
import secrets
import traceback
from bisect import bisect_right
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from django.conf import settings
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import DEFAULT_TASK_QUEUE_NAME, Task, TaskContext, TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from horae_sdk.django.project import discover, tasks
from horae_sdk.django.transactions import after_commit
from horae_sdk.tasks import current_run
from horae_sdk.tasks.context import make_final
from horae_sdk.tasks.status import Status, read_output

PRIORITY_STEPS = (-99, -49, -9, -1, 0, 1, 2, 10, 50)
"""The lowest Django priority for each Horae priority from 1 to 9. The steps are finest near the default."""
_RESULT_ID = re.compile(r"([0-9a-f]{16})-([0-9a-f]{32})")
"""The digest of the task's name, and the key. Django limits an ID to 63 characters, so the name does not fit."""
_STATUSES = {
    "scheduled": TaskResultStatus.READY,
    "waiting": TaskResultStatus.READY,
    "running": TaskResultStatus.RUNNING,
    "succeeded": TaskResultStatus.SUCCESSFUL,
}
_declared: dict[str, Task] = {}
"""The Django tasks by digest. Django creates a backend for each thread, so they cannot be kept there."""


@dataclass(frozen=True, kw_only=True)
class _Enqueued:
    """The data that a one-off stores, beside the arguments, to rebuild its TaskResult."""

    key: str
    at: datetime
    backend: str
    priority: int
    queue_name: str
    run_after: datetime | None


class HoraeBackend(BaseTaskBackend):
    """A backend whose OPTIONS are those of `Tasks.task`. `max_retries` defaults to 0, as Django does not retry."""

    supports_defer = supports_priority = supports_get_result = supports_async_task = True

    def validate_task(self, task: Task) -> None:
        """Check a task and declare it. This is the only notice that Django gives of a new task. Raises InvalidTask."""
        super().validate_task(task)
        if task.module_path in tasks.declared:
            return

        def call(args: list[Any], kwargs: dict[str, Any], enqueued: _Enqueued) -> Any:
            return self._run(_new_result(task, args, kwargs, enqueued))

        try:
            tasks.task(name=task.module_path, **{"max_retries": 0, **self.options})(call)
        except (TypeError, ValueError) as error:
            raise InvalidTask(f"TASKS[{self.alias!r}]: {error}") from None
        _declared[_digest(task)] = task

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        """Store the call now, or on commit inside a transaction. Raises TypeError or ClientError."""
        self.validate_task(task)
        enqueued = _Enqueued(
            key=secrets.token_hex(16),
            at=timezone.now(),
            backend=self.alias,
            priority=int(task.priority),
            queue_name=task.queue_name,
            run_after=task.run_after,
        )
        result, when = _new_result(task, args, kwargs, enqueued), task.run_after
        if when is not None and timezone.is_naive(when):
            when = timezone.make_aware(when, timezone.get_default_timezone())
        options = {**self.options, "priority": bisect_right(PRIORITY_STEPS, task.priority)}
        if task.queue_name != DEFAULT_TASK_QUEUE_NAME:
            options["queue"] = task.queue_name
        options.pop("max_concurrent", None)  # It belongs to the declaration.
        declared = tasks.declared[task.module_path].using(**options)
        declared.schedule(enqueued.key, when or timedelta(0), result.args, result.kwargs, enqueued)
        after_commit(partial(task_enqueued.send, type(self), task_result=result))
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the current result. Raises TaskResultDoesNotExist or ClientError."""
        if (match := _RESULT_ID.fullmatch(str(result_id))) is None:
            raise TaskResultDoesNotExist(result_id)
        digest, key = match.groups()
        if digest not in _declared:
            discover()
        task = _declared.get(digest)
        if task is None or (status := tasks.declared[task.module_path].status(key, with_output=False)) is None:
            raise TaskResultDoesNotExist(result_id)
        return _stored_result(task, status)

    def _run(self, result: TaskResult) -> Any:
        """Call the function in a worker, between Django's signals."""
        now, attempts = timezone.now(), current_run().attempt
        _set(result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=[""] * attempts)
        task_started.send_robust(type(self), task_result=result)
        context = [TaskContext(task_result=result)] if result.task.takes_context else []
        try:
            value = _normalized(result.task.call(*context, *result.args, **result.kwargs))
        except BaseException as error:
            _set(result, status=TaskResultStatus.FAILED, errors=[_raised(error)])
            raise
        else:
            _set(result, status=TaskResultStatus.SUCCESSFUL, _return_value=value)
        finally:
            _set(result, finished_at=timezone.now())
            task_finished.send_robust(type(self), task_result=result)
        return value


def _normalized(value: object) -> Any:
    try:
        return normalize_json(value)
    except (TypeError, ValueError) as error:  # The work is done, so a retry would repeat it.
        raise make_final(TypeError(f"The result cannot be stored. {error}. Return JSON types.")) from None


def _digest(task: Task) -> str:
    return hashlib.sha256(task.module_path.encode()).hexdigest()[:16]


def _new_result(task: Task, args: Any, kwargs: Any, enqueued: _Enqueued) -> TaskResult:
    used = {name: getattr(enqueued, name) for name in ("backend", "priority", "queue_name", "run_after")}
    return TaskResult(
        task=replace(task, **used),
        id=f"{_digest(task)}-{enqueued.key}",
        status=TaskResultStatus.READY,
        enqueued_at=enqueued.at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=args,
        kwargs=kwargs,
        backend=enqueued.backend,
        errors=[],
        worker_ids=[],
    )


def _stored_result(task: Task, status: Status) -> TaskResult:
    result = _new_result(task, **status.arguments)
    if (run := status.run) is None:
        return result
    ended = run["attempts"]
    first_start = ended[0].get("started_at") if ended else None
    failures = [attempt for attempt in ended if attempt.get("outcome", "succeeded") != "succeeded"]
    output = read_output(tasks.jobs.client, run) if failures and status.state != "succeeded" else None
    _set(
        result,
        status=_STATUSES.get(status.state, TaskResultStatus.FAILED),
        started_at=_local(datetime.fromisoformat(first_start) if first_start else status.started_at),
        last_attempted_at=_local(status.started_at),
        finished_at=_local(status.finished_at),
        # Django counts attempts by this list, and Horae keeps only the latest worker's name.
        worker_ids=[*[""] * (status.attempts - 1), run.get("worker") or ""] if status.attempts else [],
        errors=[_recorded(attempt, output if attempt is ended[-1] else None) for attempt in failures],
    )
    if result.status == TaskResultStatus.FAILED and not result.errors:
        result.errors.append(_raised(RuntimeError(f"The run is {status.state}: {run.get('reason') or status.error}")))
    try:
        _set(result, _return_value=status.result)
    except TypeError as error:
        _set(result, status=TaskResultStatus.FAILED, errors=[*result.errors, _raised(error)])
    return result


def _raised(error: BaseException) -> TaskError:
    path = f"{type(error).__module__}.{type(error).__qualname__}"
    return TaskError(exception_class_path=path, traceback="".join(traceback.format_exception(error)))


def _recorded(attempt: Mapping[str, Any], output: str | None) -> TaskError:
    """Return the error of a stored attempt. The detail of an exception is the line `module.Class: message`."""
    detail = attempt.get("detail") or attempt["outcome"]
    name = detail.partition(":")[0]
    if attempt["outcome"] != "failed" or not all(map(str.isidentifier, name.split("."))):
        name = "TimeoutError" if attempt["outcome"] == "timed_out" else "RuntimeError"
    return TaskError(exception_class_path=name if "." in name else f"builtins.{name}", traceback=output or detail)


def _local(time: datetime | None) -> Any:
    return time if time is None or settings.USE_TZ else timezone.make_naive(time, timezone.get_default_timezone())


def _set(result: TaskResult, **fields: object) -> None:
    """Change a result, which is frozen for everyone but its backend."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)
