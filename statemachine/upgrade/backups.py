"""Load a backup of any released format into an empty database.

The chunks are stored as the release that wrote them would have stored them. An old backup then is an old data
directory, and the one converter serves both.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from msgspec import DecodeError

from statemachine.recovery.snapshot import DIGEST_NAME, Chunk, decode_chunk
from statemachine.store.checksums import CHECKSUM_BYTES, Table, Transaction
from statemachine.store.errors import CorruptState
from statemachine.store.keys import U64
from statemachine.store.tables import (
    FIRST_GENERATION,
    FORMAT_KEY,
    GENERATION_KEY,
    LEDGER_NAME,
    META_NAME,
    VERSIONS_KEY,
    slot_prefix,
)
from statemachine.upgrade.convert import convert
from statemachine.upgrade.formats import UNVERSIONED_LAYOUT, old_version, old_version_in

_SOURCE = "the backup"


class InvalidChunk(ValueError):
    """A backup's chunks are not those of a whole state."""


def check_version(layout: int, first_chunk: bytes) -> None:
    """Raise UnsupportedVersion unless this release can load the backup. Damage is left to the file's checksum."""
    if layout == UNVERSIONED_LAYOUT:
        return
    with suppress(InvalidChunk, CorruptState):
        pairs = dict(_decoded(first_chunk)).get("meta", [])
        history = dict(zip(pairs[::2], pairs[1::2], strict=True)).get(VERSIONS_KEY)
        if history is not None:
            Table("meta", None, []).verify(VERSIONS_KEY, history)
            old_version_in(history[:-CHECKSUM_BYTES], _SOURCE)


def load(environment: Any, layout: int, chunks: Iterable[bytes]) -> None:
    """Store a backup's state in the current format, in one transaction. Raise InvalidChunk or UnsupportedVersion."""
    with environment.begin(write=True) as raw:
        store = _store_unversioned if layout == UNVERSIONED_LAYOUT else _store_checksummed
        store(environment, raw, (table for chunk in chunks for table in _decoded(chunk)))
        meta = Table("meta", environment.open_db(META_NAME, txn=raw), [])
        for key, number in ((FORMAT_KEY, layout), (GENERATION_KEY, FIRST_GENERATION)):
            raw.put(key, meta.seal(key, U64.pack(number)), db=meta.handle)
        if (version := old_version(environment, raw, _SOURCE)) is not None:
            convert(environment, raw, version)


def _store_unversioned(environment: Any, raw: Any, tables: Iterable[tuple[str, list[bytes]]]) -> None:
    for name, pairs in tables:
        rows = zip(pairs[::2], pairs[1::2], strict=True)
        raw.cursor(_table(environment, raw, name).handle).putmulti(rows)


def _store_checksummed(environment: Any, raw: Any, tables: Iterable[tuple[str, list[bytes]]]) -> None:
    state = Transaction(raw, None, _table(environment, raw, LEDGER_NAME))
    _table(environment, raw, "meta")  # An empty state has no chunk for it.
    digest = None
    for name, pairs in tables:
        if name == DIGEST_NAME:
            digest = b"".join(pairs)
        elif not state.append_stored(pairs[::2], pairs[1::2], db=_table(environment, raw, name)):
            raise InvalidChunk(f"table {name} has a damaged row")
    state.save()
    if digest != state.ledger.digest():
        raise InvalidChunk("rows are missing")


def _table(environment: Any, raw: Any, name: str) -> Table:
    return Table(name, environment.open_db(f"{slot_prefix(FIRST_GENERATION)}{name}".encode(), txn=raw), [])


def _decoded(data: bytes) -> Chunk:
    try:
        chunk = decode_chunk(data)
    except DecodeError:
        raise InvalidChunk("a chunk cannot be decoded") from None
    if any(len(pairs) % 2 for name, pairs in chunk if name != DIGEST_NAME):
        raise InvalidChunk("a row has no value")
    return chunk
