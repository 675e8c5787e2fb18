"""Access to the tables of an old state by name, including those that the current format no longer has."""

from collections.abc import Iterator
from typing import Any

from statemachine.store.checksums import Table, Transaction


class OldTables:
    """One set of tables in the write transaction of a conversion. A table that was never created reads as empty."""

    def __init__(self, environment: Any, raw: Any, prefix: str) -> None:
        """`prefix` is the start of the tables' names in LMDB's catalog."""
        self._environment = environment
        self._raw = raw
        self._prefix = prefix
        catalog = (name.decode() for name in raw.cursor().iternext(values=False))
        self.names = sorted(name.removeprefix(prefix) for name in catalog if name.startswith(prefix))

    def stored_rows(self, name: str) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values of a table as they are stored, for a format without checksums."""
        if name in self.names:
            yield from self._raw.cursor(self._handle(name))

    def verified_rows(self, name: str) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values of a table with checksums. Raise CorruptState for a damaged row."""
        if name in self.names:
            table = Table(name, self._handle(name), [])
            yield from Transaction(self._raw, None, table).cursor(db=table)

    def clear(self, name: str) -> None:
        self._raw.drop(self._handle(name), delete=False)

    def drop(self, name: str) -> None:
        self._raw.drop(self._handle(name), delete=True)

    def drop_all(self) -> None:
        for name in self.names:
            self.drop(name)

    def _handle(self, name: str) -> Any:
        return self._environment.open_db(f"{self._prefix}{name}".encode(), txn=self._raw, create=False)
