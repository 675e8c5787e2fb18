"""Simulated nodes and stateless workers, which run the product's code."""
