"""Functions as jobs: declare tasks, schedule them by key, and serve the endpoint that Horae calls."""

from horae_sdk.tasks.app import Tasks
from horae_sdk.tasks.context import DoNotRetry, Run, current_run
from horae_sdk.tasks.task import Scheduled, Task

__all__ = ["DoNotRetry", "Run", "Scheduled", "Task", "Tasks", "current_run"]
