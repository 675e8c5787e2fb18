"""A node that is to rest. (With others beside it: tests/cluster/operations/test_draining.py.)"""

from __future__ import annotations

import pytest

from node.interface import Conflict
from tests.support.node.fixtures import LiveNode


async def test_the_only_node_that_works_does_not_rest(live: LiveNode) -> None:
    await live.wait_for_session()
    with pytest.raises(Conflict, match="only one"):
        await live.service.drain()
    assert not (await live.service.drain(undo=True)).draining
