"""The figures of the `history` benchmark."""

from bench.history.benchmarks import GROWTH, STATE_GROWTH, growth_figures


def test_state_growth_is_reported_without_the_raft_log() -> None:
    samples = [{"state_bytes": size, "live_bytes": size + 150} for size in (10, 50, 100, 90, 100, 110, 120, 100)]
    figures = growth_figures(samples)
    assert (figures[GROWTH], figures[STATE_GROWTH]) == (1.08, 1.2)
