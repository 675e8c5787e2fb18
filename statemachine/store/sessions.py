"""The sessions in one apply, and the pools and free slots of stateless workers.

An apply reads only the workers that it touches, so its cost does not depend on how many there are. `free_workers` has
one row for each target kind and kind of claim (due or ahead of time) for which a worker has room:

    kind (1 byte), ahead (1 byte), room (1 byte), pool id, node
"""

from collections.abc import Callable, Collection, Iterator
from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b
from heapq import merge
from operator import add, attrgetter, sub

import msgspec
from msgspec.structs import replace

from statemachine.model.fair_share import headroom
from statemachine.model.records import Run, Session
from statemachine.model.targets import TARGET_TYPES
from statemachine.model.workers import WorkerPool, WorkerSession, WorkerTotals
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.keys import KIND_MASK
from statemachine.store.tables import Tables
from statemachine.store.usage import count_claim, without_empty

POOL_ID_LENGTH = 25

decode_worker: Callable[[bytes], WorkerSession] = decoder_of(WorkerSession)
_decode_pool: Callable[[bytes], WorkerPool] = decoder_of(WorkerPool)


class NodeState:
    """A node's session, with mutable copies of the fields that change with every run."""

    __slots__ = ("held_ahead", "held_due", "kinds_ahead", "kinds_due", "session", "spare", "wall_ms")

    def __init__(self, session: Session) -> None:
        self.session = session
        self.held_due = session.held_due
        self.held_ahead = session.held_ahead
        self.kinds_due = dict(session.kinds_due)
        self.kinds_ahead = dict(session.kinds_ahead)
        self.wall_ms = session.wall_ms
        self.spare: dict[str, float] = {}
        """The results of `capacity.spare_fraction` by target kind, until a claim starts or ends."""

    @property
    def takes_claims(self) -> bool:
        return self.session.live and not self.session.draining and not self.session.suspect

    def hold(self, run: Run, change: int) -> None:
        """Count a claim of this session that started (+1) or ended (-1)."""
        self.spare.clear()
        if run.ahead:
            self.held_ahead += change
        else:
            self.held_due += change
        assert self.held_due >= 0 and self.held_ahead >= 0
        if (kind := TARGET_TYPES[run.lane[1] & KIND_MASK]) in self.session.kind_slots:
            held = self.kinds_ahead if run.ahead else self.kinds_due
            count = held.pop(kind, 0) + change
            assert count >= 0
            if count:
                held[kind] = count

    def current(self) -> Session:
        """Return the session record to store."""
        session = self.session
        now = (self.held_due, self.held_ahead, self.wall_ms, self.kinds_due, self.kinds_ahead)
        if (session.held_due, session.held_ahead, session.wall_ms, session.kinds_due, session.kinds_ahead) == now:
            return session
        return msgspec.structs.replace(
            session,
            held_due=self.held_due,
            held_ahead=self.held_ahead,
            wall_ms=self.wall_ms,
            kinds_due=dict(sorted(self.kinds_due.items())),
            kinds_ahead=dict(sorted(self.kinds_ahead.items())),
        )


class Room(IntEnum):
    """How much room a worker has for one more claim, best first."""

    SPARE = 0
    """The run would get a slot even if all the worker's claims were due at once."""
    UNRESERVED = 1
    """Any team is admitted."""
    RESERVED = 2
    """Only teams that hold few of its slots are admitted (model/fair_share.py)."""


_FULL = len(Room)
_Rooms = tuple[int, int]
"""The `Room`, or _FULL, for a due claim and for a claim ahead of time."""
_Offer = tuple[_Rooms, ...]
"""A worker's room for each target kind. It is empty if the worker gets no claims."""
_NO_ROOM = (_FULL, _FULL)


class WorkerState(NodeState):
    """A worker's session during an apply."""

    __slots__ = ("counted", "offer", "stored", "teams")
    session: WorkerSession

    def __init__(self, session: WorkerSession, stored: WorkerSession | None) -> None:
        super().__init__(session)
        self.stored = stored
        self.counted = stored
        """The record that the pool's totals include."""
        self.offer: _Offer | None = None
        """The worker's offer as indexed in `free_workers`, or None if it is still that of `stored`."""
        self.teams = session.teams

    def hold_for_team(self, run: Run, change: int) -> None:
        """Count a claim of any of the node's sessions that started (+1) or ended (-1)."""
        # Copy, because the earlier records share the dictionary and its lists.
        if self.teams is self.session.teams:
            self.teams = dict(self.teams)
        if (counts := self.teams.get(run.team)) is not None:
            self.teams[run.team] = counts[0][:], counts[1][:]
        count_claim(self.teams, run.team, run, change)

    def current(self) -> WorkerSession:
        session = super().current()
        assert isinstance(session, WorkerSession)
        if self.teams is not session.teams:
            self.teams = without_empty(self.teams)
            session = replace(session, teams=self.teams)
        self.session = session
        return session


