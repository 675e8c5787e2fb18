"""Run functions inside the application's own process."""

import asyncio
import inspect
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import closing
from functools import partial
from typing import Any

from horae_sdk.tasks.calls import AroundRun, Assignment, Call, Report
from horae_sdk.tasks.task import Task


def in_daemon_thread[R](function: Callable[[], R]) -> asyncio.Future[R]:
    """Call a function in a new thread that, unlike that of `asyncio.to_thread`, never delays the process's exit."""
    future: Future[R] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name="horae", daemon=True).start()
    return asyncio.wrap_future(future)


class ThreadSlot:
    """A `Slot` that runs async functions on the application's event loop, and others in a thread."""

    def __init__(self, tasks: Mapping[str, Task[..., Any]], around: AroundRun, loop: asyncio.AbstractEventLoop) -> None:
        self._tasks = tasks
        self._around = around
        self._loop = loop

    async def prepare(self) -> bool:
        return True

    async def call(self, assignment: Assignment) -> Report:
        task = self._tasks[assignment["task"]]
        call = self._call = Call(task, assignment, self._around)
        if inspect.iscoroutinefunction(task.function):
            report = await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call.arun(), self._loop))
        else:
            report = await in_daemon_thread(partial(_run, call))
        call.log_failure()
        return report

    def output_so_far(self) -> str:
        return ""

    def interrupt(self) -> None:
        self._call.stop()

    def kill_at(self, deadline_s: float | None) -> None:
        """Do nothing, because Python cannot kill a thread."""


def _run(call: Call) -> Report:
    with closing(asyncio.Runner()) as runner:
        return call.run(runner)
