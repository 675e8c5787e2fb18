"""A timeline has each tick once, and its ticks fall due in order."""

from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import json

from node.cron.schedule import ScheduleSpec
from node.policy.timeline import timeline_of
from statemachine.model.records import EarlierSchedule
from tests.support.marks import example_count
from tests.support.statemachine.driver import a_job

END_MS = 400_000


def every(seconds, after_ms, until_ms, jitter_s=0.0):
    spec = ScheduleSpec(expressions=(f"@every {seconds}s",), tz="UTC")
    return EarlierSchedule(after_ms, until_ms, json.encode(spec), jitter_s)


def once(at_ms, until_ms):
    return EarlierSchedule(at_ms - 1, until_ms, json.encode(ScheduleSpec(run_at_ms=at_ms, tz="UTC")))


@pytest.mark.parametrize(
    ("earlier", "own", "seconds"),
    [
        ([], {"expressions": (), "run_at_ms": 4000, "ticks_after_ms": 3999}, [2, 4, 6]),
        ([], {"expressions": (), "run_at_ms": 3000, "ticks_after_ms": 2999}, [2, 3, 4, 6]),
        ([once(4000, 8000)], {"expressions": ("@every 5s",), "ticks_after_ms": 8000}, [2, 4, 6, 10]),
        ([once(3000, 8000)], {"expressions": (), "run_at_ms": 3000, "ticks_after_ms": 2999}, [2, 3, 4, 6]),
    ],
)
def test_a_past_run_at_that_is_a_tick_already_counts_once(earlier, own, seconds):
    ticks = timeline_of(a_job(earlier_schedules=(every(2, 0, 7000), *earlier), **own)).ticks
    assert [at_ms // 1000 for at_ms in ticks.between(0, 10_000, 100)] == seconds
    assert ticks.count_between(0, 10_000) == len(seconds)


@settings(max_examples=example_count(60), deadline=None, derandomize=True)
@given(
    parts=st.lists(st.tuples(st.integers(1, 40), st.integers(1, 60_000), st.integers(0, 200)), min_size=1, max_size=5),
    at_ms=st.integers(0, END_MS // 2),
)
def test_ticks_fall_due_in_order_across_edits(parts, at_ms):
    *replaced, (seconds, _, jitter_s) = parts
    earlier = []
    after_ms = 0
    for period_s, length_ms, old_jitter_s in replaced:
        earlier.append(every(period_s, after_ms, after_ms + length_ms, old_jitter_s))
        after_ms += length_ms
    own = {"expressions": (f"@every {seconds}s",), "jitter_s": jitter_s, "ticks_after_ms": after_ms}
    timeline = timeline_of(a_job(earlier_schedules=tuple(earlier), **own))
    ticks = timeline.ticks.between(0, END_MS, 1000)
    assert all(tick_ms <= timeline.due_ms(tick_ms) <= next_ms for tick_ms, next_ms in pairwise(ticks))
    due = [tick_ms for tick_ms in ticks if timeline.due_ms(tick_ms) <= at_ms]
    assert due == [tick_ms for tick_ms in ticks if tick_ms <= timeline.due_until_ms(at_ms)]
