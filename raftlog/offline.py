"""Maintenance of a stopped node's store: inspection, recovery as a new cluster, and defragmentation.

Each change is one LMDB commit or one rename, so an interrupted command leaves either the old store or the new one.
"""

import os
import secrets
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Final

import lmdb

from raftlog.base.config import MIB, Identity
from raftlog.base.errors import LogCorrupted, LogHalted, LogStartError
from raftlog.base.files import sync_path
from raftlog.base.interface import Applier
from raftlog.process import LOCK_NAME, data_dir_locked, database_path, has_old_format
from raftlog.replica.disk_pressure import used_pages
from raftlog.storage.corruption import DATA_NAME, LOCKS_NAME, damage_reason, describe_storage_error
from raftlog.storage.damage import forget_damage, pending_damage, select_database
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.envelope import proposal_in
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import STORE_ID_BYTES, MetaStore
from raftlog.storage.restore import init_from_state
from raftlog.upgrade.interface import Converter

COPY_NAME: Final = "db.defrag"
"""The directory, within the data directory, that receives the compacted copy."""
STORAGE_ERRORS: Final = (lmdb.Error,)
"""The errors, besides OSError, that writing to a store can raise."""


class StoreUnusable(Exception):
    """The data directory is missing, in use or damaged, or the operation failed. The message says which."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StorePosition:
    """How far a store's log goes. The greater (`last_term`, `last_index`) is the more up-to-date log."""

    node: str
    cluster_id: str
    members: tuple[str, ...]
    term: int
    last_term: int
    last_index: int
    applied_index: int
    caught_up: bool
    """False if the node started empty and had not yet caught up with its cluster."""


class StoppedStore:
    """The locked store of a stopped node; see `open_stopped`."""

    def __init__(self, data_dir: Path, disk: LmdbDisk) -> None:
        self._data_dir = data_dir
        self._disk = disk
        self.environment = disk.environment

    def position(self, applier: Applier) -> StorePosition:
        """Verify the entries that have yet to be applied, and return the log's position."""
        meta, journal = self._open_log()
        applied_index = journal.checked(applier.applied_index(self._disk.transaction))
        if not meta.cluster_id() or applied_index == 0:
            raise StoreUnusable(
                f"{self._data_dir} has not been part of a running cluster; use another node's directory"
            )
        meta.open(Identity(node=meta.node(), members=(), keyring_id=meta.keyring_id()))  # verifies; aborted below
        for index in range(applied_index + 1, journal.last_index + 1):
            journal.entry(index)
        journal.membership.initial_members = meta.initial_members()
        position = StorePosition(
            node=meta.node(),
            cluster_id=meta.cluster_id(),
            members=tuple(journal.membership.members),
            term=journal.current_term,
            last_term=journal.last_entry[2],
            last_index=journal.last_index,
            applied_index=applied_index,
            caught_up=meta.joined(),
        )
        self._disk.abort()
        return position

    @contextmanager
    def forcing_new_cluster(self, applier: Applier) -> Iterator[tuple[object, str]]:
        """Make this node the only member of a new cluster. Yield the write transaction and the new cluster ID.

        The whole log is applied first, because the lost members may have committed and acknowledged any of its entries.
        The caller may change the state in the transaction: the log is discarded, so new members get a snapshot.
        """
        meta, journal = self._open_log()
        transaction = self._disk.transaction
        for index in range(applier.applied_index(transaction) + 1, journal.last_index + 1):
            applier.apply(transaction, index=index, proposal=proposal_in(journal.entry(index)[0]))
        node, cluster_id = meta.node(), secrets.token_hex(STORE_ID_BYTES)
        identity = Identity(
            node=node, members=(node,), cluster_id=cluster_id, keyring_id=meta.keyring_id(), bootstrap=True
        )
        index, term, incarnation = journal.last_index, journal.current_term, meta.next_incarnation()
        for name in ("raft/log", "raft/meta"):
            transaction.drop(self._disk.database(name), delete=False)
        init_from_state(self._disk, index=index, term=term, incarnation=incarnation, origin="")
        MetaStore(self._disk).open(identity)
        yield transaction, cluster_id
        self._disk.commit()
        forget_damage(self._data_dir)

    @contextmanager
    def changing_restored(self, change: str) -> Iterator[object]:
        """Yield the write transaction of a restored store that belongs to no cluster yet.

        `change` becomes part of the store's origin, so it founds a cluster only with stores that were changed alike.
        """
        meta = MetaStore(self._disk)
        if meta.cluster_id() or not meta.origin():
            raise StoreUnusable("its node has already been part of a cluster; move it away, and restore a backup")
        yield self._disk.transaction
        meta.put_origin(sha256(f"{meta.origin()} {change}".encode()).hexdigest())
        self._disk.commit()

    def sizes(self) -> tuple[int, int]:
        """Return the bytes of the data file that have been used, and the bytes that hold live data."""
        page_bytes = self.environment.stat()["psize"]
        return (self.environment.info()["last_pgno"] + 1) * page_bytes, used_pages(self.environment) * page_bytes

    @contextmanager
    def defragmenting(self) -> Iterator[StoppedStore]:
        """Yield a copy without free pages for verification, then replace the data file with it and close this store."""
        database, copy = database_path(self._data_dir), self._data_dir / COPY_NAME
        shutil.rmtree(copy, ignore_errors=True)  # left by an interrupted run
        needed, free = self.sizes()[1], shutil.disk_usage(database).free
        if free < needed:
            raise StoreUnusable(
                f"the copy needs {needed // MIB + 1} MiB, but only {free // MIB} MiB is free; free some space, or, "
                "only if the other members have a quorum, empty the data directory so that the node copies their state"
            )
        copy.mkdir(mode=0o700)
        try:
            self.environment.copy(str(copy), compact=True)
            disk = LmdbDisk(copy, reads_whole_file=True)
            try:
                yield StoppedStore(self._data_dir, disk)
            finally:
                disk.close()
            self._disk.close()
            _replace_data_file(copy / DATA_NAME, database)
        finally:
            shutil.rmtree(copy, ignore_errors=True)

    def _open_log(self) -> tuple[MetaStore, LmdbJournal]:
        self._disk.database("raft/log")  # A database can be opened only between transactions.
        meta = MetaStore(self._disk)
        return meta, LmdbJournal(self._disk, meta, cache_bytes=0)


