"""A backup of a cluster as bytes: the whole state as of one moment, with a check over all of it.

    HORAE BACKUP 1\n            then length (4 bytes) and the header, JSON
    length, chunk               the state's own chunks, as they go from node to node
    ...
    0, digest                   BLAKE2b over all that was before

What runs put out is not in it: it lies in files of the nodes, or in the log store.
"""

from __future__ import annotations

import asyncio
import shutil
import struct
from collections.abc import AsyncGenerator, Iterator
from hashlib import blake2b
from pathlib import Path
from typing import BinaryIO

import msgspec

from node.base.clock import Clock, rfc3339
from node.interface import Overloaded
from raftlog.process import database_path
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.restore import init_from_state
from statemachine.machine import Machine
from statemachine.model.records import FORMAT_VERSION
from statemachine.reader import StateReader
from statemachine.store.snapshot import StateCopy

MAGIC = b"HORAE BACKUP 1\n"
CHUNK_BYTES = 128 * 1024
CHUNK_BYTES_MAX = 64 * 1024 * 1024
"""The longest that is read: a chunk ends with the entry that fills it, and no entry comes near this."""
BACKUP_S_MAX = 1800.0
"""While a backup is read, no page that changes can be used again: a reader that takes longer is cut off."""
DIGEST_BYTES = 32
_LENGTH = struct.Struct(">I")


class BadBackup(Exception):
    """The file is no backup, or not a whole one; the message says what to do."""


class BackupHeader(msgspec.Struct, frozen=True, kw_only=True):
    """What a backup is of. `term`: of the entry that the state stands at, or later."""

    format: int
    cluster_id: str
    applied_index: int
    term: int
    created_at: str


class Backups:
    """Those of one node: one at a time."""

    def __init__(self, *, cluster_id: str, clock: Clock) -> None:
        self._cluster_id = cluster_id
        self._clock = clock
        self._under_way = False

    async def stream(self, reader: StateReader, *, term: int) -> AsyncGenerator[bytes]:
        """The bytes, a chunk of the state at a time; what is cut off lacks its end, so nobody takes it for whole.
        Raises Overloaded while another one is under way, TimeoutError when it takes too long."""
        if self._under_way:
            raise Overloaded("Another backup is being read from this node; try again later, or another node.")
        self._under_way = True
        copy = reader.open_snapshot()
        try:
            header = BackupHeader(
                format=FORMAT_VERSION,
                cluster_id=self._cluster_id,
                applied_index=copy.index,
                term=term,
                created_at=rfc3339(self._clock.wall_ms()),
            )
            check = blake2b(digest_size=DIGEST_BYTES)
            for data in self._parts(copy, header):
                check.update(data)
                yield data
                await asyncio.sleep(0)
            yield check.digest()
        finally:
            copy.close()
            self._under_way = False

    def _parts(self, copy: StateCopy, header: BackupHeader) -> Iterator[bytes]:
        until_s = self._clock.monotonic() + BACKUP_S_MAX
        yield MAGIC + _framed(msgspec.json.encode(header))
        position: bytes | None = b""
        while position is not None:
            if self._clock.monotonic() > until_s:
                raise TimeoutError(f"a backup that takes longer than {BACKUP_S_MAX:g} s is cut off")
            chunk, position = copy.read(position, CHUNK_BYTES)
            yield _framed(chunk)
        yield _framed(b"")


def read_backup(file: BinaryIO) -> tuple[BackupHeader, Iterator[bytes]]:
    """The header, and the chunks; the iterator raises BadBackup at the end if the file is not whole. Raises
    BadBackup."""
    check = blake2b(digest_size=DIGEST_BYTES)
    frames = _Frames(file, check)
    if frames.take(len(MAGIC)) != MAGIC:
        raise BadBackup("this is no backup of Horae, or one of another version")
    try:
        header = msgspec.json.decode(frames.frame(), type=BackupHeader)
    except msgspec.DecodeError as fault:
        raise BadBackup(f"its header cannot be read: {fault}") from None
    if header.format != FORMAT_VERSION:
        raise BadBackup(f"its state has format {header.format}, this version reads {FORMAT_VERSION}")
    return header, frames.chunks()


class _Frames:
    """Reads lengths and what follows them, and adds all of it to the check."""

    def __init__(self, file: BinaryIO, check: blake2b) -> None:
        self._file = file
        self._check = check

    def take(self, count: int) -> bytes:
        data = self._file.read(count)
        if len(data) < count:
            raise BadBackup("it ends too early; take it again")
        self._check.update(data)
        return data

    def frame(self) -> bytes:
        """Empty at the end."""
        length = _LENGTH.unpack(self.take(_LENGTH.size))[0]
        if length > CHUNK_BYTES_MAX:
            raise BadBackup("it is damaged: a part of it would be longer than any can be")
        return self.take(length)

    def chunks(self) -> Iterator[bytes]:
        while chunk := self.frame():
            yield chunk
        digest = self._check.digest()
        if self._file.read(DIGEST_BYTES + 1) != digest:
            raise BadBackup("it is damaged: its check does not fit")


def _framed(data: bytes) -> bytes:
    return _LENGTH.pack(len(data)) + data


# The data directory of a node, made of a backup, before the node's first start. Every member of the new cluster must
# be made of the same backup.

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
        init_from_state(disk, index=header.applied_index, term=header.term, incarnation=incarnation)
        disk.commit()
    finally:
        disk.close()
    return header
