"""The shrunk scenarios in which the fuzzer has found a bug."""

from pathlib import Path

import pytest

from chaos.fuzz.runner import run_scenario
from chaos.fuzz.scenario import parse_scenario

pytestmark = pytest.mark.slow

SCENARIOS = Path(__file__).with_name("scenarios")
LONG_SCENARIOS = {
    "cancelled_tick_after_pruning",
    "cancelled_tick_archived_within_jitter",
    "cancelled_tick_pruned_within_jitter",
    "edit_after_a_new_schedule_in_a_pause",
    "jitter_after_a_past_run_at",
    "jitter_raised_with_a_new_schedule_in_a_pause",
    "keep_runs_counts_ticks_that_a_resume_replaces",
    "lost_run_becomes_a_parent",
    "one_off_after_pruning",
    "one_off_moved_to_a_past_tick",
    "one_off_moved_to_a_tick_skipped_in_a_pause",
    "quick_updates",
    "retry_after_many_updates",
    "schedule_restored_within_jitter",
    "short_pause_after_a_new_schedule",
}
"""The scenarios that take about two seconds or more."""


@pytest.mark.parametrize(
    "path",
    [
        pytest.param(path, id=path.stem, marks=pytest.mark.long if path.stem in LONG_SCENARIOS else ())
        for path in sorted(SCENARIOS.iterdir())
    ],
)
def test_regression_scenario(path: Path) -> None:
    assert run_scenario(parse_scenario(path.read_text())) == []
