"""The procrastinate application of the benchmark. As a script, it defers COUNT tasks to the Unix time DUE."""

from __future__ import annotations

import sys
from datetime import UTC, datetime

import procrastinate

from scripts.task_benchmark.starts import record

app = procrastinate.App(connector=procrastinate.PsycopgConnector(max_size=32))
task = app.task(record)

if __name__ == "__main__":
    count, due_s = int(sys.argv[1]), float(sys.argv[2])
    with app.open():
        task.configure(schedule_at=datetime.fromtimestamp(due_s, UTC)).batch_defer(*[{"due_s": due_s}] * count)
