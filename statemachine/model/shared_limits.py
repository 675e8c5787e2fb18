"""The rule that divides a shared limit between teams (docs/limits.md)."""

from __future__ import annotations

ADMIN_RESERVE_DIVISOR = 8
"""One eighth of a limit is reserved for cluster admins."""


def within_share(*, held: int, used: int, capacity: int, use_reserve: bool = False) -> bool:
    """Return whether a team that holds `held` units may take another, when `used` of `capacity` are in use overall.

    A team may grow while it holds less than remains free. So one team gets up to half, and n equally busy teams get
    1/(n+1) each, which leaves a share for a new team. `use_reserve` includes the part reserved for cluster admins.
    """
    reserve = 0 if use_reserve else capacity // ADMIN_RESERVE_DIVISOR
    return held < capacity - reserve - used
