"""Run the attempts of due claims on this node and report their outcomes.

An attempt waits in the backlog until it has a slot and its destination has room.

An attempt that this node kills is lost, and its run is redelivered. An attempt stopped on request is reported as
cancelled. An attempt that finished is always reported under its own fencing token,
even after a pause, so that the state machine can reject and count stale results.

A claim with `commit_start` takes its slot and stays pending until its start is committed. A pending attempt has not
started and can be withdrawn like any waiting one. So can an attempt that is queued in its executor, such as a call that
waits for a connection. Its start time is the end of that wait.

Killing a remote attempt (RemoteExecutor) only stops following it. The cluster then has a node take it over.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Set
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Protocol

import msgspec
from msgspec.structs import replace

from executor.base import watchdog
from executor.base.fair_queue import FairQueue
from executor.base.interface import (
    Assignment,
    CallingExecutor,
    Cancellable,
    DurableExecutor,
    Executor,
    Outcome,
    OutcomeKind,
    Remote,
    RemoteExecutor,
)
from executor.base.masking import MaskedOutput
from executor.base.pacing import CURRENT_RUN, CURRENT_TEAM
from executor.registry import REGISTRY, describe_missing
from node.base.clock import Clock
from node.base.isolation import contain
from node.runner.assignment import ClaimedAttempt
from node.runner.backlog import Backlog, Slots
from node.runner.buffered_log import AttemptLogs, BufferedLog
from node.runner.outcomes import INTERNAL_ERROR
from node.runner.target_secrets import CachedSecrets, ResolvedTarget, SecretMissing, SecretSource
from node.runner.timers import ClaimKey
from statemachine.access.grants import GrantKey, grant_key
from statemachine.model.limits import LOSSES_MAX
from statemachine.model.records import Job
from statemachine.model.targets import CALL_TYPES
from statemachine.protocol.commands import AbandonCause
from statemachine.protocol.events import RunClaimed

if TYPE_CHECKING:
    from node.runner.tracing import AttemptSpan, AttemptTracer

ISOLATE_AFTER_LOSSES = LOSSES_MAX - 2
"""Runs that have lost this many attempts run one at a time on a node. If one of them is crashing its nodes, only that
run then reaches LOSSES_MAX and becomes dead.
"""
STARTS_PER_STEP = 64
"""Starts after which the event loop gets a turn. A fast target's next calls then reuse the connections of these."""
BLOCKED_MS = 1_000
BLOCKED_IN_GROUP_MS_MAX = 5_000
_ANSWERED, _LOST = (OutcomeKind.SUCCEEDED, OutcomeKind.ACCEPTED), OutcomeKind.LOST


class AttemptSink(Protocol):
    """Receiver of attempt lifecycle events, implemented by the runner."""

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
        """Withdraw a claim that could not start in time. Its run is skipped only if its start deadline has passed."""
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
    """A running attempt, and the CallObserver of its executor."""

    owner: Attempts
    attempt: ClaimedAttempt
    started_ms: int
    log: BufferedLog
    span: AttemptSpan | None
    handle: Cancellable | None = None
    secrets: ResolvedTarget | None = None
    """Set until the outcome is masked."""
    masked: MaskedOutput | None = None
    is_in_grace: bool = False
    is_stopping: bool = False
    killed_by: AbandonCause | None = None

    def cancel(self) -> None:
        if self.handle is not None:
            self.handle.cancel()

    def on_queued(self) -> None:
        self.owner.note_queued(self)

    def on_dequeued(self) -> bool:
        return self.owner.may_send(self)

    def on_end(self, outcome: Outcome | None) -> None:
        try:
            self.owner.end(self, outcome)
        except Exception as error:
            self.owner.crash(self, error)


