"""Work that can wait yields to a burst, but never for more than half of the time."""

import asyncio

import pytest

from node.base.right_of_way import HOLD_MAX_S, RightOfWay
from raftlog.base.load import Load


def held_seconds(is_needed_at, seconds):
    """Return the whole seconds at which other work is held."""
    now_s, held = 0, []
    way = RightOfWay(lambda: now_s)
    for now_s in range(seconds):
        way.update(is_needed=is_needed_at(now_s))
        if way.is_held:
            held.append(now_s)
    return held


def test_each_burst_of_a_minutely_schedule_holds_other_work_until_it_is_sent():
    assert held_seconds(lambda now_s: now_s % 60 < 3, 130) == [0, 1, 2, 60, 61, 62, 120, 121, 122]


def test_an_endless_burst_holds_it_for_a_limited_time():
    assert held_seconds(lambda now_s: True, 2 * int(HOLD_MAX_S)) == list(range(int(HOLD_MAX_S)))


@pytest.mark.parametrize("period_s", [2, 5, 11, 1000])
def test_bursts_with_short_gaps_leave_it_half_of_the_time(period_s):
    assert 100 < len(held_seconds(lambda now_s: now_s % period_s != 0, 600)) <= 300 + HOLD_MAX_S


async def test_waiting_ends_with_the_burst():
    way = RightOfWay(lambda: 0.0)
    await way.wait()
    way.update(is_needed=True)
    waiting = asyncio.create_task(way.wait())
    for _ in range(5):
        await asyncio.sleep(0)
    assert not waiting.done()
    way.update(is_needed=False)
    await waiting


@pytest.mark.parametrize(("lag_s", "rested_s"), [(0.0, 0.0), (0.05, 0.0), (0.25, 0.4), (0.5, 0.5), (9.0, 0.5)])
async def test_a_rest_grows_with_the_load_of_the_log(monkeypatch, lag_s, rested_s):
    sleeps = []

    async def sleep(seconds):
        sleeps.append(seconds)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    await RightOfWay(lambda: 0.0, lambda: Load(commit_s=lag_s)).rest(0.1)
    assert sleeps == [pytest.approx(rested_s)]
