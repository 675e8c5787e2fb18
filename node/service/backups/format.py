"""Backup and restore. A backup is a consistent, checksummed copy of the replicated state:

    HORAE BACKUP 1\n            followed by a 4-byte length and the JSON header
    length, chunk               the chunks of a Raft snapshot
    ...
    0, digest                   BLAKE2b of all preceding bytes

The header lists the files of the history archive. They are immutable and large, so all backups of a cluster share one
copy of each, in a folder next to them. Run logs are not included; they are in the nodes' files or the log store.
"""

import asyncio
import os
import re
import shutil
import struct
import tempfile
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import closing
from hashlib import blake2b, sha256
from io import BytesIO
from pathlib import Path
from typing import BinaryIO

import msgspec

from node.archive.folder import FOLDER_NAME, ArchiveFolder
from node.base.clock import Clock, rfc3339
from node.base.config import StorageSettings
from node.base.keyring import NO_FINGERPRINT
from node.base.right_of_way import RightOfWay
from node.interface.errors import Overloaded
from raftlog.base.files import sync_path
from raftlog.base.interface import LogStatus
from raftlog.offline import STORAGE_ERRORS
from raftlog.process import database_path
from raftlog.storage.disk import LmdbDisk, map_bytes_for
from raftlog.storage.restore import init_from_state
from statemachine.machine import Machine
from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.model.history_files import HistoryFile
from statemachine.model.limits import BACKUP_MS_MAX
from statemachine.model.records import FORMAT_VERSION
from statemachine.reader import StateReader
from statemachine.recovery.snapshot import StateCopy
from statemachine.store.errors import CorruptState
from statemachine.upgrade import backups
from statemachine.upgrade.formats import check_layout

MAGIC = b"HORAE BACKUP 1\n"
CHUNK_BYTES = 128 * 1024
CHUNK_BYTES_MAX = 64 * 1024 * 1024
"""Sanity limit when reading. A chunk exceeds CHUNK_BYTES by at most one record, which is far smaller than this."""
BACKUP_S_MAX = BACKUP_MS_MAX / 1000
"""Time limit for a download, because LMDB cannot reuse freed pages while the read transaction is open."""
YIELDING_S_MAX = BACKUP_S_MAX / 2
"""Time after which a backup stops giving way to runs, or a lasting overload would keep a large one from ending."""
DIGEST_BYTES = 32
STAGING_NAME = "db.restoring"
_SCHEDULED_NAME = re.compile(r"horae-(?P<cluster>\w+)-(?P<time>\d{8}T\d{6}Z)\.backup")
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
    history: tuple[HistoryFile, ...] = ()
    settings: dict[str, str | int] = {}
    """The `horae serve` settings for storing backups, logs and history. Empty in an offline backup."""


class _Format(msgspec.Struct):
    """The one field that the header has in every format."""

    format: int


ReadHistory = Callable[[BackupHeader, HistoryFile], Iterable[bytes]]
"""A function that yields the content of one of a backup's history files."""


def history_folder_of(cluster_id: str) -> str:
    """Return the name of the folder, next to a cluster's backups, that holds their history files."""
    return f"horae-{re.sub('[^0-9A-Za-z]', '', cluster_id)}-history"


def newest_backups(names: Iterable[str]) -> list[str]:
    """Return the name of each cluster's newest scheduled backup, newest first."""
    newest: dict[str, str] = {}
    matches = filter(None, map(_SCHEDULED_NAME.fullmatch, names))
    for match in sorted(matches, key=lambda match: match["time"], reverse=True):
        newest.setdefault(match["cluster"], match[0])
    return list(newest.values())


def read_header(first_part: bytes) -> BackupHeader:
    """Return the header from the start of a backup. Raise BadBackup."""
    return read_backup(BytesIO(first_part))[0]


class Backups:
    """The backups that one node streams, one at a time."""

    def __init__(self, *, clock: Clock, right_of_way: RightOfWay, settings: StorageSettings = ()) -> None:
        self._settings = settings
        self._clock = clock
        self._right_of_way = right_of_way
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
            started_s = self._clock.monotonic()
            resumed_s = started_s
            for part in backup_parts(snapshot, status.cluster_id, status.term, self._clock.wall_ms(), self._settings):
                read_s = self._clock.monotonic()
                if read_s - started_s > BACKUP_S_MAX:
                    raise TimeoutError(f"the backup took longer than {BACKUP_S_MAX:g} s")
                yield part
                if read_s - started_s < YIELDING_S_MAX:
                    await self._right_of_way.rest(read_s - resumed_s)
                else:
                    await asyncio.sleep(0)
                resumed_s = self._clock.monotonic()
        finally:
            snapshot.close()
            self._in_progress = False


def backup_parts(
    snapshot: StateCopy, cluster_id: str, term: int, now_ms: int, settings: StorageSettings = ()
) -> Iterator[bytes]:
    """Yield the backup file of a snapshot, in parts of about CHUNK_BYTES. Raise CorruptState."""
    header = BackupHeader(
        format=FORMAT_VERSION,
        cluster_id=cluster_id,
        applied_index=snapshot.index,
        term=term,
        created_at=rfc3339(now_ms),
        history=tuple(snapshot.history_files()),
        settings=dict(settings),
    )
    check = blake2b(digest_size=DIGEST_BYTES)
    for part in _parts(snapshot, header):
        check.update(part)
        yield part
    yield check.digest()


