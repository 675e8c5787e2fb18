"""The procrastinate application of the benchmark."""

from datetime import UTC, datetime

import procrastinate

from scripts.peers.apps.starts import record

app = procrastinate.App(connector=procrastinate.PsycopgConnector(max_size=32))
task = app.task(record)


def defer(count: int, due_s: float) -> None:
    """Queue `count` tasks for the Unix time `due_s`."""
    with app.open():
        task.configure(schedule_at=datetime.fromtimestamp(due_s, UTC)).batch_defer(*[{"due_s": due_s}] * count)
