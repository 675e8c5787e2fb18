"""Rate limiting of warnings."""

import logging

import pytest

from raftlog.transport.log_throttle import LINE_PERIOD_S, LINES_BURST_MAX, ThrottledLog


class Clock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


def test_flood_logs_a_burst_then_one_line_per_period(caplog: pytest.LogCaptureFixture) -> None:
    clock = Clock()
    warnings = ThrottledLog(logging.getLogger("test"), clock)
    for _ in range(1000):
        warnings.warning("rejected")
    assert caplog.messages == ["rejected"] * LINES_BURST_MAX

    caplog.clear()
    clock.now_s += LINE_PERIOD_S
    for _ in range(1000):
        warnings.warning("rejected")
    assert caplog.messages == [f"rejected ({1000 - LINES_BURST_MAX} similar messages suppressed)"]


def test_idle_time_refills_at_most_one_burst(caplog: pytest.LogCaptureFixture) -> None:
    clock = Clock()
    warnings = ThrottledLog(logging.getLogger("test"), clock)
    clock.now_s += 1000 * LINE_PERIOD_S
    for _ in range(1000):
        warnings.warning("rejected")
    assert len(caplog.messages) == LINES_BURST_MAX
