"""Shorten a campaign to a reproducible sample. As a pytest plugin, this module samples the test cases."""

import math
from collections.abc import Sequence
from hashlib import sha256

import pytest


def sample(names: Sequence[str], share: float, seed: int) -> list[str]:
    """Return a share (0 to 1) of the names, rounded up, in their original order.

    A name's rank depends only on the seed, so a new test leaves the rest of the sample almost as it was.
    """
    ranked = sorted(names, key=lambda name: sha256(f"{seed} {name}".encode()).digest())
    chosen = set(ranked[: math.ceil(share * len(names))])
    return [name for name in names if name in chosen]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sample", type=float, default=1.0, help="share of the test cases to run, from 0 to 1")
    parser.addoption("--seed", type=int, default=0, help="random seed of --sample")


@pytest.hookimpl(trylast=True)  # after -m has deselected tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not 0 <= config.option.sample <= 1:
        raise pytest.UsageError("--sample must be from 0 to 1, such as 0.1")
    kept = set(sample([item.nodeid for item in items], config.option.sample, config.option.seed))
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in kept])
    items[:] = [item for item in items if item.nodeid in kept]
