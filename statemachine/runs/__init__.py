"""The lifecycle of runs and attempts."""
