"""Fault-injection testing: a deterministic simulator, live nemeses, an API fuzzer, and history checkers."""