@contextmanager
def open_stopped(
    data_dir: Path, converter: Converter | None = None, *, ignore_alarm: bool = False
) -> Iterator[StoppedStore]:
    """Lock and open a stopped node's store. Storage errors, also from the `with` block, raise StoreUnusable.

    So does a store that its node has reported as damaged, unless `ignore_alarm` is set, and one that `converter`
    takes for old. Only the members together can convert that, and only its own release can apply its log.
    """
    database = database_path(data_dir)
    try:
        if not (database / DATA_NAME).is_file():
            raise StoreUnusable(f"{data_dir} is not a Horae data directory: it has no {database.name}/{DATA_NAME}")
        if converter is not None and has_old_format(data_dir, converter):
            raise StoreUnusable(
                f"{data_dir} has the format of an earlier release; run this command with that release, or upgrade "
                "the cluster first (docs/runbooks/upgrade.md)"
            )
        with ExitStack() as stack:
            stack.callback(_keep_owner, data_dir)
            stack.enter_context(data_dir_locked(data_dir))
            if (damage := pending_damage(data_dir)) is None:
                select_database(data_dir)  # activates a completed rebuild
            elif not ignore_alarm:
                raise StoreUnusable(
                    f"the node has reported its data as damaged ({damage.reason}); use another node or a backup, or "
                    "as a last resort `horae cluster recover --ignore-alarm`"
                )
            disk = LmdbDisk(database, reads_whole_file=True)
            stack.callback(disk.close)
            yield StoppedStore(data_dir, disk)
    except (LogStartError, LogHalted) as error:
        raise StoreUnusable(f"{error}; stop the node first" if "in use" in str(error) else str(error)) from None
    except (LogCorrupted, OSError, lmdb.Error) as error:
        remedy = "" if damage_reason(error) is None else "; use another node or a backup"
        raise StoreUnusable((describe_storage_error(error, database) or str(error)) + remedy) from None


def _replace_data_file(copy: Path, database: Path) -> None:
    old = (database / DATA_NAME).stat()
    copy.chmod(old.st_mode)
    if os.geteuid() == 0:
        os.chown(copy, old.st_uid, old.st_gid)
    sync_path(copy)
    # The lock file describes the old data file, and LMDB keeps it as it is if a reader still has it open.
    (database / LOCKS_NAME).unlink()
    copy.replace(database / DATA_NAME)
    sync_path(database)


def _keep_owner(data_dir: Path) -> None:
    """Give the lock files to the owner of the data, so that a node can start after root ran a command."""
    database = database_path(data_dir)
    if os.geteuid() == 0:
        owner = (database / DATA_NAME).stat()
        for path in filter(Path.exists, (data_dir / LOCK_NAME, database / LOCKS_NAME)):
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
