"""The rules that share slots and limits between teams (docs/reference/limits.md).

Attempts are never preempted, so a team can start promptly only if a slot was kept free for it. The dispatcher applies
this *headroom* rule to the claims of each session, and each node applies it to the attempts that it runs.
"""

from functools import cache

from statemachine.model.limits import HEADROOM_DIVISOR, HEADROOM_MAX, HEADROOM_MIN

ADMIN_RESERVE_DIVISOR = 8
"""One eighth of a limit is reserved for cluster admins."""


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


def within_share(*, held: int, used: int, capacity: int, use_reserve: bool = False) -> bool:
    """Return whether a team that holds `held` units may take another, when `used` of `capacity` are in use overall.

    A team may grow while it holds less than remains free. So one team gets up to half, and n equally busy teams get
    1/(n+1) each, which leaves a share for a new team. `use_reserve` includes the part reserved for cluster admins.
    """
    reserve = 0 if use_reserve else capacity // ADMIN_RESERVE_DIVISOR
    return held < capacity - reserve - used
