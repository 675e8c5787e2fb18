"""Writes that stay in memory, on top of a read-only LMDB transaction. Dry runs apply real commands to them."""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from typing import Any

Row = tuple[bytes, bytes]
_NO_ROW = (b"", b"")
_END = b"\xff" * 512
"""Greater than every key, which has at most 511 bytes."""


class Overlay:
    """The methods of `lmdb.Transaction` that checksums.py uses for commands. `base` can be another overlay."""

    def __init__(self, base: Any) -> None:
        self._base = base
        self._tables: dict[Any, _Table] = {}

    def get(self, key: bytes, default: bytes | None, db: Any) -> bytes | None:
        return self._table(db).get(key) or default  # A stored value has a checksum, so it is never empty.

    def replace(self, key: bytes, value: bytes, db: Any) -> bytes | None:
        return self._table(db).replace(key, value)

    def pop(self, key: bytes, db: Any) -> bytes | None:
        return self._table(db).replace(key, None)

    def cursor(self, db: Any) -> _Cursor:
        return _Cursor(self._table(db))

    def stat(self, db: Any) -> dict[str, int]:
        stat = self._base.stat(db)
        return {**stat, "entries": stat["entries"] + self._table(db).growth}

    def _table(self, db: Any) -> _Table:
        return self._tables.get(db) or self._tables.setdefault(db, _Table(self._base, db))


class _Table:
    """One table with its changes. `growth` is the number of added rows less the deleted ones."""

    def __init__(self, base: Any, db: Any) -> None:
        self._base, self._db = base, db
        self._changed: dict[bytes, bytes | None] = {}
        self._written: list[Row] = []
        """The changed rows that are not deleted, in order."""
        self.growth = 0

    def get(self, key: bytes) -> bytes | None:
        return self._changed[key] if key in self._changed else self._base.get(key, None, self._db)

    def replace(self, key: bytes, value: bytes | None) -> bytes | None:
        """Write a row, or with None delete it. Return the old value."""
        old = self.get(key)
        if self._changed.get(key) is not None:
            del self._written[bisect_left(self._written, (key, b""))]
        if value is not None:
            insort(self._written, (key, value))
        self._changed[key] = value
        self.growth += (value is not None) - (old is not None)
        return old

    def row_after(self, key: bytes, *, or_at: bool = False) -> Row:
        cursor, start = self._base.cursor(self._db), key if or_at else key + b"\0"
        found = cursor.set_range(key)
        while found and (cursor.key() in self._changed or cursor.key() < start):
            found = cursor.next()
        at = bisect_left(self._written, (start, b""))
        return min(self._written[at : at + 1] + ([cursor.item()] if found else []), default=_NO_ROW)

    def row_before(self, key: bytes) -> Row:
        cursor = self._base.cursor(self._db)
        found = cursor.prev() if key != _END and cursor.set_range(key) else cursor.last()
        while found and cursor.key() in self._changed:
            found = cursor.prev()
        at = bisect_left(self._written, (key, b""))
        return max(self._written[max(at - 1, 0) : at] + ([cursor.item()] if found else []), default=_NO_ROW)


class _Cursor:
    """The counterpart of `lmdb.Cursor`. It searches again at every step, so it sees the writes in between."""

    def __init__(self, table: _Table) -> None:
        self._table, self._row = table, _NO_ROW
        self.get, self.replace = table.get, table.replace

    def key(self) -> bytes:
        return self._row[0]

    def item(self) -> Row:
        return self._row

    def set_range(self, key: bytes) -> bool:
        return self._move(self._table.row_after(key, or_at=True))

    def first(self) -> bool:
        return self.set_range(b"")

    def last(self) -> bool:
        return self._move(self._table.row_before(_END))

    def next(self) -> bool:
        return bool(self.key()) and self._move(self._table.row_after(self.key()))

    def prev(self) -> bool:
        return self._move(self._table.row_before(self.key() or _END))

    def pop(self, key: bytes) -> bytes | None:
        return self.replace(key, None)

    def delete(self) -> None:
        self.pop(self.key())
        self.next()

    def putmulti(self, rows: Iterable[Row], *, overwrite: bool) -> tuple[int, int]:
        """Write rows. Return the number of rows given, and the number added."""
        added = [(overwrite or self.get(key) is None) and not self.replace(key, value) for key, value in rows]
        return len(added), sum(added)

    def __iter__(self) -> Iterator[Row]:
        found = bool(self.key()) or self.first()
        while found:
            yield self._row
            found = self.next()

    def _move(self, row: Row) -> bool:
        self._row = row
        return row is not _NO_ROW
