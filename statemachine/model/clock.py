"""The cluster clock until the leader's first SetClock (timekeeping.py): the median of the live sessions' wall clocks.

A session's clock is read from its node's commands, so the cluster clock lags real time: by a second or two normally, by
up to a session TTL while nodes fail, and by a whole outage until a majority proposes again. Checks of a proposer's
clock therefore allow CLOCK_SKEW_MAX_MS.
"""

from collections.abc import Collection, Sequence

from statemachine.model.limits import (
    ALONE_RENEWALS,
    ALONE_SKEW_MAX_MS,
    CLOCK_SKEW_MAX_MS,
    LEFT_ALONE_RENEWALS,
    MEMBER_RENEWALS_FACTOR,
    READING_FRESH_MS,
)
from statemachine.model.records import Session


def cluster_clock_ms(sessions: Collection[Session], last_ms: int | None) -> int | None:
    """Return the cluster clock, given each node's latest session and the previous value. None if never known."""
    live = [session for session in sessions if session.live]
    clock_ms = median_ms([session.wall_ms for session in live], last_ms)
    if last_ms is not None and is_clock_skewed(clock_ms, last_ms) and _is_unconfirmed(live, clock_ms, last_ms):
        steady_ms = nearest_ms([session.wall_ms for session in live], last_ms)
        clock_ms = last_ms if is_clock_skewed(steady_ms, last_ms) else steady_ms
    waits = len(live) == 1 < len(sessions) and _must_wait(live[0])
    if waits and is_clock_skewed(clock_ms, last_ms, ALONE_SKEW_MAX_MS):
        # This node is the first one back after an outage, or the others are restarting. Its clock may be wrong, so keep
        # the previous time until the others return: a false jump would skip ticks.
        return last_ms
    if clock_ms is not None and last_ms is not None and _is_lone_lead(live, clock_ms, last_ms):
        return last_ms
    return clock_ms


def _is_lone_lead(live: Collection[Session], clock_ms: int, last_ms: int) -> bool:
    """Return whether only one reading supports a jump forward to `clock_ms`, while another one lags the cluster clock.

    The lagging node is probably down, so the leading one is in effect alone. The wait ends when the lagging node
    catches up or its session ends. A node that reported a skewed clock may do neither, so it does not count.
    """
    if clock_ms - last_ms <= ALONE_SKEW_MAX_MS:
        return False
    supporters = sum(session.wall_ms >= clock_ms - ALONE_SKEW_MAX_MS for session in live)
    return supporters == 1 and any(session.wall_ms < last_ms and session.off_at_ms is None for session in live)


def _is_unconfirmed(live: Collection[Session], clock_ms: int | None, last_ms: int) -> bool:
    """Return whether a jump of the cluster clock to `clock_ms` must wait for newer clock readings.

    It must if some reading is stale (that clock may since have been corrected) and the fresh readings that agree with
    `clock_ms` are not a majority of the live sessions.
    """
    fresh = [
        reading
        for reading in live
        if not reading.suspect and not is_clock_skewed(reading.off_at_ms, last_ms, READING_FRESH_MS)
    ]
    return len(fresh) < len(live) and 2 * sum(
        not is_clock_skewed(reading.wall_ms, clock_ms) for reading in fresh
    ) <= len(live)


def _must_wait(session: Session) -> bool:
    """Return whether the only live session needs more renewals before its clock may make the cluster clock jump."""
    was_always_alone = session.alone == session.renewal
    return session.alone < MEMBER_RENEWALS_FACTOR * (ALONE_RENEWALS if was_always_alone else LEFT_ALONE_RENEWALS)


def median_ms(readings_ms: Collection[int], last_ms: int | None, near_ms: int = CLOCK_SKEW_MAX_MS) -> int | None:
    """Return the median of the clock readings, ignoring outliers.

    Only readings in a majority that agrees to within `near_ms` count. If there are two middle readings, return the one
    nearer to `last_ms`, the previous result. If no majority agrees (for example, one clock goes wrong just after
    another was corrected), return the reading nearest to `last_ms`.
    """
    if not readings_ms:
        return last_ms
    ordered = sorted(readings_ms)
    agreeing = _agreeing(ordered, near_ms)
    candidates = agreeing or ordered
    low, high = candidates[(len(candidates) - 1) // 2], candidates[len(candidates) // 2]
    if last_ms is None:
        return low
    return nearest_ms((low, high) if agreeing else ordered, last_ms)


def nearest_ms(readings_ms: Collection[int], to_ms: int) -> int:
    """Return the reading nearest to `to_ms`, the earlier one on a tie. There must be at least one."""
    return min(readings_ms, key=lambda reading_ms: (abs(reading_ms - to_ms), reading_ms))


def _agreeing(ordered_ms: Sequence[int], near_ms: int) -> Sequence[int]:
    """Return the readings that are part of a majority whose clocks differ by at most `near_ms`."""
    if ordered_ms[-1] - ordered_ms[0] <= near_ms:
        return ordered_ms
    others = len(ordered_ms) // 2  # a reading and this many others form a majority
    firsts = range(len(ordered_ms) - others)
    agree = [first for first in firsts if ordered_ms[first + others] - ordered_ms[first] <= near_ms]
    return ordered_ms[agree[0] : agree[-1] + others + 1] if agree else ()


def is_clock_skewed(wall_ms: int | None, clock_ms: int | None, most_ms: int = CLOCK_SKEW_MAX_MS) -> bool:
    """Return whether a wall clock is more than `most_ms` from the cluster clock. False if either is unknown."""
    return wall_ms is not None and clock_ms is not None and abs(wall_ms - clock_ms) > most_ms