class Workers:
    """One apply's view of the tables `workers`, `worker_pools`, `pool_workers` and `free_workers`."""

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self._loaded: dict[str, WorkerState] = {}
        self._pools: dict[str, WorkerPool] | None = None
        self._changed_pools: dict[str, None] = {}
        self._positions: dict[bytes, bytes] = {}
        self._first_free: dict[bytes, bytes] = {}

    def get(self, node: str) -> WorkerState | None:
        worker = self._loaded.get(node)
        if worker is None and (session := read_worker(self._transaction, self._tables, node)) is not None:
            worker = self._loaded[node] = WorkerState(session, session)
        return worker

    @property
    def loaded(self) -> list[str]:
        """The ids of the workers that this apply has read."""
        return list(self._loaded)

    def ids_in_pools(self, pool_ids: Collection[str], after: str) -> Iterator[str]:
        """Yield the ids of these pools' workers that follow `after`, in order."""
        transaction, tables = self._transaction, self._tables
        start = after.encode() + b"\0"
        pools = (transaction.rows(one, one + start, db=tables.pool_workers) for one in map(str.encode, pool_ids))
        stored = ((key[POOL_ID_LENGTH:].decode() for key, _ in rows) for rows in pools)
        added = (worker.session for worker in self._loaded.values() if worker.stored is None)
        return merge(*stored, sorted(one.node for one in added if one.node > after and one.pool_id in pool_ids))

    @property
    def pools(self) -> dict[str, WorkerPool]:
        """The pools by id. Their totals are as of the last `reindex_all`."""
        if self._pools is None:
            self._pools = read_pools(self._transaction, self._tables)
        return self._pools

    def add(self, session: WorkerSession, pool: WorkerPool) -> None:
        """Add a worker, whose earlier session must have been removed."""
        self.pools.setdefault(session.pool_id, pool)
        worker = self._loaded[session.node] = WorkerState(session, None)
        self.reindex(worker)
        self._count(worker, worker.current())

    def remove(self, worker: WorkerState) -> None:
        """Delete a worker, and its pool if it was the last one."""
        self._index(worker, ())
        self._count(worker, None)
        del self._loaded[worker.session.node]
        self._transaction.delete(worker.session.node.encode(), db=self._tables.workers)
        self._transaction.delete(pool_key(worker.session), db=self._tables.pool_workers)
        put_timeout_scale(self._transaction, self._tables, worker.session.node, 1)

    def reindex(self, worker: WorkerState) -> None:
        """Bring `free_workers` up to date with a worker."""
        self._index(worker, _offer(worker.session, worker))

    def reindex_all(self) -> None:
        """Bring `free_workers` and the totals of the pools up to date."""
        for worker in self._loaded.values():
            if (session := worker.current()) is not worker.counted:
                # Most renewals change no offer.
                if worker.offer is not None or _offer_fields(session) != _offer_fields(worker.stored):
                    self.reindex(worker)
                self._count(worker, session)

    def first_free(self, start: bytes) -> bytes:
        """Return the first key of `free_workers` from `start` on, or b"". Each claim repeats a few such seeks."""
        if (key := self._first_free.get(start)) is None:
            cursor = self._transaction.cursor(db=self._tables.free_workers)
            key = self._first_free[start] = cursor.key() if cursor.set_range(start) else b""
        return key

    def position(self, name: bytes) -> bytes:
        """Return the (pool id, node) in `free_workers` at which the round robin of this name continues."""
        return self._positions.get(name) or self._transaction.get(name, b"", db=self._tables.rotation)

    def set_position(self, name: bytes, position: bytes) -> None:
        self._positions[name] = position

    def _index(self, worker: WorkerState, offer: _Offer) -> None:
        if worker.offer is None:
            worker.offer = () if worker.stored is None else _offer(worker.stored, worker.stored)
        if offer != worker.offer:
            old_keys, new_keys = _keys(worker.session, worker.offer), _keys(worker.session, offer)
            for key in sorted(old_keys - new_keys):
                self._transaction.delete(key, db=self._tables.free_workers)
            for key in sorted(new_keys - old_keys):
                self._transaction.put(key, b"", db=self._tables.free_workers)
            worker.offer = offer
            self._first_free.clear()

    def _count(self, worker: WorkerState, session: WorkerSession | None) -> None:
        before, after = (WorkerTotals() if one is None else one.totals() for one in (worker.counted, session))
        worker.counted = session
        if before != after:
            pool_id = worker.session.pool_id
            totals = WorkerTotals(
                *map(add, self.pools[pool_id].totals, map(sub, after, before, strict=False), strict=False)
            )
            self.pools[pool_id] = replace(self.pools[pool_id], totals=totals)
            if not totals.known:
                del self.pools[pool_id]
            self._changed_pools[pool_id] = None

    def flush(self) -> None:
        """Write the changed workers and pools."""
        transaction, tables = self._transaction, self._tables
        self.reindex_all()
        for node, worker in self._loaded.items():
            if worker.session is not worker.stored:
                transaction.put(node.encode(), encode(worker.session), db=tables.workers)
                if worker.stored is None:
                    transaction.put(pool_key(worker.session), b"", db=tables.pool_workers)
        for name, position in self._positions.items():
            transaction.put(name, position, db=tables.rotation)
        for pool_id in self._changed_pools:
            if pool_id in self.pools:
                transaction.put(pool_id.encode(), encode(self.pools[pool_id]), db=tables.worker_pools)
            else:
                transaction.delete(pool_id.encode(), db=tables.worker_pools)


