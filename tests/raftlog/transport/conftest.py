from collections.abc import Iterator

import pytest

from tests.support.raftlog.peer_net import Net


@pytest.fixture
def net() -> Iterator[Net]:
    net = Net()
    yield net
    net.close()
