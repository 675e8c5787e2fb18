"""Persistent Raft metadata: identity, incarnation, term, vote, commit index and membership."""

import secrets
from binascii import crc32
from collections.abc import Mapping, Sequence
from typing import Any

import msgpack

from raftlog.base.config import Identity
from raftlog.base.errors import LogCorrupted, LogStartError
from raftlog.base.members import Members
from raftlog.base.messages import StatePoint
from raftlog.storage.disk import Disk

FORMAT_VERSION = 3
"""The storage format version of the `raft/log` and `raft/meta` databases. A later format must start the value of
`format` with its number, which is read before any checksum (upgrade/probe.py).
"""
STORE_ID_BYTES = 8
INCARNATIONS_SKIPPED = 1000
"""Amount by which the incarnation jumps after a disk loss or a restore, so that proposal IDs are not reused."""

_FORMAT = b"format"
_CLUSTER = b"cluster_id"
_STORE = b"store_id"
_KEYRING = b"keyring_id"
_ORIGIN = b"origin"
_FOUNDING = b"founding"
_NODE = b"node"
_MEMBERS = b"members"
_INITIAL_MEMBERS = b"founders"
_MEMBER_CHANGES = b"member_changes"
_INCARNATION = b"incarnation"
_TERM_AND_VOTE = b"term_and_vote"
_COMMIT_INDEX = b"commit_index"
_JOINED = b"joined"
_RECEIVING = b"receiving"
_STARTS = b"starts"
_WRITES = b"writes"
_PEER_POSITIONS = b"peer_positions"
_UPGRADED_AT = b"upgraded_at"
_CHECKSUM_BYTES = 4


def encode_value(key: bytes, value: Any) -> bytes:
    """Return the stored form of a value: msgpack, then a CRC-32 of the key and the msgpack."""
    packed: bytes = msgpack.packb(value, use_bin_type=True)
    return packed + _checksum(key, packed)


def decode_value(key: bytes, stored: bytes) -> Any:
    """Decode the value stored under `key`. Raises LogCorrupted if it fails verification."""
    packed = stored[:-_CHECKSUM_BYTES]
    if not packed or stored[-_CHECKSUM_BYTES:] != _checksum(key, packed):
        raise LogCorrupted(f"the Raft metadata record {key[:32]!r} has a checksum mismatch")
    return msgpack.unpackb(packed, raw=False)


def _checksum(key: bytes, packed: bytes) -> bytes:
    return crc32(packed, crc32(key)).to_bytes(_CHECKSUM_BYTES)


