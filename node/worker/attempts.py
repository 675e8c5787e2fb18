"""Run the attempts of due claims on this node and report their outcomes.

Instant attempts (noop) run inline. Every other attempt gets a task and a slot, or waits in the backlog.

An attempt killed with its session is not reported, because its run is requeued when the session ends. An attempt
stopped on request is reported as cancelled. An attempt that finished is always reported under its own fencing token,
even after a pause, so that the state machine can reject and count stale results.

A claim with `commit_start` takes its slot and stays pending until its start is committed. A pending attempt has not
started and can be withdrawn like any waiting one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Set
from dataclasses import dataclass, replace
from typing import Protocol

from executor import describe_missing
from executor.base.interface import Executor, InstantExecutor, Outcome, OutcomeKind
from executor.base.pacing import CURRENT_TEAM
from executor.base.text import one_line
from node.base.clock import Clock
from node.runlogs.live_log import LiveLog
from node.worker.assignment import ClaimedAttempt
from node.worker.backlog import Backlog
from node.worker.outcomes import INTERNAL_ERROR
from node.worker.slots import Slots
from node.worker.target_secrets import SecretMissing, TargetSecrets
from node.worker.timers import ClaimKey
from node.worker.tracing import AttemptSpan, AttemptTracer
from statemachine.model.limits import LOSSES_MAX
from statemachine.model.records import Job
from statemachine.protocol.commands import Start
from statemachine.protocol.events import RunClaimed

INSTANT_SLICE_MAX = 256
"""Instant attempts to run between two lease checks."""
ISOLATE_AFTER_LOSSES = LOSSES_MAX - 2
"""A node runs only one run with this many losses at a time. A run that kills its node then reaches LOSSES_MAX alone,
without the runs that were redelivered along with it."""


class AttemptSink(Protocol):
    """Receiver of attempt lifecycle events, implemented by the worker."""

    def commit_start(self, work: ClaimedAttempt) -> None:
        """Ask the cluster to commit a start, then call `grant_start` or `drop_pending`."""
        ...

    def started(self, work: ClaimedAttempt, started_ms: int) -> None:
        """Record that an attempt is starting."""
        ...

    def crashed(self, claim: RunClaimed, error: Exception) -> None:
        """Fail an attempt that raised an unexpected error."""
        ...

    def lasting(self, team: str, start: Start) -> None:
        """Report the start of an attempt that is still running after `start_report_after_s`."""
        ...

    def open_log(self, work: ClaimedAttempt) -> LiveLog:
        """Open the run log that receives an attempt's output."""
        ...

    def close_log(self, log: LiveLog) -> int | None:
        """Close a run log and return the number of bytes kept."""
        ...

    def ended(
        self, work: ClaimedAttempt, outcome: Outcome, started_ms: int, finished_ms: int, log_bytes: int | None = None
    ) -> None:
        """Report an attempt that finished or was stopped."""
        ...


