"""The loop that drives the ticker, the deadline watch and the backfill stepper, and proposes their commands."""

import logging
from collections.abc import Callable, Mapping
from itertools import chain

from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.proposals import commit, until_next_batch_s
from node.base.tasks import Tasks, Wakeup, until_next
from node.scheduling.backfill_steps import BackfillSteps
from node.scheduling.deadline_watch import DeadlineWatch
from node.scheduling.releases import ReleaseResult
from node.scheduling.ticker import BucketsReassigned, DueAdded, FireResult, Ticker, TickerEvent, TickerStep
from raftlog.base.errors import LogError
from raftlog.base.interface import EXTRA_DELAY_MAX_S, Log
from raftlog.base.load import BATCHES_MAX
from statemachine.protocol.commands import AnyReply, Command, Deadline, Fire, FireReply, Release, StepBackfill
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

OWNED_REFRESH_S = 5.0
"""Interval for rereading this node's buckets, in case a move event was lost."""
IDLE_STEP_EVERY_S = 0.5
"""Interval between steps while there is no run or backfill, and nothing is due within IDLE_AHEAD_MS."""
IDLE_AHEAD_MS = 60_000
URGENT_MS = 1_500
"""Time before its due time from which a tick does not wait for the next batch."""
ELECTION_GRACE_S = 5.0
"""Time after an election in which no target's lease expires. The state machine sees only longer outages."""

logger = logging.getLogger(__name__)


