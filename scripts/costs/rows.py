"""Wrappers that count the rows that LMDB reads and writes, including those of bulk calls and cursor iteration.

A transaction or cursor method that is not listed here raises AttributeError, so that none escapes the count.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any, Self
from unittest.mock import patch

import lmdb

READS, WRITES = "LMDB reads", "LMDB writes"
row_counts = Counter[str]()
"""READS and WRITES since the process started. A lookup counts as one row even if it finds none."""

_open = lmdb.open


def counting_rows() -> AbstractContextManager[Any]:
    """Add the operations of every environment that is opened in the block to `row_counts`."""
    return patch.multiple(lmdb, open=_Environment, Environment=_Environment)


def _forward(method: str, count: str | None = None) -> Callable[..., Any]:
    def forward(self: _Wrapper, *args: Any, **kwargs: Any) -> Any:
        if count is not None:
            row_counts[count] += 1
        return getattr(self.raw, method)(*args, **kwargs)

    return forward


class _Environment:
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self.raw = _open(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.raw, name)

    def begin(self, *, parent: _Transaction | None = None, **kwargs: Any) -> _Transaction:
        return _Transaction(self.raw.begin(parent=parent and parent.raw, **kwargs))

    def open_db(self, name: bytes, *, txn: _Transaction | None = None, **kwargs: Any) -> Any:
        return self.raw.open_db(name, txn=txn and txn.raw, **kwargs)


class _Wrapper:
    """The methods that transactions and cursors share."""

    def __init__(self, raw: Any) -> None:
        self.raw = raw

    def __enter__(self) -> Self:
        self.raw.__enter__()
        return self

    __exit__ = _forward("__exit__")
    get = _forward("get", READS)
    put, replace, delete, pop = (_forward(method, WRITES) for method in ("put", "replace", "delete", "pop"))


class _Transaction(_Wrapper):
    id, commit, abort = map(_forward, ("id", "commit", "abort"))
    stat = _forward("stat", READS)

    def cursor(self, db: Any = None) -> _Cursor:
        return _Cursor(self.raw.cursor(db))

    def drop(self, db: Any, *, delete: bool) -> None:
        row_counts[WRITES] += self.raw.stat(db)["entries"]
        self.raw.drop(db, delete=delete)


class _Cursor(_Wrapper):
    key, value, item = map(_forward, ("key", "value", "item"))
    first, last, next, prev, set_range = (
        _forward(method, READS) for method in ("first", "last", "next", "prev", "set_range")
    )

    def putmulti(self, rows: Any, **kwargs: Any) -> tuple[int, int]:
        consumed, added = self.raw.putmulti(rows, **kwargs)
        row_counts[WRITES] += consumed
        return consumed, added

    def getmulti(self, keys: list[bytes]) -> Any:
        row_counts[READS] += len(keys)
        return self.raw.getmulti(keys)

    def iternext(self, **kwargs: Any) -> Iterator[Any]:
        for row in self.raw.iternext(**kwargs):
            row_counts[READS] += 1
            yield row

    __iter__ = iternext
