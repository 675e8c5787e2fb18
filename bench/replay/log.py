"""A member's recorded log, and the CPU time that it takes to apply it again."""

import math
import shutil
import tempfile
from collections.abc import Sequence
from contextlib import closing
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from node.base.clock import cpu_time_s
from raftlog.base.interface import Proposal
from raftlog.storage.disk import LmdbDisk
from statemachine.machine import Machine
from statemachine.recovery.scrub import scrub_if_due


class AppliedEntry(NamedTuple):
    transaction: int
    """The number of the LMDB transaction in which the member applied the entry."""
    log_index: int
    proposal: Proposal | None


def replay_cpu_s(database: Path, log: Sequence[AppliedEntry], repeats: int) -> float:
    """Return the CPU seconds of applying and committing a log, on copies of the database in which it began.

    Each commit counts with its fastest repeat, because other processes can only make it slower.
    """
    times_s = [_replay(database, log) for _ in range(repeats)]
    return math.fsum(map(min, zip(*times_s, strict=True)))


def _replay(database: Path, log: Sequence[AppliedEntry]) -> list[float]:
    with tempfile.TemporaryDirectory(dir=database.parent) as folder:
        copy = shutil.copytree(database, Path(folder) / "database")
        with closing(LmdbDisk(copy, synchronous=False)) as disk:
            machine = Machine(disk.environment)
            return [_commit(machine, disk, list(entries)) for _, entries in groupby(log, attrgetter("transaction"))]


def _commit(machine: Machine, disk: LmdbDisk, entries: Sequence[AppliedEntry]) -> float:
    """Return the CPU seconds of one commit. They leave out the scrub, which costs the same at any number of runs."""
    state = machine.wrap(disk.transaction)
    scrub_if_due(state)
    state.save()
    started_s = cpu_time_s()
    for entry in entries:
        machine.apply(disk.transaction, index=entry.log_index, proposal=entry.proposal)
    disk.commit()
    return cpu_time_s() - started_s
