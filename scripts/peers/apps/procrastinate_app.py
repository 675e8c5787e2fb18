"""The procrastinate application of the benchmark."""

import time
from datetime import UTC, datetime

import procrastinate

from scripts.peers.apps.starts import print_enqueue_rates, record

app = procrastinate.App(connector=procrastinate.PsycopgConnector(max_size=32))
task = app.task(record)


def defer(count: int, due_s: float) -> None:
    """Queue `count` tasks for the Unix time `due_s`."""
    with app.open():
        task.configure(schedule_at=datetime.fromtimestamp(due_s, UTC)).batch_defer(*[{"due_s": due_s}] * count)


def enqueue_singly(count: int) -> None:
    for _ in range(count):
        task.defer(due_s=time.time())


def enqueue_batch(count: int) -> None:
    task.batch_defer(*[{"due_s": time.time()}] * count)


def print_rates(singles: int, batch: int) -> None:
    with app.open():
        print_enqueue_rates(enqueue_singly, singles, enqueue_batch, batch)
