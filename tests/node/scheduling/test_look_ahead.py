"""The times at which bursts are opened."""

from types import SimpleNamespace
from typing import Any

import pytest

from node.scheduling.look_ahead import LookAhead
from tests.support.node.ticker import BEGIN_MS, CLUSTER

DUE_MS = BEGIN_MS + 700_000


def view_of(counts: dict[int, int]) -> Any:
    def due_counts(from_ms: int, until_ms: int, owned: object) -> tuple[dict[int, int], int]:
        return {at_ms: count for at_ms, count in counts.items() if from_ms <= at_ms <= until_ms}, 0

    return SimpleNamespace(due_counts=due_counts)


def lead_s(look_ahead: LookAhead, view: Any) -> float:
    """Return how long before DUE_MS its ticks may first be fired."""
    now_ms = BEGIN_MS
    while not look_ahead.covers(DUE_MS):
        now_ms += 500
        look_ahead.advance(now_ms, view, ())
    return (DUE_MS - now_ms) / 1000


@pytest.mark.parametrize(
    ("ticks", "ticks_per_s", "expected_s"),
    [
        (499, None, 5),
        (1000, None, 7.5),
        (10_000, None, 35.5),
        (10_000, 50_000, 15.5),
        (100_000, None, 215.5),
        (100_000, 5000, 55.5),
        (300_000, 5000, 135.5),
    ],
)
def test_a_burst_opens_in_proportion_to_its_size_and_the_rate(
    ticks: int, ticks_per_s: int | None, expected_s: float
) -> None:
    look_ahead = LookAhead(CLUSTER)
    if ticks_per_s is not None:
        look_ahead.rate.observe(ticks_per_s * 300, 300_000)
    assert lead_s(look_ahead, view_of({DUE_MS: ticks})) == expected_s


def test_no_burst_opens_earlier_than_the_state_machine_accepts() -> None:
    assert 598 <= lead_s(LookAhead(CLUSTER), view_of({DUE_MS: 10_000_000})) <= 600


def test_a_burst_allows_for_the_ticks_just_after_it() -> None:
    assert lead_s(LookAhead(CLUSTER), view_of({DUE_MS: 1000, DUE_MS + 1000: 50_000})) == 125.5


def test_a_burst_in_every_minute_opens_as_if_it_were_alone() -> None:
    """Firing takes 40 s of each minute."""
    counts = dict.fromkeys(range(DUE_MS - 600_000, DUE_MS + 600_000, 60_000), 40_000)
    assert lead_s(LookAhead(CLUSTER), view_of(counts)) == 95.5


def test_an_open_burst_stays_open_if_it_looks_fired_and_opens_no_other_second() -> None:
    counts, look_ahead = {BEGIN_MS + 30_000: 100_000}, LookAhead(CLUSTER)
    look_ahead.advance(BEGIN_MS, view_of(counts), ())
    look_ahead.begin(BEGIN_MS + 30_000)
    look_ahead.advance(BEGIN_MS + 10_000, view_of({}), ())
    assert [look_ahead.covers(BEGIN_MS + ms) for ms in (29_999, 30_000, 30_999, 31_000)] == [False, True, True, False]


def test_a_burst_that_was_opened_before_the_rate_was_measured_closes_again() -> None:
    view, look_ahead = view_of({BEGIN_MS + 60_000: 70_000, BEGIN_MS + 120_000: 70_000}), LookAhead(CLUSTER)
    look_ahead.advance(BEGIN_MS, view, ())
    assert len(look_ahead.bursts) == 2
    look_ahead.begin(BEGIN_MS + 60_000)
    look_ahead.rate.observe(100_000, 10_000)
    look_ahead.advance(BEGIN_MS + 10_000, view, ())
    assert list(look_ahead.bursts) == [BEGIN_MS + 60_000]
