"""A correct next tick is left alone. tests/node/leader/test_tick_check.py covers the corrections."""

from typing import Any

import pytest

from node.policy.next_tick import check_next_tick
from statemachine.protocol.commands import FireSkip
from tests.support.statemachine.driver import NOW_MS, fire, put_job, scratch_driver, tick


@pytest.mark.parametrize("behind_ms", [0, 500, 1500, 2500, 3500])
def test_skipped_range_from_a_node_whose_clock_is_ahead_accounts_for_all_its_ticks(behind_ms: int) -> None:
    first_ms, last_ms = NOW_MS + 1000, NOW_MS + 3000
    skip = FireSkip(from_ms=first_ms, until_ms=last_ms, count=3, reason="calendar")
    with scratch_driver() as driver:
        driver.open("n1")
        driver.own_all()
        driver.apply(put_job(expressions=("@every 1s",), first_due_ms=first_ms, ticks_after_ms=NOW_MS))
        item = tick(first_ms, last_ms + 1000, runs=(), skips=(skip,))
        assert driver.apply(fire(item, now_ms=last_ms)).reply.codes == ("ok",)
        with driver.read_view() as view:
            assert check_next_tick(view, view.job("A"), last_ms - behind_ms) is None


@pytest.mark.parametrize(
    ("before", "after", "next_ms"),
    [
        ({}, {"starts_at_ms": NOW_MS + 60_000}, NOW_MS + 60_000),
        ({}, {"starts_at_ms": NOW_MS + 12_000, "interval_mode": "anchored"}, NOW_MS + 12_000),
        ({"starts_at_ms": 3000}, {"starts_at_ms": 3000, "interval_mode": "anchored"}, NOW_MS + 13_000),
        ({"starts_at_ms": 0}, {"starts_at_ms": NOW_MS + 600_000}, NOW_MS + 600_000),
    ],
)
def test_last_run_does_not_replace_the_first_tick_after_an_update(before: Any, after: Any, next_ms: int) -> None:
    fields, ran_ms = {"expressions": ("@every 10s",), "tz": "America/New_York"}, NOW_MS + 10_000
    with scratch_driver() as driver:
        driver.open("n1")
        driver.own_all()
        driver.apply(put_job(first_due_ms=ran_ms, **fields, **before))
        assert driver.apply(fire(tick(ran_ms, ran_ms + 10_000), now_ms=ran_ms)).reply.codes == ("ok",)
        update = put_job(now_ms=ran_ms + 100, version=2, first_due_ms=next_ms, **fields, **after)
        assert driver.apply(update).reply.code == "ok"
        with driver.read_view() as view:
            assert check_next_tick(view, view.job("A"), ran_ms + 200) is None
