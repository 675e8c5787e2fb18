"""Detection of storage failures, with one-line messages that name the file and the recovery step.

Startup checks cover what LMDB would miss or crash on: an empty data file (LMDB would create a new store in it), a
truncated one, a damaged list of named databases, and a lock file on a full disk.
"""

import errno
import os
import re
import struct
from pathlib import Path
from typing import Any, Final

import lmdb
import lmdb.verify

from raftlog.base.errors import LogCorrupted, LogStartError

DATA_NAME: Final = "data.mdb"
LOCKS_NAME: Final = "lock.mdb"
LOCKS_BYTES: Final = 32 * 1024
"""Bytes preallocated for LMDB's memory-mapped lock file. Otherwise a write to it on a full disk kills the process."""
FULL_BELOW_BYTES: Final = 1024 * 1024
"""An I/O error with less than this free is treated as a full disk, because LMDB reports a short write as EIO."""

REJOIN: Final = "start this node with an empty data directory, and it will copy the data from its peers"
FREE_SPACE: Final = "free some space and restart this node; no acknowledged data was lost"

ErrorTypes = tuple[type[Exception], ...]

_CORRUPTION_ERRORS = (
    LogCorrupted,
    *(lmdb.CorruptedError, lmdb.InvalidError, lmdb.PageNotFoundError),
    *(lmdb.PanicError, lmdb.BadChecksumError, lmdb.BadTxnError),  # BadTxnError follows earlier corruption
    *(lmdb.BadDbiError, lmdb.IncompatibleError, lmdb.NotFoundError),  # a named database has changed or vanished
    *(lmdb.CursorFullError, lmdb.PageFullError, lmdb.ProblemError, lmdb.KeyExistsError),  # an inconsistent B-tree
)
"""LMDB errors that indicate corruption. BadValsizeError is omitted, because a key that is too long (a bug) also raises
it. `check_catalog` detects the corruption that causes it.
"""
_DATABASE_RECORD = struct.Struct("=4xH42x")
"""LMDB's `MDB_db`, which describes a named database. Only the flags are unpacked."""
_FULL = (errno.ENOSPC, errno.EDQUOT)
_UNREADABLE = (errno.EIO, errno.EBADMSG)
_AMBIGUOUS = (errno.EIO, errno.EINVAL, errno.ENOMEM)
_HEADER_BYTES = 128 * 1024
"""Covers both meta pages at any page size."""
_META_VERSION = re.compile(re.escape(struct.pack("=I", 0xBEEFC0DE)) + b"(.{4})", re.DOTALL)
"""LMDB's magic number and the format version that follows it."""


def check_files(database: Path) -> None:
    """Check the files before LMDB opens them. Raises LogStartError, LogCorrupted or OSError."""
    data, locks = database / DATA_NAME, database / LOCKS_NAME
    for path in (database, data, locks):
        if path.exists() and not os.access(path, os.R_OK | os.W_OK, effective_ids=True):
            raise LogStartError(
                f"{path} (owned by user {path.stat().st_uid}) is not readable and writable by user {os.geteuid()}, or "
                "its file system is read-only; change the owner or remount it read-write"
            )
    if data.exists():
        check_header(data)
    _preallocate_locks(locks)


def check_header(data: Path) -> None:
    """Check the first pages of the data file. Raises LogCorrupted or OSError."""
    try:
        with data.open("rb") as file:
            header = file.read(_HEADER_BYTES)
    except OSError as error:
        if error.errno not in _UNREADABLE:
            raise
        raise LogCorrupted(f"{DATA_NAME} is unreadable: {error.strerror}") from error
    if not header:
        raise LogCorrupted(f"{DATA_NAME} is empty")
    versions = _META_VERSION.findall(header)[:2]
    if len(versions) == 1 or len(set(versions)) > 1:  # If they agree, another LMDB release wrote the file.
        raise LogCorrupted(f"the meta pages of {DATA_NAME} do not match")


