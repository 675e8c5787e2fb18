"""Pull runs for free slots, renew their leases and report their results. See "Tasks" in sdk/DESIGN.md."""

import asyncio
import itertools
import math
import os
import re
import secrets
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, cast

import msgspec

from horae_sdk.errors import BadArgument, ClientError, Invalid, Refused, Unreachable
from horae_sdk.models import PollRequest, PollResponse
from horae_sdk.tasks.attempts import Attempt, Slot
from horae_sdk.tasks.calls import Assignment, Report
from horae_sdk.tasks.jobs import log
from horae_sdk.tasks.options import QUEUE_NAME
from horae_sdk.tasks.read_ahead import WAIT_S_MAX, ReadAhead
from horae_sdk.tasks.release import Release
from horae_sdk.tasks.threads import in_daemon_thread

CONCURRENCY = 4
CONCURRENCY_MAX = 1000
QUEUES_MAX = 32
GRACE_S = 27.0
"""Kubernetes and gunicorn kill a process 30 s after SIGTERM."""
STOP_S, FLUSH_S = 1.0, 1.5
"""The waits after the grace period, for interrupted functions and then for the last reports."""
WAIT_S = 10.0
"""The length of an idle poll, and so the time for which a frozen node can keep a worker waiting."""
REQUEST_TIMEOUT_S = 5.0
RETRY_S_MIN, RETRY_S_MAX = 0.05, 1.0
RESTART_S = 5.0
REGISTER_EVERY_S = 30.0
WARN_EVERY_S = 30.0
LINGER_S = 0.002
"""A poll waits this long for other short functions to end, because each poll costs a commit."""
BATCH_RUNS_MAX = 100
BATCH_BYTES_MAX = 150_000
HEARTBEAT_OUTPUT_LENGTH_MAX = 60_000
_SHUTDOWN = {"outcome": "interrupted", "detail": "The worker shut down."}
_BESIDE_SUSPECT = {
    "outcome": "rejected",
    "detail": "The worker is running another task that was lost with its workers.",
}


def check_limits(concurrency: int, grace_s: float, queues: Sequence[str]) -> None:
    """Raise BadArgument unless a worker can run with these settings."""
    if not 1 <= concurrency <= CONCURRENCY_MAX:
        raise BadArgument(f"The concurrency must be from 1 to {CONCURRENCY_MAX}.")
    if not 0 <= grace_s < math.inf:
        raise BadArgument("The grace period must be 0 or more seconds.")
    if isinstance(queues, str) or len(queues) > QUEUES_MAX or not all(map(QUEUE_NAME.fullmatch, queues)):
        raise BadArgument(f"A worker takes a list of up to {QUEUES_MAX} queues, with names of A-Z a-z 0-9 _ . -.")


def is_temporary(error: ClientError) -> bool:
    """Return whether a request can succeed later without a change of configuration."""
    if isinstance(error, Unreachable):
        return not error.certificate_rejected
    return isinstance(error, Refused) and (error.status == 429 or error.status >= 500)


def _heartbeats(attempts: Iterable[Attempt]) -> list[dict[str, Any]]:
    """Output that does not fit into this request goes with a later one."""
    beats = []
    length_left = HEARTBEAT_OUTPUT_LENGTH_MAX
    for attempt in attempts:
        beats.append(attempt.heartbeat(length_left))
        length_left -= len(beats[-1].get("output", ""))
    return beats


