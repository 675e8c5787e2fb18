"""The LMDB environment shared by the log, Raft metadata and state, with one write transaction per tick."""

import mmap
import os
import shutil
from pathlib import Path
from typing import Any, Protocol

import lmdb

from raftlog.base.config import MIB
from raftlog.base.errors import LogFatalError
from raftlog.storage.corruption import DATA_NAME, check_catalog, check_files, check_length

DATABASES_MAX = 256
READERS_MAX = 512
VOLUME_GROWTH = 4
"""Factor by which the file system may be enlarged while a node runs."""
MAP_MIB_MIN, MAP_MIB_MAX = 64 * 1024, 16 * 1024**2
"""Range of the default map size. Some network file systems report a size of exabytes."""
AHEAD_BYTES = 16 * 1024**2
"""Minimum sparse padding after the last used page. LMDB does not write pages that a commit allocates and frees again,
so a valid file could be shorter than its metadata says. With padding, a short file always means truncation (see
corruption.py).
"""


def map_bytes_for(path: Path) -> int:
    """Return a map size with which a database at `path` can grow until its file system is full.

    The map only reserves address space. It is not resized later, because that would end the open read transactions of
    snapshots, backups and requests. If address space is limited, as by `ulimit -v`, the map takes at most half of it.
    """
    existing = next(folder for folder in (path, *path.absolute().parents) if folder.exists())
    mib = min(max(VOLUME_GROWTH * shutil.disk_usage(existing).total // MIB, MAP_MIB_MIN), MAP_MIB_MAX)
    while mib > 1 and not _can_reserve(2 * mib * MIB):
        mib = mib * 7 // 8
    return mib * MIB


def _can_reserve(size: int) -> bool:
    try:
        mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE, prot=0).close()
    except OSError, OverflowError:
        return False
    return True


def pages_of(stat: dict[str, int]) -> int:
    """Return the number of pages in the result of an LMDB `stat()`."""
    return stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]


class Disk(Protocol):
    """A node's storage. The write transaction starts on first use and ends with `commit` or `abort`."""

    is_sealed: bool
    """True from `seal` until the node has seen the end of the commit. Only read transactions are allowed."""

    @property
    def environment(self) -> Any:
        """The lmdb.Environment, for opening named databases and read transactions."""
        ...

    @property
    def transaction(self) -> Any:
        """The write transaction of this tick."""
        ...

    def database(self, name: str) -> Any:
        """Open or create a named database. No write transaction may be open."""
        ...

    def seal(self) -> bool:
        """Forbid use of the write transaction, which is about to be committed. Return False if none is open."""
        ...

    def commit(self) -> bool:
        """Make all pending writes durable. Return False, without an fsync, if there were none."""
        ...

    def abort(self) -> None:
        """Discard all writes since the last commit."""
        ...

    def close(self) -> None: ...


class LmdbDisk:
    """A `Disk` in an LMDB directory. `synchronous=False` skips fsync, for simulators that model a crash as an abort.

    `reads_whole_file` turns on the kernel's readahead. A running node must not use it: once its database exceeds the
    page cache, each row that is not cached would read a hundred pages, and evict as many.
    """

    def __init__(
        self, path: Path, *, map_bytes: int | None = None, synchronous: bool = True, reads_whole_file: bool = False
    ) -> None:
        """Open the directory. Raises LogStartError, LogCorrupted, OSError or lmdb.Error if it is unusable."""
        path.mkdir(parents=True, exist_ok=True)
        check_files(path)
        self.environment: Any = lmdb.open(
            str(path),
            map_size=map_bytes or map_bytes_for(path),
            max_dbs=DATABASES_MAX,
            max_readers=READERS_MAX,
            sync=synchronous,
            metasync=synchronous,
            writemap=False,
            readahead=reads_whole_file,
        )
        self._data = path / DATA_NAME
        try:
            check_length(path, self.environment)
            check_catalog(self.environment)
        except BaseException:
            self.environment.close()
            raise
        self._page_bytes: int = self.environment.stat()["psize"]
        self._length = self._data.stat().st_size
        self._transaction: Any = None
        self._databases: dict[str, Any] = {}
        self.is_sealed = False

    @property
    def transaction(self) -> Any:
        if self.is_sealed:
            raise LogFatalError("the write transaction was used during its commit")
        if self._transaction is None:
            self._transaction = self.environment.begin(write=True)
        return self._transaction

    def database(self, name: str) -> Any:
        if name not in self._databases:
            assert self._transaction is None, "a database may be opened only between transactions"
            self._databases[name] = self.environment.open_db(name.encode())
        return self._databases[name]

    def seal(self) -> bool:
        self.is_sealed = True
        return self._transaction is not None

    def commit(self) -> bool:
        if self._transaction is None:
            return False
        transaction, self._transaction = self._transaction, None
        number = transaction.id()
        transaction.commit()
        info = self.environment.info()
        self._keep_ahead(info["last_pgno"])
        return bool(info["last_txnid"] == number)

    def _keep_ahead(self, last_page: int) -> None:
        wanted = (last_page + 1) * self._page_bytes + AHEAD_BYTES
        if self._length < wanted:
            self._length = wanted + AHEAD_BYTES
            os.truncate(self._data, self._length)

    def abort(self) -> None:
        self.is_sealed = False
        if self._transaction is not None:
            transaction, self._transaction = self._transaction, None
            transaction.abort()

    def close(self) -> None:
        self.abort()
        self.environment.close()
