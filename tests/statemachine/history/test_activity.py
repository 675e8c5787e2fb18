"""The time series of run results, start delays and queue depth."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachine.history import activity
from statemachine.history.activity import (
    LAST_DAY,
    LAST_HOUR,
    Activity,
    Interval,
    Resolution,
    activity_of,
    percentile_ms,
)
from statemachine.model.job_spec import Notify
from statemachine.model.records import AttemptOutcome, RollupEntry, RunState
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick

MINUTE_MS = 60_000


class Timeline:
    """A node with one slot, whose clock the test advances."""

    def __init__(self, driver: Driver) -> None:
        self.driver, self.now_ms, self._renewal = driver, NOW_MS, 0
        driver.open(slots=1, ahead=0)
        driver.own_all()
        self.advance(LAST_DAY.start_of(NOW_MS) + 2 * LAST_DAY.step_ms - NOW_MS)

    def advance(self, by_ms: int = 0) -> None:
        """Renew often enough for the cluster clock to follow any jump."""
        self.now_ms += by_ms
        self._renewal += 100
        self.driver.renew(renewal=self._renewal, now_ms=self.now_ms)

    def fire(self, job_id: str, team: str = "red", *, in_ms: int = 0, **fields: Any) -> str:
        due_ms = self.now_ms + in_ms
        assert self.driver.put(job_id, team=team, first_due_ms=due_ms, now_ms=self.now_ms, **fields).code == "ok"
        self.driver.apply(fire(tick(due_ms, None, job_id=job_id), now_ms=self.now_ms))
        return f"{due_ms:012x}-{job_id}"

    def finish(self, run_id: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED) -> None:
        now_ms = self.now_ms
        finish = c.Finish(now_ms=now_ms, run_id=run_id, token=1, outcome=outcome, started_ms=now_ms, finished_ms=now_ms)
        assert self.driver.apply(finish).reply.code == "ok"

    def series(self, team: str | None = None, resolution: Resolution = LAST_HOUR) -> list[Interval]:
        with self.driver.read_view() as view:
            return view.activity(resolution, team, self.now_ms)

    def current(self, team: str | None = None) -> Activity:
        found = self.series(team)[-1].activity
        assert found is not None
        return found


@pytest.fixture
def timeline(driver: Driver) -> Timeline:
    return Timeline(driver)


def test_results_are_counted_by_team_in_the_interval_of_their_end(timeline: Timeline) -> None:
    timeline.finish(timeline.fire("A"))
    timeline.finish(timeline.fire("B", "blue", max_retries=0), AttemptOutcome.FAILED)
    timeline.advance(MINUTE_MS)
    timeline.finish(timeline.fire("C"))
    timeline.advance()

    def results(team: str | None, resolution: Resolution) -> list[tuple[int, int] | None]:
        found = [point.activity for point in timeline.series(team, resolution)[-3:]]
        return [each and (each.succeeded, each.dead) for each in found]

    assert results(None, LAST_HOUR) == [None, (1, 1), (1, 0)]
    assert results("red", LAST_HOUR) == [None, (1, 0), (1, 0)]
    assert results("blue", LAST_HOUR) == [None, (0, 1), (0, 0)]
    assert results(None, LAST_DAY) == [None, None, (2, 1)]


@pytest.mark.parametrize("delay_ms", [12, 4096])
def test_the_delay_of_a_long_run_is_counted_once(timeline: Timeline, delay_ms: int) -> None:
    run_id = timeline.fire("A")
    timeline.advance(delay_ms)
    timeline.driver.apply(c.Start(now_ms=timeline.now_ms, run_id=run_id, token=1, started_ms=timeline.now_ms))
    timeline.finish(run_id)
    timeline.advance()
    assert timeline.current().delays == {delay_ms: 1}


def test_a_run_that_was_reported_as_late_is_counted_when_it_starts(timeline: Timeline) -> None:
    first = timeline.fire("A")
    late = timeline.fire("B", "blue", notify=Notify(on=("late",), url="http://a", late_s=1, silence_s=0))
    timeline.advance(2048)
    timeline.advance(2048)
    timeline.finish(first)
    timeline.finish(late)
    timeline.advance()
    assert timeline.current("blue").delays == {4096: 1}
    assert len(timeline.driver.table("outbox")) == 1


def test_the_queue_counts_due_runs(timeline: Timeline, monkeypatch: pytest.MonkeyPatch) -> None:
    for job_id, team in zip("ABCD", ("red", "red", "blue", "blue"), strict=True):
        timeline.fire(job_id, team)
    timeline.fire("E", in_ms=30_000)
    timeline.advance(15_000)

    def depths() -> list[int | None]:
        sampled = [timeline.series(team)[-1].queued for team in (None, "red", "blue")]
        with timeline.driver.read_view() as view:
            assert [view.queued_runs(team, timeline.now_ms) for team in (None, "red", "blue")] == sampled
        return sampled

    assert depths() == [3, 1, 2]
    monkeypatch.setattr(activity, "QUEUE_SAMPLE_MAX", 3)
    timeline.advance(15_000)
    assert depths() == [4, None, None]


def test_teams_beyond_the_limit_have_gaps(timeline: Timeline, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(activity, "ACTIVITY_TEAMS_MAX", 1)
    for job_id, team in zip("ABC", ("red", "blue", "red"), strict=True):
        timeline.finish(timeline.fire(job_id, team))
        timeline.advance()
    assert (timeline.current().succeeded, timeline.current("red").succeeded) == (3, 2)
    assert timeline.series("blue")[-1].activity is None


def test_expired_intervals_are_deleted_in_batches(timeline: Timeline, monkeypatch: pytest.MonkeyPatch) -> None:
    timeline.finish(timeline.fire("A"))
    timeline.advance(60 * MINUTE_MS)
    assert (oldest := timeline.series("red")[0].activity) is not None
    assert oldest.succeeded == 1
    monkeypatch.setattr(activity, "ACTIVITY_PRUNED_MAX", 1)
    before = len(timeline.driver.table("activity"))
    timeline.advance(2 * 24 * 60 * MINUTE_MS)
    assert len(timeline.driver.table("activity")) == before  # one row more and one less in each series
    for _ in range(3):
        timeline.advance(15_000)
    assert len(timeline.driver.table("activity")) == 2


@given(st.lists(st.integers(-100, 10**9), max_size=200), st.sampled_from([50, 99]))
def test_percentiles_are_within_seven_percent(delays_ms: list[int], percent: int) -> None:
    entries = [RollupEntry(run_id="", kind="ended", state=RunState.DEAD, at_ms=0, late_ms=ms) for ms in delays_ms]
    exact = [max(ms, 0) for rank, ms in enumerate(sorted(delays_ms), 1) if rank * 100 >= percent * len(delays_ms)]
    expected = pytest.approx(exact[0], rel=0.07) if exact else None
    assert percentile_ms(activity_of(entries).delays, percent) == expected
