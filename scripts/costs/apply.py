"""Measure the cost of a successful run on one replica: `python -m scripts.costs.apply [workload...]`.

Each workload fires, finishes, rolls up and archives two ticks of its jobs, in batches of the sizes that real nodes
propose. It reports the second tick: the CPU time of apply, the LMDB operations, and the pages that the commits write.

With 10,000 jobs, firing and dispatch took 45% of the time, finishing 20%, the rollup 10% and archiving 25%. No function
dominates, and compiling the hot modules with mypyc saved only 13%.
"""

import cProfile
import mmap
import re
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import zip_longest
from pathlib import Path
from statistics import median
from time import process_time
from types import SimpleNamespace
from typing import Any, NamedTuple
from zlib import crc32

from statemachine.history.archive import stored_runs
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.history_files import HistoryFile
from statemachine.model.limits import ARCHIVED_RUNS_MAX, CLOCK_SKEW_MAX_MS, ROLLUP_MAX
from statemachine.model.records import BUCKETS, AttemptOutcome, Job
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import decode_event, encode_command
from statemachine.protocol.commands import (
    ArchiveRuns,
    AssignBuckets,
    BucketMove,
    ChangeHistoryFiles,
    Command,
    Finish,
    Fire,
    FireItem,
    FireRun,
    OpenSession,
    PutJob,
    RenewSession,
    SetClock,
)
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import bucket_of
from statemachine.store.tables import open_environment
from tests.support.statemachine.driver import versioned_machine

NODES = ("n1", "n2", "n3")
START_MS = 1_700_000_000_000
JOBS = 10_000
FIRE_ITEMS = 256
PERIOD_MS = 90_000
LMDB_WRITES = {"put", "putmulti", "delete", "pop", "replace"}
LMDB_READS = {"get", "set_range", "first", "last", "next", "prev", "stat"}


class Workload(NamedTuple):
    """The shape of the load. `finishes` is the number of results in a proposal."""

    jitter_ms: int = 0
    finishes: int = 500
    is_realistic: bool = False


WORKLOADS = {
    "burst": Workload(),
    "realistic": Workload(is_realistic=True),
    "steady": Workload(jitter_ms=10_000, finishes=25),
}


class Bench:
    """A state machine that measures the CPU time of its applies."""

    def __init__(self, path: str) -> None:
        self.environment = open_environment(path)
        self.machine = versioned_machine(self.environment)
        self.index = 0
        self.profile: AbstractContextManager[Any] = nullcontext()
        """Entered for each apply."""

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
                with self.profile:
                    applied = self.machine.apply(transaction, index=self.index, proposal=proposal)
                seconds += process_time() - started
                events += [decode_event(event.body) for event in applied.events]
        return events, seconds


def set_up(bench: Bench, workload: Workload) -> list[str]:
    """Open the sessions and create the jobs. Return their ids."""
    capacity = {"slots": 256, "ahead": 50_000, "http": "", "raft": "", "version": "1", "tzdata": "1"}
    versions = {"version_min": VERSION_MAX, "version_max": VERSION_MAX}
    bench.apply([[OpenSession(now_ms=START_MS, node=node, incarnation=1, **capacity, **versions) for node in NODES]])
    moves = tuple(BucketMove(bucket=b, expected_epoch=0, node=NODES[b % 3]) for b in range(BUCKETS))
    bench.apply([[SetClock(now_ms=START_MS), AssignBuckets(now_ms=START_MS, moves=moves)]])
    job_ids = [f"01J{number:023d}" for number in range(JOBS)]
    bench.apply([[put_job(job_id, workload) for job_id in batch] for batch in batches_of(job_ids, 1000)])
    return job_ids


def put_job(job_id: str, workload: Workload) -> PutJob:
    fields: dict[str, Any] = {"target": HttpTarget(url="http://target.example/run")}
    if workload.is_realistic:
        headers = {"Authorization": "Bearer ${secret:token}"}
        target = HttpTarget(url="https://target.example/run", headers=headers, signing_secret="${secret:key}")
        fields = {"target": target, "args": b'"%s"' % (b"x" * 1000), "labels": {"app": "shop", "env": "prod"}}
    times = {"created_ms": START_MS, "updated_ms": START_MS, "first_due_ms": START_MS + 5000}
    return PutJob(now_ms=START_MS, job=Job(job_id=job_id, name=job_id, team="default", **times, **fields))


def batches_of[T](items: Sequence[T], size: int) -> list[Sequence[T]]:
    return [items[start : start + size] for start in range(0, len(items), size)]


def fires(job_ids: Sequence[str], node: str, due_ms: int, jitter_ms: int) -> Iterator[list[Command]]:
    """Yield one node's Fire proposals, in the ticker's order."""
    owned = [job_id for job_id in job_ids if NODES[bucket_of(job_id) % 3] == node]
    for batch in batches_of(owned, FIRE_ITEMS):
        items = tuple(
            FireItem(
                job_id=job_id,
                expected_ms=due_ms,
                version=1,
                epoch=1,
                runs=(FireRun(due_ms=due_ms, release_ms=due_ms + crc32(job_id[::-1].encode()) % (jitter_ms + 1)),),
                next_ms=due_ms + PERIOD_MS,
            )
            for job_id in batch
        )
        yield [Fire(now_ms=due_ms - 5000, node=node, items=items)]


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


