"""Search seeds for a violation, for tests that disable a safeguard and expect a failure."""

from collections.abc import Callable
from typing import Any

from chaos.sim.campaign import Campaign, run_seed
from node.base.clock import SystemClock

SEARCH_SEEDS_MAX = 80
"""Seeds to try. Each test starts at a seed known to fail, and searches on if the random draws have changed."""


def finds_violation(
    guarantee: str, first_seed: int, wanted: Callable[[list[str]], bool] = bool, *, nodes: int = 3, **campaign: Any
) -> bool:
    """Return True if some seed violates the guarantee and `wanted` accepts the violation messages."""
    for seed in range(first_seed, first_seed + SEARCH_SEEDS_MAX):
        verdict = run_seed(seed, Campaign(first_seed=seed, seeds=1, nodes=nodes, **campaign), SystemClock().monotonic)
        seen = [violation.message for violation in verdict.violations if violation.guarantee == guarantee]
        if seen and wanted(seen):
            return True
    return False
