"""Benchmark errors."""


class BenchFailed(Exception):
    """A measurement failed. The message is a one-line reason."""
