"""Tests of the model's rule for the wait before a retry."""

from typing import Any

import pytest

from chaos.history.events import Redriven
from chaos.model.backoff import no_retry_is_early
from tests.support.chaos.timelines import Timeline
from tests.support.chaos.verdicts import at_least, breaches

GROWING: dict[str, Any] = {"backoff_base_s": 4.0, "backoff_multiplier": 3.0, "backoff_max_s": 20.0}


def failed(*times_s: float, outcome: str = "failed", **end: Any) -> Timeline:
    """Return a timeline in which a run fails at each of these times."""
    timeline = Timeline(**GROWING).due(10)
    for at_s in times_s:
        timeline.claim(at_s).call(at_s, at_s, outcome, **end).becomes("retrying", at_s)
    return timeline


def redriven(retry_s: float) -> Timeline:
    timeline = failed(10, 14).becomes("dead", 14).log(Redriven, 50, run_id="a0")
    return timeline.claim(50).call(50, 50, "failed").becomes("retrying", 50).runs(retry_s)


def lost(retry_s: float) -> Timeline:
    """Return a timeline in which a call is lost at 10 s, and its redelivery fails at once."""
    timeline = Timeline(**GROWING).due(10).claim(10).call(10, 10, "lost").becomes("queued", 10)
    return timeline.claim(10).call(10, 10, "failed").becomes("retrying", 10).runs(retry_s)


EDGES = [
    at_least("first retry", no_retry_is_early, 13.995, lambda s: failed(10).runs(s), "ROUNDING_S", step=0.001),
    at_least("grown backoff", no_retry_is_early, 26, lambda s: failed(10, 14).runs(s)),
    at_least("capped backoff", no_retry_is_early, 46, lambda s: failed(10, 14, 26).runs(s)),
    at_least("backoff after a timeout", no_retry_is_early, 14, lambda s: failed(10, outcome="timed_out").runs(s)),
    at_least("longer Retry-After", no_retry_is_early, 19, lambda s: failed(10, retry_after_s=9).runs(s)),
    at_least("shorter Retry-After", no_retry_is_early, 14, lambda s: failed(10, retry_after_s=1).runs(s)),
    at_least("backoff after a redrive", no_retry_is_early, 54, redriven),
    at_least("backoff after a loss", no_retry_is_early, 14, lost),
]


@pytest.mark.parametrize(("change", "ends_wait"), [({"run_on": {"host": "n1"}}, True), ({"priority": 9}, False)])
def test_only_a_move_ends_the_wait(change: dict[str, Any], ends_wait: bool) -> None:
    timeline = failed(10).edit(11, **GROWING, **change).runs(11)
    assert (breaches(no_retry_is_early, timeline) == []) is ends_wait
