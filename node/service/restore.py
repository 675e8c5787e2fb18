"""The data directory of a node, made of a backup, before the node's first start. Every member of the new cluster must
be made of the same backup."""

from __future__ import annotations

import shutil
from pathlib import Path

from node.service.backup import BackupHeader, BadBackup, read_backup
from raftlog.process import database_path
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.restore import found_from_state
from statemachine.machine import Machine

CHUNKS_A_COMMIT = 64


class NotEmpty(Exception):
    """The data directory has something in it, which a backup must not take the place of."""


def restore(backup: Path, data_dir: Path) -> BackupHeader:
    """Make `data_dir`, which must be missing or empty, that of a node at the moment of the backup. Nothing is there
    before all of it is. Raises BadBackup, NotEmpty, OSError."""
    if data_dir.exists() and (not data_dir.is_dir() or any(data_dir.iterdir())):
        raise NotEmpty(f"{data_dir} is not empty; give a directory that does not exist yet")
    check(backup)
    making = data_dir.with_name(f".{data_dir.name}.restoring")
    shutil.rmtree(making, ignore_errors=True)
    making.mkdir(parents=True, mode=0o700)
    try:
        header = _make(backup, making)
        if data_dir.exists():
            data_dir.rmdir()
        making.rename(data_dir)
    except BaseException:
        shutil.rmtree(making, ignore_errors=True)
        raise
    return header


def check(backup: Path) -> BackupHeader:
    """Read all of it. Raises BadBackup, OSError."""
    with backup.open("rb") as file:
        header, chunks = read_backup(file)
        for _ in chunks:
            pass
    return header


def _make(backup: Path, data_dir: Path) -> BackupHeader:
    disk = LmdbDisk(database_path(data_dir))
    try:
        machine = Machine(disk.environment)
        with backup.open("rb") as file:
            header, chunks = read_backup(file)
            for number, chunk in enumerate(chunks, 1):
                if not machine.receive(disk.transaction, chunk):
                    raise BadBackup("its state was written by another version")
                if number % CHUNKS_A_COMMIT == 0:
                    disk.commit()
        if not machine.install(disk.transaction, index=header.applied_index):
            raise BadBackup(f"its state does not stand at {header.applied_index}, as it says")
        incarnation = machine.newest_incarnation(disk.transaction)
        disk.commit()
        found_from_state(disk, index=header.applied_index, term=header.term, incarnation=incarnation)
        disk.commit()
    finally:
        disk.close()
    return header