class Supervisor:
    """A worker, apart from where its functions run. No function runs on its event loop."""

    def __init__(
        self, release: Release, tasks: Iterable[str], slots: Sequence[Slot], grace_s: float, queues: Sequence[str]
    ) -> None:
        host = re.sub(r"[^A-Za-z0-9_.-]", "-", socket.gethostname())[:44]
        self.name = f"{host}-{os.getpid()}-{secrets.token_hex(3)}"
        self._release = release
        self._application = release.jobs.application
        self._client = release.jobs.connect(timeout_s=REQUEST_TIMEOUT_S, retry_s=RETRY_S_MAX)
        self._tasks = set(tasks)
        self._queues = {"queues": list(queues)} if queues else {}
        self._slots = slots
        self._grace_s = grace_s
        self._idle: list[Slot] = []
        self._attempts: set[Attempt] = set()
        self._ahead = ReadAhead()
        self._suspect: Attempt | None = None
        self._reports: deque[Report] = deque()
        self._unreported = 0
        """The runs that were taken and whose results are not committed yet."""
        self._sequences = itertools.count(1)
        self._is_waiting = False
        """Whether a poll is open that may wait for work, so that results need a request of their own."""
        self._stops = 0
        self._warned_s: dict[type[ClientError], float] = {}
        self._changed = asyncio.Event()
        self._running: set[asyncio.Task[None]] = set()
        self._failure: BaseException | None = None

    def stop(self) -> None:
        """Take no more runs, and end `run` within the grace period. A second call ends the grace period."""
        self._stops += 1
        self._notify()

    async def run(self) -> None:
        """Work until `stop`. Raises ClientError if the cluster rejects the release at the start."""
        with closing(self._client):
            try:
                for slot in self._slots:
                    self._spawn(self._offer(slot))
                self._spawn(self._start())
                await self._until(lambda: self._stops)
                if self._release.is_registered:
                    await self._drain()
            finally:
                for task in self._running:
                    task.cancel()
                await asyncio.gather(*self._running, return_exceptions=True)
        if self._failure is not None:
            raise self._failure

    async def _start(self) -> None:
        while not self._release.is_registered:
            try:
                await in_daemon_thread(partial(self._release.register, self._client))
            except ClientError as error:
                if not is_temporary(error):
                    raise
                await self._back_off(error, RETRY_S_MAX)
        log.info("Worker %s of %s runs %s", self.name, self._application, ", ".join(sorted(self._tasks)))
        self._spawn(self._pull())
        self._spawn(self._keep_leases())
        self._spawn(self._return_stuck_runs())
        while not await self._until(lambda: self._stops, REGISTER_EVERY_S):
            if not self._release.is_current:  # Its schedules would be deleted, or those of a removed task would stay.
                try:
                    await in_daemon_thread(partial(self._release.register, self._client))
                except ClientError as error:
                    await self._back_off(error, 0)

    async def _drain(self) -> None:
        log.info("Shutting down. Running tasks (%d) have %g s to finish", len(self._attempts), self._grace_s)
        end_s = time.monotonic() + self._grace_s
        self._start_waiting()
        if self._is_waiting:
            self._spawn(self._send_once(sequence=next(self._sequences)))  # A newer poll ends the open one.
            await self._until(lambda: not self._is_waiting, FLUSH_S)
        await self._until(lambda: not self._unreported or self._stops > 1, end_s - time.monotonic())
        for attempt in self._attempts:
            attempt.stop(**_SHUTDOWN, grace_s=STOP_S / 2)
        await self._until(lambda: not self._attempts, STOP_S)
        for attempt in list(self._attempts):
            if not attempt.assignment["holds_lock"]:  # Its thread is still running, so a lock must run out instead.
                self._finish(attempt, _SHUTDOWN)
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_S):
                await self._until(lambda: self._unreported == len(self._attempts))
                await self._send_once(leaving=True, sequence=next(self._sequences))
        if self._unreported:
            log.warning("Runs without a result (%d) will be redelivered when their leases end", self._unreported)

    # Slots

    async def _offer(self, slot: Slot) -> None:
        while not self._stops:
            if await slot.prepare():
                self._idle.append(slot)
                self._start_waiting()
                return
            await asyncio.sleep(RESTART_S)

    def _start_waiting(self) -> None:
        """Give the idle slots to the runs that were taken. A stopping worker returns the rest."""
        waiting = self._ahead.waiting
        while waiting and self._idle:
            run, leased_s = waiting.popleft()
            self._attempts.add(attempt := Attempt(run, self._idle.pop(), leased_s))
            self._spawn(self._work(attempt))
        while waiting and self._stops:
            self._return(waiting.popleft()[0])
        self._notify()

    async def _return_stuck_runs(self) -> None:
        while True:
            await self._until(lambda: self._ahead.waiting)
            await asyncio.sleep(WAIT_S_MAX / 2)
            for run in self._ahead.take_stuck():
                self._return(run)

    def _return(self, run: Assignment) -> None:
        self._reports.append({"run_id": run["run_id"], "fence_token": run["fence_token"], "outcome": "returned"})
        self._notify()

    async def _work(self, attempt: Attempt) -> None:
        started_s = time.monotonic()
        running = self._run_suspect(attempt) if attempt.assignment["is_suspect"] else attempt.run()
        self._finish(attempt, await running)
        self._ahead.note_end(attempt.assignment["task"], time.monotonic() - started_s)
        await self._offer(attempt.slot)

    async def _run_suspect(self, attempt: Attempt) -> Report:
        """Run one suspect at a time. Runs that were lost together then part, and only the guilty one dies."""
        if self._suspect is not None:
            return _BESIDE_SUSPECT
        self._suspect = attempt
        try:
            await asyncio.sleep(0)  # The other suspects of its poll are handed back before this one can crash.
            await self._until(lambda: self._unreported == len(self._attempts) + len(self._ahead.waiting))
            return await attempt.run()
        finally:
            self._suspect = None

    def _finish(self, attempt: Attempt, report: Report) -> None:
        if attempt in self._attempts:
            self._attempts.remove(attempt)
            self._reports.append(attempt.identity | report)
            self._notify()

    # Requests. One loop takes runs, and another renews leases, so that an open poll delays no heartbeat.

    def _capacity(self) -> int:
        return 0 if self._stops else min(len(self._idle), BATCH_RUNS_MAX)

    async def _pull(self) -> None:
        while True:
            await self._until(lambda: self._capacity() or self._reports)
            await self._until(lambda: not self._attempts, LINGER_S)
            capacity, results = self._capacity(), self._take_reports()
            if not capacity and not results:
                continue
            wait_s = 0 if results else WAIT_S
            wanted = {"capacity": capacity} | (self._ahead.poll_fields() if results else {})
            poll = partial(self._send, results, **wanted, sequence=next(self._sequences), wait_s=wait_s)
            self._is_waiting = not results
            response, leased_s = await poll()
            while any(time.monotonic() - leased_s > run["lease_s"] / 2 for run in response["runs"]):
                response, leased_s = await poll()  # The response was slow. A repeat renews the leases.
            self._is_waiting = False
            self._unreported += len(response["runs"]) - len(results)
            self._ahead.waiting.extend((run, leased_s) for run in response["runs"])
            self._start_waiting()

    def _heartbeat_due_s(self) -> float:
        return min((one.heartbeat_due_s for one in self._attempts if not one.is_fenced), default=math.inf)

    async def _keep_leases(self) -> None:
        while True:
            results = self._take_reports() if self._is_waiting else []
            wait_s = self._heartbeat_due_s() - time.monotonic()
            if wait_s > 0 and not results:
                await self._until(lambda: self._is_waiting and self._reports, min(wait_s, RETRY_S_MAX))
                continue
            held = [one for one in self._attempts if not one.is_fenced] if wait_s <= 0 else []
            response, leased_s = await self._send(results, heartbeats=_heartbeats(held))
            self._unreported -= len(results)
            fenced = {(one["run_id"], one["fence_token"]) for one in response["fenced"]}
            for attempt in held:
                attempt.is_fenced = tuple(attempt.identity.values()) in fenced
                if attempt.is_fenced:
                    attempt.stop("failed", "The run was cancelled or replaced, or its lease ran out.")
                else:
                    attempt.renew(leased_s)
            self._notify()

    def _take_reports(self) -> list[Report]:
        batch: list[Report] = []
        size = 0
        while self._reports and len(batch) < BATCH_RUNS_MAX and size < BATCH_BYTES_MAX:
            batch.append(self._reports.popleft())
            size += len(msgspec.json.encode(batch[-1]))
        return batch

    async def _send(self, results: list[Report], **fields: Any) -> tuple[PollResponse, float]:
        """Repeat a poll until it succeeds. Return its response and the earliest start of its leases."""
        retry_s = RETRY_S_MIN
        while True:
            sent_s = time.monotonic()
            try:
                response = await self._request(results=results, **fields)
            except ClientError as error:
                if isinstance(error, Invalid):  # For example, a proxy limits the size. The outcomes must still arrive.
                    kept = ("run_id", "fence_token", "outcome", "retry", "retry_after_s")
                    results = [{name: one[name] for name in kept if name in one} for one in results]
                    beats = fields.get("heartbeats", ())
                    fields["heartbeats"] = [{name: one[name] for name in kept if name in one} for one in beats]
                await self._back_off(error, retry_s)
                retry_s = min(2 * retry_s, RETRY_S_MAX)
                continue
            self._release.is_current = response["is_current"]
            return response, sent_s + response["waited_s"]

    async def _send_once(self, **fields: Any) -> None:
        with suppress(ClientError):
            await self._request(**fields)

    async def _request(self, **fields: Any) -> PollResponse:
        body = (
            self._release.jobs.scope
            | self._queues
            | fields
            | ({"capacity": 0, "ahead": 0, "wait_s": 0} if self._stops else {})
        )
        body |= {"worker": self.name, "release": self._release.name, "concurrency": len(self._slots)}
        body["tasks"] = sorted(self._tasks)
        return await in_daemon_thread(partial(self._client.poll_tasks, self._application, cast(PollRequest, body)))

    async def _back_off(self, error: ClientError, delay_s: float) -> None:
        if time.monotonic() - self._warned_s.get(type(error), -math.inf) > WARN_EVERY_S:
            self._warned_s[type(error)] = time.monotonic()
            log.warning("A request to Horae failed and will be retried: %s", error)
        await asyncio.sleep(delay_s)

    # Coordination

    def _spawn(self, coroutine: Any) -> None:
        self._running.add(task := asyncio.create_task(coroutine))
        task.add_done_callback(self._reap)

    def _reap(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if not task.cancelled() and task.exception() is not None:
            self._failure = self._failure or task.exception()
            self.stop()

    def _notify(self) -> None:
        self._changed.set()
        self._changed.clear()

    async def _until(self, condition: Callable[[], object], timeout_s: float | None = None) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    await self._changed.wait()
        return bool(condition())
