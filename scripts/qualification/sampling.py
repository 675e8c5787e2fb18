"""Shorten a campaign to a reproducible sample. As a pytest plugin, this module samples and counts the test cases."""

import math
import random
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

import pytest

from scripts.qualification.samples import sample_line

FULL_COUNT = pytest.StashKey[int]()
"""The number of selected cases before sampling."""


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
    config.stash[FULL_COUNT] = len(items)
    if hasattr(config, "workeroutput"):  # With pytest-xdist, the process that prints the count collects no tests.
        config.workeroutput["full_count"] = len(items)
    tests = defaultdict(list)
    for item in items:
        # Tests that repeat what CI covers count as the cases of one test, so that a sample can leave some out.
        is_repeat = any(mark.kwargs.get("repeat") for mark in item.iter_markers("long"))
        tests["repeats" if is_repeat else item.nodeid.partition("[")[0]].append(item)
    kept = {item for cases in tests.values() for item in sample(cases, config.option.sample, config.option.seed)}
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    if full_count := getattr(node, "workeroutput", {}).get("full_count"):  # A worker that crashed has no output.
        node.config.stash[FULL_COUNT] = full_count


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    outcomes = ("passed", "failed", "xfailed", "xpassed")
    ran = {report.nodeid for outcome in outcomes for report in terminalreporter.stats.get(outcome, ())}
    terminalreporter.write_line(sample_line(len(ran), config.stash.get(FULL_COUNT, 0), "test cases"))
