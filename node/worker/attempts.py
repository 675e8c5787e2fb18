"""Run the attempts of due claims on this node and report their outcomes.

An attempt gets a slot and a task, or waits in the backlog.

An attempt that this node kills is lost, and its run is redelivered. An attempt stopped on request is reported as
cancelled. An attempt that finished is always reported under its own fencing token,
even after a pause, so that the state machine can reject and count stale results.

A claim with `commit_start` takes its slot and stays pending until its start is committed. A pending attempt has not
started and can be withdrawn like any waiting one. So can an attempt that is queued in its executor, such as a call
that waits for a connection. Its start time is the end of that wait.

Killing a remote attempt (RemoteExecutor) only stops following it. The cluster then has a node take it over.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Iterable, Mapping, Set
from functools import cached_property, partial
from math import inf
from typing import TYPE_CHECKING, Any, Protocol

import msgspec
from msgspec.structs import replace

from executor.base import watchdog
from executor.base.interface import (
    Assignment,
    DurableExecutor,
    Executor,
    Outcome,
    OutcomeKind,
    OutputSink,
    Remote,
    RemoteExecutor,
)
from executor.base.masking import MaskedOutput
from executor.base.pacing import CURRENT_RUN, CURRENT_TEAM
from executor.registry import describe_missing
from node.base.clock import Clock
from node.base.isolation import contain
from node.worker.assignment import ClaimedAttempt
from node.worker.backlog import Backlog, Slots
from node.worker.buffered_log import AttemptLogs, BufferedLog
from node.worker.outcomes import INTERNAL_ERROR
from node.worker.target_secrets import SecretMissing, SecretSource, StepSecrets
from node.worker.timers import ClaimKey
from statemachine.access.grants import GrantKey, grant_key
from statemachine.model.limits import LOSSES_MAX
from statemachine.model.records import Job
from statemachine.protocol.commands import AbandonCause
from statemachine.protocol.events import RunClaimed

if TYPE_CHECKING:
    from node.worker.tracing import AttemptSpan, AttemptTracer

ISOLATE_AFTER_LOSSES = LOSSES_MAX - 2
"""Runs that have lost this many attempts run one at a time on a node. If one of them is crashing its nodes, only that
run then reaches LOSSES_MAX and becomes dead.
"""
STARTS_PER_STEP_MIN, STARTS_PER_STEP_MAX = 16, 256
"""Starts after which the event loop gets a turn. With few, the responses of a fast target arrive before further calls
start, so these reuse its connections however many slots are free.
"""
STARTS_PER_S_MIN = 2_500
"""Rate that larger steps maintain while other work makes the turns of the event loop long."""
BLOCKED_MS = 1_000
BLOCKED_IN_GROUP_MS_MAX = 5_000
CROWD_MIN = 256
CROWD_REPORT_DELAY_S = 4.0
"""Further delay of start reports while more than CROWD_MIN attempts have not sent theirs. In a burst, most calls that
exceed `start_report_after_s` only wait for a handshake or the CPU, and thousands of reports would delay them further.
"""


class AttemptSink(Protocol):
    """Receiver of attempt lifecycle events, implemented by the worker."""

    def commit_start(self, attempt: ClaimedAttempt) -> None:
        """Ask the cluster to commit a start, then call `grant_start` or `drop_pending`."""
        ...

    def started(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        """Record that an attempt is being given to its executor."""
        ...

    def observe_start(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        """Record an attempt's start time once it is final, which is after any wait in its executor."""
        ...

    def missed(self, claim: RunClaimed) -> None:
        """Withdraw a claim whose `start_by_ms` has passed."""
        ...

    def crashed(self, claim: RunClaimed, error: Exception) -> None:
        """Fail an attempt that raised an unexpected error."""
        ...

    def still_running(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        """Report the start of an attempt that is still running after `start_report_after_s`."""
        ...

    def ended(
        self, attempt: ClaimedAttempt, outcome: Outcome, started_ms: int, finished_ms: int, log: BufferedLog
    ) -> None:
        """Report an attempt that finished or was stopped, and close its log."""
        ...

    def lost(self, claim: RunClaimed, cause: AbandonCause) -> None:
        """Report an attempt that was killed without a result."""
        ...


class Running(msgspec.Struct):
    """A running attempt."""

    attempt: ClaimedAttempt
    task: asyncio.Future[Any]
    """Cancelling it kills the attempt."""
    started_ms: int
    log: BufferedLog
    span: AttemptSpan | None


class Attempts:
    """All attempts on one node. `may_start` is checked immediately before each start."""

    def __init__(
        self,
        *,
        slots: int,
        kind_slots: Mapping[str, int] | None = None,
        start_report_after_s: float,
        clock: Clock,
        executors: Mapping[str, Executor],
        sink: AttemptSink,
        logs: AttemptLogs,
        may_start: Callable[[], bool],
        secrets: SecretSource,
        missing_grant: Callable[[Job], str | None] = lambda job: None,
        tracer: AttemptTracer | None = None,
    ) -> None:
        self.slots = Slots(slots, kind_slots or {})
        self._start_report_after_s = start_report_after_s
        self._clock = clock
        self._executors = executors
        # Precomputed: a runtime Protocol check per run took 8% of a node's CPU time.
        self._durable = {
            kind: executor for kind, executor in executors.items() if isinstance(executor, DurableExecutor)
        }
        self._remote = {kind: executor for kind, executor in executors.items() if isinstance(executor, RemoteExecutor)}
        self._sink = sink
        self._logs = logs
        self._response_bytes: dict[str, int] = {}
        self._may_start = may_start
        self._tracer = tracer
        self.secrets = StepSecrets(secrets)
        self._missing_grant = missing_grant
        self._denials: dict[GrantKey, str | None] = {}
        """Results of `missing_grant` by team, target type and namespace, during one step."""
        self._backlog = Backlog(self.slots)
        self._running: dict[ClaimKey, Running] = {}
        self._pending: dict[ClaimKey, ClaimedAttempt] = {}
        self._granted: deque[ClaimKey] = deque()
        self._isolated: ClaimKey | None = None
        self._awaiting_isolation = Backlog(self.slots)
        self._stopping: set[ClaimKey] = set()
        self._killed: dict[ClaimKey, AbandonCause] = {}
        self._unreported: OrderedDict[ClaimKey, float] = OrderedDict()
        """The time at which each running attempt must report its start, in that order."""
        self._queued: dict[ClaimKey, ClaimedAttempt] = {}
        """The attempts of `_running` that wait in their executor and have not reported a start."""
        self._yielded_s: float | None = None
        """The time at which the last step ended, if it could have started more."""
        self._start_by_ms: int | None = None
        """Earliest start deadline among waiting attempts. Can be too early, because removing an attempt keeps it."""

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def __len__(self) -> int:
        """Count the running attempts."""
        return len(self._running)

    @property
    def waiting(self) -> int:
        """Number of due claims waiting for a slot."""
        return len(self._backlog) + len(self._awaiting_isolation)

    def teams_waiting(self, count: int) -> set[str]:
        """Return the teams with at least `count` attempts that wait for a slot."""
        return self._backlog.teams_with(count)

    def running_by_kind(self) -> dict[str, int]:
        return dict.fromkeys(self._executors, 0) | self.slots.used_by_kind

    def take(self, attempts: Iterable[ClaimedAttempt]) -> None:
        """Queue attempts that are due."""
        now_ms = self._clock.wall_ms()
        for attempt in attempts:
            attempt.queued_ms = now_ms
            self._backlog.push(attempt)
            self._note_deadline(attempt)

    def _note_deadline(self, attempt: ClaimedAttempt) -> None:
        start_by_ms = attempt.start_by_ms
        if start_by_ms is not None and (self._start_by_ms is None or start_by_ms < self._start_by_ms):
            self._start_by_ms = start_by_ms

    def remove_late(self) -> list[ClaimedAttempt]:
        """Remove and return the waiting attempts whose start deadline or start window has passed."""
        now_ms = self._clock.wall_ms()
        if self._start_by_ms is None or now_ms < self._start_by_ms:
            return []
        late = self.remove_waiting(lambda attempt: _is_late(attempt, now_ms))
        self._start_by_ms = None
        for attempt in (*self._backlog, *self._awaiting_isolation, *self._pending.values(), *self._queued.values()):
            self._note_deadline(attempt)
        return late

    def remove_blocked(self) -> list[ClaimedAttempt]:
        """Remove and return the attempts that waited too long for a slot, unless a lower priority would take it."""
        now_ms = self._clock.wall_ms()
        lowest = min((one.claim.priority for one in self._backlog if not _is_blocked(one, now_ms)), default=inf)
        return self._backlog.remove(lambda one: one.claim.priority <= lowest and _is_blocked(one, now_ms))

    def step(self) -> bool:
        """Start the attempts that the slots and the lease allow, and report the starts of long-running ones.

        Return True if another step could start more.
        """
        self._denials.clear()
        self.secrets.clear()
        self._start_granted()
        if not self._is_isolating() and (suspect := self._awaiting_isolation.pop()) is not None:
            self._backlog.push(suspect)
        behind = 0 if self._yielded_s is None else int((self._clock.monotonic() - self._yielded_s) * STARTS_PER_S_MIN)
        left = min(max(behind, STARTS_PER_STEP_MIN), STARTS_PER_STEP_MAX)
        while left and self._backlog and self._may_start() and (attempt := self._backlog.pop()) is not None:
            self._admit(attempt)
            left -= 1
        self._yielded_s = None if left else self._clock.monotonic()
        self._report_starts()
        return not left

    def _admit(self, attempt: ClaimedAttempt) -> None:
        if attempt.claim.losses >= ISOLATE_AFTER_LOSSES:
            if self._is_isolating():
                self._awaiting_isolation.push(attempt)
                return
            self._isolated = attempt.key
        if attempt.claim.commit_start:
            if attempt.kind in self._remote:
                handle = self._remote[attempt.kind].new_handle(attempt.definition.target, attempt.definition.job.name)
                attempt.remote = Remote(handle=handle)
            self._pending[attempt.key] = attempt
            self.slots.count(attempt, 1)
            self._sink.commit_start(attempt)
        else:
            self._guarded(self._start, attempt)

    def _is_isolating(self) -> bool:
        return self._isolated in self._running or self._isolated in self._pending

    def grant_start(self, key: ClaimKey) -> None:
        """Let the next step start a pending attempt, if it is still pending and the lease still holds."""
        self._granted.append(key)

    def drop_pending(self, key: ClaimKey) -> ClaimedAttempt | None:
        """Remove a pending attempt and free its slot. Return None if it was already removed."""
        attempt = self._pending.pop(key, None)
        if attempt is not None:
            self.slots.count(attempt, -1)
        return attempt

    def _start_granted(self) -> None:
        while self._granted and self._may_start():
            attempt = self.drop_pending(self._granted.popleft())
            if attempt is not None:
                self._guarded(self._start, attempt)

    def next_report_s(self) -> float | None:
        """Return the monotonic time at which the next start report is due."""
        if not self._unreported:
            return None
        return next(iter(self._unreported.values())) + (len(self._unreported) > CROWD_MIN) * CROWD_REPORT_DELAY_S

    def remove_waiting(self, matches: Callable[[ClaimedAttempt], bool]) -> list[ClaimedAttempt]:
        """Remove and return the matching attempts that have not started."""
        pending = [attempt for attempt in self._pending.values() if matches(attempt)]
        for attempt in pending:
            self.drop_pending(attempt.key)
        queued = [attempt for attempt in self._queued.values() if matches(attempt)]
        for attempt in queued:
            running = self._remove_running(attempt)[0]  # Its span is never ended, and so never exported.
            running.task.cancel()
            running.log.close()
        return pending + queued + self._backlog.remove(matches) + self._awaiting_isolation.remove(matches)

    def kill(self, cause: AbandonCause, matches: Callable[[ClaimedAttempt], bool] = lambda attempt: True) -> int:
        """Stop the matching running attempts, which are then lost. Return how many were not already stopping."""
        victims = [key for key, running in self._running.items() if matches(running.attempt) and self._cancel(key)]
        self._killed.update(dict.fromkeys(victims, cause))
        return len(victims)

    def is_killed(self, attempt: ClaimedAttempt) -> bool:
        """Return whether `kill` has stopped the attempt and it has not exited yet."""
        return attempt.key in self._killed

    def end_grace_periods(self) -> None:
        """Send SIGKILL to the commands and containers that are being stopped."""
        for key, running in self._running.items():
            if (key in self._killed or key in self._stopping) and self.is_durable(running.attempt):
                running.task.cancel()

    def stop(self, keys: Set[ClaimKey]) -> list[ClaimedAttempt]:
        """Stop the attempts of these claims, and return those that had not started.

        Running attempts are reported as cancelled once they exit. A repeated call does not interrupt their cleanup.
        """
        for key in sorted(keys & self._running.keys()):  # The simulator needs the same order in every process.
            if (remote := self._running[key].attempt.remote) is not None:
                remote.stop.set()
                continue
            self._cancel(key)
            self._stopping.add(key)
        return self.remove_waiting(lambda attempt: attempt.key in keys)

    def _cancel(self, key: ClaimKey) -> bool:
        """Cancel an attempt's task, unless that was done before: a second cancellation cuts its grace period short."""
        if key in self._stopping or key in self._killed:
            return False
        running = self._running[key]
        if running.attempt.remote is not None:
            running.log.discard()  # The node that takes over writes it again, and that may be this one.
        if running.attempt.claim.attempt_lease is None:
            running.task.cancel()
        else:  # A task that was just created must reach its executor first, or nothing would signal the attempt.
            self._loop.call_soon(running.task.cancel)
        return True

    def is_durable(self, attempt: ClaimedAttempt) -> bool:
        """Return whether the attempt can outlive this process."""
        return attempt.kind in self._durable

    async def wait_idle(
        self, timeout_s: float, matches: Callable[[ClaimedAttempt], bool] = lambda attempt: True
    ) -> bool:
        """Wait for the matching running attempts to finish. Return False on timeout."""
        tasks = [running.task for running in self._running.values() if matches(running.attempt)]
        if tasks:
            await asyncio.wait(tasks, timeout=timeout_s)
        return all(task.done() for task in tasks)

    def attach(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        """Follow an attempt that an earlier start of this node left. It takes a slot even if none is free."""
        log, span = BufferedLog(self._logs, attempt.claim), self._start_span(attempt, started_ms)
        log.open()
        outcome = self._durable[attempt.kind].attach(attempt.assignment(started_ms), log)
        previous_team = CURRENT_TEAM.set(attempt.team)  # The new task copies it.
        self._follow(attempt, outcome, log, started_ms, span)
        CURRENT_TEAM.reset(previous_team)

    def take_over(self, attempt: ClaimedAttempt, started_ms: int, left_s: float) -> None:
        """Follow a remote attempt that an earlier claim has started. It takes a slot even if none is free."""
        run_id = attempt.claim.run_id
        self.kill("session_replaced", lambda other: other.remote is not None and other.claim.run_id == run_id)
        log, span = BufferedLog(self._logs, attempt.claim), self._start_span(attempt, started_ms)
        self._logs.discard(run_id, attempt.claim.attempt)
        log.open()
        assignment = replace(attempt.assignment(started_ms), timeout_s=left_s)
        self._follow(attempt, self._outcome(attempt, None, assignment, log), log, started_ms, span)

    def release(self, attempt: ClaimedAttempt) -> None:
        """Let the executor clean up after a remote attempt whose result is committed."""
        assert attempt.remote is not None
        self._remote[attempt.kind].release(attempt.claim.run_id, attempt.remote.handle)

    def _guarded(self, step: Callable[..., None], attempt: ClaimedAttempt, *arguments: object) -> None:
        """Run one step of an attempt. An unexpected error fails only that attempt, not the node."""
        try:
            step(attempt, *arguments)
        except Exception as error:
            self._sink.crashed(attempt.claim, error)

    def _start(self, attempt: ClaimedAttempt) -> None:
        started_ms = self._clock.wall_ms()
        if attempt.claim.turn is not None and _is_late(attempt, started_ms):  # The process may have been paused.
            self._sink.missed(attempt.claim)
            return
        self._sink.started(attempt, started_ms)
        denial = self._denial(attempt)
        log = BufferedLog(self._logs, attempt.claim, self._response_bytes if attempt.kind == "http" else None)
        if attempt.claim.commit_start:  # The run is already shown as running.
            log.open()
        span = self._start_span(attempt, started_ms)
        on_queued = None if attempt.kind in self._durable else partial(self._set_queued, attempt.key)
        assignment = attempt.assignment(started_ms, None if span is None else span.traceparent, on_queued)
        self._follow(attempt, self._outcome(attempt, denial, assignment, log), log, started_ms, span)

    def _set_queued(self, key: ClaimKey, is_queued: bool) -> None:
        if is_queued and self._unreported.pop(key, None) is not None:
            attempt = self._queued[key] = self._running[key].attempt
            self._note_deadline(attempt)
        elif not is_queued and key in self._queued:
            attempt = self._queued.pop(key)
            if attempt.claim.turn is not None and _is_late(attempt, self._clock.wall_ms()):
                self._remove_running(attempt)[0].log.close()
                self._sink.missed(attempt.claim)
                raise asyncio.CancelledError  # The attempt's own task is the caller, and would send before any await.
            self._running[key].started_ms = self._clock.wall_ms()
            self._unreported[key] = self._clock.monotonic() + self._start_report_after_s

    def _denial(self, attempt: ClaimedAttempt) -> str | None:
        """Return why this node or the attempt's team may not run its target type, or None."""
        if attempt.kind not in self._executors:
            return describe_missing(attempt.kind)
        key = grant_key(attempt.definition.job)
        if key not in self._denials:
            self._denials[key] = self._missing_grant(attempt.definition.job)
        return self._denials[key]

    def _follow(
        self,
        attempt: ClaimedAttempt,
        outcome: Coroutine[Any, Any, Outcome],
        log: BufferedLog,
        started_ms: int,
        span: AttemptSpan | None,
    ) -> None:
        task = self._loop.create_task(outcome)
        # Use a callback, because a task cancelled before its first step never runs its own cleanup.
        task.add_done_callback(partial(self._guarded, self._on_task_done, attempt))
        self._add_running(Running(attempt, task, started_ms, log, span))

    def _add_running(self, running: Running) -> None:
        key = running.attempt.key
        self._running[key] = running
        self.slots.count(running.attempt, 1)
        self._unreported[key] = self._clock.monotonic() + self._start_report_after_s

    def _start_span(self, attempt: ClaimedAttempt, started_ms: int) -> AttemptSpan | None:
        return None if self._tracer is None else self._tracer.start_span(attempt, started_ms)

    def _on_task_done(self, attempt: ClaimedAttempt, task: asyncio.Task[Outcome]) -> None:
        if attempt.key not in self._running:  # It was withdrawn while it was queued.
            return
        if not task.cancelled() and task.exception() is not None:
            running = self._remove_running(attempt)[0]
            running.log.close()
            if running.span is not None:
                running.span.end(INTERNAL_ERROR, self._clock.wall_ms())
        self._on_done(attempt, None if task.cancelled() else task.result())  # `_guarded` reports the exception

    def _remove_running(self, attempt: ClaimedAttempt) -> tuple[Running, bool, AbandonCause | None]:
        """Free an attempt's slot. Also return whether it was stopped, and why it was killed."""
        key = attempt.key
        running, was_stopped = self._running.pop(key), key in self._stopping
        self.slots.count(attempt, -1)
        if running.log.counted_bytes:
            running.log.stop_counting()
        if self._unreported.pop(key, None) is not None:
            self._sink.observe_start(attempt, running.started_ms)
        self._queued.pop(key, None)
        self._stopping.discard(key)
        return running, was_stopped, self._killed.pop(key, None)

    def _on_done(self, attempt: ClaimedAttempt, outcome: Outcome | None) -> None:
        """Report an attempt that has ended. `outcome` is None if it was cancelled."""
        running, was_stopped, cause = self._remove_running(attempt)
        log, span, is_durable = running.log, running.span, attempt.kind in self._durable
        if outcome is None and cause is None and not was_stopped and is_durable:
            return  # The process is exiting. Its next start continues the attempt and its log.
        finished_ms = self._clock.wall_ms()
        if outcome is not None and is_durable:
            if outcome.stalled_in is not None:
                watchdog.report(watchdog.Stall(attempt.team, attempt.claim.run_id, outcome.stalled_in))
            finished_ms = outcome.finished_ms or finished_ms
            if outcome.kind in (OutcomeKind.LOST, OutcomeKind.CANCELLED):  # An earlier start may have stopped it.
                cause = "lease_expired" if outcome.kind is OutcomeKind.LOST else "node_shutdown"
                outcome = None
        if attempt.remote is not None and outcome is None and cause is None:
            log.discard()  # The process is exiting.
        elif attempt.remote is not None and outcome is not None:
            if cause is not None:  # It ended just as this node let go of it, and its log is gone.
                outcome = None
            elif outcome.kind is OutcomeKind.LOST:
                outcome, cause = None, "job_missing"
        elif outcome is not None and outcome.kind is OutcomeKind.LOST:
            outcome, cause = None, "stale_connection"
        if was_stopped and outcome is None:
            outcome = Outcome(kind=OutcomeKind.CANCELLED, detail="stopped on request")
        if span is not None:
            span.end(outcome, finished_ms)
        if outcome is not None:
            self._sink.ended(attempt, outcome, running.started_ms, finished_ms, log)
            return
        log.close()
        if cause is not None:
            self._sink.lost(attempt.claim, cause)

    async def _outcome(
        self, attempt: ClaimedAttempt, denial: str | None, assignment: Assignment, output: OutputSink
    ) -> Outcome:
        if denial is not None:
            return Outcome(kind=OutcomeKind.FAILED, detail=denial)
        CURRENT_TEAM.set(attempt.team)
        CURRENT_RUN.set(assignment.run_id)
        if watchdog.pause_s(attempt.team) and assignment.on_queued is not None:
            assignment.on_queued(True)
            await watchdog.wait(attempt.team)
            assignment.on_queued(False)
        if attempt.definition.needs_secrets:
            work = self._run_with_secrets(attempt, assignment, output)
        else:
            work = self._executors[attempt.kind].run(assignment, output)
        try:
            return await watchdog.run(attempt.team, assignment.run_id, work)
        except watchdog.Stalled as stalled:
            return Outcome.failure(str(stalled))

    async def _run_with_secrets(self, attempt: ClaimedAttempt, assignment: Assignment, output: OutputSink) -> Outcome:
        executor, resolved, prepared = self._executors[attempt.kind], attempt.definition.resolved, assignment.prepared
        if resolved is None or not self.secrets.is_current(attempt.team, resolved):
            definition, prepared = attempt.definition, None
            try:
                resolved = self.secrets.resolve(attempt.team, definition.target, definition.run_values)
            except (SecretMissing, ValueError) as error:
                return Outcome.failure(str(error))
        assignment = replace(assignment, target=resolved.target, prepared=prepared)
        if attempt.kind in self._durable:  # It masks its own output, because the secrets may change before an attach.
            outcome = await executor.run(replace(assignment, secret_values=resolved.values), output)
        else:
            masked = MaskedOutput(output, resolved.masks)
            try:
                outcome = await executor.run(assignment, masked)
            finally:
                masked.close()
        return outcome if outcome.detail is None else await resolved.mask_outcome(outcome)

    def _report_starts(self) -> None:
        now_s = self._clock.monotonic()
        while (report_s := self.next_report_s()) is not None and report_s <= now_s:
            running = self._running[self._unreported.popitem(last=False)[0]]
            running.log.open()
            try:
                self._sink.observe_start(running.attempt, running.started_ms)
                self._sink.still_running(running.attempt, running.started_ms)
            except Exception as error:  # The attempt continues, and its result is still reported.
                contain("attempt", f"run {running.attempt.claim.run_id}", error)


def _is_late(attempt: ClaimedAttempt, now_ms: int) -> bool:
    return attempt.start_by_ms is not None and attempt.start_by_ms <= now_ms


def _is_blocked(attempt: ClaimedAttempt, now_ms: int) -> bool:
    """Return whether the attempt has waited here too long. The limit grows with its delay, to bound the returns."""
    claim = attempt.claim
    if attempt.definition.job.all_nodes:  # A node run cannot move.
        return False
    wait_ms = attempt.queued_ms - claim.release_ms
    if claim.turn is not None:  # A group releases each claim anew, and its other runs may be waiting for this one.
        wait_ms = min(attempt.queued_ms - claim.turn.ready_ms, BLOCKED_IN_GROUP_MS_MAX)
    if claim.end_by_ms is not None:  # The next claim restarts the timeout of an unstarted run.
        wait_ms = min(wait_ms, (claim.end_by_ms - attempt.queued_ms) // 2)
    return now_ms - attempt.queued_ms >= max(BLOCKED_MS, wait_ms)
