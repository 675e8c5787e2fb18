"""A test state machine: a hash chain over all commands, stored in LMDB, that drops duplicate proposals.

It alternates between two databases: one holds the state and the other stages incoming snapshots.
"""

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Any

import msgpack

from raftlog.base.interface import EVERY_NODE, Applied, Event, Lease, Proposal
from raftlog.storage.disk import Disk

Observer = Callable[[int, "Proposal | None", bytes, bool], None]
"""A callback that receives (index, proposal, resulting digest, whether it was a duplicate)."""


class ChainApplier:
    """An applier that replies with each command's sequence number. The command `event:<topic>` emits an event."""

    def __init__(self, disk: Disk, observer: Observer | None = None) -> None:
        self._environment = disk.environment
        self._which = disk.database("state/which")
        self._databases = (disk.database("state/chain"), disk.database("state/chain2"))
        self._observer = observer

    def database(self, transaction: Any, *, staging: bool = False) -> Any:
        return self._databases[(transaction.get(b"which", b"0", db=self._which) == b"1") != staging]

    def versions(self) -> tuple[int, int, int]:
        return 1, 1, 1

    def applied_index(self, transaction: Any) -> int:
        return self._get(transaction, b"index", 0)

    def unreplayable_index(self, transaction: Any, after: int) -> int | None:
        return None

    def incarnation_of(self, transaction: Any, node: str) -> int:
        incarnation: int = self._get(transaction, b"proposer:" + node.encode(), (0, 0, []))[0]
        return incarnation

    def count(self, transaction: Any) -> int:
        return self._get(transaction, b"count", 0)

    def digest(self, transaction: Any) -> bytes:
        return self._get(transaction, b"digest", b"")

    def apply(self, transaction: Any, *, index: int, proposal: Proposal | None, **hinting: Any) -> Applied:
        assert index == self.applied_index(transaction) + 1
        self._put(transaction, b"index", index)
        if proposal is None:
            self._observe(index, None, self.digest(transaction), False)
            return Applied(replies=())
        return self._apply_proposal(transaction, index, proposal)

    def _apply_proposal(self, transaction: Any, index: int, proposal: Proposal) -> Applied:
        key = b"proposer:" + proposal.node.encode()
        stored = self._get(transaction, key, (0, 0, []))
        incarnation, floor, results = stored if stored[0] >= proposal.incarnation else (proposal.incarnation, 0, [])
        known = dict(map(tuple, results))
        if proposal.incarnation < incarnation or proposal.seq < floor or proposal.seq in known:
            replies = known.get(proposal.seq, [b"stale"] * len(proposal.commands))
            self._observe(index, proposal, self.digest(transaction), True)
            return Applied(replies=replies)
        replies = [self._apply_command(transaction, command) for command in proposal.commands]
        floor = max(floor, proposal.acknowledged)
        known = {seq: kept for seq, kept in known.items() if seq >= floor} | {proposal.seq: replies}
        self._put(transaction, key, (incarnation, floor, list(known.items())))
        self._observe(index, proposal, self.digest(transaction), False)
        return Applied(replies=replies, events=[_event(command) for command in proposal.commands if _event(command)])

    def check_leases(self, leases: Sequence[Lease], *, to_renew: bool) -> list[bool]:
        """A lease is closed once the number of applied commands has reached its `renewal`."""
        with self._environment.begin() as transaction:
            count = self.count(transaction)
        return [(count < lease.renewal) == to_renew for lease in leases]

    def open_snapshot(self) -> ChainSnapshot:
        return ChainSnapshot(self, self._environment)

    def receive(self, transaction: Any, chunk: bytes) -> bool:
        try:
            pairs = msgpack.unpackb(chunk)
        except ValueError:
            return False
        staging = self.database(transaction, staging=True)
        if type(pairs) is not list or not all(all(type(part) is bytes for part in pair) for pair in pairs):
            return False
        return all(transaction.put(*pair, db=staging, append=True) for pair in pairs)

    def install(self, transaction: Any, *, index: int) -> bool:
        stored = transaction.get(b"index", db=self.database(transaction, staging=True))
        if stored is None or msgpack.unpackb(stored) != index:
            return False
        is_first = self.database(transaction) is self._databases[0]
        transaction.put(b"which", b"1" if is_first else b"0", db=self._which)
        return True

    def discard(self, transaction: Any) -> bool:
        """Take one step more than necessary, so that callers must handle an unfinished discard."""
        staging = self.database(transaction, staging=True)
        was_empty = transaction.stat(staging)["entries"] == 0
        transaction.drop(staging, delete=False)
        return bool(was_empty)

    def _apply_command(self, transaction: Any, command: bytes) -> bytes:
        count = self.count(transaction) + 1
        self._put(transaction, b"count", count)
        self._put(transaction, b"digest", blake2b(self.digest(transaction) + command, digest_size=16).digest())
        return b"%d" % count

    def _observe(self, index: int, proposal: Proposal | None, digest: bytes, repeat: bool) -> None:
        if self._observer is not None:
            self._observer(index, proposal, digest, repeat)

    def _get(self, transaction: Any, key: bytes, default: Any) -> Any:
        stored = transaction.get(key, db=self.database(transaction))
        return default if stored is None else msgpack.unpackb(stored, raw=False)

    def _put(self, transaction: Any, key: bytes, value: Any) -> None:
        transaction.put(key, msgpack.packb(value), db=self.database(transaction))


class ChainSnapshot:
    def __init__(self, applier: ChainApplier, environment: Any) -> None:
        self._transaction = environment.begin()
        self._database = applier.database(self._transaction)
        self.index = applier.applied_index(self._transaction)

    def read(self, position: bytes, bytes_max: int) -> tuple[bytes, bytes | None]:
        pairs = []
        with self._transaction.cursor(db=self._database) as cursor:
            found = cursor.set_range(position) if position else cursor.first()
            while found and bytes_max > 0:
                pairs.append(cursor.item())
                bytes_max -= sum(map(len, pairs[-1]))
                found = cursor.next()
            return msgpack.packb(pairs), cursor.key() if found else None

    def percent_before(self, position: bytes) -> int:
        keys = list(self._transaction.cursor(db=self._database).iternext(values=False))
        return 100 * sum(key < position for key in keys) // len(keys)

    def close(self) -> None:
        self._transaction.abort()


def _event(command: bytes) -> Event | None:
    if not command.startswith(b"event:"):
        return None
    topic = command.removeprefix(b"event:").decode()
    return Event(topic or EVERY_NODE, command)