def _parts(snapshot: StateCopy, header: BackupHeader) -> Iterator[bytes]:
    yield MAGIC + _framed(msgspec.json.encode(header))
    position: bytes | None = b""
    while position is not None:
        chunk, position = snapshot.read(position, CHUNK_BYTES)
        yield _framed(chunk)
    yield _framed(b"")


def read_backup(file: BinaryIO) -> tuple[BackupHeader, Iterator[bytes]]:
    """Return the header and a chunk iterator. Either step can raise BadBackup; the checksum is verified last."""
    check = blake2b(digest_size=DIGEST_BYTES)
    frames = _Frames(file, check)
    if frames.take(len(MAGIC)) != MAGIC:
        raise BadBackup("not a Horae backup, or from an incompatible version")
    text = frames.frame()
    try:
        check_layout(msgspec.json.decode(text, type=_Format).format, "the backup")
        header = msgspec.json.decode(text, type=BackupHeader)
    except msgspec.DecodeError as error:
        raise BadBackup(f"the header is invalid: {error}") from None
    except UnsupportedVersion as error:
        raise BadBackup(str(error)) from None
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


def restore(backup: Path, data_dir: Path, read_history: ReadHistory | None = None) -> BackupHeader:
    """Create a node's data directory from a backup, atomically. Raise BadBackup, NotEmpty or OSError.

    `data_dir` must be missing or empty. Every member of the new cluster must be restored from the same backup.
    Without `read_history`, the node has to fetch the history files from another member.
    """
    ignored = (STAGING_NAME, FOLDER_NAME, "lost+found")
    if data_dir.exists() and (not data_dir.is_dir() or any(path.name not in ignored for path in data_dir.iterdir())):
        raise NotEmpty(f"{data_dir} is not empty; move its contents away, or give another directory")
    _check_version(backup)
    check(backup)
    staging = data_dir / STAGING_NAME  # The data directory may be a mount point, or its parent read-only.
    shutil.rmtree(staging, ignore_errors=True)
    data_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
    data_dir.chmod(0o700)
    try:
        header = _write_state(backup, staging)
        if read_history is not None:
            folder = ArchiveFolder(data_dir / FOLDER_NAME)
            for file in header.history:
                if not folder.is_intact(file):  # An interrupted restore continues.
                    folder.add(file, checked(file, read_history(header, file)))
        sync_path(staging)
        staging.rename(database_path(data_dir))
        sync_path(data_dir)
    finally:
        shutil.rmtree(staging, ignore_errors=True)
    return header


def checked(file: HistoryFile, parts: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the parts of a history file, and then raise BadBackup if its checksum is wrong."""
    digest = sha256()
    for part in parts:
        digest.update(part)
        yield part
    if digest.digest() != file.sha256:
        raise BadBackup(f"the history file {file.name} is corrupt")


def trial_restore(backup: Path) -> tuple[BackupHeader, int, list[str]]:
    """Restore into a temporary directory. Return the header, the number of jobs and the `needed_keys`.

    Raise BadBackup or OSError.
    """
    with tempfile.TemporaryDirectory(prefix="horae-verify-") as folder:
        header = restore(backup, Path(folder))
        with closing(_open_state(Path(folder))) as reader, reader.read_view() as view:
            jobs = view.counters().jobs
        return header, jobs, needed_keys(Path(folder))


def needed_keys(data_dir: Path) -> list[str]:
    """Return the fingerprints of the encryption keys that the secrets in a restored data directory need."""
    with closing(_open_state(data_dir)) as reader, reader.read_view() as view:
        return sorted(view.secrets_by_key().keys() - {NO_FINGERPRINT})


def check(backup: Path) -> BackupHeader:
    """Verify that a backup file is whole, and return its header. Raise BadBackup or OSError.

    The cluster version does not matter here, so that the backup script of an upgraded cluster keeps working.
    """
    with backup.open("rb") as file:
        header, chunks = read_backup(file)
        for _ in chunks:
            pass
    return header


def _check_version(backup: Path) -> None:
    """Raise BadBackup if this build cannot run at the backup's cluster version."""
    with backup.open("rb") as file:
        header, chunks = read_backup(file)
        try:
            backups.check_version(header.format, next(chunks, b""))
        except UnsupportedVersion as error:
            raise BadBackup(str(error)) from None


def _open_state(data_dir: Path) -> StateReader:
    return StateReader(str(database_path(data_dir)), map_bytes=map_bytes_for(data_dir))


def _checksum_of(backup: Path) -> str:
    with backup.open("rb") as file:
        file.seek(-DIGEST_BYTES, os.SEEK_END)
        return file.read().hex()


def _write_state(backup: Path, database: Path) -> BackupHeader:
    disk = LmdbDisk(database)
    try:
        with backup.open("rb") as file:
            header, chunks = read_backup(file)
            backups.load(disk.environment, header.format, chunks)
        machine = Machine(disk.environment)
        if machine.applied_index(disk.transaction) != header.applied_index:
            raise BadBackup(f"the file is corrupt: its data is not at Raft index {header.applied_index}")
        machine.skip_fencing_tokens(disk.transaction)
        machine.forget_old_cluster(disk.transaction)
        machine.pause_restored(disk.transaction, "restored from a backup")
        incarnation = machine.newest_incarnation(disk.transaction)
        disk.commit()
        origin = _checksum_of(backup)
        init_from_state(disk, index=header.applied_index, term=header.term, incarnation=incarnation, origin=origin)
        disk.commit()
    except (backups.InvalidChunk, CorruptState) as error:
        raise BadBackup(f"the file is corrupt: {error}") from None
    except STORAGE_ERRORS as error:
        raise OSError(None, str(error), str(database)) from None
    finally:
        disk.close()
    return header
