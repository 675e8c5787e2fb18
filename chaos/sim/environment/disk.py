"""Simulated disks: real LMDB files that survive a crash, plus injected disk faults.

Where possible the error comes from LMDB itself, as with a full map or a corrupt file.
"""

import errno
import os
import random
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from node.archive.folder import FOLDER_NAME, ArchiveFolder
from node.runlogs.live_log import LiveFiles
from node.runlogs.local import LogFolder
from node.runlogs.truncated import TruncatedLog
from raftlog.process import database_path
from raftlog.storage.corruption import DATA_NAME
from raftlog.storage.disk import LmdbDisk
from statemachine.model.history_files import HistoryFile

MAP_BYTES = 256 * 1024 * 1024
PAGE_BYTES = 4096
LOG_BYTES_MAX = 8 * 1024 * 1024
"""Size limit for run logs. Small enough that some simulations reach it."""

FULL, ERRORS, FULL_MAP = "full", "errors", "full map"
DISK_FAULTS = (FULL, ERRORS, FULL_MAP)
HEADER, TRUNCATED = "header", "truncated"
CORRUPTIONS = (HEADER, TRUNCATED)


class SimulatedMachine:
    """A node's data directory and disk fault state, which outlive its processes."""

    def __init__(self, directory: Path, rng: random.Random, trace_event: Callable[..., None]) -> None:
        self.directory = directory
        self.disk_fault: str | None = None
        """One of DISK_FAULTS while writes fail."""
        self.is_map_full = False
        """True while the open LMDB map cannot grow."""
        self.damaged = False
        self.wiped = False
        """True once the disk has been replaced. The node must then rejoin instead of bootstrapping."""
        self.wipe_pending = False
        """True if a fault in progress is about to wipe the disk."""
        self.archive = SimulatedArchiveFolder(self)
        self._rng = rng
        self._trace_event = trace_event

    def open(self) -> SimulatedDisk:
        """Open the database. Raises an LMDB error if it is corrupt."""
        return SimulatedDisk(self)

    def wipe(self) -> None:
        """Delete all data. The database must be closed."""
        shutil.rmtree(self.directory, ignore_errors=True)
        self.wiped, self.damaged, self.wipe_pending = True, False, False
        self._trace_event("wiped")

    def damage(self, how: str) -> None:
        """Corrupt the database file in one of the CORRUPTIONS ways. The database must be closed."""
        path = database_path(self.directory) / DATA_NAME
        with path.open("r+b") as file:
            if how == HEADER:
                file.write(self._rng.randbytes(2 * PAGE_BYTES))
            else:
                os.ftruncate(file.fileno(), 2 * PAGE_BYTES)
        self.damaged = True
        self._trace_event("damaged", how)

    def explains_errors(self) -> bool:
        """Return True if an injected disk fault could have caused an exception in a process that uses this disk."""
        return self.damaged or self.is_map_full or self.disk_fault is not None

    def maybe_fail_commit(self, commit: Callable[[], object], abort: Callable[[], None]) -> None:
        """Raise OSError if a disk fault is active. A full disk writes nothing; after an I/O error the commit may or may
        not be durable.
        """
        if self.disk_fault in (FULL, ERRORS):
            if self.disk_fault == ERRORS and self._rng.random() < 0.5:
                commit()
            abort()
            self._trace_event("disk error", self.disk_fault)
            code = errno.ENOSPC if self.disk_fault == FULL else errno.EIO
            raise OSError(code, os.strerror(code))

    def maybe_fail_log_write(self) -> None:
        """Raise OSError for a write of a run log or history file if a disk fault is active."""
        if self.disk_fault is not None:
            self._trace_event("disk error", "log")
            raise OSError(errno.ENOSPC, "No space left on device")


class SimulatedDisk(LmdbDisk):
    """A database that injects its machine's disk faults."""

    def __init__(self, machine: SimulatedMachine) -> None:
        is_map_full = machine.disk_fault == FULL_MAP
        map_bytes = PAGE_BYTES if is_map_full else MAP_BYTES
        super().__init__(database_path(machine.directory), map_bytes=map_bytes, synchronous=False)
        self._machine = machine
        machine.is_map_full = is_map_full

    def has_writes(self) -> bool:
        """Return True if the tick has used the write transaction, so that its commit may sync."""
        return self._transaction is not None

    def commit(self) -> bool:
        if self._transaction is not None:
            self._machine.maybe_fail_commit(super().commit, self.abort)
        committed = super().commit()
        narrow = self._machine.disk_fault == FULL_MAP
        if narrow != self._machine.is_map_full and not self._has_readers():
            # Shrinking the map makes LMDB report it full from the next transaction on; it never goes below the used
            # size. Resizing would invalidate an open snapshot reader, which a real full disk does not do.
            self.environment.set_mapsize(PAGE_BYTES if narrow else MAP_BYTES)
            self._machine.is_map_full = narrow
        return committed

    def _has_readers(self) -> bool:
        """Return True if a read transaction is open. LMDB lists readers as (process, thread, transaction)."""
        _, *readers = self.environment.readers().splitlines()
        return any(not reader.endswith("-") for reader in map(str.strip, readers))


class SimulatedArchiveFolder(ArchiveFolder):
    """An archive folder that injects its machine's disk faults."""

    def __init__(self, machine: SimulatedMachine) -> None:
        super().__init__(machine.directory / FOLDER_NAME)
        self._machine = machine
        self.ever_stored: set[str] = set()
        """Paths, including those of files that a wipe has destroyed since."""

    def publish(self, incoming: Path, file: HistoryFile) -> None:
        self._machine.maybe_fail_log_write()
        super().publish(incoming, file)
        self.ever_stored.add(file.path)


class SimulatedLogFolder(LogFolder):
    """A run log folder that injects its machine's disk faults."""

    def __init__(self, machine: SimulatedMachine) -> None:
        super().__init__(
            machine.directory / "logs",
            bytes_max=LOG_BYTES_MAX,
            files_factory=lambda folder, name: SimulatedLiveFiles(folder, name, machine),
        )
        self._machine = machine

    def write(self, run_id: str, attempt: int, log: TruncatedLog, team: str = "") -> None:
        self._machine.maybe_fail_log_write()
        super().write(run_id, attempt, log, team)

    def write_batch(self, logs: Sequence[tuple[str, int, TruncatedLog]]) -> None:
        self._machine.maybe_fail_log_write()
        super().write_batch(logs)


class SimulatedLiveFiles(LiveFiles):
    def __init__(self, folder: Path, name: str, machine: SimulatedMachine) -> None:
        super().__init__(folder, name)
        self._machine = machine

    def append_head(self, data: bytes) -> None:
        self._machine.maybe_fail_log_write()
        super().append_head(data)

    def save_tail(self, offset: int, data: bytes) -> None:
        self._machine.maybe_fail_log_write()
        super().save_tail(offset, data)
