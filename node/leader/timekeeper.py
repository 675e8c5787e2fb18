"""Decide the cluster's time, on the leader.

The time runs on the monotonic clock and follows the wall clocks of a majority of the members, but not their large
jumps. Such a jump is recorded in the state as an alarm, and accepted only if it lasts.
"""

import logging
from collections.abc import Collection, Mapping
from statistics import median_low

from msgspec.structs import replace

from node.base.clock import rfc3339
from node.base.context import NodeContext, NodePart
from node.base.proposals import commit
from node.base.tasks import Wakeup, until_next
from node.session.clock_skew import CLOCK_EVERY_MS, NEAR_MS, TRUSTED_MS, ClockSkews
from node.session.quorum_probe import QuorumProbe
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, LogStatus, Role
from statemachine.model.clock import is_clock_skewed, median_ms
from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.timekeeping import ClockJump, ClockReading, Timekeeping
from statemachine.protocol.commands import SetClock
from statemachine.queries.read_view import ReadView

STEP_EVERY_S = 1.0
WAITING_STEP_EVERY_S = 0.1
"""Interval between steps while the leader does not know the time."""
ALL_READINGS_WAIT_S = 3.0
"""Time for which a leader that does not know the time waits for every connected member, because one may know it."""
MAJORITY_WAIT_S = 30.0
"""Time after which it no longer waits for a majority either."""

logger = logging.getLogger(__name__)


