"""A thread pool that shrinks again. `ThreadPoolExecutor` keeps every thread that an outage made it start."""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial

IDLE_S = 0.2
"""Time after which an idle thread ends. It also delays the exit of the process."""


class ThreadPool(Executor):
    """An executor that starts calls in order, on up to `threads_max` threads."""

    def __init__(self, threads_max: int, name: str) -> None:
        self._threads_max, self._name = threads_max, name
        self._threads = self._idle = 0
        self._calls: deque[Callable[[], None]] = deque()
        self._changed = threading.Condition()

    def submit[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        with self._changed:
            if self._idle <= len(self._calls) and self._threads < self._threads_max:
                threading.Thread(target=self._work, name=f"{self._name}_{self._threads}").start()
                self._threads += 1
            self._calls.append(partial(_call, future, partial(function, *args, **kwargs)))
            self._changed.notify()
        return future

    def _work(self) -> None:
        while True:
            with self._changed:
                self._idle += 1
                self._changed.wait_for(lambda: self._calls, IDLE_S)
                self._idle -= 1
                if not self._calls:
                    self._threads -= 1
                    return
                call = self._calls.popleft()
            call()
            del call  # Release its arguments and result.


def _call[T](future: Future[T], function: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)
