"""Tests on both sides of an allowance's limit. tests/chaos/test_allowances.py runs each module's `EDGES`."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple


class Edge(NamedTuple):
    """A checker accepts `build(limit - step)` and rejects `build(limit + step)`.

    `allowances` names the constants that make up the limit, separated by spaces. The limit itself is a literal, so that
    changing one of them fails the test.
    """

    name: str
    allowances: str
    checker: Callable[[Any], Iterable[object]]
    build: Callable[[float], Any]
    limit: float
    step: float = 0.01
