"""The nemeses of a live run, grouped by what they attack. `injector.py` lists and runs them.

Each is an async context manager that injects its fault on entry, yields a description, and heals the fault on exit.
It raises FaultFailed if its action does not succeed.
"""
