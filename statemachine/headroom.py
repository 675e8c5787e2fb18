"""The headroom rule, which keeps slots free for teams that hold few of them.

Attempts are never preempted, so a team can start promptly only if a slot was kept free for it. The dispatcher applies
this rule to the claims of each session, and each node applies it to the attempts that it runs.
"""

from __future__ import annotations

from functools import cache

from statemachine.limits import HEADROOM_DIVISOR, HEADROOM_MAX, HEADROOM_MIN


@cache
def headroom(capacity: int) -> int:
    """Return how many slots of a pool are reserved. Never more than a third, so a pool of one or two has none."""
    return min(max(capacity // HEADROOM_DIVISOR, HEADROOM_MIN), HEADROOM_MAX, capacity // 3)


def admits(capacity: int, used: int, held: int) -> bool:
    """Return whether a team that holds `held` of the `used` slots of a pool may take one more.

    A team gets a reserved slot only while it holds fewer slots than remain free, so it leaves half for later teams."""
    free = capacity - used
    return free > held or free > headroom(capacity)
