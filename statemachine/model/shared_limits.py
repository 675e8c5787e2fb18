"""The rule that divides a shared limit between teams (docs/limits.md)."""

from __future__ import annotations

ADMIN_RESERVE_DIVISOR = 8
"""One eighth of a limit is reserved for cluster admins."""


def within_share(*, held: int, used: int, capacity: int, use_reserve: bool = False) -> bool:
    """Return whether a holder of `held` units may take more, when all holders together use `used` of `capacity`.

    A holder may grow while it holds less than remains free. This dynamic threshold needs no list of teams: one team
    gets up to half, and n equally busy teams settle at 1/(n+1) each, which leaves a share for a newcomer.
    """
    reserve = 0 if use_reserve else capacity // ADMIN_RESERVE_DIVISOR
    return held < capacity - reserve - used
