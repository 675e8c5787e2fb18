"""The Horae application of the benchmark."""

from horae_sdk.tasks import Tasks
from scripts.peers.apps.starts import record

tasks = Tasks("bench")
tasks.task(record)
