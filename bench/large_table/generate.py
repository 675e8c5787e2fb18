"""Create the data directories of a new cluster that already has millions of jobs.

Through the API, every node applies every create, which takes most of an hour. Here one state machine applies the same
commands without a log, and each member starts from a copy, as it does after a restore. Only the audit log stays empty.
"""

import os
import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import cycle, islice
from pathlib import Path

import msgspec

from bench.harness.errors import BenchFailed
from bench.harness.jobs import BATCH_JOBS
from node.base.clock import Clock
from node.base.ulid import UlidSource
from node.policy.validation import admit
from raftlog.base.files import sync_path
from raftlog.base.interface import Proposal
from raftlog.process import database_path
from raftlog.storage.corruption import DATA_NAME
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.restore import init_from_state
from statemachine.machine import Machine
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Job
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import CREATED_JOBS_MAX, CreateJobs, PutJob
from statemachine.store.apply_context import ApplyContext
from statemachine.store.version_history import write_version

MEMBERS = ("n1", "n2", "n3")
TEAMS = 100
TARGET = {"type": "http", "url": "http://127.0.0.1:8000/callback"}
DISK_BYTES_PER_JOB = 4_500
"""Disk space that the three nodes need together, with a margin for the snapshot transfer."""
ENTRIES_PER_COMMIT = 25_000 // CREATED_JOBS_MAX
"""A job with a random name changes three pages, and LMDB becomes slow with over 130,000 in a transaction."""
PROGRESS_JOBS = 250_000

AddHistory = Callable[[ApplyContext, Sequence[Job]], None]
"""A function that writes further rows for a batch of new jobs."""


def generate_cluster(directory: Path, count: int, clock: Clock, progress: Callable[[str], None]) -> None:
    """Create the cluster of the large-table benchmark. Raises BenchFailed."""
    write_cluster(directory, count, _jobs(count, clock, progress))


def write_cluster(directory: Path, count: int, jobs: Iterable[Job], add_history: AddHistory | None = None) -> None:
    """Create `directory` with a data directory per member. It appears only once it is complete. Raises BenchFailed."""
    partial = directory.with_name(f"{directory.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    if (needed := count * DISK_BYTES_PER_JOB) > shutil.disk_usage(partial).free:
        raise BenchFailed(f"{count:,} jobs need {needed / 1e9:.0f} GB in {directory}; use --set jobs=FEWER")
    first, *others = (database_path(partial / name) for name in MEMBERS)
    _write_state(first, jobs, add_history)
    for database in others:
        database.mkdir(parents=True)
        shutil.copy(first / DATA_NAME, database)
    for database in (first, *others):
        sync_path(database / DATA_NAME)  # Otherwise a node's first commit would wait for gigabytes.
    partial.rename(directory)


def job_name(number: int) -> str:
    return f"job-{number:08}"


def team_of(number: int) -> str:
    return f"team-{number // BATCH_JOBS % TEAMS}"


def _jobs(count: int, clock: Clock, progress: Callable[[str], None]) -> Iterator[Job]:
    """Yield yearly jobs. The API's validation runs once per schedule: it treats all names, teams and ids alike."""
    new_id, now_ms = UlidSource(wall_ms=clock.wall_ms, random_bytes=os.urandom), clock.wall_ms()
    month = (datetime.fromtimestamp(now_ms / 1000, UTC).month + 5) % 12 + 1
    schedules = (f"{minute} {hour} 1 {month} *" for hour in range(24) for minute in range(60))
    bodies = ({"name": "job", "schedule": schedule, "tz": "UTC", "target": TARGET} for schedule in schedules)
    admitted = [admit(msgspec.convert(body, JobRequest), job_id=new_id(), now_ms=now_ms) for body in bodies]
    for number, job in zip(range(count), cycle(admitted)):
        if number % PROGRESS_JOBS == 0:
            progress(f"created {number:,} jobs")
        yield msgspec.structs.replace(job, job_id=new_id(), name=job_name(number), team=team_of(number))


def _write_state(database: Path, jobs: Iterable[Job], add_history: AddHistory | None) -> None:
    disk = LmdbDisk(database, synchronous=False)
    try:
        machine = Machine(disk.environment)
        with machine.begin(write=True) as state:
            write_version(state, state.tables, VERSION_MAX, index=0)
        creates = (PutJob(now_ms=job.created_ms, job=job) for job in jobs)
        index = 1  # A new log begins with an empty entry, and a restored state must be past it.
        machine.apply(disk.transaction, index=index, proposal=None)
        while batch := tuple(islice(creates, CREATED_JOBS_MAX)):
            index += 1
            command = encode_command(CreateJobs(now_ms=batch[-1].now_ms, creates=batch))
            proposal = Proposal(node="prefill", incarnation=1, seq=index, acknowledged=index - 1, commands=(command,))
            machine.apply(disk.transaction, index=index, proposal=proposal)
            if add_history is not None:
                state = machine.wrap(disk.transaction)
                add_history(ApplyContext(state, state.tables, "prefill"), [create.job for create in batch])
                state.save()
            if index % ENTRIES_PER_COMMIT == 0:
                disk.commit()
        disk.commit()
        init_from_state(disk, index=index, term=1, incarnation=1, origin=secrets.token_hex(32))
        disk.commit()
    finally:
        disk.close()
