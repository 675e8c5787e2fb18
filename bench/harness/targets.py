"""Performance targets, and how they scale with the speed of the machine."""

from __future__ import annotations

from dataclasses import dataclass

REFERENCE_BARE_PER_S = 4_270.0
"""Rate of the bare client on the two-core machine for which the absolute targets were set."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Target:
    """The required (`must`) and desired (`aim`) limits of one figure. Either may be None."""

    must: float | None
    aim: float | None
    is_minimum: bool
    scaled: bool = False
    """Scale the limits by the machine's speed: a minimum (a rate) rises with it, and a maximum (a time) falls."""
    relative_to: str | None = None
    """Name of another benchmark. The limits are then multiples of its figure of the same name."""

    def speed_factor(self, bare_per_s: float) -> float:
        """Return the factor that converts the limits to a machine whose bare client reaches `bare_per_s`."""
        speed = bare_per_s / REFERENCE_BARE_PER_S if self.scaled else 1.0
        return speed if self.is_minimum else 1 / speed

    def is_met(self, value: float, limit: float) -> bool:
        return value >= limit if self.is_minimum else value <= limit


def at_least(must: float | None, aim: float | None = None, *, scaled: bool = False) -> Target:
    """Return a target for a figure for which higher is better."""
    return Target(must=must, aim=aim, is_minimum=True, scaled=scaled)


def at_most(
    must: float | None, aim: float | None = None, *, scaled: bool = False, relative_to: str | None = None
) -> Target:
    """Return a target for a figure for which lower is better."""
    return Target(must=must, aim=aim, is_minimum=False, scaled=scaled, relative_to=relative_to)
