"""Executors: run one attempt of a job's target on this machine."""
