"""Create the data directories of a new cluster that already has millions of jobs.

Through the API, every node applies every create, which takes most of an hour. Here one state machine applies the same
commands without a log, and each member starts from a copy, as it does after a restore. Only the audit log stays empty.
"""

import os
import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime
from itertools import cycle, islice
from pathlib import Path

import msgspec

from bench.harness.errors import BenchFailed
from bench.harness.jobs import BATCH_JOBS
from node.base.clock import Clock
from node.base.ulid import UlidSource
from node.policy.timeline import second_due_ms
from node.policy.validation import admit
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
from statemachine.store.version_history import read_version, write_version

MEMBERS = ("n1", "n2", "n3")
TEAMS = 100
TARGET = {"type": "http", "url": "http://127.0.0.1:8000/callback"}
DISK_BYTES_PER_JOB = 1_500
"""Disk space that one node needs, with a margin for the snapshot transfer."""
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
    check_space(partial, count, len(MEMBERS))
    add_jobs(partial / MEMBERS[0], jobs, add_history)
    found_cluster(partial, len(MEMBERS))
    partial.rename(directory)


def check_space(directory: Path, count: int, copies: int) -> None:
    """Raise BenchFailed unless `directory` has room for that many copies of a table of `count` jobs."""
    if (needed := count * copies * DISK_BYTES_PER_JOB) > shutil.disk_usage(directory).free:
        raise BenchFailed(f"{count:,} jobs need {needed / 1e9:.0f} GB in {directory}; use --set jobs=FEWER")


def copy_state(source: Path, data_dir: Path) -> None:
    """Create a data directory with the state of another."""
    database_path(data_dir).mkdir(parents=True)
    shutil.copy(database_path(source) / DATA_NAME, database_path(data_dir))


def found_cluster(directory: Path, members: int) -> None:
    """Make the first member's state that of a new cluster. No member's data is in the page cache afterwards."""
    first, *others = (directory / name for name in MEMBERS[:members])
    with closing(LmdbDisk(database_path(first), synchronous=False)) as disk:
        index = Machine(disk.environment).applied_index(disk.transaction)
        disk.commit()  # The log's tables can be opened only between transactions.
        init_from_state(disk, index=index, term=1, incarnation=1, origin=secrets.token_hex(32))
        disk.commit()
    for data_dir in others:
        copy_state(first, data_dir)
    for data_dir in (first, *others):
        with (database_path(data_dir) / DATA_NAME).open("rb") as data:
            os.fsync(data.fileno())  # Otherwise a node's first commit would wait for gigabytes.
            os.posix_fadvise(data.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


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


def add_jobs(data_dir: Path, jobs: Iterable[Job], add_history: AddHistory | None) -> None:
    """Add jobs to the state in a data directory, which is new or has not been part of a cluster."""
    with closing(LmdbDisk(database_path(data_dir), synchronous=False)) as disk:
        machine = Machine(disk.environment)
        with machine.begin(write=True) as state:
            if not read_version(state, state.tables):
                write_version(state, state.tables, VERSION_MAX, index=0)
        creates = (PutJob(now_ms=job.created_ms, job=job, second_due_ms=second_due_ms(job)) for job in jobs)
        index = machine.applied_index(disk.transaction) + 1
        machine.apply(
            disk.transaction, index=index, proposal=None
        )  # A restored state must be past a log's first entry.
        while batch := tuple(islice(creates, CREATED_JOBS_MAX)):
            index += 1
            command = encode_command(CreateJobs(now_ms=batch[-1].now_ms, creates=batch))
            proposal = Proposal(node="prefill", incarnation=1, seq=index, acknowledged=index - 1, commands=(command,))
            machine.apply(disk.transaction, index=index, proposal=proposal)
            if add_history is not None:
                state = machine.wrap(disk.transaction)
                ctx = ApplyContext(state, state.tables, "prefill")
                add_history(ctx, [create.job for create in batch])
                ctx.flush()
                state.save()
            if index % ENTRIES_PER_COMMIT == 0:
                disk.commit()
        disk.commit()
