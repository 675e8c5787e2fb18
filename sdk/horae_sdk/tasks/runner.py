"""Run accepted attempts, and report on them from threads that a busy function or event loop cannot delay.

The endpoint answers 202 before a function starts, and the function starts only once a heartbeat returns a lease. The
lease proves that the cluster has committed the 202, so the calling node no longer matters. If that node dies earlier,
the heartbeat is fenced and only the redelivery runs, in whichever process receives it. If a proxy or an attacker sends
one request to two processes, the cluster fences the second to name itself as the lease's holder.
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import heapq
import inspect
import itertools
import secrets
import ssl
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from horae_sdk._sync.client import Client
from horae_sdk._sync.pool import Pool
from horae_sdk.errors import ClientError, Conflict, NotFound
from horae_sdk.tasks import jobs
from horae_sdk.tasks.context import CURRENT_RUN, DoNotRetry, Run
from horae_sdk.tasks.jobs import log

ATTEMPTS_MAX = 2_000
"""Accepted attempts per process, waiting or running. Each needs heartbeats."""
REPORT_THREADS_MAX = 16
REPORT_TIMEOUT_S = 5.0
HEARTBEATS_PER_LEASE = 4
RETRY_S_MIN, RETRY_S_MAX = 0.01, 1.0
EARLY_FENCE_S = 2.0
"""Until the 202 is committed, a node whose clock is behind may reject a heartbeat as too early."""
SILENCE_S_MAX = 3600.0
"""An attempt is dropped after this long without a response from the cluster."""
GRACE_S, FLUSH_S = 5.0, 3.0
"""The waits for functions and then for reports at shutdown. Docker kills a process after 10 s."""
IDLE_S = 1.0
"""Threads and connections end this long after the last attempt."""
DETAIL_LENGTH_MAX = 500
TRACEBACK_LENGTH_MAX = 64 * 1024
_STOPPED = {"outcome": "failed", "detail": "The task was stopped."}


@dataclass(kw_only=True, eq=False)
class Attempt:
    """A verified request, and its progress in this process."""

    task: str
    run: Run
    call: Callable[[], Any]
    loop: asyncio.AbstractEventLoop | None
    """The event loop to await the call on, or None to use a thread."""
    scope: Callable[[], AbstractContextManager[object]]
    """The framework's set-up for a call in a thread."""
    addresses: Sequence[str]
    completion_token: str

    holder: str = field(default_factory=partial(secrets.token_hex, 8))
    confirmed_s: float = field(default_factory=time.monotonic)
    """The time of the request, and then that of the last heartbeat that returned a lease."""
    has_lease: bool = False
    is_submitted: bool = False
    has_started: bool = False
    is_fenced: bool = False
    """True once the cluster has ended the attempt. Its result then only confirms that the function has returned."""
    future: Future[None] | None = None
    result: dict[str, Any] | None = None
    retry_s: float = RETRY_S_MIN
    timer: int | None = None
    """The number of its current entry in `Runner._timers`. None while a report is being sent, and at the end."""
    has_warned: bool = False

    @property
    def key(self) -> tuple[str, int]:
        return self.run.run_id, self.run.fence_token


class _Threads:
    """A bounded pool that starts threads on demand. Unlike ThreadPoolExecutor, it never delays the process's exit.

    Idle threads stay while `is_needed`, because Python cannot start one during its exit.
    """

    def __init__(self, name: str, size: int, is_needed: Callable[[], object]) -> None:
        self._name = name
        self._is_needed = is_needed
        self._changed = threading.Condition()
        self._work: deque[Callable[[], None]] = deque()
        self._unstarted, self._idle = size, 0

    def submit(self, work: Callable[[], None]) -> None:
        with self._changed, suppress(RuntimeError):  # If no thread can start, the existing ones do the work.
            self._work.append(work)
            self._changed.notify()
            if len(self._work) > self._idle and self._unstarted:
                threading.Thread(target=self._serve, name=self._name, daemon=True).start()
                self._unstarted -= 1

    def _serve(self) -> None:
        while (work := self._next()) is not None:
            contextvars.Context().run(work)

    def _next(self) -> Callable[[], None] | None:
        with self._changed:
            self._idle += 1
            while not self._changed.wait_for(lambda: self._work, IDLE_S) and self._is_needed():
                pass
            self._idle -= 1
            self._unstarted += not self._work
            return self._work.popleft() if self._work else None


