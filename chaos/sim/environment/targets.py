"""Simulated targets and notification receivers, which record each call, and the scripted executors that call them."""

import asyncio
import random
import zlib
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from chaos.history.events import Notification, TargetCall, TargetCallEnd
from chaos.history.notifications import LOST, MESSAGE_ID, REFUSED, may_fail, parse_notifications
from chaos.workload.jobs import LATER, REFUSAL_SHARES, REFUSING, call_duration_s
from executor.base.interface import Assignment, CallObserver, Cancellable, Outcome, OutcomeKind, OutputSink

SUCCEEDED = Outcome(kind=OutcomeKind.SUCCEEDED, status=200)
FAILED = Outcome(kind=OutcomeKind.FAILED, status=500)
GONE = Outcome(kind=OutcomeKind.FAILED, status=410)
NEVER = Outcome(kind=OutcomeKind.FAILED, status=500, refuses_retry=True)
STALE = Outcome(kind=OutcomeKind.LOST, detail="the connection was closed without a response")
STALE_SHARE = 0.1
"""Fraction of the failures on pooled connections that are stale connections."""
REFUSALS = {
    "429": Outcome(kind=OutcomeKind.FAILED, status=429),
    "502": Outcome(kind=OutcomeKind.FAILED, status=502),
    "503": Outcome(kind=OutcomeKind.FAILED, status=503),
    "504": Outcome(kind=OutcomeKind.FAILED, status=504, is_unconfirmed=True),
    "reset": Outcome(kind=OutcomeKind.FAILED, detail="the connection was reset", is_broken=True, is_unconfirmed=True),
}
"""The rate limit and the outage answers."""
REFUSED_SHARE = 0.5
"""Fraction of the plain failures of /failing that are one of these."""
QUEUED_ONE_IN, QUEUED_S = 8, 0.2
"""Share of the calls that wait for a connection, and the length of the wait."""
LONG_OUTPUT = b"more\n" * 300_000
"""Output size that exceeds the run log limit of one attempt."""
ACCEPTED = Outcome(kind=OutcomeKind.ACCEPTED, status=202)
TIMED_OUT = Outcome(kind=OutcomeKind.TIMED_OUT, detail="no response before the timeout", is_unconfirmed=True)

BEFORE_CALL = "before the target call"
AFTER_CALL = "after the target call"
BEFORE_REPORT = "before reporting the result"
TARGET_CRASH_POINTS = (BEFORE_CALL, AFTER_CALL, BEFORE_REPORT)
KILL_RATE = 0.1
"""Fraction of calls to /deadly that kill the calling node."""


class RecordingTarget:
    """A record of all target calls. It is outside the cluster, so it survives node crashes."""

    def __init__(self, now: Callable[[], float], trace_event: Callable[..., None]) -> None:
        self.calls: list[TargetCall] = []
        self.ends: list[TargetCallEnd] = []
        self.on_accepted: Callable[[Assignment], None] = lambda assignment: None
        """Called when a target accepts an attempt. The target may complete it before its 202 response arrives."""
        self._now = now
        self._trace_event = trace_event

    def called(self, node: str, assignment: Assignment, *, supervised: bool = False) -> None:
        self._trace_event("effect", node, assignment.run_id, assignment.fence_token)
        self.calls.append(
            TargetCall(
                at_s=self._now(),
                node=node,
                run_id=assignment.run_id,
                job_id=assignment.job_id,
                attempt=assignment.attempt,
                token=assignment.fence_token,
                args=assignment.args.decode(),
                due_at=assignment.due_at,
                supervised=supervised,
            )
        )

    def ended(self, node: str, assignment: Assignment, result: str, response: Outcome | None = None) -> None:
        self.ends.append(
            TargetCallEnd(
                at_s=self._now(),
                node=node,
                run_id=assignment.run_id,
                token=assignment.fence_token,
                outcome="lost" if response is not None and response.is_broken else result,
                refuses_retry=response in (GONE, NEVER),
                status=None if response is None else response.status,
            )
        )


class ScriptedNoop:
    """A noop executor that records its calls."""

    def __init__(self, node: str, recorder: RecordingTarget) -> None:
        self._node = node
        self._recorder = recorder

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self._recorder.called(self._node, assignment)
        self._recorder.ended(self._node, assignment, "succeeded")
        return SUCCEEDED

    async def close(self) -> None:
        """Do nothing; there are no resources to release."""


@dataclass(slots=True)
class TargetFaults:
    """The faults that currently affect one host's target calls."""

    crash: Callable[[], None]
    """Kills the host."""
    slowdown: float = 1.0
    """Multiplier for the duration of a call."""
    crash_point: str | None = None
    """One of TARGET_CRASH_POINTS at which the next call kills the host, or None."""
    connect_fails_after_s: float | None = None
    """Time after which each connection to a target fails, or None if the host has egress."""
    proxy_answer: str | None = None
    """The one of REFUSALS that every call gets, if any."""


