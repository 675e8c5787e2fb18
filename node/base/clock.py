"""Clock access. Other modules receive a `Clock`, or the time as an argument."""

import time
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Protocol

_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - naive, so that isoformat adds no offset


class Clock(Protocol):
    """The wall, monotonic and boot clocks. They are not interchangeable: leases are only safe on the boot clock."""

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds. It can jump in either direction."""
        ...

    def monotonic(self) -> float:
        """Return seconds on a clock that never jumps and stops during suspend. Use it for durations."""
        ...

    def boottime(self) -> float:
        """Return seconds on a clock that never jumps and keeps running during suspend. Use it for leases."""
        ...


class SystemClock:
    """The operating system's clocks."""

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic(self) -> float:
        return time.monotonic()

    def boottime(self) -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)


@lru_cache(maxsize=2048)  # Many jobs and runs share a due time.
def rfc3339(time_ms: int) -> str:
    """Format Unix milliseconds as RFC 3339 in UTC, such as "2026-11-30T01:00:00.000Z"."""
    return (_EPOCH + timedelta(milliseconds=time_ms)).isoformat(timespec="milliseconds") + "Z"


def unix_ms(timestamp: str) -> int:
    """Convert a timestamp that `rfc3339` formatted to Unix milliseconds. Raises ValueError."""
    return round(datetime.fromisoformat(timestamp).timestamp() * 1000)


def rfc3339_or_none(time_ms: int | None) -> str | None:
    return None if time_ms is None else rfc3339(time_ms)


def cpu_time_s() -> float:
    """Return the CPU time that this thread has used, in seconds. It is real even in a simulation."""
    return time.thread_time()


def instant(time_ms: int) -> str:
    """Format a time to the second, such as 2026-11-30T01:00:00Z."""
    return rfc3339(time_ms)[:-5] + "Z"
