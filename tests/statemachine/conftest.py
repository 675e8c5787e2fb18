from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.statemachine.driver import Driver


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Driver]:
    """An empty state machine."""
    driver = Driver(tmp_path)
    yield driver
    driver.environment.close()


@pytest.fixture
def owned(driver: Driver) -> Driver:
    """A state machine in which n1 has a session (10 slots, 10 ahead) and owns every bucket at epoch 1."""
    driver.open()
    driver.own_all()
    return driver
