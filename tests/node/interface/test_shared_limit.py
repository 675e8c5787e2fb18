"""Per-tenant shares of in-memory limits."""

import asyncio
from contextlib import ExitStack, suppress

import pytest

from node.interface import shared_limit
from node.interface.errors import Overloaded
from node.interface.shared_limit import TENANT, SharedLimit, Tenant


def fill(limit: SharedLimit, tenant: Tenant, stack: ExitStack) -> int:
    TENANT.set(tenant)
    held = 0
    with suppress(Overloaded):
        while True:
            stack.enter_context(limit.hold())
            held += 1
    return held


async def use(limit: SharedLimit, team: str) -> None:
    TENANT.set(Tenant(team))
    async with limit.wait_and_hold():
        pass


async def test_teams_cannot_take_the_admin_reserve() -> None:
    limit = SharedLimit("slots", 16)
    with ExitStack() as stack:
        assert [fill(limit, Tenant(team), stack) for team in "abcde"] == [7, 4, 2, 1, 0]
        assert [fill(limit, Tenant(name, is_admin=True), stack) for name in "xyz"] == [1, 1, 0]


async def test_a_team_waits_only_behind_itself_and_cancellation_leaks_nothing() -> None:
    limit = SharedLimit("slots", 16)
    with ExitStack() as stack:
        fill(limit, Tenant("red"), stack)
        waiters = [asyncio.create_task(use(limit, "red")) for _ in range(3)]
        await asyncio.create_task(use(limit, "blue"))
        assert not any(waiter.done() for waiter in waiters)
        waiters[0].cancel()
    waiters[1].cancel()  # already granted
    await waiters[2]
    with ExitStack() as stack:
        assert fill(limit, Tenant("red"), stack) == 7


async def test_waiting_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_limit, "QUEUE_TIMEOUT_S", 0)
    with pytest.raises(Overloaded):
        await use(SharedLimit("slots", 0), "red")