def _preallocate_locks(locks: Path) -> None:
    descriptor = os.open(locks, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        os.posix_fallocate(descriptor, 0, LOCKS_BYTES)
    except OSError as error:
        error.filename = str(locks)
        raise
    finally:
        os.close(descriptor)


def check_length(database: Path, environment: Any) -> None:
    """Raise LogCorrupted if the data file is truncated. Call this before any read, which could crash the process."""
    needed = (environment.info()["last_pgno"] + 1) * environment.stat()["psize"]
    length = (database / DATA_NAME).stat().st_size
    if length < needed:
        raise LogCorrupted(f"{DATA_NAME} is truncated: {length} of {needed} bytes")


def check_catalog(environment: Any) -> None:
    """Raise LogCorrupted if the name or record of a named database is damaged. Horae sets no database flags.

    A stray flag changes how LMDB reads the database. With MDB_DUPSORT, for example, it rejects values over 511 bytes.
    A name that is out of order hides databases from LMDB's binary search, and LMDB would create them a second time.
    """
    with environment.begin() as transaction:
        previous = b""
        for name, record in transaction.cursor():
            is_found = name > previous and transaction.get(name) == record
            if not is_found or len(record) != _DATABASE_RECORD.size or _DATABASE_RECORD.unpack(record) != (0,):
                raise LogCorrupted(f"LMDB's catalog entry for database {name[:64]!r} is invalid")
            previous = name


def damage_reason(error: BaseException, also: ErrorTypes = ()) -> str | None:
    """Return the reason if the error, one of its causes or a member of its group shows that the database is damaged.

    `also` lists the errors with which the state machine reports damage. A bug or a full disk returns None.
    """
    if isinstance(error, (*_CORRUPTION_ERRORS, *also)):
        return str(error)
    related = [*(error.exceptions if isinstance(error, BaseExceptionGroup) else ()), error.__cause__]
    return next(filter(None, (damage_reason(other, also) for other in related if other is not None)), None)


def damage_behind_system_error(error: BaseException, database: Path) -> str | None:
    """Return the reason if a system call in LMDB failed because the file is damaged. This reads the whole file.

    A damaged page header can make LMDB write past the end of a buffer, or map an impossible size.
    """
    if not isinstance(error, lmdb.Error) or getattr(error, "code", None) not in _AMBIGUOUS or is_disk_full(database):
        return None
    try:
        problems = lmdb.verify.verify(str(database))  # type: ignore[no-untyped-call]
    except lmdb.verify.VerifyError as unreadable:
        problems = [str(unreadable)]
    except OSError:
        return None
    return f"LMDB failed ({error}), and {DATA_NAME} is inconsistent: {problems[0]}" if problems else None


def corruption_message(database: Path, reason: str) -> str:
    return f"the data in {database} is corrupt ({reason})"


def describe_storage_error(error: BaseException, database: Path) -> str | None:
    """Describe a storage error and its recovery step. Return None for any other error."""
    if isinstance(error, _CORRUPTION_ERRORS):
        return corruption_message(database, str(error))
    if isinstance(error, lmdb.MapFullError):
        return f"the database in {database} has reached its maximum size (the LMDB map size); raise --db-max-mib"
    number = error.errno if isinstance(error, OSError) else getattr(error, "code", None)
    if not isinstance(error, lmdb.Error | OSError) or number is None:
        return None
    if number in _FULL or (number == errno.EIO and is_disk_full(database)):
        return f"the disk under {database} is full ({error}); {FREE_SPACE}"
    if number == errno.EIO:
        return f"I/O error on the disk under {database} ({error}); check the kernel log; if the disk failed, {REJOIN}"
    if number == errno.ENOENT and not database.exists():
        return f"{database} is missing; if it cannot be recovered, {REJOIN}"
    if number == errno.EROFS:
        return f"the file system under {database} is read-only ({error}); remount it read-write and restart this node"
    return None


def is_disk_full(database: Path) -> bool:
    try:
        system = os.statvfs(database)
    except OSError:
        return False
    return system.f_bavail * system.f_frsize < FULL_BELOW_BYTES
