"""Event loop lag measurement."""

import asyncio

import pytest

from node.telemetry.metrics import LAG_KEEP_S, LAG_SAMPLE_EVERY_S, LoopLag


class FakeClock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


def test_worst_lag_is_kept_for_two_windows() -> None:
    clock = FakeClock()
    lag = LoopLag(clock)
    lag.observe(0.4)
    lag.observe(0.1)
    assert lag.worst_s == 0.4
    clock.now_s += LAG_KEEP_S
    lag.observe(0.2)
    assert lag.worst_s == 0.4
    clock.now_s += LAG_KEEP_S
    lag.observe(0.0)
    assert lag.worst_s == 0.2


class SignallingLag(LoopLag):
    """A LoopLag that signals its first sample."""

    def __init__(self, clock: FakeClock) -> None:
        super().__init__(clock)
        self.sampled = asyncio.Event()

    def observe(self, lag_s: float) -> None:
        super().observe(lag_s)
        self.sampled.set()


async def test_blocked_event_loop_is_measured() -> None:
    clock = FakeClock()
    lag = SignallingLag(clock)
    watching = asyncio.create_task(lag.run())
    asyncio.get_running_loop().call_soon(setattr, clock, "now_s", clock.now_s + LAG_SAMPLE_EVERY_S + 0.4)
    async with asyncio.timeout(5):
        await lag.sampled.wait()
    watching.cancel()
    assert lag.worst_s == pytest.approx(0.4)