class Meter:
    """A workload's costs by step. Profiling is slow, so it measures either the LMDB operations or the time."""

    def __init__(self, bench: Bench, *, is_profiled: bool) -> None:
        self.bench = bench
        self.costs: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self.profiles: defaultdict[str, Any] = defaultdict(cProfile.Profile if is_profiled else nullcontext)

    def commit(self, step: str, proposals: Sequence[Sequence[Command] | None]) -> list[Any]:
        """Apply proposals in one transaction, and return their events."""
        self.bench.profile, before = self.profiles[step], written_bytes()
        events, seconds = self.bench.apply([commands for commands in proposals if commands])
        self.costs[step].update({"µs": round(seconds * 1e6), "pages": (written_bytes() - before) // mmap.PAGESIZE})
        return events


def written_bytes() -> int:
    return int(Path("/proc/self/io").read_text().split()[3])


def run_tick(meter: Meter, workload: Workload, job_ids: Sequence[str], number: int) -> None:
    """Take one tick of every job from Fire to the archive."""
    bench, due_ms = meter.bench, START_MS + 5000 + number * PERIOD_MS
    claims = []
    for proposals in zip_longest(*(fires(job_ids, node, due_ms, workload.jitter_ms) for node in NODES)):
        claims += [event for event in meter.commit("Fire", proposals) if isinstance(event, RunClaimed)]
    claims.sort(key=lambda claim: (claim.release_ms, claim.run_id))
    for rolled_up in batches_of(claims, ROLLUP_MAX):
        for batch in batches_of(rolled_up, 3 * workload.finishes):
            now_ms = batch[-1].release_ms
            meter.commit("Finish", [finishes(batch[place::3], now_ms) for place in range(3)])
        meter.commit("rollup", [[RenewSession(now_ms=now_ms, node="n1", incarnation=1, renewal=bench.index)]])
    for now_ms in range(due_ms + workload.jitter_ms, due_ms + PERIOD_MS - 5000, CLOCK_SKEW_MAX_MS):
        meter.commit("idle", [[SetClock(now_ms=now_ms)]])
    with bench.machine.begin() as transaction:
        runs = [(item.run.run_id, item.checksum) for item in stored_runs(transaction, transaction.tables, "", now_ms)]
    times = {"from_ms": due_ms, "until_ms": due_ms, "ended_ms": now_ms}
    file = HistoryFile(sequence=number, keep_hours=None, runs=len(runs), size_bytes=1, sha256=bytes(32), **times)
    meter.commit("idle", [[ChangeHistoryFiles(now_ms=now_ms, sequence=number, added=file)]])
    for archived in batches_of(runs, ARCHIVED_RUNS_MAX):
        meter.commit("archive", [[ArchiveRuns(now_ms=now_ms, file=file, runs=tuple(archived))]])
    with bench.machine.begin() as transaction:
        assert len(runs) == len(claims) == JOBS and not transaction.count(transaction.tables.runs)


def metered(workload: Workload, *, is_profiled: bool) -> Meter:
    with tempfile.TemporaryDirectory() as path:
        bench = Bench(path)
        job_ids = set_up(bench, workload)
        run_tick(Meter(bench, is_profiled=False), workload, job_ids, 0)
        run_tick(meter := Meter(bench, is_profiled=is_profiled), workload, job_ids, 1)
    return meter


def lmdb_calls(profile: cProfile.Profile) -> Counter[str]:
    """Count the calls of LMDB's methods by name."""
    calls = Counter[str]()
    for entry in profile.getstats():
        if method := re.fullmatch(r"<method '(\w+)' of '(?:Transaction|Cursor)' objects>", str(entry.code)):
            calls[method[1]] += entry.callcount
    return calls


def measure(name: str) -> None:
    timed, profiled = (metered(WORKLOADS[name], is_profiled=is_profiled) for is_profiled in (False, True))
    for step in ("Fire", "Finish", "rollup", "archive"):
        cost, calls = timed.costs[step], lmdb_calls(profiled.profiles[step])
        reads, writes = (sum(calls[method] for method in methods) / JOBS for methods in (LMDB_READS, LMDB_WRITES))
        figures = (
            f"{cost['µs'] / JOBS:3.0f} µs, {reads:4.1f} reads, {writes:.1f} writes, {cost['pages'] / JOBS:.2f} pages"
        )
        print(f"{name:>9} {step:>7}: {figures}")


def spread(values: Sequence[float]) -> str:
    return f"{median(values):.1f} ({min(values):.1f} … {max(values):.1f})"


if __name__ == "__main__":
    for name in sys.argv[1:] or WORKLOADS:
        measure(name)
