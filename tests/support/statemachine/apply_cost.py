"""Measure the CPU time of apply per run: `python -m tests.support.statemachine.apply_cost [jobs]`.

It fires, finishes and rolls up batches of 500 HTTP runs with three sessions. The commit is not measured, because the
Raft process shares it between many applies.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator, Sequence
from statistics import median
from time import process_time
from types import SimpleNamespace
from typing import Any

from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.records import BUCKETS, AttemptOutcome, Job
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import decode_event, encode_command
from statemachine.protocol.commands import (
    AssignBuckets,
    BucketMove,
    Command,
    Finish,
    Fire,
    FireItem,
    FireRun,
    OpenSession,
    PutJob,
    RenewSession,
)
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import bucket_of
from statemachine.store.tables import open_environment
from tests.support.statemachine.driver import versioned_machine

NODES = ("n1", "n2", "n3")
START_MS = 1_700_000_000_000
BATCH = 500
ROUNDS = 20


class Bench:
    """A state machine that measures the CPU time of its applies."""

    def __init__(self, path: str) -> None:
        self.environment = open_environment(path)
        self.machine = versioned_machine(self.environment)
        self.index = 0

    def apply(self, batches: Sequence[Sequence[Command]]) -> tuple[list[Any], float]:
        """Apply proposals in one transaction. Return the events and the CPU seconds spent in apply."""
        events, seconds = [], 0.0
        proposals = [[encode_command(command) for command in batch] for batch in batches]
        with self.environment.begin(write=True) as transaction:
            for commands in proposals:
                self.index += 1
                proposal = SimpleNamespace(
                    node="n1", incarnation=1, seq=self.index, acknowledged=self.index - 6, commands=commands
                )
                started = process_time()
                applied = self.machine.apply(transaction, index=self.index, proposal=proposal)
                seconds += process_time() - started
                events += [decode_event(event.body) for event in applied.events]
        return events, seconds


def job_id_of(number: int) -> str:
    return f"01J{number * 2654435761 % 2**32:023d}"


def set_up(bench: Bench, jobs: int) -> None:
    capacity = {"slots": 256, "ahead": 50_000, "http": "", "raft": "", "version": "1", "tzdata": "1"}
    versions = {"version_min": VERSION_MAX, "version_max": VERSION_MAX}
    bench.apply([[OpenSession(now_ms=START_MS, node=node, incarnation=1, **capacity, **versions) for node in NODES]])
    moves = tuple(BucketMove(bucket=b, expected_epoch=0, node=NODES[b % 3]) for b in range(BUCKETS))
    bench.apply([[AssignBuckets(now_ms=START_MS, moves=moves)]])
    bench.apply([[RenewSession(now_ms=START_MS, node="n2", incarnation=1, renewal=1)]])  # Leaves no jobs to migrate.
    for first in range(0, jobs, 1000):
        bench.apply([[put_job(number) for number in range(first, min(first + 1000, jobs))]])


def put_job(number: int) -> PutJob:
    job = Job(
        job_id=job_id_of(number),
        name=f"job {number}",
        team="default",
        target=HttpTarget(url="http://target.example/run"),
        created_ms=START_MS,
        updated_ms=START_MS,
        first_due_ms=START_MS + 1000 * (number % 10_000 // BATCH),
    )
    return PutJob(now_ms=START_MS, job=job)


def fires(numbers: Sequence[int], due_ms: int, next_ms: int) -> Iterator[Fire]:
    """Yield one Fire per bucket owner."""
    for place, node in enumerate(NODES):
        items = tuple(
            FireItem(
                job_id=job_id_of(number),
                expected_ms=due_ms,
                version=1,
                epoch=1,
                runs=(FireRun(due_ms=due_ms, release_ms=due_ms),),
                next_ms=next_ms,
            )
            for number in sorted(numbers, key=job_id_of)
            if bucket_of(job_id_of(number)) % 3 == place
        )
        yield Fire(now_ms=due_ms - 3000, node=node, items=items)


def finishes(events: Sequence[Any], now_ms: int) -> list[Finish]:
    return [
        Finish(
            now_ms=now_ms + number // 10,
            run_id=event.run_id,
            token=event.token,
            outcome=AttemptOutcome.SUCCEEDED,
            status=200,
            started_ms=now_ms,
            finished_ms=now_ms,
        )
        for number, event in enumerate(events)
        if isinstance(event, RunClaimed)
    ]


def measure(jobs: int) -> None:
    with tempfile.TemporaryDirectory() as path:
        bench = Bench(path)
        set_up(bench, jobs)
        fire_us, finish_us, rollup_us = [], [], []
        for round_ in range(ROUNDS):
            numbers = range(round_ * BATCH, (round_ + 1) * BATCH)
            due_ms = START_MS + 1000 * round_
            events, fire_s = bench.apply([[fire] for fire in fires(numbers, due_ms, due_ms + 3_600_000)])
            _, finish_s = bench.apply([finishes(events, due_ms)])
            renewal = RenewSession(now_ms=due_ms, node="n1", incarnation=1, renewal=round_ + 1)
            _, rollup_s = bench.apply([[renewal]])
            fire_us.append(fire_s / BATCH * 1e6)
            finish_us.append(finish_s / BATCH * 1e6)
            rollup_us.append(rollup_s / BATCH * 1e6)
        figures = f"Fire {spread(fire_us)}, Finish {spread(finish_us)}, rollup {spread(rollup_us)}"
        print(f"{jobs:>8} jobs: {figures} µs per run (median, min, max)")


def spread(values: Sequence[float]) -> str:
    return f"{median(values):.1f} ({min(values):.1f} … {max(values):.1f})"


if __name__ == "__main__":
    for count in map(int, sys.argv[1:] or ["10000", "300000"]):
        measure(count)