class ScriptedHttp:
    """An HTTP executor whose behaviour is selected by the URL path.

    The paths are /quick, /slow, /hang, /failing (usually fails, in every way), /broken (always fails), /refusing (also
    refuses retries), /deadly (may kill the node before it reports the result), /long (large output) and /later
    (completes asynchronously).
    """

    def __init__(
        self, node: str, faults: TargetFaults, recorder: RecordingTarget, rng: random.Random, *, failing: float
    ) -> None:
        self._node = node
        self._faults = faults
        self._recorder = recorder
        self._rng = rng
        self._failing = failing

    def start(self, team: str, assignment: Assignment, output: OutputSink, observer: CallObserver) -> Cancellable:
        task = asyncio.create_task(self._connect_and_run(assignment, output, observer))
        task.add_done_callback(lambda _: observer.on_end(None if task.cancelled() else task.result()))
        return task

    async def _connect_and_run(
        self, assignment: Assignment, output: OutputSink, observer: CallObserver
    ) -> Outcome | None:
        if zlib.crc32(assignment.run_id.encode()) % QUEUED_ONE_IN == 0:
            observer.on_queued()
            await asyncio.sleep(QUEUED_S)
            if not observer.on_dequeued():
                return None
        return await self.run(assignment, output)

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        await self._maybe_crash(BEFORE_CALL)
        if (delay_s := self._faults.connect_fails_after_s) is not None:
            await asyncio.sleep(min(delay_s, assignment.timeout_s))
            kind = OutcomeKind.FAILED if delay_s < assignment.timeout_s else OutcomeKind.TIMED_OUT
            return Outcome(kind=kind, detail="cannot connect to the target", is_unsent=True)
        self._recorder.called(self._node, assignment)
        outcome = None
        try:
            outcome = await self._act(assignment, output)
        finally:
            self._recorder.ended(self._node, assignment, "killed" if outcome is None else outcome.kind.value, outcome)
        await self._maybe_crash(BEFORE_REPORT)
        return outcome

    async def _act(self, assignment: Assignment, output: OutputSink) -> Outcome:
        if self._faults.proxy_answer is not None:
            return REFUSALS[self._faults.proxy_answer]
        script = str(assignment.target["url"]).rpartition("/")[2]
        if script == "deadly" and self._rng.random() < KILL_RATE:
            self._faults.crash_point = AFTER_CALL
        if script == LATER:
            self._recorder.on_accepted(assignment)
        duration_s = call_duration_s(script, self._rng) * self._faults.slowdown
        if duration_s >= assignment.timeout_s:
            await asyncio.sleep(assignment.timeout_s)
            return TIMED_OUT
        await asyncio.sleep(duration_s)
        await self._maybe_crash(AFTER_CALL)
        if script == LATER:
            return ACCEPTED
        if (draw := self._rng.random()) < self._failure_rate(script):
            share, refusals = draw / self._failure_rate(script), REFUSAL_SHARES.get(script, 0)
            if share > 1 - 2 * refusals:
                return GONE if share > 1 - refusals else NEVER
            if assignment.may_redeliver and share < STALE_SHARE:
                return STALE
            is_refused = script == "failing" and self._rng.random() < REFUSED_SHARE
            return self._rng.choice(list(REFUSALS.values())) if is_refused else FAILED
        if script == "long":
            output.write(LONG_OUTPUT)
        return SUCCEEDED

    async def _maybe_crash(self, edge: str) -> None:
        if self._faults.crash_point == edge:
            self._faults.crash_point = None
            self._faults.crash()
            await asyncio.sleep(0)  # The process is dead, so this never returns unless the faults were healed.

    def _failure_rate(self, script: str) -> float:
        return {"failing": 0.7, "broken": 1.0, REFUSING: 1.0}.get(script, self._failing)

    async def close(self) -> None:
        """Do nothing; there are no resources to release."""


class RecordingReceiver:
    """A record of all notifications. It is outside the cluster, so it survives node crashes."""

    def __init__(self, now: Callable[[], float], trace_event: Callable[..., None]) -> None:
        self.notifications: list[Notification] = []
        self._tries: Counter[str] = Counter()
        self._now = now
        self._trace_event = trace_event

    def receive(self, node: str, url: str, body: bytes, message_id: str, rng: random.Random) -> str | None:
        """Record a notification and return an error message, or None on success.

        Only a first delivery may fail, because later retries have long backoffs.
        """
        self._tries[message_id] += 1
        which = rng.random() if may_fail(url, self._tries[message_id]) else 1.0
        accepted = which >= REFUSED
        self.notifications += parse_notifications(self._now(), node, url, body, message_id, accepted=accepted)
        self._trace_event("notified", node, message_id, accepted)
        return "no response" if which < REFUSED + LOST else None


class ScriptedReceiver:
    """One node's notification sender. It sleeps before and after delivery, so the node may crash at either point."""

    def __init__(self, node: str, recorder: RecordingReceiver, rng: random.Random) -> None:
        self._node = node
        self._recorder = recorder
        self._rng = rng

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        await asyncio.sleep(self._rng.uniform(0.001, 0.1))
        response = self._recorder.receive(self._node, url, body, headers[MESSAGE_ID], self._rng)
        await asyncio.sleep(self._rng.uniform(0.001, 0.1))
        return response
