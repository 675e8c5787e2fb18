"""Row checksums and table sums: the only code that reads or writes the state's LMDB rows.

A stored value is followed by a CRC-32 of its table name, key and value. A table's *sum* is the sum of these checksums,
which does not depend on the order of writes. `Transaction` and `Cursor` have the methods of their LMDB counterparts,
verify every row that they touch, and update the sums. LMDB does not accept a `Table`, so no code bypasses them by
mistake.

A damaged key makes LMDB's binary search miss intact rows. That search always ends next to the key that misled it, so a
lookup that finds no exact match verifies both neighbours. That holds for every key in the *gap* between them.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from hashlib import blake2b
from itertools import compress, repeat
from operator import add, is_not
from struct import Struct
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from statemachine.store.errors import CorruptState
from statemachine.store.overlay import Overlay
from statemachine.store.read_ahead import ReadAhead

CHECKSUM_BYTES = 4
SUM_MODULUS = 2**64
KEY_SHOWN_BYTES_MAX = 64
LEDGER_KEY = b"ledger"
CACHED_BYTES_MAX = 2 * 1024 * 1024
"""The stored size of the rows of one table whose records are cached: about 10,000 jobs, which take 15 MB decoded."""
CACHE_TURNOVER = 8
"""A full cache is emptied once this many times its size has been decoded. Evicting at once would leave no hit for a
schedule that cycles through slightly more jobs than fit.
"""
GAPS_KEPT = 4
"""The verified gaps of one table that a transaction remembers. A batch looks for missing keys in a few places."""

_pack = Struct("<I").pack
_unpack_from = Struct("<I").unpack_from
_VALID = 0x2144DF1C
"""The CRC-32 of any data followed by its own little-endian CRC-32, so a row is verified without being split. The hot
paths repeat `Table.verify` inline, because the call costs as much as the checksum.
"""
_NO_ROW = (b"", b"")
_LAST_KEY = b"\xff"
_NOT_CACHED = (None, None)


class Rows(NamedTuple):
    """Consecutive verified rows of a table: alternating keys and stored values, their sum and their size in bytes."""

    pairs: list[bytes]
    total: int
    size: int


class Table:
    """A named LMDB database with checksummed rows. `damage` collects the errors of all tables of one state."""

    __slots__ = ("_decoded_bytes", "cached", "damage", "handle", "name", "read_ahead", "seed")

    def __init__(self, name: str, handle: Any, damage: list[CorruptState], read_ahead: ReadAhead | None = None) -> None:
        self.name = name
        self.handle = handle
        self.read_ahead = read_ahead
        self.seed = crc32(name.encode())
        self.damage = damage
        self.cached: dict[bytes, tuple[bytes, Any]] = {}
        """The stored value and decoded record of recently loaded rows, by key (see `Transaction.load`)."""
        self._decoded_bytes = 0

    def cache(self, key: bytes, stored: bytes, record: Any) -> None:
        if self._decoded_bytes < CACHED_BYTES_MAX:
            self.cached[key] = stored, record
        elif self._decoded_bytes >= CACHE_TURNOVER * CACHED_BYTES_MAX:
            self.cached, self._decoded_bytes = {key: (stored, record)}, 0
        self._decoded_bytes += len(stored)

    def checksum(self, key: bytes, value: bytes) -> int:
        return crc32(value, crc32(key, self.seed ^ len(key)))

    def seal(self, key: bytes, value: bytes) -> bytes:
        """Return the value as it is stored."""
        return value + _pack(self.checksum(key, value))

    def verify(self, key: bytes, stored: bytes) -> int:
        """Return the checksum of a stored row. Raise CorruptState if it is wrong."""
        if crc32(stored, crc32(key, self.seed ^ len(key))) != _VALID:
            raise self.corrupt("wrong checksum", key)
        checksum: int = _unpack_from(stored, -CHECKSUM_BYTES)[0]
        return checksum

    def corrupt(self, problem: str, key: bytes | None = None) -> CorruptState:
        """Return the error to raise, and record it, so that the node stops even if a caller suppresses it."""
        where = "" if key is None else f" at key {key[:KEY_SHOWN_BYTES_MAX]!r}"
        self.damage.append(CorruptState(f"state table {self.name}: {problem}{where}"))
        return self.damage[-1]


class Ledger(msgspec.Struct, array_like=True):
    """The sums of one set of tables, and the progress of verifying them. It is local to the node."""

    sums: dict[str, int] = {}
    """By table name. An empty table has no entry, so adding a table does not change the digest."""
    expected_digest: bytes = b""
    """In the standby set, the sender's digest, once the last chunk of a snapshot has arrived."""
    scrub_table: str = ""
    """The table being scrubbed, or "" between scrubs."""
    scrub_key: bytes = b""
    scrub_sum: int = 0
    """The sum of the rows of `scrub_table` up to and including `scrub_key`."""
    scrub_step_ms: int = 0
    """The cluster time of the last scrub step."""
    scrubbed_ms: int | None = None
    """The cluster time at which the last scrub was completed."""

    def digest(self) -> bytes:
        """Return the digest of the whole state. Nodes of different versions compare it, so it must never change."""
        text = "".join(f"{name}={total}\n" for name, total in sorted(self.sums.items()))
        return blake2b(text.encode(), digest_size=8).digest()

    def add(self, table: str, change: int) -> None:
        total = (self.sums.pop(table, 0) + change) % SUM_MODULUS
        if total:
            self.sums[table] = total

    def forget(self, table: str) -> None:
        """Remove a table that no longer exists."""
        self.sums.pop(table, None)
        if self.scrub_table == table:
            self.scrub_table, self.scrub_key, self.scrub_sum = "", b"", 0

    def check(self, table: Table, total: int) -> None:
        """Raise CorruptState unless `total`, the sum of all rows found in the table, is the sum of those written."""
        if total % SUM_MODULUS != self.sums.get(table.name, 0):
            raise table.corrupt("rows are missing, outdated or were never written")


