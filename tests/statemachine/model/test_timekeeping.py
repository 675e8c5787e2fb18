"""Ages that leave out the periods which the cluster clock skipped."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachine.model.limits import CLOCK_GAPS_MAX
from statemachine.model.timekeeping import Gaps, age_cutoff_ms, gaps_before, with_gap


def test_gap_counts_only_for_what_is_older_than_it() -> None:
    gaps = ((100, 1100),)
    assert [age_cutoff_ms(gaps, 1150, age_ms) for age_ms in (10, 50, 60)] == [1140, 1100, 90]


def test_nearest_gaps_are_merged() -> None:
    gaps: Gaps = ()
    for number in range(CLOCK_GAPS_MAX):
        gaps = with_gap(gaps, number * 100, number * 100 + 10)
    assert with_gap(gaps, gaps[-1][1] + 1, 9999) == (*gaps[:-1], (gaps[-1][0], 9999))


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(1, 50), st.integers(-500, 500)), max_size=40), st.integers(0, 300))
def test_no_sequence_of_steps_makes_a_record_expire_early(moves: list[tuple[int, int]], age_ms: int) -> None:
    gaps: Gaps = ()
    now_ms, seen_ms, records = 100_000, 0, []
    for passed_ms, step_ms in moves:
        records.append((now_ms, seen_ms))
        now_ms, seen_ms = now_ms + passed_ms, seen_ms + passed_ms
        gaps = with_gap(gaps, now_ms, now_ms + step_ms) if step_ms > 0 else gaps_before(gaps, now_ms + step_ms)
        now_ms += step_ms
        cutoff_ms = age_cutoff_ms(gaps, now_ms, age_ms)
        assert all(seen_ms - written_ms >= age_ms for at_ms, written_ms in records if at_ms < cutoff_ms)
