"""Helpers that leave further cases and examples to `make test-long`."""

from typing import Any

import pytest
from hypothesis import settings


def long_cases(*cases: Any) -> list[Any]:
    """Return cases that only `make test-long` runs. A tuple holds the values of several parameters."""
    return [pytest.param(*(case if isinstance(case, tuple) else (case,)), marks=pytest.mark.long) for case in cases]


def example_count(full: int) -> int:
    """Scale a test's number of Hypothesis examples by the active profile. Hypothesis's own profiles run them all."""
    return max(1, full * settings().max_examples // settings.get_profile("default").max_examples)