class TickLoop:
    """The scheduling loop. `session` returns the current incarnation; without a session the node owns no buckets."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        log: Log,
        reader: StateReader,
        clock: Clock,
        ticker: Ticker,
        backfills: BackfillSteps,
        session: Callable[[], int | None],
        is_yielding: Callable[[], bool] = bool,
    ) -> None:
        self._config = config
        self._log = log
        self._reader = reader
        self._clock = clock
        self._ticker = ticker
        self._backfills = backfills
        self._session = session
        self._is_yielding = is_yielding
        self._deadlines = DeadlineWatch()
        self._events: list[TickerEvent] = []
        self._wakeup = Wakeup()
        self._is_failing = False
        self._is_batching = False
        """True if the last step fired all the ticks that there were, so that further ones can share a later Fire."""
        self._tasks = Tasks()
        self._owned: Mapping[int, int] = {}
        self._owned_until_s = float("-inf")
        self._term, self._elected_s = log.status.term, clock.monotonic()
        self.last_step_s = clock.monotonic()
        """Monotonic time of the last step, used to detect a stall."""

    def on_event(self, event: TickerEvent) -> None:
        if isinstance(event, BucketsReassigned):
            self._owned_until_s = float("-inf")
        self._events.append(event)
        if not self._is_batching or self._is_urgent(event):
            self._wakeup.wake()

    def _is_urgent(self, event: TickerEvent) -> bool:
        until_ms = self._clock.wall_ms() + URGENT_MS + self._ticker.load.extra_delay_s * 1000
        match event:
            case DueAdded():
                return event.at_ms < until_ms
            case FireResult():
                return any(item.expected_ms < until_ms for item in event.fire.items)
            case _:
                return True

    async def run(self) -> None:
        while True:
            await self._wakeup.sleep(self.step())

    def step(self) -> float:
        """Run one step. Return the seconds until the next."""
        events, self._events = self._events, []
        self.last_step_s = self._clock.monotonic()
        with self._reader.read_view() as view:
            self._read_owned(view)
            self._ticker.scheduling = view.scheduling()
            self._ticker.load, self._ticker.has_quorum = self._log.load, self._log.status.quorum
            self._ticker.is_yielding = self._is_yielding()
            self._ticker.expires_leases = self._deadlines.expires_leases = self._has_stable_leader()
            step = self._ticker.step(self._clock.wall_ms(), view, self._owned, events)
            deadlines = self._deadlines.step(self.last_step_s, self._clock.wall_ms(), view, self._owned)
            backfills = self._backfills.step(self._clock.wall_ms(), view, self._owned)
            self._propose(step)
            self._is_batching = bool(step.fires) and self._ticker.is_caught_up and not deadlines
            is_idle = not events and self._is_idle(view)
        for deadline in deadlines:
            self._tasks.spawn(self._enforce_deadline(deadline))
        for backfill in backfills:
            self._tasks.spawn(self._step_backfill(backfill))
        if self._is_batching:
            return self._sleep_s(step, until_next_batch_s(self._clock.wall_ms()))
        return self._sleep_s(step, until_next(IDLE_STEP_EVERY_S) if is_idle else self._config.step_every_s)

    def _has_stable_leader(self) -> bool:
        status = self._log.status
        if not status.quorum or status.term != self._term:
            self._term, self._elected_s = status.term, self.last_step_s
        return self.last_step_s - self._elected_s >= ELECTION_GRACE_S

    def _is_idle(self, view: ReadView) -> bool:
        until_ms = self._clock.wall_ms() + IDLE_AHEAD_MS
        upcoming = chain(view.due_until(until_ms, 1, None), view.deadlines_until(until_ms), view.active_backfills())
        return not view.outstanding_runs() and next(upcoming, None) is None

    def _read_owned(self, view: ReadView) -> None:
        if self._session() is None:
            self._owned = {}
            self._owned_until_s = float("-inf")
        elif self.last_step_s >= self._owned_until_s:
            self._owned = view.owned_buckets(self._config.node)
            self._owned_until_s = self.last_step_s + OWNED_REFRESH_S

    def _sleep_s(self, step: TickerStep, longest_s: float) -> float:
        if step.more:
            return 0.0
        if step.wake_ms is None:
            return longest_s
        return min(max((step.wake_ms - self._clock.wall_ms()) / 1000, 0.0), longest_s)

    def _propose(self, step: TickerStep) -> None:
        for fire in step.fires:
            self._tasks.spawn(self._fire(fire))
        for release in step.releases:
            self._tasks.spawn(self._release(release))

    async def _fire(self, fire: Fire) -> None:
        codes, reply = None, await self._commit(fire)
        if isinstance(reply, FireReply) and len(reply.codes) == len(fire.items):
            codes = reply.codes
        elif reply is not None:
            logger.error("request to fire %d ticks was rejected: %s", len(fire.items), reply.code)
        self.on_event(FireResult(fire=fire, codes=codes))

    async def _release(self, release: Release) -> None:
        reply = await self._commit(release)
        # `clock_off` means that this node's clock is ahead of the cluster clock, or that the cluster clock is stale.
        # `out_of_order` means that the Release of an earlier tick is still in flight.
        resolved = reply is not None and reply.code not in ("clock_off", "out_of_order")
        self.on_event(ReleaseResult(run_id=release.run_id, token=release.token, resolved=resolved))

    async def _enforce_deadline(self, deadline: Deadline) -> None:
        await self._commit(deadline)
        self._deadlines.on_result(self._clock.monotonic(), deadline)

    async def _step_backfill(self, step: StepBackfill) -> None:
        reply = await self._commit(step)
        self._backfills.on_result(self._clock.wall_ms(), step.backfill_id, None if reply is None else reply.code)
        self._wakeup.wake()

    async def _commit(self, command: Command) -> AnyReply | None:
        """Return the command's reply, or None if it got none. Thousands can fail together, so only one is logged."""
        # A command that times out in a slow log is still applied, so repeating it would only add load.
        timeout_s = self._config.propose_timeout_s + min(BATCHES_MAX * self._log.load.lag_s, EXTRA_DELAY_MAX_S)
        try:
            # Teams have taken turns by now. With a flow each, their commands would crowd out the results.
            reply = await commit(self._log, command, timeout_s)
        except LogError as error:
            if not self._is_failing:
                logger.warning("failed to commit %s: %s; retrying all due work", type(command).__name__, error)
            reply = None
        self._is_failing = reply is None
        return reply
