"""The application that the SDK's workers run in a live test.

Each task calls the recording target, which therefore also sees the end of a function whose process is killed.
"""

import json
import os
from collections.abc import Callable
from contextlib import closing
from http.client import OK, HTTPConnection

from chaos.history.application import APPLICATION, TASK_LIMITS
from horae_sdk.tasks import Tasks, current_run

SINK_VARIABLE = "CHAOS_SINK"
"""The environment variable with the recording target's HOST:PORT."""


def load() -> Tasks:
    tasks = Tasks(APPLICATION, environment="production")
    for script, limit in TASK_LIMITS.items():
        tasks.task(name=script, max_concurrent=limit)(_function(script))
    return tasks


def _function(script: str) -> Callable[[int], None]:
    def call(asked: int) -> None:
        run = current_run()
        headers = {
            "Horae-Run-Id": run.run_id,
            "Horae-Job-Id": run.run_id.split("-")[1],
            "Horae-Attempt": str(run.attempt),
            "Horae-Fence-Token": str(run.fence_token),
            "Horae-Due-At": run.due_at.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        }
        with closing(HTTPConnection(os.environ[SINK_VARIABLE])) as connection:
            connection.request("POST", f"/{script}", json.dumps({"asked": asked}, separators=(",", ":")), headers)
            if (status := connection.getresponse().status) != OK:
                raise RuntimeError(f"the recording target responded with {status}")

    return call
