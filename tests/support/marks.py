"""Marks for single cases of a parametrized test."""

from __future__ import annotations

from typing import Any

import pytest

at_version_5 = pytest.mark.parametrize("cluster_version", [5])
"""Gives a test of the state machine a `driver` at cluster version 5."""


def long_cases(*cases: Any) -> list[Any]:
    """Return cases that only `make test-long` runs. A tuple holds the values of several parameters."""
    return [pytest.param(*(case if isinstance(case, tuple) else (case,)), marks=pytest.mark.long) for case in cases]
