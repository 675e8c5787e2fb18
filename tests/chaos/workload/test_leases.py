"""Tests of the lease workload's clients."""

from unittest.mock import AsyncMock

import pytest

from chaos.sim.environment.virtual_loop import VirtualLoop
from chaos.workload.leases import CHANGE_EVERY_S, keep_changing

CALLS = ["create", "update", "update", "pause", "resume", "update"]


@pytest.mark.parametrize("count", range(1, len(CALLS) + 1))
def test_editor_sends_no_change_after_the_faults_end(count: int) -> None:
    loop, client = VirtualLoop(), AsyncMock(stopping=False)
    task = loop.create_task(keep_changing(client, 0))
    loop.run_until((count - 0.5) * CHANGE_EVERY_S)
    client.stopping = True
    loop.run_until(60.0)
    assert task.done()
    assert [name for name, _, _ in client.method_calls] == CALLS[:count]