def pool_id_of(pool: WorkerPool) -> str:
    """Return the id of a new pool. It cannot be a node id, so a pool can stand in for a node in maps."""
    return "#" + blake2b(encode(pool), digest_size=POOL_ID_LENGTH // 2).hexdigest()


def pool_key(session: WorkerSession) -> bytes:
    """Return a worker's key in `pool_workers`."""
    return (session.pool_id + session.node).encode()


def free_keys(session: WorkerSession) -> set[bytes]:
    """Return a worker's keys in `free_workers`."""
    return _keys(session, _offer(session, session))


def _keys(session: WorkerSession, offer: _Offer) -> set[bytes]:
    suffix = pool_key(session)
    places = ((code, ahead, room) for code, rooms in enumerate(offer) for ahead, room in enumerate(rooms))
    return {bytes(place) + suffix for place in places if place[2] != _FULL}


_offer_fields = attrgetter("is_available", "down", "kinds_known", "held_due", "held_ahead", "kinds_due", "kinds_ahead")
"""The inputs of `_offer` that can change during a session."""


def _offer(session: WorkerSession, held: WorkerSession | NodeState) -> _Offer:
    if not session.is_available:
        return ()
    overall = _rooms(session.slots, session.ahead, held.held_due, held.held_ahead)
    offer = []
    for kind in TARGET_TYPES[: session.kinds_known]:
        limit, rooms = session.kind_slots.get(kind), overall
        if limit == 0 or kind in session.down:
            rooms = _NO_ROOM
        elif limit is not None:
            due, ahead = _rooms(limit, limit, held.kinds_due.get(kind, 0), held.kinds_ahead.get(kind, 0))
            rooms = max(due, overall[0]), max(ahead, overall[1])
        offer.append(rooms)
    return tuple(offer)


@lru_cache(maxsize=4096)
def _rooms(slots: int, ahead: int, held_due: int, held_ahead: int) -> _Rooms:
    unreserved = Room.SPARE if slots - held_due - held_ahead > headroom(slots) else Room.UNRESERVED

    def room(capacity: int, used: int) -> int:
        return unreserved if capacity - used > headroom(capacity) else Room.RESERVED if capacity > used else _FULL

    return room(slots, held_due), room(ahead, held_ahead)


def read_worker(transaction: Transaction, tables: Tables, node: str) -> WorkerSession | None:
    return transaction.read(node.encode(), tables.workers, decode_worker)


def read_pools(transaction: Transaction, tables: Tables) -> dict[str, WorkerPool]:
    return {key.decode(): _decode_pool(value) for key, value in transaction.cursor(db=tables.worker_pools)}


def put_timeout_scale(transaction: Transaction, tables: Tables, node: str, scale: int) -> None:
    """Record the timeout scale of a node's new session. `Session` cannot grow, because `WorkerSession` extends it."""
    if scale == 1:
        transaction.delete(node.encode(), db=tables.timeout_scales)
    else:
        transaction.put(node.encode(), bytes([scale]), db=tables.timeout_scales)
