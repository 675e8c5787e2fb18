"""The tasks of the default workload's application. Every task process imports this module, so it imports nothing."""

APPLICATION = "chaos"
TASK_LIMITS = {"failing": None, "hang": None, "stall": None, "slow": 1}
"""The `max_concurrent` of each task."""
