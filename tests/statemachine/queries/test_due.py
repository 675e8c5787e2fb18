"""The queries on the `due` index that the ticker uses."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from statemachine.model.records import BUCKETS, Interruption
from statemachine.model.timing import timing_digest, timing_of
from statemachine.store.keys import bucket_of
from tests.support.marks import long_cases
from tests.support.statemachine.driver import NOW_MS, Driver, a_job, fire, put_job, tick

DUE_MS = 5_000_000


def test_due_ticks_are_ordered_and_resume_after_a_cursor(driver: Driver) -> None:
    driver.apply(*[put_job(f"J{number}", first_due_ms=DUE_MS + number % 3) for number in range(30)])
    with driver.read_view() as view:
        ticks = list(view.due_until(DUE_MS + 1))
        assert ticks == sorted(ticks) and len(ticks) == 20
        assert all(row.bucket == bucket_of(row.job_id) and row.version == 1 for row in ticks)
        assert list(view.due_until(DUE_MS + 1, after=ticks[4][:3])) == ticks[5:]
        assert list(view.due_until(DUE_MS + 1, after=(DUE_MS, BUCKETS, ""))) == ticks[10:]


@pytest.mark.parametrize("version", [7, 8])
def test_a_row_names_the_timing_of_its_job_from_version_8(tmp_path: Path, version: int) -> None:
    driver, pause = Driver(tmp_path, version), Interruption(kind="job_paused", since_ms=1, until_ms=2)
    driver.apply(put_job("A", jitter_s=5.0), put_job("B", jitter_s=5.0, team="other", priority=1), put_job("C"))
    with driver.read_view() as view:
        first, same, other = (view.due_tick(job_id, NOW_MS + 1000).timing for job_id in "ABC")
        assert first == same == (timing_digest(timing_of(view.job("A"))) if version == 8 else b"")
        assert (other != first) == (version == 8)
    assert not timing_digest(a_job(misfire_policy="catch_up", interruptions=(pause,)))


@pytest.mark.slow
def test_burst_size_is_estimated_from_a_sample(driver: Driver) -> None:
    driver.apply(*[put_job(f"J{number}", first_due_ms=DUE_MS) for number in range(6000)])
    driver.apply(put_job("later", first_due_ms=DUE_MS + 1500), put_job("toolate", first_due_ms=DUE_MS + 10_000))
    with driver.read_view() as view:
        counts, rows = view.due_counts(DUE_MS, DUE_MS + 9_000, range(BUCKETS))
        assert set(counts) == {DUE_MS, DUE_MS + 1000}
        assert 3000 < counts[DUE_MS] < 12_000
        assert counts[DUE_MS + 1000] >= 1
        assert rows < 300
        assert view.due_counts(DUE_MS + 1, DUE_MS + 1400, ()) == ({}, 0)
        ticks, weight = view.due_index().sample(DUE_MS, 60)
        assert 60 <= len(ticks) < 80, "a sample ends with the stripe that makes it large enough"
        assert len(ticks) * weight == pytest.approx(6000, rel=0.3)


@pytest.mark.slow
def test_many_distinct_due_times_are_estimated_and_do_not_hide_a_later_burst(driver: Driver) -> None:
    driver.apply(*[put_job(f"once{number}", first_due_ms=DUE_MS + number) for number in range(3000)])
    driver.apply(*[put_job(f"J{number}", first_due_ms=DUE_MS + 3000) for number in range(3000)])
    with driver.read_view() as view:
        counts, rows = view.due_counts(DUE_MS, DUE_MS + 9_000, range(BUCKETS))
        assert (counts[DUE_MS], counts[DUE_MS + 3000] > 1500, rows < 200) == (1000, True, True)


@pytest.mark.slow
def test_partly_fired_burst_is_still_detected(driver: Driver) -> None:
    """Ticks fire in order of job ID, and the first half of this burst has already fired."""
    names = [f"J{number}" for number in range(6000)]
    driver.apply(*[put_job(name, first_due_ms=DUE_MS) for name in sorted(names)[3000:]])
    with driver.read_view() as view:
        counts, _ = view.due_counts(DUE_MS, DUE_MS + 9_000, range(BUCKETS))
        assert 2000 < counts[DUE_MS] < 4000


def test_tick_is_waiting_once_it_has_an_unstarted_run(owned: Driver) -> None:
    due_ms = NOW_MS + 1000
    owned.put("A")
    owned.apply(fire(tick(due_ms)))
    with owned.read_view() as view:
        assert view.is_tick_waiting("A", due_ms)
        assert not view.is_tick_waiting("A", due_ms - 1)
        assert [view.is_tick_waiting("A", due_ms, claimed_by_ms=NOW_MS - ms) for ms in (0, 1)] == [True, False]


def test_owned_buckets_are_listed_with_their_epochs(owned: Driver) -> None:
    with owned.read_view() as view:
        assert view.owned_buckets("n1") == dict.fromkeys(range(BUCKETS), 1)
        assert view.owned_buckets("n2") == {}


@pytest.mark.slow
@pytest.mark.parametrize("owned", [range(342, 683), range(2, 1024, 5), *long_cases(range(342), [*range(5, 300), 1023])])
def test_burst_is_detected_after_the_other_nodes_have_fired_their_ticks(driver: Driver, owned: Sequence[int]) -> None:
    names = [f"J{number}" for number in range(6000)]
    driver.apply(*[put_job(name, first_due_ms=DUE_MS) for name in names if bucket_of(name) in owned])
    with driver.read_view() as view:
        counts, _ = view.due_counts(DUE_MS, DUE_MS + 9_000, owned)
        assert 4000 < counts[DUE_MS] < 8000


def test_an_instant_without_ticks_has_an_empty_sample(driver: Driver) -> None:
    driver.put("A", first_due_ms=DUE_MS + 1)
    with driver.read_view() as view:
        assert view.due_index().sample(DUE_MS, 60).ticks == []