class Runner:
    """The attempts of one process. It has threads only while it has attempts, so a server may fork after import."""

    def __init__(self, threads: int, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._workers = _Threads("horae-task", threads, lambda: self._attempts)
        self._reporters = _Threads("horae-report", REPORT_THREADS_MAX, lambda: self._attempts)
        self._changed = threading.Condition()
        self._attempts: dict[tuple[str, int], Attempt] = {}
        self._timers: list[tuple[float, int, Attempt]] = []
        self._numbers = itertools.count()
        self._transport: Pool | None = None
        self._preferred = ""
        self._is_draining = False

    def accept(self, attempt: Attempt) -> bool:
        """Take an attempt, unless the process is full or exiting. A repeated request has no effect."""
        with self._changed:
            if attempt.key in self._attempts:
                return True
            if self._is_draining or len(self._attempts) >= ATTEMPTS_MAX:
                return False
            if self._transport is None:
                self._transport = Pool(attempt.addresses, self._tls)
                threading.Thread(target=self._keep_time, name="horae-timer", daemon=True).start()
                atexit.register(self.drain)
            self._attempts[attempt.key] = attempt
            self._report_in(attempt, RETRY_S_MIN)
            return True

    def drain(self, grace_s: float = GRACE_S) -> None:
        """Wait for the attempts, then stop the remaining ones and report them as failed. Meanwhile, accept none."""
        with self._changed:
            self._is_draining = True
            self._changed.wait_for(lambda: not self._attempts, grace_s)
            for attempt in list(self._attempts.values()):
                self._finish(attempt, {"outcome": "failed", "detail": "The application shut down during the attempt."})
                _stop(attempt)
            self._changed.wait_for(lambda: not self._attempts, FLUSH_S)
            self._is_draining = False

    # Reports. Each attempt has one timer or one report in flight, unless it is fenced and still running.

    def _report_in(self, attempt: Attempt, delay_s: float) -> None:
        attempt.timer = next(self._numbers)
        heapq.heappush(self._timers, (time.monotonic() + delay_s, attempt.timer, attempt))
        self._changed.notify_all()

    def _keep_time(self) -> None:
        with self._changed:
            while self._changed.wait_for(lambda: self._attempts, IDLE_S):
                while self._timers and self._timers[0][0] <= time.monotonic():
                    _, number, attempt = heapq.heappop(self._timers)
                    if number == attempt.timer:
                        attempt.timer = None
                        self._reporters.submit(partial(self._report, attempt))
                self._changed.wait(self._timers[0][0] - time.monotonic() if self._timers else None)
            assert self._transport is not None
            self._transport.close()
            self._transport = None
            self._timers.clear()
            atexit.unregister(self.drain)

    def _report(self, attempt: Attempt) -> None:
        result, delay_s = attempt.result, None
        try:
            if result is not None:
                with self._client(attempt) as client:
                    client.complete_run(attempt.run.run_id, fence_token=attempt.run.fence_token, **result)
                return self._forget(attempt)
            if self._heartbeat(attempt):
                attempt.retry_s, delay_s = RETRY_S_MIN, jobs.HEARTBEAT_S / HEARTBEATS_PER_LEASE
        except Exception as error:
            silent_s = time.monotonic() - attempt.confirmed_s
            is_fenced = isinstance(error, Conflict | NotFound)
            if is_fenced and attempt.is_fenced:
                return self._forget(attempt)
            if silent_s > SILENCE_S_MAX or (is_fenced and (attempt.has_lease or silent_s > EARLY_FENCE_S)):
                log.warning("Stopping task %s, run %s: %s", attempt.task, attempt.run.run_id, error)
                if is_fenced and attempt.has_lease and result is None:
                    return self._stop_and_confirm(attempt)
                _stop(attempt)
                return self._forget(attempt)
            if not is_fenced and not attempt.has_warned:
                attempt.has_warned = True
                is_bug = not isinstance(error, ClientError)
                log.warning("Cannot report on run %s, retrying: %s", attempt.run.run_id, error, exc_info=is_bug)
        if delay_s is None:
            delay_s = attempt.retry_s = min(attempt.retry_s * 2, RETRY_S_MAX)
        with self._changed:
            return self._report_in(attempt, delay_s if attempt.result is result else 0)

    def _stop_and_confirm(self, attempt: Attempt) -> None:
        """Stop the function, and report once it has returned, which frees the run's lock."""
        with self._changed:
            attempt.is_fenced = True
            _stop(attempt)
            if attempt.result is not None:
                self._report_in(attempt, 0)
            elif not attempt.has_started:
                self._finish(attempt, _STOPPED)

    def _heartbeat(self, attempt: Attempt) -> bool:
        """Return whether the attempt has a lease, and start it if so."""
        run, sent_s = attempt.run, time.monotonic()
        with self._client(attempt) as client:
            if (
                client.heartbeat_run(run.run_id, fence_token=run.fence_token, holder=attempt.holder)["lease_until"]
                is None
            ):
                return False
        attempt.has_lease, attempt.confirmed_s = True, sent_s
        if not attempt.is_submitted:
            attempt.is_submitted = True
            if attempt.loop is None or attempt.loop.is_closed():
                self._workers.submit(partial(self._call, attempt))
            else:
                attempt.future = asyncio.run_coroutine_threadsafe(self._await(attempt), attempt.loop)
        return True

    @contextmanager
    def _client(self, attempt: Attempt) -> Iterator[Client]:
        """Start with the node that responded last, so that a dead one does not delay every attempt."""
        addresses = ",".join(sorted(attempt.addresses, key=lambda address: address != self._preferred))
        options: dict[str, Any] = {"timeout_s": REPORT_TIMEOUT_S, "retry_s": 0}
        client = Client(addresses, token=attempt.completion_token, transport=self._transport, **options)
        yield client
        self._preferred = client.address

    def _forget(self, attempt: Attempt) -> None:
        with self._changed:
            del self._attempts[attempt.key]
            self._changed.notify_all()

    # Calls

    def _may_start(self, attempt: Attempt) -> bool:
        if time.monotonic() - attempt.confirmed_s > jobs.HEARTBEAT_S / 2:
            attempt.is_submitted = False  # The lease may have ended during the wait. The next heartbeat decides.
            return False
        with self._changed:
            attempt.has_started = not attempt.run.stop.is_set()
            return attempt.has_started

    def _call(self, attempt: Attempt) -> None:
        if self._may_start(attempt):
            with self._running(attempt), attempt.scope():
                if inspect.iscoroutine(value := attempt.call()):
                    asyncio.run(_until_stopped(attempt, value))

    async def _await(self, attempt: Attempt) -> None:
        if self._may_start(attempt):
            with self._running(attempt):
                await attempt.call()

    @contextmanager
    def _running(self, attempt: Attempt) -> Iterator[None]:
        CURRENT_RUN.set(attempt.run)
        try:
            yield
        except BaseException as error:  # SystemExit and CancelledError also end the attempt, not the application.
            if not attempt.run.stop.is_set():
                log.exception("Task %s failed in run %s", attempt.task, attempt.run.run_id)
            self._finish(attempt, _failure(error))
        else:
            self._finish(attempt, {"outcome": "succeeded"})

    def _finish(self, attempt: Attempt, result: dict[str, Any]) -> None:
        with self._changed:
            if attempt.result is not None:
                return
            attempt.result = _STOPPED if attempt.is_fenced else result  # It may have returned before its work was done.
            if attempt.timer is not None or attempt.is_fenced:
                self._report_in(attempt, 0)


async def _until_stopped(attempt: Attempt, coroutine: Any) -> None:
    """Await a coroutine on a thread's own event loop, in a way that `_stop` can cancel."""
    task, loop = asyncio.create_task(coroutine), asyncio.get_running_loop()
    attempt.future = Future()
    attempt.future.add_done_callback(lambda _: loop.is_closed() or loop.call_soon_threadsafe(task.cancel))
    await task


def _stop(attempt: Attempt) -> None:
    attempt.run.stop.set()
    if attempt.future is not None:
        attempt.future.cancel()


def _failure(error: BaseException) -> dict[str, Any]:
    summary = "".join(traceback.format_exception_only(error)).partition("\n")[0][:DETAIL_LENGTH_MAX]
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_globals.get("__package__") == __package__:
        frames = frames.tb_next
    trace = "".join(traceback.format_exception(type(error), error, frames))
    if len(trace) > TRACEBACK_LENGTH_MAX:
        trace = f"{trace[: TRACEBACK_LENGTH_MAX // 2]}\n[truncated]\n{trace[-TRACEBACK_LENGTH_MAX // 2 :]}"
    detail, output = (text.encode(errors="backslashreplace").decode() for text in (summary, trace))
    result = {"outcome": "failed", "detail": detail, "output": output}
    return result | ({"retry": False} if isinstance(error, DoNotRetry) else {})
