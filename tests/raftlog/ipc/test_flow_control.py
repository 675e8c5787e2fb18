"""The latency-based flow control window."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from raftlog.ipc.batcher import SHRINK_FACTOR, FlowControlWindow

MIN, MAX = 1_000, 100_000


def window() -> FlowControlWindow:
    return FlowControlWindow(target_s=0.2, bytes_min=MIN, bytes_max=MAX)


def test_window_shrinks_once_per_round_trip() -> None:
    subject = window()
    before = subject.bytes
    for now_s in (1.0, 1.1, 1.2):
        subject.on_result(sent_s=0.0, now_s=now_s, has_backlog=True)
    assert subject.bytes == int(before * SHRINK_FACTOR)
    subject.on_result(sent_s=1.0, now_s=1.3, has_backlog=True)
    assert subject.bytes == int(int(before * SHRINK_FACTOR) * SHRINK_FACTOR)


def test_window_grows_only_with_a_backlog() -> None:
    subject = window()
    before = subject.bytes
    subject.on_result(sent_s=0.0, now_s=0.1, has_backlog=False)
    assert subject.bytes == before
    subject.on_result(sent_s=0.0, now_s=0.1, has_backlog=True)
    assert subject.bytes > before


@given(st.lists(st.tuples(st.floats(0, 5), st.booleans()), max_size=100))
def test_window_stays_within_its_bounds(responses: list[tuple[float, bool]]) -> None:
    subject, now_s = window(), 0.0
    for took_s, has_backlog in responses:
        sent_s, now_s = now_s, now_s + took_s
        subject.on_result(sent_s=sent_s, now_s=now_s, has_backlog=has_backlog)
        assert MIN <= subject.bytes <= MAX


def test_window_without_a_latency_target_never_shrinks() -> None:
    subject = FlowControlWindow(target_s=float("inf"), bytes_min=MIN, bytes_max=MAX)
    before = subject.bytes
    subject.on_result(sent_s=0.0, now_s=1e9, has_backlog=False)
    assert subject.bytes == before
