"""A worker that polls for tasks. It follows the rules of the SDK's worker, whose threads cannot be simulated."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from math import inf
from typing import Any

from chaos.history.application import APPLICATION, TASK_LIMITS
from chaos.history.events import TargetCall, TargetCallEnd
from chaos.sim.environment.world import World
from chaos.workload.jobs import call_duration_s
from chaos.workload.requests import RETRY_DELAY_S, Call, NodeUnreachable, Send
from node.interface.errors import HoraeError
from node.interface.tasks import (
    PollRequest,
    PollResponse,
    ReleaseRequest,
    TaskDeclaration,
    TaskHeartbeat,
    TaskReport,
    TaskRunResponse,
)
from statemachine.protocol.commands import TaskOutcome

CAPACITY = 3
WAIT_S, TIMEOUT_S = 10.0, 5.0
HEARTBEAT_S = 2.5
LEASE_MARGIN_S = 1.0
LOST_RESPONSES = 0.1
"""Fraction of the responses that are dropped until the faults end, so that polls and reports are repeated."""
RELEASE = ReleaseRequest(
    release="1", tasks=tuple(TaskDeclaration(name=name, max_concurrent=limit) for name, limit in TASK_LIMITS.items())
)


@dataclass
class _Attempt:
    run: TaskRunResponse
    leased_s: float
    """The earliest time from which its lease may count."""
    fenced: asyncio.Event


class SimulatedTaskWorker:
    """A task worker across its restarts. It records its functions as target calls."""

    def __init__(self, name: str, world: World, send: Send) -> None:
        self._host = self._name = name
        self._world = world
        self._send = send
        self._rng = world.rng("task worker", name)
        self._killed = asyncio.Event()
        self._silent_until_s = 0.0
        self.ready_s = inf
        """Time at which the worker first registered its release."""
        self._tasks: set[asyncio.Task[None]] = set()

    def kill(self, downtime_s: float) -> None:
        """Stop the worker and its functions without a report."""
        self._killed.set()
        self.suspend(downtime_s)

    def suspend(self, seconds: float) -> None:
        """Hold back requests and responses. Functions and their deadlines go on, as in the SDK's other processes."""
        self._silent_until_s = self._world.loop.time() + seconds

    async def run(self) -> None:
        for number in count(1):
            self._name = f"{self._host}-{number}"
            self._spawn(self._pull())
            await self._killed.wait()
            self._killed.clear()
            for task in self._tasks:
                task.cancel()

    def _spawn(self, work: Any) -> asyncio.Task[None]:
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._reap)
        return task

    def _reap(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        if not task.cancelled():
            task.result()  # An exception fails the simulation.

    async def _pull(self) -> None:
        await self._request(lambda scheduler: scheduler.applications.register("default", APPLICATION, RELEASE))
        self.ready_s = min(self.ready_s, self._world.loop.time())
        working: list[asyncio.Task[None]] = []
        for sequence in count(1):
            while len(working := [task for task in working if not task.done()]) == CAPACITY:
                await asyncio.wait(working, return_when=asyncio.FIRST_COMPLETED)
            while True:  # A repeat renews the leases of a late response.
                response, leased_s = await self._poll(
                    capacity=CAPACITY - len(working), sequence=sequence, wait_s=WAIT_S
                )
                if all(self._world.loop.time() - leased_s < run.lease_s / 2 for run in response.runs):
                    break
            working += [self._spawn(self._work(_Attempt(run, leased_s, asyncio.Event()))) for run in response.runs]

    async def _work(self, attempt: _Attempt) -> None:
        run, recorder, now = attempt.run, self._world.recorder, self._world.loop.time
        key: dict[str, Any] = {"node": self._name, "run_id": run.run_id, "token": run.fence_token}
        args = bytes(run.args).decode()
        recorder.calls.append(
            TargetCall(at_s=now(), job_id=run.job_id, attempt=run.attempt, args=args, due_at=run.due_at, **key)
        )
        renewing = self._spawn(self._renew(attempt))
        outcome: TaskOutcome = "lost"
        try:
            outcome = await self._call(attempt)
        finally:
            recorder.ends.append(TargetCallEnd(at_s=now(), outcome=outcome, **key))
        renewing.cancel()
        await self._poll(results=(TaskReport(run_id=run.run_id, fence_token=run.fence_token, outcome=outcome),))

    async def _call(self, attempt: _Attempt) -> TaskOutcome:
        """Run the function until it ends, times out, is fenced, or is about to lose its lock."""
        run, now = attempt.run, self._world.loop.time
        duration_s = call_duration_s(run.task, self._rng)
        end_s = now() + min(duration_s, run.timeout_s)
        while now() < end_s:
            stop_s = attempt.leased_s + run.lease_s - LEASE_MARGIN_S if run.holds_lock else inf
            if now() >= stop_s:
                return "lost"
            with suppress(TimeoutError):
                async with asyncio.timeout(min(end_s, stop_s) - now()):
                    await attempt.fenced.wait()
                return "failed"
        if duration_s > run.timeout_s:
            return "timed_out"
        return "failed" if run.task == "failing" and self._rng.random() < 0.7 else "succeeded"

    async def _renew(self, attempt: _Attempt) -> None:
        beat = TaskHeartbeat(run_id=attempt.run.run_id, fence_token=attempt.run.fence_token)
        while True:
            await asyncio.sleep(attempt.leased_s + HEARTBEAT_S - self._world.loop.time())
            response, leased_s = await self._poll(heartbeats=(beat,))
            if response.fenced:
                attempt.fenced.set()
                return
            attempt.leased_s = leased_s

    async def _poll(self, **fields: Any) -> tuple[PollResponse, float]:
        """Return a poll's response and the earliest start of its leases."""
        request = PollRequest(worker=self._name, release=RELEASE.release, tasks=tuple(TASK_LIMITS), **fields)
        response, sent_s = await self._request(
            lambda scheduler: scheduler.polls.poll("default", APPLICATION, request), request.wait_s
        )
        return response, sent_s + response.waited_s

    async def _request(self, call: Call, wait_s: float = 0.0) -> tuple[Any, float]:
        """Repeat a request on random members until it succeeds. Return the response and the time of the last try."""
        while True:
            await self._resumed()
            sent_s = self._world.loop.time()
            with suppress(TimeoutError, NodeUnreachable, HoraeError):
                async with asyncio.timeout(wait_s + TIMEOUT_S):
                    response = await self._send(self._rng.choice(self._world.members), call)
                await self._resumed()
                if self._world.is_healed or self._rng.random() >= LOST_RESPONSES:
                    return response, sent_s
            await asyncio.sleep(RETRY_DELAY_S)

    async def _resumed(self) -> None:
        while self._world.loop.time() < self._silent_until_s and not self._world.is_healed:  # noqa: ASYNC110
            await asyncio.sleep(RETRY_DELAY_S)