_encode_ledger = msgspec.msgpack.Encoder().encode
_decode_ledger = msgspec.msgpack.Decoder(Ledger).decode


class Transaction:
    """An LMDB transaction on one set of `tables`. Every method raises CorruptState for a damaged row.

    After writing, call `save`. `local` is the node-local table that holds the set's ledger.
    """

    __slots__ = ("_changes", "_gaps", "_ledger", "_local", "_scrub_change", "raw", "tables", "written")

    def __init__(self, raw: Any, tables: Any, local: Table, ledger: Ledger | None = None) -> None:
        self.raw = raw
        self.tables = tables
        self._local = local
        self._ledger = ledger
        self._changes: defaultdict[str, int] = defaultdict(int)
        self._scrub_change = 0
        self._gaps: dict[Table, list[tuple[bytes, bytes]]] = {}
        self.written: defaultdict[Table, set[bytes]] | None = None
        """If it is set, it collects the keys that this transaction and its children write or delete."""

    @property
    def ledger(self) -> Ledger:
        """The ledger as of the last `save`."""
        if self._ledger is None:
            value = self.get(LEDGER_KEY, db=self._local)
            self._ledger = Ledger() if value is None else _decode_ledger(value)
        return self._ledger

    def get(self, key: bytes, default: Any = None, *, db: Table) -> Any:
        stored = self.raw.get(key, None, db.handle)
        if stored is None:
            self._verify_absent(db, key)
            return default
        if crc32(stored, crc32(key, db.seed ^ len(key))) != _VALID:
            raise db.corrupt("wrong checksum", key)
        return stored[:-CHECKSUM_BYTES]

    def expect(self, keys: Iterable[bytes], *, db: Table) -> None:
        """Let the disk fetch the pages of rows that are about to be read or written, if they may not be cached."""
        if db.read_ahead is not None and not isinstance(self.raw, Overlay):
            db.read_ahead.request_rows(self.raw, keys)

    def get_all(self, keys: Iterable[bytes], *, db: Table) -> list[bytes | None]:
        """Read rows like `get`. For keys in order this is faster, because the cursor stays on its page."""
        get, values = self.raw.cursor(db.handle).get, list[bytes | None]()
        for key in keys:
            if (stored := get(key)) is None:
                self._verify_absent(db, key)
                values.append(None)
            elif crc32(stored, crc32(key, db.seed ^ len(key))) != _VALID:
                raise db.corrupt("wrong checksum", key)
            else:
                values.append(stored[:-CHECKSUM_BYTES])
        return values

    def split_existing(self, keys: list[bytes], *, db: Table) -> tuple[list[tuple[bytes, bytes]], list[bytes]]:
        """Return the rows that exist and the keys that do not. It verifies nothing, so use it only after writes."""
        found = self.raw.cursor(db.handle).getmulti(keys)
        rows = [(key, stored[:-CHECKSUM_BYTES]) for key, stored in found]
        existing = dict(found)
        return rows, [key for key in keys if key not in existing]

    def read[T](self, key: bytes, db: Table, decode: Callable[[bytes], T]) -> T | None:
        """Return the decoded value of a row, or None."""
        value = self.get(key, db=db)
        return None if value is None else decode(value)

    def number(self, key: bytes, db: Table) -> int:
        """Return the value of a row that holds a big-endian number, or 0."""
        return int.from_bytes(self.get(key, b"", db=db))

    def load(self, key: bytes, db: Table, decode: Callable[[bytes], Any]) -> Any:
        """Return the decoded record of a row, or None. Use one `decode` per table, and never modify the record.

        The row is always read, and a cached record is used only if the bytes are the same. So the cache needs no
        invalidation after a write, a rollback or a snapshot, and cannot make replicas differ.
        """
        stored = self.raw.get(key, None, db.handle)
        if stored is None:
            self._verify_absent(db, key)
            return None
        known, record = db.cached.get(key, _NOT_CACHED)
        if stored != known:
            if crc32(stored, crc32(key, db.seed ^ len(key))) != _VALID:
                raise db.corrupt("wrong checksum", key)
            record = decode(stored[:-CHECKSUM_BYTES])
            db.cache(key, stored, record)
        return record

    def put(self, key: bytes, value: bytes, *, db: Table, overwrite: bool = True) -> bool:
        """Write a row. Return False if it exists and not `overwrite`."""
        if not overwrite and self.get(key, db=db) is not None:
            return False
        seed = crc32(key, db.seed ^ len(key))
        change = crc32(value, seed)
        if (old := self.raw.replace(key, value + _pack(change), db.handle)) is not None:
            if crc32(old, seed) != _VALID:
                raise db.corrupt("wrong checksum", key)
            change -= _unpack_from(old, -CHECKSUM_BYTES)[0]
        self._record(db, key, change)
        return True

    def put_all(self, rows: Iterable[tuple[bytes, bytes]], *, db: Table) -> None:
        """Write rows like `put`. This is faster for more than a few rows, especially if they are in key order."""
        if not (rows := list(rows)):
            return
        keys, values = zip(*rows, strict=True)
        seeds = _seeds(db, keys)
        sums = list(map(crc32, values, seeds, strict=True))
        replace, stored = self.raw.cursor(db.handle).replace, map(add, values, map(_pack, sums), strict=True)
        old = [replace(key, value) for key, value in zip(keys, stored, strict=True)]
        self._record_all(db, keys, sums)
        if old.count(None) < len(old):
            existed = list(map(is_not, old, repeat(None)))
            self._record_removal(db, [*compress(keys, existed)], [*compress(old, existed)], compress(seeds, existed))

    def insert_all(self, keys: list[bytes], values: list[bytes], *, db: Table) -> None:
        """Write rows that must not exist yet, in one LMDB call."""
        sums = list(map(crc32, values, _seeds(db, keys), strict=True))
        rows = zip(keys, map(add, values, map(_pack, sums), strict=True), strict=True)
        _, added = self.raw.cursor(db.handle).putmulti(rows, overwrite=False)
        assert added == len(keys), "the rows must be new"
        self._record_all(db, keys, sums)

    def append_stored(self, keys: list[bytes], values: list[bytes], *, db: Table) -> bool:
        """Append rows whose values end with their checksums, to a table that is not being scrubbed.

        Return False if a row is damaged or out of order; the table must then be cleared. LMDB fills its pages
        completely in this mode.
        """
        seed, rows = db.seed, list(zip(keys, values, strict=True))
        if any(crc32(stored, crc32(key, seed ^ len(key))) != _VALID for key, stored in rows):
            return False
        self._changes[db.name] += sum(int.from_bytes(stored[-CHECKSUM_BYTES:], "little") for stored in values)
        _, added = self.raw.cursor(db.handle).putmulti(rows, overwrite=False, append=True)
        return bool(added == len(rows))

    def delete(self, key: bytes, *, db: Table) -> bool:
        """Delete a row. Return whether it existed."""
        old = self.raw.pop(key, db.handle)
        if old is None:
            self._verify_absent(db, key)
            return False
        if crc32(old, crc32(key, db.seed ^ len(key))) != _VALID:
            raise db.corrupt("wrong checksum", key)
        self._record(db, key, -_unpack_from(old, -CHECKSUM_BYTES)[0])
        return True

    def delete_all(self, keys: Iterable[bytes], *, db: Table) -> None:
        """Delete rows like `delete`. For keys in order this is faster, because the cursor stays on its page."""
        pop = self.raw.cursor(db.handle).pop
        for key in keys:
            if (old := pop(key)) is None:
                self._verify_absent(db, key)
            else:
                self._record(db, key, -db.verify(key, old))

    def cursor(self, *, db: Table) -> Cursor:
        return Cursor(self, db)

    def has_prefix(self, prefix: bytes, *, db: Table) -> bool:
        """Return whether any key starts with `prefix`."""
        cursor = self.raw.cursor(db.handle)
        if (found := cursor.set_range(prefix)) and cursor.key().startswith(prefix):
            db.verify(*cursor.item())
            return True
        _verify_neighbours(db, cursor, prefix, found)
        return False

    def rows(self, prefix: bytes, start: bytes = b"", *, db: Table) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows under a prefix in order, from the key `start`."""
        cursor = Cursor(self, db)
        if cursor.set_range(max(prefix, start)):
            for row in cursor:
                if not row[0].startswith(prefix):
                    return
                yield row

    def rows_before(self, prefix: bytes, end: bytes, *, db: Table) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows under a prefix that precede the key `end`, last first."""
        cursor = Cursor(self, db)
        found = cursor.set_before(end)
        while found and (row := cursor.item())[0].startswith(prefix):
            yield row
            found = cursor.prev()

    def stat(self, db: Table) -> Any:
        return self.raw.stat(db.handle)

    def count(self, db: Table) -> int:
        """Return the number of rows in a table."""
        return int(self.raw.stat(db.handle)["entries"])

    def scan(self, db: Table, after: bytes, bytes_max: int, row_overhead_bytes: int = 0) -> Rows:
        """Return the rows after the key `after`, until their size reaches `bytes_max` or the table ends.

        If it does not end, the pages for the next call are read in the background.
        """
        pairs: list[bytes] = []
        total = size = 0
        cursor = self.raw.cursor(db.handle)
        if cursor.set_range(after) and (not after or cursor.key() != after or cursor.next()):
            for key, stored in cursor:
                if crc32(stored, crc32(key, db.seed ^ len(key))) != _VALID:
                    raise db.corrupt("wrong checksum", key)
                total += _unpack_from(stored, -CHECKSUM_BYTES)[0]
                if key <= after:
                    raise db.corrupt("keys are out of order", key)
                after = key
                pairs += (key, stored)
                size += len(key) + len(stored) + row_overhead_bytes
                if size >= bytes_max:
                    break
        if size >= bytes_max and db.read_ahead is not None:
            db.read_ahead.request(self.raw, after, bytes_max)
        return Rows(pairs, total, size)

    @contextmanager
    def nested(self, environment: Any) -> Iterator[Transaction]:
        """Open a child transaction. An exception discards its writes and their effect on the sums."""
        with environment.begin(write=True, parent=self.raw) as raw:
            child = Transaction(raw, self.tables, self._local, self.ledger)
            child.written = self.written
            yield child
        for name, change in child._changes.items():
            self._changes[name] += change
        self._scrub_change += child._scrub_change

    def overlay(self) -> Transaction:
        """Return a transaction that reads through this one and keeps its writes in memory. It cannot be saved."""
        return Transaction(Overlay(self.raw), self.tables, self._local)

    def digest(self) -> bytes:
        """Return the digest of the state with this transaction's unsaved writes."""
        ledger = Ledger(sums=self.ledger.sums.copy())
        for name, change in self._changes.items():
            ledger.add(name, change)
        return ledger.digest()

    def save(self) -> None:
        """Add the writes so far to the ledger, and store it. Not for a child transaction."""
        ledger = self.ledger
        for name, change in self._changes.items():
            ledger.add(name, change)
        ledger.scrub_sum = (ledger.scrub_sum + self._scrub_change) % SUM_MODULUS
        self._changes.clear()
        self._scrub_change = 0
        self.raw.put(LEDGER_KEY, self._local.seal(LEDGER_KEY, _encode_ledger(ledger)), db=self._local.handle)

    def reset_ledger(self) -> None:
        """Delete the ledger, because the tables are being cleared."""
        self.raw.delete(LEDGER_KEY, db=self._local.handle)
        self._ledger = None

    def _record(self, db: Table, key: bytes, change: int) -> None:
        self._changes[db.name] += change
        if self.written is not None:
            self.written[db].add(key)
        ledger = self.ledger if self._ledger is None else self._ledger
        if db.name == ledger.scrub_table and key <= ledger.scrub_key:
            self._scrub_change += change

    def _record_all(self, db: Table, keys: Sequence[bytes], changes: list[int]) -> None:
        self._changes[db.name] += sum(changes)
        if self.written is not None:
            self.written[db].update(keys)
        if db.name == self.ledger.scrub_table:
            self._scrub_change += sum(compress(changes, map(self.ledger.scrub_key.__ge__, keys)))

    def _record_removal(self, db: Table, keys: list[bytes], stored: list[bytes], seeds: Iterable[int]) -> None:
        """Verify rows that were overwritten, and take them out of the sums."""
        if set(map(crc32, stored, seeds, strict=True)) != {_VALID}:
            list(map(db.verify, keys, stored, strict=True))  # Raises for the first damaged row.
        self._record_all(db, keys, [-checksum for (checksum,) in map(_unpack_from, stored, repeat(-CHECKSUM_BYTES))])

    def _verify_absent(self, db: Table, key: bytes) -> None:
        gaps = self._gaps.get(db, ())
        for before, after in gaps:
            if before < key < after:
                return
        cursor = self.raw.cursor(db.handle)
        found = cursor.set_range(key)
        after = cursor.key() if found else _LAST_KEY
        before, _ = _verify_neighbours(db, cursor, key, found)
        self._gaps[db] = [(before, after), *gaps[: GAPS_KEPT - 1]]