class Attempts:
    """All attempts on one node. `may_start` is checked immediately before each batch of starts."""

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
        commit_id: Callable[[], int] = lambda: 0,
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
        self._calling = {kind: one for kind, one in executors.items() if isinstance(one, CallingExecutor)}
        self._sink = sink
        self._logs = logs
        self._response_bytes: dict[str, int] = {}
        self._may_start = may_start
        self._tracer = tracer
        self.secrets = CachedSecrets(secrets)
        self._missing_grant = missing_grant
        self._denials: dict[GrantKey, str | None] = {}
        """Results of `missing_grant` by team, target type and namespace."""
        self._commit_id = commit_id
        self._read_at_commit: int | None = None
        """The commit of the state from which `_denials` and `secrets` were read."""
        self.backlog = Backlog(self.slots)
        self._running: dict[ClaimKey, Running] = {}
        self._pending: dict[ClaimKey, ClaimedAttempt] = {}
        self._granted: deque[ClaimKey] = deque()
        """The pending attempts whose start is committed. A withdrawn one stays until it is first."""
        self._isolated: ClaimKey | None = None
        self._awaiting_isolation: FairQueue[str, ClaimedAttempt] = FairQueue()
        self._has_removed = asyncio.Event()
        self._unreported: OrderedDict[ClaimKey, float] = OrderedDict()
        """The time at which each running attempt must report its start, in that order."""
        self._report_delay_s = 0.0
        self._queued: dict[ClaimKey, ClaimedAttempt] = {}
        """The attempts of `_running` that wait in their executor and have not reported a start."""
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
        """Number of due claims waiting for a slot or for their destination."""
        return len(self.backlog) + len(self._awaiting_isolation) + len(self._granted)

    def running_by_kind(self) -> dict[str, int]:
        return dict.fromkeys(self._executors, 0) | self.slots.used_by_kind

    def take(self, attempts: Iterable[ClaimedAttempt]) -> None:
        """Queue attempts that are due."""
        now_ms = self._clock.wall_ms()
        for attempt in attempts:
            attempt.queued_ms = now_ms
            self.backlog.push(attempt)
            if attempt.start_by_ms is not None:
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
        for attempt in (*self.backlog, *self._awaiting_isolation, *self._pending.values(), *self._queued.values()):
            self._note_deadline(attempt)
        return late

    def remove_blocked(self, count: int) -> list[ClaimedAttempt]:
        """Remove and return the attempts that waited too long for a slot, unless a lower priority would take it.

        If `count` or more lack a slot, the other nodes are probably full too, and they stay.
        """
        now_ms, movable = self._clock.wall_ms(), list(islice(self.backlog.without_slot(), count))
        if len(movable) >= count:
            return []
        lowest = min((one.claim.priority for one in movable if not _is_blocked(one, now_ms)), default=inf)
        keys = {one.key for one in movable if one.claim.priority <= lowest and _is_blocked(one, now_ms)}
        return self.backlog.remove(lambda one: one.key in keys) if keys else []

    def step(self, lag_s: float = 0.0) -> int:
        """Start the attempts that the slots, limits and lease allow, and report the starts of long-running ones.

        While others wait, a start is reported later by the log's `lag_s`: the result may make that unnecessary.
        Return the number that left the backlog. If it is STARTS_PER_STEP, another step may start more.
        """
        self._drop_stale_reads()
        self._start_granted()
        if self._awaiting_isolation and not self._is_isolating():
            self.backlog.push(self._awaiting_isolation.pop())
        before = len(self.backlog)
        if before and self._may_start():
            now_s, now_ms = self._clock.monotonic(), self._clock.wall_ms()
            for batch in self.backlog.batches(STARTS_PER_STEP, now_s, now_ms / 1000):
                for attempt in batch:
                    if attempt.claim.commit_start or attempt.claim.losses:
                        self._admit(attempt)
                    else:
                        self._start(attempt, now_s, now_ms)
                if not self._may_start():
                    break
        self._report_delay_s = lag_s if self.backlog or self._queued else 0.0
        self._report_starts()
        return before - len(self.backlog)

    def _drop_stale_reads(self) -> None:
        """Keep grants and secrets until the state changes. With 200 teams, few starts of one step share a team."""
        if (commit_id := self._commit_id()) != self._read_at_commit:
            self._read_at_commit = commit_id
            self._denials.clear()
            self.secrets.clear()

    def _admit(self, attempt: ClaimedAttempt) -> None:
        if attempt.claim.losses >= ISOLATE_AFTER_LOSSES:
            if self._is_isolating():
                self._awaiting_isolation.push(attempt.team, attempt)
                return
            self._isolated = attempt.key
        if not attempt.claim.commit_start:
            self._start(attempt, self._clock.monotonic(), self._clock.wall_ms())
            return
        if attempt.kind in self._remote:
            handle = self._remote[attempt.kind].new_handle(attempt.definition.target, attempt.definition.job.name)
            attempt.remote = Remote(handle=handle, may_repeat=attempt.definition.job.delivery == "at_least_once")
        self._pending[attempt.key] = attempt
        self._reserve(attempt, 1)
        self._sink.commit_start(attempt)

    def _reserve(self, attempt: ClaimedAttempt, change: int) -> None:
        self.slots.count(attempt, change)
        if attempt.limit is not None:
            attempt.limit.reserved += change

    def _is_isolating(self) -> bool:
        return self._isolated in self._running or self._isolated in self._pending

    def grant_start(self, key: ClaimKey) -> None:
        """Let the next step start a pending attempt, if it is still pending and the lease still holds."""
        if key in self._pending:
            self._granted.append(key)

    def drop_pending(self, key: ClaimKey) -> ClaimedAttempt | None:
        """Remove a pending attempt and free its slot. Return None if it was already removed."""
        attempt = self._pending.pop(key, None)
        if attempt is not None:
            self._reserve(attempt, -1)
        return attempt

    def _start_granted(self) -> None:
        while self._granted and self._may_start():
            if (attempt := self.drop_pending(self._granted.popleft())) is not None:
                self._start(attempt, self._clock.monotonic(), self._clock.wall_ms())

    def next_report_s(self) -> float | None:
        """Return the monotonic time at which the next start report is due."""
        return next(iter(self._unreported.values())) + self._report_delay_s if self._unreported else None

    def remove_waiting(self, matches: Callable[[ClaimedAttempt], bool]) -> list[ClaimedAttempt]:
        """Remove and return the matching attempts that have not started."""
        pending = [attempt for attempt in self._pending.values() if matches(attempt)]
        for attempt in pending:
            self.drop_pending(attempt.key)
        suspects = [attempt for attempt in self._awaiting_isolation if matches(attempt)]
        for attempt in suspects:
            self._awaiting_isolation.discard(attempt.team, attempt)
        return pending + self._remove_queued(matches) + self.backlog.remove(matches) + suspects

    def _remove_queued(self, matches: Callable[[ClaimedAttempt], bool]) -> list[ClaimedAttempt]:
        queued = [attempt for attempt in self._queued.values() if matches(attempt)]
        for attempt in queued:
            self._remove(running := self._running[attempt.key], None)  # Its span is never ended, and so never exported.
            running.cancel()
        return queued

    def kill(self, cause: AbandonCause, matches: Callable[[ClaimedAttempt], bool] = lambda attempt: True) -> int:
        """Stop the matching running attempts, which are then lost. Return how many were not already stopping."""
        if cause == "lease_expired":  # The session may continue, and these have sent nothing.
            self.take(self._remove_queued(matches))
        victims = [running for running in self._running.values() if matches(running.attempt) and self._cancel(running)]
        for running in victims:
            running.killed_by = cause
        return len(victims)

    def is_killed(self, attempt: ClaimedAttempt) -> bool:
        """Return whether `kill` has stopped the attempt and it has not exited yet."""
        return attempt.key in self._running and self._running[attempt.key].killed_by is not None

    def end_grace_periods(self) -> None:
        """Send SIGKILL to the commands and containers that are being stopped."""
        for running in self._running.values():
            if (running.killed_by or running.is_stopping) and self.is_durable(running.attempt):
                running.cancel()

    def cancel_calls(self) -> None:
        """Stop the attempts that have no task, and so would not be cancelled with the tasks of an exiting process."""
        for running in self._running.values():
            if running.attempt.kind in self._calling:
                running.cancel()

    def stop(self, keys: Set[ClaimKey]) -> list[ClaimedAttempt]:
        """Stop the attempts of these claims, and return those that had not started.

        Running attempts are reported as cancelled once they exit. A repeated call does not interrupt their cleanup.
        A call under a lock first gets `kill_grace_s` to answer, because hanging up would keep the lock for a lease.
        """
        for key in sorted(keys & self._running.keys()):  # The simulator needs the same order in every process.
            running = self._running[key]
            if running.attempt.remote is not None:
                running.attempt.remote.stop.set()
            elif not running.attempt.is_call_under_lock:
                self._stop_now(running)
            elif not running.is_in_grace:
                running.is_in_grace = True
                self._loop.call_later(running.attempt.definition.job.kill_grace_s, self._stop_now, running)
        return self.remove_waiting(lambda attempt: attempt.key in keys)

    def _stop_now(self, running: Running) -> None:
        if self._running.get(running.attempt.key) is running:
            self._cancel(running)
            running.is_stopping = True

    def _cancel(self, running: Running) -> bool:
        """Cancel an attempt, unless that was done before: a second cancellation cuts its grace period short."""
        if running.is_stopping or running.killed_by:
            return False
        if running.attempt.remote is not None:
            running.log.discard()  # The node that takes over writes it again, and that may be this one.
        if running.attempt.claim.attempt_lease is None:
            running.cancel()
        else:  # A task that was just created must reach its executor first, or nothing would signal the attempt.
            self._loop.call_soon(running.cancel)
        return True

    def is_durable(self, attempt: ClaimedAttempt) -> bool:
        """Return whether the attempt can outlive this process."""
        return attempt.kind in self._durable

    async def wait_idle(
        self, timeout_s: float, matches: Callable[[ClaimedAttempt], bool] = lambda attempt: True
    ) -> bool:
        """Wait for the matching running attempts to finish. Return False on timeout."""
        keys = {key for key, running in self._running.items() if matches(running.attempt)}
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not self._running.keys().isdisjoint(keys):
                    self._has_removed.clear()
                    await self._has_removed.wait()
        return self._running.keys().isdisjoint(keys)

    def attach(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        """Follow an attempt that an earlier start of this node left. It takes a slot even if none is free."""
        running = self._add(attempt, self._clock.monotonic(), started_ms)
        running.log.open()
        self._spawn(running, partial(self._durable[attempt.kind].attach, attempt.assignment(started_ms), running.log))

    def take_over(self, attempt: ClaimedAttempt, started_ms: int, left_s: float) -> None:
        """Follow a remote attempt that an earlier claim has started. It takes a slot even if none is free."""
        run_id = attempt.claim.run_id
        self.kill("session_replaced", lambda other: other.remote is not None and other.claim.run_id == run_id)
        self._logs.discard(run_id, attempt.claim.attempt)
        running = self._add(attempt, self._clock.monotonic(), started_ms)
        running.log.open()
        self._execute(running, replace(attempt.assignment(started_ms), timeout_s=left_s))

    def release(self, attempt: ClaimedAttempt) -> None:
        """Let the executor clean up after a remote attempt whose result is committed."""
        assert attempt.remote is not None
        self._remote[attempt.kind].release(attempt.claim.run_id, attempt.remote.handle)

    def _start(self, attempt: ClaimedAttempt, now_s: float, now_ms: int) -> None:
        """Start an attempt. An unexpected error fails only that attempt, not the node."""
        if attempt.claim.turn is not None and _is_late(attempt, self._clock.wall_ms()):  # The process was paused.
            self._sink.missed(attempt.claim)
            return
        running = None
        try:
            self._sink.started(attempt, now_ms)
            running = self._add(attempt, now_s, now_ms)
            if attempt.claim.commit_start and attempt.kind not in self._calling:
                running.log.open()
            if (denial := self._denial(attempt)) is not None:
                self._loop.call_soon(running.on_end, Outcome(kind=OutcomeKind.FAILED, detail=denial))
            else:
                self._execute(
                    running, attempt.assignment(now_ms, None if running.span is None else running.span.traceparent)
                )
        except Exception as error:
            if running is None:
                self._sink.crashed(attempt.claim, error)
            else:
                self.crash(running, error)

    def _denial(self, attempt: ClaimedAttempt) -> str | None:
        """Return why this node or the attempt's team may not run its target type, or None."""
        if attempt.kind not in self._executors:
            return describe_missing(attempt.kind)
        key = grant_key(attempt.definition.job)
        if key not in self._denials:
            self._denials[key] = self._missing_grant(attempt.definition.job)
        return self._denials[key]

    def _add(self, attempt: ClaimedAttempt, now_s: float, started_ms: int) -> Running:
        key = attempt.key
        log = BufferedLog(self._logs, attempt.claim, self._response_bytes if attempt.kind == "http" else None)
        span = None if self._tracer is None else self._tracer.start_span(attempt, started_ms)
        running = self._running[key] = Running(self, attempt, started_ms, log, span)
        self.slots.count(attempt, 1)
        self._unreported[key] = now_s + self._start_report_after_s
        if attempt.limit is not None:
            attempt.limit.sent(key, now_s)
        return running

    def _execute(self, running: Running, assignment: Assignment) -> None:
        attempt = running.attempt
        if attempt.definition.needs_secrets:
            try:
                assignment = watchdog.call(attempt.team, assignment.run_id, self._with_secrets, running, assignment)
            except (SecretMissing, ValueError, watchdog.Stalled) as error:
                self._loop.call_soon(running.on_end, Outcome.failure(str(error)))
                return
        output = running.masked or running.log
        if (calling := self._calling.get(attempt.kind)) is not None:
            running.handle = calling.start(attempt.team, assignment, output, running)
        else:
            self._spawn(running, partial(self._executors[attempt.kind].run, assignment, output))

    def _with_secrets(self, running: Running, assignment: Assignment) -> Assignment:
        attempt, prepared = running.attempt, assignment.prepared
        definition, resolved = attempt.definition, attempt.definition.resolved
        if resolved is None or not self.secrets.is_current(attempt.team, resolved):
            resolved, prepared = self.secrets.resolve(definition.job, definition.target, definition.run_values), None
        running.secrets = resolved
        if attempt.kind in self._durable:  # It masks its own output, because the secrets may change before an attach.
            return replace(assignment, target=resolved.target, secret_values=resolved.values)
        running.masked = MaskedOutput(running.log, resolved.masks)
        return replace(assignment, target=resolved.target, prepared=prepared)

    def _spawn(self, running: Running, work: Callable[[], Awaitable[Outcome]]) -> None:
        task = running.handle = self._loop.create_task(_as_team(running.attempt, work))
        # Use a callback, because a task cancelled before its first step never runs its own cleanup.
        task.add_done_callback(partial(self._on_task_done, running))

    def _on_task_done(self, running: Running, task: asyncio.Task[Outcome]) -> None:
        if task.cancelled():
            running.on_end(None)
        elif isinstance(error := task.exception(), Exception):
            self.crash(running, error)
        else:
            running.on_end(task.result())

    # Called by `Running`

    def note_queued(self, running: Running) -> None:
        attempt = running.attempt
        if self._unreported.pop(attempt.key, None) is not None:
            self._queued[attempt.key] = attempt
            self._note_deadline(attempt)
            if attempt.limit is not None:  # This node's own delay is no evidence against the destination.
                attempt.limit.dropped(attempt.key)
                attempt.limit.reserved += 1

    def _dequeue(self, attempt: ClaimedAttempt) -> bool:
        was_queued = self._queued.pop(attempt.key, None) is not None
        if was_queued and attempt.limit is not None:
            attempt.limit.reserved -= 1
            attempt.limit.sent(attempt.key, self._clock.monotonic())
        return was_queued

    def may_send(self, running: Running) -> bool:
        """Start a queued call, unless it could not be started as it is now. It then waits in the backlog again."""
        attempt, now_ms = running.attempt, self._clock.wall_ms()
        if not self._dequeue(attempt):
            return True
        if _is_late(attempt, now_ms) or not self._may_start() or self._has_lost_access(running):
            self._remove(running, None)
            self.take([attempt])
            return False
        running.started_ms = now_ms
        if running.span is not None:
            running.span.set_queue_delay(now_ms - attempt.claim.release_ms)
        self._unreported[attempt.key] = self._clock.monotonic() + self._start_report_after_s
        return True

    def _has_lost_access(self, running: Running) -> bool:
        """Return whether a grant was revoked, or a secret has changed, since the call was given to its executor."""
        self._drop_stale_reads()
        if self._denial(running.attempt) is not None:
            return True
        return running.secrets is not None and not self.secrets.is_current(running.attempt.team, running.secrets)

    def crash(self, running: Running, error: Exception) -> None:
        if self._running.get(running.attempt.key) is running:
            self._remove(running, None)
            with suppress(Exception):  # The log may be what failed.
                running.log.close()
            if running.span is not None:
                running.span.end(INTERNAL_ERROR, self._clock.wall_ms())
        self._sink.crashed(running.attempt.claim, error)

    def end(self, running: Running, outcome: Outcome | None) -> None:
        """Report an attempt that has ended. `outcome` is None if it was cancelled."""
        attempt = running.attempt
        if self._running.get(attempt.key) is not running:  # It was withdrawn while it was queued.
            return
        if (secrets := running.secrets) is not None:
            running.secrets = None
            if running.masked is not None:
                running.masked.close()
            if outcome is not None and outcome.detail is not None:
                self._spawn(running, partial(secrets.mask_outcome, outcome))
                return
        self._remove(running, outcome)
        finished_ms, cause = (outcome and outcome.finished_ms) or self._clock.wall_ms(), running.killed_by
        if outcome is None or outcome.kind is _LOST or attempt.kind not in self._calling:
            if outcome is None and cause is None and not running.is_stopping and attempt.kind in self._durable:
                return  # The process is exiting. Its next start continues the attempt and its log.
            outcome, cause = self._interpret(running, outcome)
        if running.span is not None:
            running.span.end(outcome, finished_ms)
        if outcome is not None:
            self._sink.ended(attempt, outcome, running.started_ms, finished_ms, running.log)
            return
        running.log.close()
        if cause is not None:
            self._sink.lost(attempt.claim, cause)

    def _interpret(self, running: Running, outcome: Outcome | None) -> tuple[Outcome | None, AbandonCause | None]:
        """Return the outcome to report, or None and the reason why the attempt is lost."""
        attempt, cause = running.attempt, running.killed_by
        if outcome is not None and attempt.kind in self._durable:
            if outcome.stalled_in is not None:
                watchdog.report(watchdog.Stall(attempt.team, attempt.claim.run_id, outcome.stalled_in))
            if outcome.kind in (OutcomeKind.LOST, OutcomeKind.CANCELLED):  # An earlier start may have stopped it.
                cause = "lease_expired" if outcome.kind is OutcomeKind.LOST else "node_shutdown"
                outcome = None
        if attempt.remote is not None and outcome is None and cause is None:
            running.log.discard()  # The process is exiting.
        elif attempt.remote is not None and outcome is not None:
            if cause is not None:  # It ended just as this node let go of it, and its log is gone.
                outcome = None
            elif outcome.kind is OutcomeKind.LOST:
                outcome, cause = None, "job_missing"
        elif outcome is not None and outcome.kind is OutcomeKind.LOST:
            outcome, cause = None, "stale_connection"
        if running.is_stopping and outcome is None:
            outcome = Outcome(
                kind=OutcomeKind.CANCELLED, detail="stopped on request", is_unconfirmed=attempt.kind in CALL_TYPES
            )
        return outcome, cause

    def _remove(self, running: Running, outcome: Outcome | None) -> None:
        """Free an attempt's slot, and tell its destination's limit how it went."""
        attempt = running.attempt
        key, limit = attempt.key, attempt.limit
        del self._running[key]
        self.slots.count(attempt, -1)
        self._has_removed.set()
        if running.log.counted_bytes:
            running.log.stop_counting()
        if self._unreported.pop(key, None) is not None:
            self._sink.observe_start(attempt, running.started_ms)
        else:
            self._dequeue(attempt)
        if limit is None:
            return
        if outcome is None:
            limit.dropped(key)
        elif outcome.kind in _ANSWERED:
            limit.answered(key, self._clock.monotonic())
            if limit.reserved > limit.in_flight:
                self.backlog.extend_turn(attempt)
        elif outcome.kind is OutcomeKind.TIMED_OUT:
            limit.timed_out(key)
        elif outcome.status is None or REGISTRY[attempt.kind].turns_away(outcome.status):
            limit.dropped(key)  # A refusal may concern one path or customer, so it must not slow the other calls.
        else:
            limit.failed(key, self._clock.monotonic())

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


async def _as_team(attempt: ClaimedAttempt, work: Callable[[], Awaitable[Outcome]]) -> Outcome:
    CURRENT_TEAM.set(attempt.team)
    CURRENT_RUN.set(attempt.claim.run_id)
    try:
        return await watchdog.run(attempt.team, attempt.claim.run_id, work())
    except watchdog.Stalled as stalled:
        return Outcome.failure(str(stalled))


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
