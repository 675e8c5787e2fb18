"""Shorten a campaign to a reproducible sample. As a pytest plugin, this module samples the cases of every test."""

import math
import random
from collections import defaultdict
from collections.abc import Sequence

import pytest


def sample[Case](cases: Sequence[Case], share: float, seed: int) -> list[Case]:
    """Return a share (0 to 1) of the cases, and at least one, in their original order."""
    count = max(1, math.ceil(share * len(cases)))
    return [cases[index] for index in sorted(random.Random(seed).sample(range(len(cases)), count))]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sample", type=float, default=1.0, help="share of each test's cases to run, from 0 to 1")
    parser.addoption("--seed", type=int, default=0, help="random seed of --sample")


@pytest.hookimpl(trylast=True)  # after -m has deselected tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not 0 <= config.option.sample <= 1:
        raise pytest.UsageError("--sample must be from 0 to 1, such as 0.1")
    tests = defaultdict(list)
    for item in items:
        # Tests that repeat what CI covers count as the cases of one test, so that a sample can leave some out.
        is_repeat = any(mark.kwargs.get("repeat") for mark in item.iter_markers("long"))
        tests["repeats" if is_repeat else item.nodeid.partition("[")[0]].append(item)
    kept = {item for cases in tests.values() for item in sample(cases, config.option.sample, config.option.seed)}
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]