class MetaStore:
    """The `raft/meta` database. Every write is part of the tick's transaction."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._database = disk.database("raft/meta")

    def cluster_id(self) -> str:
        """Return the ID of the store's cluster, or "" if it belongs to none yet; see `Founding`."""
        return str(self._get(_CLUSTER, ""))

    def put_cluster(self, cluster_id: str, founding_stores: tuple[str, ...]) -> None:
        self._put(_CLUSTER, cluster_id)
        self._put(_FOUNDING, (self.term_and_vote()[0], founding_stores))

    def founding_term(self) -> int:
        """Return the term in which the store entered its cluster."""
        return int(self._get(_FOUNDING, (0, ()))[0])

    def founding_stores(self) -> tuple[str, ...]:
        return tuple(self._get(_FOUNDING, (0, ()))[1])

    def store_id(self) -> str:
        """Return the random ID that the store got on its first start."""
        return str(self._get(_STORE, ""))

    def keyring_id(self) -> str:
        return str(self._get(_KEYRING, ""))

    def origin(self) -> str:
        """Return the checksum of the backup that the store's history starts from, or ""."""
        return str(self._get(_ORIGIN, ""))

    def put_origin(self, origin: str) -> None:
        self._put(_ORIGIN, origin)

    def node(self) -> str:
        """Return the ID of the node that owns the store, or "" before its first start."""
        return str(self._get(_NODE, ""))

    def term_and_vote(self) -> tuple[int, str | None]:
        """Return the current term and the node that this node voted for in it."""
        term, vote = self._get(_TERM_AND_VOTE, (0, None))
        return term, vote

    def put_term_and_vote(self, term: int, vote: str | None) -> None:
        self._put(_TERM_AND_VOTE, (term, vote))

    def commit_index(self) -> int:
        index: int = self._get(_COMMIT_INDEX, 0)
        return index

    def put_commit_index(self, index: int) -> None:
        self._put(_COMMIT_INDEX, index)

    def joined(self) -> bool:
        """Return True if this node may vote and campaign; see `Joining`."""
        return bool(self._get(_JOINED, False))

    def put_joined(self) -> None:
        self._put(_JOINED, True)

    def receiving(self) -> list[Any] | None:
        """Return the saved progress of a partly received snapshot (the fields of `IncomingSnapshot`), or None."""
        fields: list[Any] | None = self._get(_RECEIVING, None)
        return fields

    def put_receiving(self, fields: list[Any] | None) -> None:
        self._put(_RECEIVING, fields)

    def initial_members(self) -> Members:
        """Return the initial members: those adopted from a leader, or else those configured on the first start."""
        initial_members: Members = self._get(_INITIAL_MEMBERS, None) or dict.fromkeys(self._get(_MEMBERS, ()), "")
        return initial_members

    def put_initial_members(self, initial_members: Members) -> None:
        self._put(_INITIAL_MEMBERS, initial_members)

    def member_changes(self) -> list[tuple[int, Members]]:
        """Return the (index, members) of each stored membership change, oldest first."""
        return [(index, members) for index, members in self._get(_MEMBER_CHANGES, ())]

    def put_member_changes(self, changes: list[tuple[int, Members]]) -> None:
        self._put(_MEMBER_CHANGES, changes)

    def starts(self) -> list[list[int]]:
        """Return the position at each recent start, oldest first; see `RollbackDetector`."""
        return list(self._get(_STARTS, ()))

    def put_starts(self, starts: Sequence[Sequence[int]]) -> None:
        self._put(_STARTS, starts)

    def writes(self) -> int:
        return int(self._get(_WRITES, 0))

    def put_writes(self, writes: int) -> None:
        self._put(_WRITES, writes)

    def peer_positions(self) -> dict[str, list[int]]:
        """Return the last known position of each peer, least recently updated first."""
        return dict(self._get(_PEER_POSITIONS, ()))

    def put_peer_positions(self, positions: Mapping[str, Sequence[int]]) -> None:
        self._put(_PEER_POSITIONS, positions)

    def upgraded_at(self) -> StatePoint | None:
        """Return the state with which the store left an old format, if it ever had one."""
        stored = self._get(_UPGRADED_AT, None)
        return None if stored is None else StatePoint(*stored)

    def put_upgraded_at(self, point: StatePoint) -> None:
        self._put(_UPGRADED_AT, point)

    def verify(self) -> None:
        """Raise LogCorrupted unless every record is intact and can be found. A lost one would read as its default."""
        transaction = self._disk.transaction
        records = list(transaction.cursor(db=self._database))
        for key, stored in records:
            decode_value(key, stored)
        found = {key for key, stored in records if transaction.get(key, db=self._database) == stored}
        if not len(found) == len(records) == transaction.stat(self._database)["entries"]:
            raise LogCorrupted("a Raft metadata record is missing")

    def open(self, identity: Identity) -> int:
        """Verify or initialize the store's identity and return the new incarnation. The caller commits.

        Raises LogStartError for a store of another format, cluster or node, and LogCorrupted for a damaged one.
        """
        self.verify()
        stored_format = self._get(_FORMAT, None)
        if stored_format is None:
            if self._get(_NODE, None) is not None or self._get(_CLUSTER, None) is not None:
                raise LogCorrupted("the format version is missing")
            self._initialize(identity)
        else:
            self._check(stored_format, identity)
            if not self.cluster_id():  # the settings can be corrected until the store belongs to a cluster
                self._put(_KEYRING, identity.keyring_id)
                self._put(_MEMBERS, sorted(identity.members))
        return self.next_incarnation()

    def next_incarnation(self, *, least: int = 1) -> int:
        incarnation: int = max(self._get(_INCARNATION, 0) + 1, least)
        self._put(_INCARNATION, incarnation)
        return incarnation

    def _initialize(self, identity: Identity) -> None:
        self._put(_FORMAT, FORMAT_VERSION)
        self._put(_CLUSTER, identity.cluster_id)
        self._put(_STORE, identity.cluster_id or secrets.token_hex(STORE_ID_BYTES))
        self._put(_KEYRING, identity.keyring_id)
        self._put(_NODE, identity.node)
        self._put(_MEMBERS, sorted(identity.members))
        if identity.bootstrap and identity.cluster_id:
            self.put_joined()

    def _check(self, stored_format: int, identity: Identity) -> None:
        if stored_format != FORMAT_VERSION:
            raise LogStartError(
                f"the data directory has format {stored_format}, but this release requires format {FORMAT_VERSION}"
            )
        cluster_id, node = self._get(_CLUSTER, None), self._get(_NODE, None)
        if cluster_id is None or node is None:
            raise LogCorrupted("the cluster ID or node ID is missing")
        if identity.cluster_id not in ("", cluster_id):
            raise LogStartError("the data directory belongs to another cluster")
        if cluster_id and self._get(_KEYRING, identity.keyring_id) != identity.keyring_id:
            raise LogStartError(
                "the data directory was created with another cluster secret file; put that file back or, if it is "
                "lost, see docs/runbooks/backup.md"
            )
        if node != identity.node:
            raise LogStartError(f"the data directory belongs to node {node!r}, not {identity.node!r}")

    def _get(self, key: bytes, default: Any) -> Any:
        stored = self._disk.transaction.get(key, db=self._database)
        return default if stored is None else decode_value(key, stored)

    def _put(self, key: bytes, value: Any) -> None:
        self._disk.transaction.put(key, encode_value(key, value), db=self._database)
