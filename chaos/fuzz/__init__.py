"""Stateful API fuzzer: random request sequences against the real service on virtual time."""
