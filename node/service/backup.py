"""Backup and restore. A backup is a consistent, checksummed copy of the replicated state:

    HORAE BACKUP 1\n            followed by a 4-byte length and the JSON header
    length, chunk               the chunks of a Raft snapshot
    ...
    0, digest                   BLAKE2b of all preceding bytes

Run logs are not included; they are in the nodes' files or the log store.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import struct
from collections.abc import AsyncGenerator, Iterator
from hashlib import blake2b
from pathlib import Path
from typing import BinaryIO

import msgspec

from node.base.clock import Clock, rfc3339
from node.interface import Overloaded
from raftlog.base.interface import LogStatus
from raftlog.process import database_path
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.restore import init_from_state
from statemachine.machine import Machine
from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.model.records import FORMAT_VERSION
from statemachine.reader import StateReader
from statemachine.store.snapshot import StateCopy

MAGIC = b"HORAE BACKUP 1\n"
CHUNK_BYTES = 128 * 1024
CHUNK_BYTES_MAX = 64 * 1024 * 1024
"""Sanity limit when reading. A chunk exceeds CHUNK_BYTES by at most one record, which is far smaller than this."""
BACKUP_S_MAX = 1800.0
"""Time limit for a download, because LMDB cannot reuse freed pages while the read transaction is open."""
DIGEST_BYTES = 32
CHUNKS_PER_COMMIT = 64
_LENGTH = struct.Struct(">I")


class BadBackup(Exception):
    """The file is not a complete, valid backup."""


class NotEmpty(Exception):
    """The data directory is not empty, and a restore must not overwrite it."""


class BackupHeader(msgspec.Struct, frozen=True, kw_only=True):
    """Backup metadata. `term` is at least the term of the entry at `applied_index`."""

    format: int
    cluster_id: str
    applied_index: int
    term: int
    created_at: str


class Backups:
    """The backups that one node streams, one at a time."""

    def __init__(self, *, clock: Clock) -> None:
        self._clock = clock
        self._in_progress = False

    async def stream(self, reader: StateReader, status: LogStatus) -> AsyncGenerator[bytes]:
        """Yield a backup in chunks. An interrupted one lacks its checksum, so it cannot pass as complete.

        Raise Overloaded while another backup is in progress, and TimeoutError after BACKUP_S_MAX.
        """
        if self._in_progress:
            raise Overloaded("Another backup is in progress on this node. Retry later, or use another node.")
        self._in_progress = True
        snapshot = reader.open_snapshot()
        try:
            header = BackupHeader(
                format=FORMAT_VERSION,
                cluster_id=status.cluster_id,
                applied_index=snapshot.index,
                term=status.term,
                created_at=rfc3339(self._clock.wall_ms()),
            )
            check = blake2b(digest_size=DIGEST_BYTES)
            for data in self._parts(snapshot, header):
                check.update(data)
                yield data
                await asyncio.sleep(0)
            yield check.digest()
        finally:
            snapshot.close()
            self._in_progress = False

    def _parts(self, snapshot: StateCopy, header: BackupHeader) -> Iterator[bytes]:
        until_s = self._clock.monotonic() + BACKUP_S_MAX
        yield MAGIC + _framed(msgspec.json.encode(header))
        position: bytes | None = b""
        while position is not None:
            if self._clock.monotonic() > until_s:
                raise TimeoutError(f"the backup took longer than {BACKUP_S_MAX:g} s")
            chunk, position = snapshot.read(position, CHUNK_BYTES)
            yield _framed(chunk)
        yield _framed(b"")


def read_backup(file: BinaryIO) -> tuple[BackupHeader, Iterator[bytes]]:
    """Return the header and a chunk iterator. Either step can raise BadBackup; the checksum is verified last."""
    check = blake2b(digest_size=DIGEST_BYTES)
    frames = _Frames(file, check)
    if frames.take(len(MAGIC)) != MAGIC:
        raise BadBackup("not a Horae backup, or from an incompatible version")
    try:
        header = msgspec.json.decode(frames.frame(), type=BackupHeader)
    except msgspec.DecodeError as error:
        raise BadBackup(f"the header is invalid: {error}") from None
    if header.format != FORMAT_VERSION:
        raise BadBackup(f"the backup has format {header.format}, but this version reads {FORMAT_VERSION}")
    return header, frames.chunks()


class _Frames:
    """A reader of length-prefixed frames that updates the checksum."""

    def __init__(self, file: BinaryIO, check: blake2b) -> None:
        self._file = file
        self._check = check

    def take(self, count: int) -> bytes:
        data = self._file.read(count)
        if len(data) < count:
            raise BadBackup("the file is truncated; take a new backup")
        self._check.update(data)
        return data

    def frame(self) -> bytes:
        """Return the next frame, which is empty at the end."""
        length = _LENGTH.unpack(self.take(_LENGTH.size))[0]
        if length > CHUNK_BYTES_MAX:
            raise BadBackup("the file is corrupt: a chunk length is out of range")
        return self.take(length)

    def chunks(self) -> Iterator[bytes]:
        while chunk := self.frame():
            yield chunk
        digest = self._check.digest()
        if self._file.read(DIGEST_BYTES + 1) != digest:
            raise BadBackup("the file is corrupt: the checksum does not match")


def _framed(data: bytes) -> bytes:
    return _LENGTH.pack(len(data)) + data


def restore(backup: Path, data_dir: Path) -> BackupHeader:
    """Create a node's data directory from a backup, atomically. Raise BadBackup, NotEmpty or OSError.

    `data_dir` must be missing or empty. Every member of the new cluster must be restored from the same backup.
    """
    if data_dir.exists() and (not data_dir.is_dir() or any(data_dir.iterdir())):
        raise NotEmpty(f"{data_dir} is not empty; give a directory that does not exist yet")
    check(backup)
    staging = data_dir.with_name(f".{data_dir.name}.restoring")
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(parents=True, mode=0o700)
    try:
        header = _write_state(backup, staging)
        if data_dir.exists():
            data_dir.rmdir()
        staging.rename(data_dir)
    except BaseException:
        shutil.rmtree(staging, ignore_errors=True)
        raise
    return header


def check(backup: Path) -> BackupHeader:
    """Verify a backup file and return its header. Raise BadBackup or OSError."""
    with backup.open("rb") as file:
        header, chunks = read_backup(file)
        for _ in chunks:
            pass
    return header


def _checksum_of(backup: Path) -> str:
    with backup.open("rb") as file:
        file.seek(-DIGEST_BYTES, os.SEEK_END)
        return file.read().hex()


def _write_state(backup: Path, data_dir: Path) -> BackupHeader:
    disk = LmdbDisk(database_path(data_dir))
    try:
        machine = Machine(disk.environment)
        with backup.open("rb") as file:
            header, chunks = read_backup(file)
            for number, chunk in enumerate(chunks, 1):
                if not machine.receive(disk.transaction, chunk):
                    raise BadBackup("the state was written by an incompatible version")
                if number % CHUNKS_PER_COMMIT == 0:
                    disk.commit()
        if not machine.install(disk.transaction, index=header.applied_index):
            raise BadBackup(f"the file is corrupt: its data is not at Raft index {header.applied_index}")
        machine.pause_restored(disk.transaction, "restored from a backup")
        incarnation = machine.newest_incarnation(disk.transaction)
        disk.commit()
        origin = _checksum_of(backup)
        init_from_state(disk, index=header.applied_index, term=header.term, incarnation=incarnation, origin=origin)
        disk.commit()
    except UnsupportedVersion as error:
        raise BadBackup(str(error)) from None
    finally:
        disk.close()
    return header
