"""Benchmarks that drive a temporary three-node cluster through its public API (`horae bench`)."""
