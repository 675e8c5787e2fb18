"""The Raft side of an old data directory: its metadata is kept, and its log is dropped unread."""

import secrets
from hashlib import blake2b
from typing import Final

import msgpack

from raftlog.base.config import Identity
from raftlog.base.members import Members
from raftlog.base.messages import StatePoint, StoreReport, UpgradeReport
from raftlog.storage.disk import Disk
from raftlog.storage.journal import FIRST_COMMIT_INDEX, LmdbJournal
from raftlog.storage.membership_log import MembershipLog
from raftlog.storage.meta import FORMAT_VERSION, STORE_ID_BYTES, MetaStore, encode_value

UNCHECKED_FORMAT: Final = msgpack.packb(2)
"""The stored format number of the build before cluster versions, whose metadata has no checksums."""
UPGRADE_TERM: Final = 1
"""The term of the entry with which every upgraded log starts. Any term will do that no later entry has."""


class OldStore:
    """The store of a node that has yet to upgrade. Nothing changes on disk until the caller commits."""

    def __init__(self, disk: Disk, identity: Identity) -> None:
        """Raises LogStartError for the store of another node or cluster, and LogCorrupted for a damaged one."""
        self._disk = disk
        self._log = disk.database("raft/log")
        self._meta = MetaStore(disk)
        _add_checksums(disk)
        self._meta.open(identity)
        self._membership = MembershipLog(self._meta)
        self._membership.open(identity)

    @property
    def cluster_id(self) -> str:
        return self._meta.cluster_id()

    @property
    def is_restored(self) -> bool:
        return bool(self._meta.origin())

    @property
    def members(self) -> Members:
        """The latest members in the log, with their addresses."""
        return self._membership.members

    def report(self, point: StatePoint, live_replicas: set[str]) -> StoreReport:
        """Describe this store, whose converted state is at `point`."""
        changed_members = self._membership.changed_members_at(point.applied_index)
        members = changed_members or self._membership.initial_members
        # Removal is the remedy for a member that is gone, and its session outlasts the removal by some seconds.
        ever_members = set(self._membership.initial_members).union(*(past for _, past in self._meta.member_changes()))
        learners = live_replicas - ever_members
        upgrade = UpgradeReport(
            point=point,
            has_joined=self._meta.joined() and point.applied_index > FIRST_COMMIT_INDEX,
            members=tuple(sorted(members)),
            added=tuple(sorted((self._membership.members.keys() | learners) - members.keys())),
            changed_members=changed_members,
        )
        return StoreReport(
            cluster_id=self.cluster_id,
            store_id=self._meta.store_id(),
            origin=self._meta.origin(),
            may_found=False,
            members=tuple(sorted(self._membership.initial_members)),
            upgrade=upgrade,
        )

    def start_log_at(self, point: StatePoint, changed_members: Members | None) -> None:
        """Replace the log with one that starts after the state at `point`. The term and the vote are kept.

        No member has applied a later entry, so nobody has seen its result. All members drop such entries before they
        take part in Raft again, which is the same as if they had never been proposed.
        """
        self._disk.transaction.drop(self._log, delete=False)
        self._meta.put_member_changes([])
        self._meta.put_receiving(None)
        journal = LmdbJournal(self._disk, self._meta, cache_bytes=0)
        journal.install(point.applied_index, UPGRADE_TERM)
        journal.membership.installed(point.applied_index, changed_members)
        self._meta.put_upgraded_at(point)

    def separate_origin(self) -> None:
        """Keep this store from founding a cluster with one that this release restored, whose log starts differently."""
        self._meta.put_origin(blake2b(self._meta.origin().encode(), digest_size=32).hexdigest())


def clear(disk: Disk) -> None:
    """Undo the open transaction, and delete the state, the log and the metadata in a new one."""
    disk.abort()
    transaction = disk.transaction
    for name in list(transaction.cursor().iternext(values=False)):
        transaction.drop(disk.environment.open_db(name, txn=transaction), delete=True)


def _add_checksums(disk: Disk) -> None:
    """Rewrite metadata that has no checksums. That build derived the cluster's ID from its secret."""
    database = disk.database("raft/meta")
    stored = dict(disk.transaction.cursor(db=database))
    if stored.get(b"format") != UNCHECKED_FORMAT:
        return
    values = {key: msgpack.unpackb(packed) for key, packed in stored.items()}
    values[b"format"] = FORMAT_VERSION
    values[b"keyring_id"] = values[b"cluster_id"]
    values[b"store_id"] = secrets.token_hex(STORE_ID_BYTES)
    for key, value in values.items():
        disk.transaction.put(key, encode_value(key, value), db=database)
