"""The benchmarks of the history archive."""
