"""Functions as jobs: declare tasks, schedule them by key, and run them in a worker."""

from horae_sdk.tasks.app import Tasks
from horae_sdk.tasks.context import DoNotRetry, Retry, Run, current_run
from horae_sdk.tasks.status import Status
from horae_sdk.tasks.task import Scheduled, Task

__all__ = ["DoNotRetry", "Retry", "Run", "Scheduled", "Status", "Task", "Tasks", "current_run"]
