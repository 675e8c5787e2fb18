"""Damage a state behind the back of its checksums, and read all of it."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from statemachine.reader import StateReader
from tests.support.statemachine.driver import Driver


@contextmanager
def raw_table(driver: Driver, name: str) -> Iterator[Any]:
    """Yield an LMDB cursor for writing a table's stored rows, without checksums or sums."""
    with driver.machine.begin() as transaction:
        handle = getattr(transaction.tables, name).handle
    with driver.environment.begin(write=True) as raw:
        yield raw.cursor(handle)


def edit_file(directory: Path | str, old: bytes, new: bytes) -> None:
    """Overwrite every occurrence of `old` in an LMDB data file, in place."""
    with (Path(directory) / "data.mdb").open("r+b") as file:
        data = file.read()
        assert old in data and len(old) == len(new)
        file.seek(0)
        file.write(data.replace(old, new))


def read_snapshot(reader: StateReader, bytes_max: int = 2000) -> list[bytes]:
    """Return all chunks of a snapshot."""
    copy, chunks = reader.open_snapshot(), []
    position: bytes | None = b""
    try:
        while position is not None:
            chunk, position = copy.read(position, bytes_max)
            chunks.append(chunk)
    finally:
        copy.close()
    return chunks