class Timekeeper:
    """Keeper of the cluster's time. Call `step` while this node is the leader and `step_down` otherwise."""

    def __init__(self, skews: ClockSkews, *, hold_s: float) -> None:
        self._skews = skews
        self._hold_ms = round(hold_s * 1000)
        self._waiting_since_s: float | None = None
        self._disputed_ms: tuple[int, ...] | None = None
        """This leader's `Timekeeping.disputed_ms`, which may not be committed yet. None until it has taken over."""

    @property
    def is_waiting(self) -> bool:
        """True while the leader waits for clock readings, because it does not know the time."""
        return self._waiting_since_s is not None

    def step_down(self) -> None:
        self._skews.leads = False
        self._waiting_since_s = None
        self._disputed_ms = None

    def step(
        self, now_s: float, view: ReadView, members: Collection[str], disconnected: Collection[str] = ()
    ) -> SetClock | None:
        """Adjust the time that this node keeps, and return the command to propose, if any. `view` must be current."""
        stored_ms, timekeeping = view.clock_ms(), view.timekeeping()
        if stored_ms is None:  # A new cluster rejects SetClock until its first session opens.
            self._waiting_since_s = now_s
            return None
        self._skews.observe_cluster_clock(stored_ms, timekeeping)
        readings = self._skews.readings()
        now_ms = self._skews.reading().time_ms
        if now_ms is None or timekeeping is None or now_ms < stored_ms - CLOCK_SKEW_MAX_MS:
            # This node has just started, or its monotonic clock stood still while others led.
            self._skews.leads = False
            if self._must_wait(now_s, readings, members, disconnected):
                return None
            now_ms = _recover_time_ms(readings, members, stored_ms, timekeeping)
            if all(reading.time_ms is None for reading in readings.values()):
                self._disputed_ms = tuple(one.wall_ms - now_ms for one in readings.values() if one.wall_ms > now_ms)
        self._waiting_since_s = None
        before = timekeeping or Timekeeping()
        disputed_ms = before.disputed_ms if self._disputed_ms is None else self._disputed_ms
        offsets_ms = [reading.wall_ms - now_ms for node, reading in readings.items() if node in members]
        majority = len(members) // 2 + 1
        move_ms, jump = self._follow(now_ms, offsets_ms, majority, replace(before, disputed_ms=disputed_ms))
        self._disputed_ms = () if _agree(offsets_ms, majority) else disputed_ms
        # A step takes effect when it is applied, on this node as on the others.
        step_ms = move_ms if abs(move_ms) > TRUSTED_MS and timekeeping is not None else 0
        self._skews.lead(now_ms + move_ms - step_ms)
        synced = tuple(
            session.node
            for session in view.sessions()
            if session.live and session.off_at_ms is not None and _is_synced(readings.get(session.node), now_ms)
        )
        is_doubt_new = _differs(jump, before.jump) or self._disputed_ms != before.disputed_ms
        sets_time = timekeeping is None or step_ms != 0
        is_news = sets_time or is_doubt_new or bool(synced)
        if not is_news and now_ms - stored_ms < CLOCK_EVERY_MS:
            return None
        return SetClock(
            now_ms=now_ms + move_ms,
            epoch=before.epoch,
            step_ms=step_ms,
            jump=jump,
            synced=synced,
            disputed_ms=self._disputed_ms,
        )

    def _must_wait(
        self, now_s: float, heard: Collection[str], members: Collection[str], disconnected: Collection[str]
    ) -> bool:
        if self._waiting_since_s is None:
            self._waiting_since_s = now_s
        silent = [node for node in members if node not in heard]
        if 2 * len(silent) >= len(members):
            return now_s - self._waiting_since_s < MAJORITY_WAIT_S
        return now_s - self._waiting_since_s < ALL_READINGS_WAIT_S and any(node not in disconnected for node in silent)

    def _follow(
        self, now_ms: int, offsets_ms: Collection[int], majority: int, before: Timekeeping
    ) -> tuple[int, ClockJump | None]:
        """Return how far to move the time, and the jump to record. `offsets_ms` are the wall clocks less `now_ms`."""
        jump = before.jump
        middle_ms = _middle_ms(offsets_ms)
        agree = _agree(offsets_ms, majority)
        far_ms = [offset_ms for offset_ms in offsets_ms if abs(offset_ms) > CLOCK_SKEW_MAX_MS]
        # If the clocks undo an accepted jump forward, the monotonic clock was right after all.
        is_undone = before.step_ms > 0 > middle_ms and not is_clock_skewed(-middle_ms, before.step_ms)
        # An estimate that no majority supported is not worth keeping against the clock that proves to be right.
        is_settled = jump is None and any(abs(offset_ms - middle_ms) <= NEAR_MS for offset_ms in before.disputed_ms)
        if agree and (is_undone or is_settled or abs(middle_ms) <= CLOCK_SKEW_MAX_MS):
            return middle_ms, None
        if not agree and len(far_ms) < majority:
            return 0, (None if len(offsets_ms) - len(far_ms) >= majority else jump)
        offset_ms = middle_ms if agree else median_low(far_ms)
        if jump is None or is_clock_skewed(offset_ms, jump.offset_ms):
            return 0, ClockJump(offset_ms=offset_ms, since_ms=now_ms, accept_ms=now_ms + self._hold_ms)
        if agree and now_ms >= jump.accept_ms:
            return offset_ms, None
        return 0, replace(jump, offset_ms=offset_ms)


