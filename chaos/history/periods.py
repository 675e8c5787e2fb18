"""Sets of moments on the test clock, stored as the bits of an integer so that set operations are cheap."""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf

STEPS_PER_S = 100


@dataclass(frozen=True, slots=True)
class Periods:
    """A set of moments from 0 s on, rounded to 10 ms. It supports `|`, `&` and `-`, and is false if it is empty."""

    bits: int = 0

    def __or__(self, other: Periods) -> Periods:
        return Periods(self.bits | other.bits)

    def __and__(self, other: Periods) -> Periods:
        return Periods(self.bits & other.bits)

    def __sub__(self, other: Periods) -> Periods:
        return Periods(self.bits & ~other.bits)

    def __bool__(self) -> bool:
        return self.bits != 0

    def __contains__(self, at_s: float) -> bool:
        return bool(self.bits & _bit(at_s))

    @property
    def seconds(self) -> float:
        """The total length."""
        return inf if self.bits < 0 else self.bits.bit_count() / STEPS_PER_S

    @property
    def first_s(self) -> float:
        """The earliest moment, or infinity if there is none."""
        return ((self.bits & -self.bits).bit_length() - 1) / STEPS_PER_S if self else inf

    @property
    def last_s(self) -> float:
        """The end of the latest period, or 0 if there is none."""
        return inf if self.bits < 0 else self.bits.bit_length() / STEPS_PER_S

    def earliest(self, seconds: float) -> Periods:
        """Return the earliest moments, up to this total length."""
        later = self.bits
        for _ in range(round(seconds * STEPS_PER_S)):
            later &= later - 1
        return self - Periods(later)


NEVER, ALWAYS = Periods(), Periods(-1)


def during(from_s: float, until_s: float = inf) -> Periods:
    """Return the moments in [`from_s`, `until_s`)."""
    return Periods(_bit(until_s) - _bit(from_s)) if from_s < until_s else NEVER


def _bit(at_s: float) -> int:
    return 0 if at_s == inf else 1 << round(max(at_s, 0) * STEPS_PER_S)


def union(periods: Iterable[Periods]) -> Periods:
    return at_least(1, periods)


def at_least(count: float, periods: Iterable[Periods]) -> Periods:
    """Return the moments that are in `count` or more of the periods."""
    levels = [ALWAYS.bits, *[0] * int(count)]
    for period in periods:
        bits, level = period.bits, 1
        while bits and level <= count:
            levels[level], bits = levels[level] | bits, levels[level] & bits
            level += 1
    return Periods(levels[-1])
