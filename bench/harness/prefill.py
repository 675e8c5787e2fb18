"""Create the data directories of a new cluster that already has millions of jobs.

Through the API, every node applies every create, which takes most of an hour. Here one state machine applies the same
commands without a log, and each member starts from a copy, as it does after a restore. Only the audit log stays empty.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Iterable, Sequence
from itertools import islice
from pathlib import Path

from raftlog.base.interface import Proposal
from raftlog.offline import sync_path
from raftlog.process import database_path
from raftlog.storage.corruption import DATA_NAME
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.restore import init_from_state
from statemachine.machine import Machine
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.records import Job
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import CREATED_JOBS_MAX, CreateJobs, PutJob
from statemachine.store.version_history import write_version

ENTRIES_PER_COMMIT = 100_000 // CREATED_JOBS_MAX


def prefill(data_dirs: Sequence[Path], jobs: Iterable[Job]) -> None:
    """Create the members' data directories, which must not exist. The caller should check the number of jobs."""
    first, *others = map(database_path, data_dirs)
    _write_state(first, jobs)
    for database in others:
        database.mkdir(parents=True)
        shutil.copy(first / DATA_NAME, database)
    for database in (first, *others):
        sync_path(database / DATA_NAME)  # Otherwise a node's first commit would wait for gigabytes.


def _write_state(database: Path, jobs: Iterable[Job]) -> None:
    disk = LmdbDisk(database, synchronous=False)
    try:
        machine = Machine(disk.environment)
        with machine.begin(write=True) as state:
            write_version(state, state.tables, VERSION_MAX, index=0)
        creates, index = (PutJob(now_ms=job.created_ms, job=job) for job in jobs), 0
        while batch := tuple(islice(creates, CREATED_JOBS_MAX)):
            index += 1
            command = encode_command(CreateJobs(now_ms=batch[-1].now_ms, creates=batch))
            proposal = Proposal(node="prefill", incarnation=1, seq=index, acknowledged=index - 1, commands=(command,))
            machine.apply(disk.transaction, index=index, proposal=proposal)
            if index % ENTRIES_PER_COMMIT == 0:
                disk.commit()
        disk.commit()
        init_from_state(disk, index=index, term=1, incarnation=1, origin=secrets.token_hex(32))
        disk.commit()
    finally:
        disk.close()
