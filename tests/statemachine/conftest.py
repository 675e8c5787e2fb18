from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from statemachine.model.cluster_version import VERSION_MAX
from tests.support.statemachine.driver import Driver


@pytest.fixture
def cluster_version() -> int:
    return VERSION_MAX


@pytest.fixture
def driver(tmp_path: Path, cluster_version: int) -> Iterator[Driver]:
    """An empty state machine."""
    driver = Driver(tmp_path, cluster_version)
    yield driver
    driver.environment.close()


@pytest.fixture
def owned(driver: Driver) -> Driver:
    """A state machine in which n1 has a session (10 slots, 10 ahead) and owns every bucket at epoch 1."""
    driver.open()
    driver.own_all()
    return driver