def _seeds(db: Table, keys: Sequence[bytes]) -> list[int]:
    """Return the checksum of each key, from which that of its row continues."""
    return list(map(crc32, keys, map(db.seed.__xor__, map(len, keys)), strict=True))


def _verify_neighbours(db: Table, cursor: Any, key: bytes, found: bool) -> tuple[bytes, bytes]:
    """Verify the rows around a missing key, given an LMDB cursor that has just sought it.

    Move the cursor to the row before the key and return that row, or _NO_ROW.
    """
    if found:
        after, stored = cursor.item()
        if crc32(stored, crc32(after, db.seed ^ len(after))) != _VALID or after <= key:
            raise db.corrupt("wrong checksum or key order", after)
    if not (cursor.prev() if found else cursor.last()):
        return _NO_ROW
    before, stored = cursor.item()
    if crc32(stored, crc32(before, db.seed ^ len(before))) != _VALID or before >= key:
        raise db.corrupt("wrong checksum or key order", before)
    return before, stored


class Cursor:
    """An LMDB cursor that verifies each row when it moves there. Key and value are b"" while it is not on a row."""

    __slots__ = ("_db", "_raw", "_row", "_transaction")

    def __init__(self, transaction: Transaction, db: Table) -> None:
        self._transaction = transaction
        self._db = db
        self._raw = transaction.raw.cursor(db.handle)
        self._row = _NO_ROW

    def key(self) -> bytes:
        return self._row[0]

    def value(self) -> bytes:
        return self._row[1][:-CHECKSUM_BYTES]

    def item(self) -> tuple[bytes, bytes]:
        key, stored = self._row
        return key, stored[:-CHECKSUM_BYTES]

    def first(self) -> bool:
        return self._load(self._raw.first())

    def last(self) -> bool:
        return self._load(self._raw.last())

    def next(self) -> bool:
        before = self._row[0]
        found = self._load(self._raw.next())
        if found and self._row[0] <= before:
            self._on_wrong_order()
        return found

    def prev(self) -> bool:
        after = self._row[0]
        found = self._load(self._raw.prev())
        if found and b"" < after <= self._row[0]:
            self._on_wrong_order()
        return found

    def set_range(self, key: bytes) -> bool:
        """Move to the first row at or after `key`. Return whether there is one."""
        raw = self._raw
        found = raw.set_range(key)
        if found and raw.key() == key:
            return self._load(True)
        self._row = raw.item() if found else _NO_ROW
        _verify_neighbours(self._db, raw, key, found)
        return bool(raw.set_range(key))

    def set_before(self, key: bytes) -> bool:
        """Move to the last row before `key`. Return whether there is one."""
        raw = self._raw
        found = raw.set_range(key)
        if found and raw.key() == key:
            return self._load(True) and self.prev()
        self._row = _verify_neighbours(self._db, raw, key, found)
        return self._row is not _NO_ROW

    def delete(self) -> bool:
        """Delete the current row and move to the next. Return False if the cursor is not on a row."""
        key, stored = self._raw.item()  # Not `_row`: the row may have been overwritten since.
        if not key:
            return False
        self._transaction._record(self._db, key, -self._db.verify(key, stored))
        self._raw.delete()
        self._load(bool(self._raw.key()))
        return True

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values from the current row, or from the first if the cursor is not on a row."""
        db, before = self._db, b""
        for row in self._raw:
            key, stored = self._row = row
            if crc32(stored, crc32(key, db.seed ^ len(key))) != _VALID:
                raise db.corrupt("wrong checksum", key)
            if key <= before:
                self._on_wrong_order()
            before = key
            yield key, stored[:-CHECKSUM_BYTES]
        self._row = _NO_ROW

    def _on_wrong_order(self) -> None:
        """Report damage, unless this transaction has changed the table: a write may move an open cursor back."""
        if self._db.name not in self._transaction._changes:
            raise self._db.corrupt("keys are out of order", self._row[0])

    def _load(self, found: bool) -> bool:
        if not found:
            self._row = _NO_ROW
            return False
        key, stored = self._row = self._raw.item()
        if crc32(stored, crc32(key, self._db.seed ^ len(key))) != _VALID:
            raise self._db.corrupt("wrong checksum", key)
        return True