@dataclass(frozen=True, kw_only=True, slots=True)
class Running:
    """A running attempt."""

    work: ClaimedAttempt
    task: asyncio.Task[Outcome]
    started_ms: int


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
        may_start: Callable[[], bool],
        secrets: TargetSecrets,
        missing_grant: Callable[[Job], str | None] = lambda job: None,
        tracer: AttemptTracer | None = None,
    ) -> None:
        self._slots = Slots(slots, kind_slots or {})
        self._start_report_after_s = start_report_after_s
        self._clock = clock
        self._executors = executors
        # Precomputed: a runtime Protocol check per run took 8% of a node's CPU time.
        self._instant_executors = {kind: one for kind, one in executors.items() if isinstance(one, InstantExecutor)}
        self._sink = sink
        self._may_start = may_start
        self._tracer = tracer
        self._secrets = secrets
        self._missing_grant = missing_grant
        self._instant: deque[ClaimedAttempt] = deque()
        self._backlog = Backlog(self._slots)
        self._running: dict[ClaimKey, Running] = {}
        self._pending: dict[ClaimKey, ClaimedAttempt] = {}
        self._granted: deque[ClaimKey] = deque()
        self._isolated: ClaimKey | None = None
        self._awaiting_isolation = Backlog(self._slots)
        self._stopping: set[ClaimKey] = set()
        self._unreported: deque[tuple[float, ClaimKey]] = deque()
        self._start_by_ms: int | None = None
        """Earliest start deadline among waiting attempts. May belong to one that no longer waits."""

    def __len__(self) -> int:
        """Count the running attempts."""
        return len(self._running)

    @property
    def waiting(self) -> int:
        """Number of due claims waiting for a slot."""
        return len(self._backlog) + len(self._instant) + len(self._awaiting_isolation)

    def running_by_kind(self) -> dict[str, int]:
        return dict.fromkeys(self._executors, 0) | self._slots.used_by_kind

    def take(self, works: Iterable[ClaimedAttempt]) -> None:
        """Queue attempts that are due."""
        for work in works:
            if work.definition.kind in self._instant_executors and not work.claim.commit_start:
                self._instant.append(work)
            else:
                self._backlog.push(work)
            self._note_deadline(work)

    def _note_deadline(self, work: ClaimedAttempt) -> None:
        start_by_ms = work.claim.start_by_ms
        if start_by_ms is not None and (self._start_by_ms is None or start_by_ms < self._start_by_ms):
            self._start_by_ms = start_by_ms

    def give_up_late(self) -> list[ClaimedAttempt]:
        """Remove and return the waiting attempts whose start deadline has passed."""
        now_ms = self._clock.wall_ms()
        if self._start_by_ms is None or now_ms < self._start_by_ms:
            return []
        late = self.give_up(lambda work: work.claim.start_by_ms is not None and work.claim.start_by_ms <= now_ms)
        self._start_by_ms = None
        for work in (*self._instant, *self._backlog, *self._awaiting_isolation, *self._pending.values()):
            self._note_deadline(work)
        return late

    def step(self) -> None:
        """Start as many attempts as the slots and the lease allow, and report the starts of long-running ones."""
        while self._instant and self._may_start():
            for _ in range(min(INSTANT_SLICE_MAX, len(self._instant))):
                self._guarded(self._settle, self._instant.popleft())
        self._start_granted()
        if not self._is_isolating() and (suspect := self._awaiting_isolation.pop()) is not None:
            self._backlog.push(suspect)
        while self._backlog and self._may_start():
            work = self._backlog.pop()
            if work is None:
                break
            self._admit(work)
        self._report_starts()

    def _admit(self, work: ClaimedAttempt) -> None:
        if work.claim.losses >= ISOLATE_AFTER_LOSSES:
            if self._is_isolating():
                self._awaiting_isolation.push(work)
                return
            self._isolated = work.key
        if work.claim.commit_start:
            self._pending[work.key] = work
            self._slots.count(work, 1)
            self._sink.commit_start(work)
        else:
            self._guarded(self._start, work)

    def _is_isolating(self) -> bool:
        return self._isolated in self._running or self._isolated in self._pending

    def grant_start(self, key: ClaimKey) -> None:
        """Let the next step start a pending attempt, if it is still pending and the lease still holds."""
        self._granted.append(key)

    def drop_pending(self, key: ClaimKey) -> ClaimedAttempt | None:
        """Remove a pending attempt and free its slot. Return None if it was already removed."""
        work = self._pending.pop(key, None)
        if work is not None:
            self._slots.count(work, -1)
        return work

    def _start_granted(self) -> None:
        while self._granted and self._may_start():
            work = self.drop_pending(self._granted.popleft())
            if work is not None:
                self._guarded(self._settle if work.definition.kind in self._instant_executors else self._start, work)

    def next_report_s(self) -> float | None:
        """Return the monotonic time at which the next start report is due."""
        return self._unreported[0][0] if self._unreported else None

    def give_up(self, matches: Callable[[ClaimedAttempt], bool]) -> list[ClaimedAttempt]:
        """Remove and return the matching attempts that have not started."""
        instant = [work for work in self._instant if matches(work)]
        if instant:
            self._instant = deque(work for work in self._instant if not matches(work))
        pending = [work for work in self._pending.values() if matches(work)]
        for work in pending:
            self.drop_pending(work.key)
        return instant + pending + self._backlog.take_out(matches) + self._awaiting_isolation.take_out(matches)

    def kill(self, session: int) -> int:
        """Kill the session's attempts without reporting them. Return how many were killed."""
        running = [one for one in self._running.values() if one.work.key not in self._stopping]
        victims = [one for one in running if one.work.claim.session == session]
        for victim in victims:
            victim.task.cancel()
        return len(victims)

    def stop(self, keys: Set[ClaimKey]) -> list[ClaimedAttempt]:
        """Stop the attempts of these claims, and return those that had not started.

        Running attempts are reported as cancelled once they exit. A repeated call does not interrupt their cleanup.
        """
        for key in (keys & self._running.keys()) - self._stopping:
            self._stopping.add(key)
            self._running[key].task.cancel()
        return self.give_up(lambda work: work.key in keys)

    async def wait_idle(self, timeout_s: float) -> bool:
        """Wait for the running attempts to finish. Return False on timeout."""
        if self._running:
            await asyncio.wait([running.task for running in self._running.values()], timeout=timeout_s)
        return not self._running

    def _guarded(self, step: Callable[..., None], work: ClaimedAttempt, *arguments: object) -> None:
        """Run one step of an attempt. An unexpected error fails that attempt only."""
        try:
            step(work, *arguments)
        except Exception as error:
            self._sink.crashed(work.claim, error)

    def _settle(self, work: ClaimedAttempt) -> None:
        executor = self._instant_executors[work.definition.kind]
        started_ms = self._clock.wall_ms()
        self._sink.started(work, started_ms)
        span = self._begin_span(work, started_ms)
        outcome = executor.run_instantly(work.assignment(started_ms))
        finished_ms = self._clock.wall_ms()
        if span is not None:
            span.end(outcome, finished_ms)
        self._sink.ended(work, outcome, started_ms, finished_ms)

    def _start(self, work: ClaimedAttempt) -> None:
        started_ms = self._clock.wall_ms()
        self._sink.started(work, started_ms)
        log = self._sink.open_log(work)
        span = self._begin_span(work, started_ms)
        traceparent = None if span is None else span.traceparent
        task = asyncio.get_running_loop().create_task(self._outcome(work, started_ms, log, traceparent))
        # Use a callback, because a task cancelled before its first step never runs its own cleanup.
        task.add_done_callback(lambda _: self._guarded(self._on_done, work, task, log, started_ms, span))
        self._running[work.key] = Running(work=work, task=task, started_ms=started_ms)
        self._slots.count(work, 1)
        self._unreported.append((self._clock.monotonic() + self._start_report_after_s, work.key))

    def _begin_span(self, work: ClaimedAttempt, started_ms: int) -> AttemptSpan | None:
        return None if self._tracer is None else self._tracer.begin(work, started_ms)

    def _on_done(
        self, work: ClaimedAttempt, task: asyncio.Task[Outcome], log: LiveLog, started_ms: int, span: AttemptSpan | None
    ) -> None:
        if self._running.pop(work.key, None) is not None:
            self._slots.count(work, -1)
        was_stopped = work.key in self._stopping
        self._stopping.discard(work.key)
        log_bytes = self._sink.close_log(log)
        finished_ms = self._clock.wall_ms()
        if span is not None and not task.cancelled() and task.exception() is not None:
            span.end(INTERNAL_ERROR, finished_ms)
        outcome = None if task.cancelled() else task.result()
        if was_stopped and outcome is None:
            outcome = Outcome(kind=OutcomeKind.CANCELLED, detail="stopped on request")
        if span is not None:
            span.end(outcome, finished_ms)
        if outcome is not None:
            self._sink.ended(work, outcome, started_ms, finished_ms, log_bytes)

    async def _outcome(
        self, work: ClaimedAttempt, started_ms: int, output: LiveLog, traceparent: str | None
    ) -> Outcome:
        executor = self._executors.get(work.definition.kind)
        if executor is None:
            return Outcome(kind=OutcomeKind.FAILED, detail=describe_missing(work.definition.kind))
        if denial := self._missing_grant(work.definition.job):
            return Outcome(kind=OutcomeKind.FAILED, detail=denial)
        try:
            given = self._secrets.resolve(work.definition.job.team, work.definition.target)
        except (SecretMissing, ValueError) as error:
            return Outcome(kind=OutcomeKind.FAILED, detail=one_line(str(error)))
        assignment = replace(work.assignment(started_ms), target=given.target, traceparent=traceparent)
        CURRENT_TEAM.set(work.definition.job.team)
        with given.masking(output) as sink:
            return await given.mask_outcome(await executor.run(assignment, sink))

    def _report_starts(self) -> None:
        now_s = self._clock.monotonic()
        while self._unreported and self._unreported[0][0] <= now_s:
            running = self._running.get(self._unreported.popleft()[1])
            if running is not None:
                claim = running.work.claim
                self._sink.lasting(
                    claim.team,
                    Start(
                        now_ms=self._clock.wall_ms(),
                        run_id=claim.run_id,
                        token=claim.token,
                        started_ms=running.started_ms,
                    ),
                )
