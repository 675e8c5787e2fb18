from collections.abc import Iterator

import pytest

from tests.support.statemachine.driver import Driver
from tests.support.statemachine.tasks import Shop


@pytest.fixture
def shop(owned: Driver) -> Iterator[Shop]:
    """An application whose state is checked after the test."""
    yield (shop := Shop(owned))
    shop.check()
