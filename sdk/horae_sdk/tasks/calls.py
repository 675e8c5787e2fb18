"""One call of a task's function, and the report of how it ended."""

import asyncio
import inspect
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import copy_context
from datetime import datetime
from typing import Any, cast

import msgspec

from horae_sdk.tasks.context import CURRENT_RUN, Retry, Run, is_final
from horae_sdk.tasks.jobs import log
from horae_sdk.tasks.status import NOT_STORED
from horae_sdk.tasks.task import Task

Assignment = Mapping[str, Any]
"""An item of `runs` in the response to a poll."""
Report = dict[str, Any]
"""An item of `results` in a poll, without its run. The supervisor translates the outcome STOPPED."""
AroundRun = Callable[[], AbstractContextManager[object]]

STOPPED = "stopped"
"""The function was asked to stop, so even a normal return may have left work undone."""
REJECTED = "rejected"
"""The stored arguments do not fit this release's function, so the run waits for another worker."""
DETAIL_LENGTH_MAX = 500
RESULT_BYTES_MAX = 16 * 1024
OUTPUT_BYTES_MAX = 60_000


class Output:
    """The start and the end of what a function has written."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._cut_bytes = 0

    def add(self, data: bytes) -> None:
        self._data += data
        if len(self._data) > OUTPUT_BYTES_MAX:
            self._cut_bytes += len(self._data) - OUTPUT_BYTES_MAX
            del self._data[OUTPUT_BYTES_MAX // 2 : -OUTPUT_BYTES_MAX // 2]

    def text(self) -> str:
        """Return the output, with the line from which the node learns the size of a cut."""
        marker = b"\n[horae: %d bytes were omitted]\n" % self._cut_bytes if self._cut_bytes else b""
        middle = OUTPUT_BYTES_MAX // 2
        return (self._data[:middle] + marker + self._data[middle:]).decode(errors="replace")

    def settled_text(self) -> str:
        """Return the whole lines with which `text` will always start."""
        return self._data[: self._data.rfind(b"\n", 0, OUTPUT_BYTES_MAX // 2) + 1].decode(errors="replace")


class Call:
    """An attempt, in the process that runs its function. No exception of the function escapes."""

    def __init__(self, task: Task[..., Any], assignment: Assignment, around: AroundRun) -> None:
        self._task = task
        self._stored = assignment["args"] or {}
        self._around = around
        self._run = Run(
            run_id=assignment["run_id"],
            attempt=assignment["attempt"],
            due_at=datetime.fromisoformat(assignment["due_at"]),
            fence_token=assignment["fence_token"],
            task=task.name,
            key=task.key_of(assignment["job_name"]),
            retries=assignment["retries"],
            max_retries=assignment["max_retries"],
        )
        self._awaiting: asyncio.Task[Any] | None = None
        self._report: Report = {"outcome": "failed"}
        self._error: BaseException | None = None

    def run(self, runner: asyncio.Runner) -> Report:
        """Call the function in this thread. An async function gets the event loop of `runner`."""
        with self._reporting(), self._around():
            value = self._begin()
            if inspect.iscoroutine(value):
                value = runner.run(self._await(value), context=copy_context())
            self._succeed(value)
        return self._report

    async def arun(self) -> Report:
        """Call an async function on the running event loop."""
        with self._reporting(), self._around():
            self._succeed(await self._await(self._begin()))
        return self._report

    def stop(self) -> bool:
        """Ask the function to stop, from any thread. Return whether it is async, and will therefore be cancelled."""
        self._run.stop.set()
        if (task := self._awaiting) is not None:
            with suppress(RuntimeError):  # Its loop has closed.
                task.get_loop().call_soon_threadsafe(task.cancel)
        return task is not None

    def log_failure(self) -> None:
        """Log the function's exception, for the application's own log and its error tracker."""
        is_planned = isinstance(self._error, Retry) and self._run.retries < self._run.max_retries
        if self._report["outcome"] == REJECTED:
            log.warning("Run %s waits for a worker that accepts it: %s", self._run.run_id, self._error)
        elif self._error is not None and not self._run.stop.is_set() and not is_planned:
            log.error("Task %s failed in run %s", self._task.name, self._run.run_id, exc_info=self._error)
            if sentry := sys.modules.get("sentry_sdk"):  # Since version 3, Sentry makes no event of a logged error.
                sentry.capture_exception(self._error, tags={"horae.task": self._task.name})

    def exit_status(self) -> int:
        """Return the status of a process that ends with this call, and log an exception other than `sys.exit(n)`."""
        if isinstance(self._error, SystemExit) and isinstance(self._error.code, int | None):
            return self._error.code or 0
        self.log_failure()
        return int(self._error is not None)

    def _begin(self) -> Any:
        try:
            arguments = self._task.parameters.decode(self._stored)
        except TypeError:
            self._report["outcome"] = REJECTED
            raise
        return self._task.function(**arguments)

    async def _await(self, coroutine: Any) -> Any:
        self._awaiting = asyncio.current_task()
        if self._run.stop.is_set():
            self.stop()
        return await coroutine

    def _succeed(self, value: object) -> None:
        """The work is done, so a result that cannot be stored must not cause a retry."""
        self._report = {"outcome": "succeeded"}
        try:
            if (result := self._task.parameters.encode_result(value)) is None:
                return
            if len(msgspec.json.encode(result)) > RESULT_BYTES_MAX:
                raise TypeError(f"{self._task.name}: the result exceeds {RESULT_BYTES_MAX} bytes. Return an ID.")
            self._report["result"] = result
        except TypeError as error:
            self._report["detail"] = _line(f"{NOT_STORED} {error}")
            log.warning("%s", self._report["detail"])

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        CURRENT_RUN.set(self._run)
        try:
            yield
        except BaseException as error:  # SystemExit and CancelledError also end the attempt, not the worker.
            self._report = _failure(error, REJECTED if self._report["outcome"] == REJECTED else "failed")
            self._error = error
        if self._run.stop.is_set():
            self._report = {"outcome": STOPPED, "output": self._report.get("output", "")}


def _failure(error: BaseException, outcome: str) -> Report:
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_globals.get("__name__") == __name__:
        frames = frames.tb_next
    trace = Output()
    trace.add("".join(traceback.format_exception(type(error), error, frames)).encode(errors="backslashreplace"))
    detail = _line("".join(traceback.format_exception_only(error)))
    report = {"outcome": outcome, "detail": detail, "output": trace.text(), "retry": not is_final(error)}
    has_delay = isinstance(error, Retry) and error.after_s is not None
    return report | ({"retry_after_s": cast(Retry, error).after_s} if has_delay else {})


def _line(text: str) -> str:
    return text.partition("\n")[0].encode(errors="backslashreplace").decode()[:DETAIL_LENGTH_MAX]