class TimekeeperLoop(NodePart):
    """Loop that steps the timekeeper on the leader. On every member, it follows and logs the changes of the time."""

    def __init__(self, context: NodeContext, *, skews: ClockSkews, probe: QuorumProbe) -> None:
        super().__init__(context)
        self._skews = skews
        self._probe = probe
        self._timekeeper = Timekeeper(skews, hold_s=self._config.clock_hold_s)
        self._wakeup = Wakeup()
        self._term: int | None = None
        """The term in which this node, as the leader, has applied all earlier entries."""
        self._logged: Timekeeping | None = None

    def on_status(self, status: LogStatus) -> None:
        """Wake the loop when this node gains or loses the leadership."""
        if (status.term if status.role is Role.LEADER else None) != self._term:
            self._wakeup.wake()

    def on_clock_set(self) -> None:
        """Follow a step of the cluster's time, before any claim that the log holds after it."""
        with self._reader.read_view() as view:
            clock_ms, timekeeping = view.clock_ms(), view.timekeeping()
        is_current = self._probe.is_current
        self._skews.observe_cluster_clock(clock_ms if is_current else None, timekeeping)
        if timekeeping is not None and is_current:
            _log_change(self._logged or replace(timekeeping, jump=None), timekeeping)
            self._logged = timekeeping

    async def run(self) -> None:
        while True:
            try:
                await self._step()
            except LogError as error:
                logger.warning("failed to advance the cluster clock: %s", error)
            is_waiting = self._timekeeper.is_waiting
            await self._wakeup.sleep(WAITING_STEP_EVERY_S if is_waiting else until_next(STEP_EVERY_S))

    async def _step(self) -> None:
        self.on_clock_set()  # Events are only hints.
        status = self._log.status
        if status.role is not Role.LEADER or status.term != self._term:
            self._timekeeper.step_down()
            self._term = None
        if status.role is not Role.LEADER:
            return
        if self._term is None:
            await self._probe.barrier(self._config.propose_timeout_s)
            self._term = status.term
        with self._reader.read_view() as view:
            command = self._timekeeper.step(self._clock.boottime(), view, status.members, status.disconnected)
        if command is not None:
            await commit(self._log, command, self._config.propose_timeout_s, lane=Lane.URGENT)


def _log_change(before: Timekeeping, after: Timekeeping) -> None:
    if after.epoch != before.epoch:
        logger.warning("the cluster time stepped by %+.1f s to follow the members' clocks", after.step_ms / 1000)
    elif after.jump is None and before.jump is not None:
        logger.warning("clock jump resolved: the members' clocks agree with the cluster time again")
    if after.jump is not None and _differs(after.jump, before.jump):
        logger.error(
            "clock jump detected: most members' clocks are %+.1f s off the cluster time, which is kept until %s; "
            "correct the clocks, or run `horae cluster accept-time` if they are right",
            *(after.jump.offset_ms / 1000, rfc3339(after.jump.accept_ms)),
        )


def _recover_time_ms(
    readings: Mapping[str, ClockReading], members: Collection[str], stored_ms: int, timekeeping: Timekeeping | None
) -> int:
    """Return the time that other members have kept. After an outage of all, estimate it from their wall clocks."""
    walls_ms = [reading.wall_ms for node, reading in readings.items() if node in members]
    if timekeeping is None:
        return median_ms(walls_ms, stored_ms, NEAR_MS) or stored_ms
    earliest_ms = stored_ms - CLOCK_SKEW_MAX_MS
    if kept_ms := [reading.time_ms for reading in readings.values() if (reading.time_ms or 0) >= earliest_ms]:
        return max(time_ms or 0 for time_ms in kept_ms)
    # Time has not run backwards. A jump that was held before the outage may or may not have been corrected since.
    held_ms = 0 if timekeeping.jump is None else timekeeping.jump.offset_ms
    options_ms = ([at_ms for at_ms in (wall_ms, wall_ms - held_ms) if at_ms >= earliest_ms] for wall_ms in walls_ms)
    return median_low([min(times_ms) for times_ms in options_ms if times_ms] or [stored_ms])


def _middle_ms(offsets_ms: Collection[int]) -> int:
    return median_ms(offsets_ms, 0, NEAR_MS) or 0


def _agree(offsets_ms: Collection[int], majority: int) -> bool:
    """Return whether a majority of the wall clocks show the same time."""
    middle_ms = _middle_ms(offsets_ms)
    return sum(abs(offset_ms - middle_ms) <= NEAR_MS for offset_ms in offsets_ms) >= majority


def _is_synced(reading: ClockReading | None, now_ms: int) -> bool:
    return reading is not None and reading.time_ms is not None and abs(reading.time_ms - now_ms) <= NEAR_MS


def _differs(jump: ClockJump | None, recorded: ClockJump | None) -> bool:
    """Return whether a jump has begun or ended. A small change of its offset can wait for the next command."""
    return (jump and jump.since_ms) != (recorded and recorded.since_ms)
