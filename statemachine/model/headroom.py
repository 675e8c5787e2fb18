"""The headroom rule, which keeps slots free for teams that hold few of them.

Attempts are never preempted, so a team can start promptly only if a slot was kept free for it. The dispatcher applies
this rule to the claims of each session, and each node applies it to the attempts that it runs.
"""

from __future__ import annotations

from functools import cache

from statemachine.model.limits import HEADROOM_DIVISOR, HEADROOM_MAX, HEADROOM_MIN


@cache
def headroom(capacity: int) -> int:
    """Return how many of `capacity` slots are reserved for lightly loaded teams: at most a third, rounded down."""
    return min(max(capacity // HEADROOM_DIVISOR, HEADROOM_MIN), HEADROOM_MAX, capacity // 3)


def admits(capacity: int, used: int, held: int, weight: int) -> bool:
    """Return whether a team that holds `held` of the `used` slots of a pool may take one more.

    Any team may take an unreserved slot. A team may take a reserved slot if it holds fewer slots than remain free.
    While about half of the reserve is still free, it is enough to hold less than `weight` / 3 of the used slots.
    """
    free, reserved = capacity - used, headroom(capacity)
    return free > reserved or free > held or (2 * free > reserved + 1 and 3 * held < used * weight)
