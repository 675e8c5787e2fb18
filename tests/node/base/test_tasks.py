"""The sleep that makes polling loops wake together."""

import asyncio

import pytest

from node.base.tasks import until_next


@pytest.mark.parametrize(("now_s", "period_s", "wakes_s"), [(7.1, 1, 8), (7.9, 0.25, 8), (8, 1, 9), (7.999, 1, 9)])
async def test_a_loop_wakes_once_at_each_multiple_of_its_period(now_s: float, period_s: float, wakes_s: float) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio.get_running_loop(), "time", lambda: now_s)
        assert now_s + until_next(period_s) == pytest.approx(wakes_s)
