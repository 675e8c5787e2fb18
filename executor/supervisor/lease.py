"""The clock of attempt leases, and the times at which an attempt is stopped before its lease expires."""

import time

SHARE = 0.1
"""The largest part of a lease that is used for the grace period, and again for the time that SIGKILL may take."""
KILL_MARGIN_S = 1.0
"""Time between SIGKILL and the end of the lease. It covers scheduling delays and the container engine."""
CHECK_S = 0.5
"""The longest sleep before a deadline is checked again. Timers do not count the time that a machine is suspended."""


def boot_time_s() -> float:
    """Return CLOCK_BOOTTIME, which all processes share and which keeps running while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def kill_margin_s(lease_s: float) -> float:
    """Return how long before the end of its lease an attempt gets SIGKILL."""
    return min(KILL_MARGIN_S, lease_s * SHARE)


def lease_grace_s(lease_s: float, kill_grace_s: float) -> float:
    """Return the time between SIGTERM and SIGKILL for an attempt whose lease is about to expire."""
    return min(kill_grace_s, lease_s * SHARE)
