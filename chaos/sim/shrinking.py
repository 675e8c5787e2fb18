"""Find the smallest set of faults with which a seed fails, by delta debugging (ddmin; Zeller and Hildebrandt, 2002).

A fault's parameters depend only on the seed and the fault's number, so removing one does not change the others.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from chaos.sim.campaign import Campaign, SeedVerdict
from chaos.sim.parallel import run_campaign

TRIES_MAX = 60
"""Maximum number of simulations per shrink."""


class _Exhausted(Exception):
    """The limit on tries was reached."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Shrunk:
    """The result of shrinking a seed."""

    verdict: SeedVerdict
    """The verdict of the smallest schedule that still fails."""
    faults: int
    tries: int
    minimal: bool
    """True if removing any one fault makes the seed pass; False if the tries ran out first."""


def shrink_seed(failed: SeedVerdict, campaign: Campaign, monotonic: Callable[[], float]) -> Shrunk:
    """Find a small subset of a failed seed's faults that still violates one of the same guarantees."""
    guarantees = {violation.guarantee for violation in failed.violations}
    smallest = failed

    def fails(numbers: Sequence[int]) -> bool:
        nonlocal smallest
        one = replace(campaign, first_seed=failed.seed, seeds=1, only=tuple(numbers))
        verdict = next(iter(run_campaign(one, monotonic)))
        if guarantees.isdisjoint(violation.guarantee for violation in verdict.violations):
            return False
        smallest = verdict
        return True

    numbers, tries, minimal = shrink(campaign.numbers, fails)
    return Shrunk(verdict=smallest, faults=len(numbers), tries=tries, minimal=minimal)


def shrink(
    numbers: Sequence[int], fails: Callable[[Sequence[int]], bool], *, tries_max: int = TRIES_MAX
) -> tuple[list[int], int, bool]:
    """Return a small failing subset of `numbers`, the number of tries, and whether the subset is 1-minimal.

    `numbers` as a whole must be known to fail.
    """
    tried: dict[tuple[int, ...], bool] = {}

    def still_fails(part: Sequence[int]) -> bool:
        key = tuple(part)
        if key not in tried:
            if len(tried) >= tries_max:
                raise _Exhausted
            tried[key] = fails(part)
        return tried[key]

    smallest = list(numbers)
    try:
        if not smallest or still_fails([]):
            return [], len(tried), True
        parts = 2
        while len(smallest) > 1:
            found = next((part for part in _candidates(smallest, parts) if still_fails(part)), None)
            if found is None and parts >= len(smallest):
                break
            if found is None:
                parts = min(2 * parts, len(smallest))
            else:
                parts = 2 if len(found) * parts <= len(smallest) + parts else max(parts - 1, 2)
                smallest = found
    except _Exhausted:
        return smallest, len(tried), False
    return smallest, len(tried), True


def _candidates(numbers: list[int], parts: int) -> list[list[int]]:
    """Split `numbers` into chunks, and return the chunks followed by their complements."""
    size = -(-len(numbers) // parts)
    starts = range(0, len(numbers), size)
    chosen = [numbers[start : start + size] for start in starts]
    rests = [numbers[:start] + numbers[start + size :] for start in starts]
    return chosen + (rests if len(chosen) > 2 else [])
