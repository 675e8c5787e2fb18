"""The Horae application of the benchmark."""

import time

from horae_sdk.tasks import Tasks
from scripts.peers.apps.starts import print_enqueue_rates, record

tasks = Tasks("bench")
task = tasks.task(record)


def enqueue_singly(count: int) -> None:
    for _ in range(count):
        task.enqueue(due_s=time.time())


def enqueue_batch(count: int) -> None:
    task.enqueue_many([{"due_s": time.time()}] * count)


def print_rates(singles: int, batch: int) -> None:
    print_enqueue_rates(enqueue_singly, singles, enqueue_batch, batch)
