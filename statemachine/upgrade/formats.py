"""Recognize the format of a stored state without changing it.

`state/meta` holds a *layout* number, which says how rows are stored. From layout 3 on, the state also holds its cluster
version. The layout is read before any checksum, because another layout has other checksums, or none.
"""

from typing import Any, Final

from statemachine.model import cluster_version
from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.model.records import FORMAT_VERSION
from statemachine.protocol.codec import decoder_of
from statemachine.store.checksums import CHECKSUM_BYTES, Table
from statemachine.store.errors import CorruptState
from statemachine.store.keys import U64
from statemachine.store.tables import FORMAT_KEY, GENERATION_KEY, META_NAME, VERSIONS_KEY, slot_prefix

UNVERSIONED_LAYOUT: Final = 1
UNVERSIONED: Final = -1
"""Stands for the cluster version of a state from before there were cluster versions."""
OLD_VERSIONS: Final = (UNVERSIONED, 4, 5, 6)
"""The released formats that need a conversion."""

_decode_history = decoder_of(list[tuple[int, int]])


def old_version(environment: Any, raw: Any, source: str) -> int | None:
    """Return the version of a state that needs a conversion, or None for a current state or an empty database.

    `source` names the data, as in "the backup". Raise UnsupportedVersion for any other format, and CorruptState or
    `lmdb.Error` for damage.
    """
    if raw.get(META_NAME) is None:
        return None
    meta = Table("meta", environment.open_db(META_NAME, txn=raw, create=False), [])
    layout = _layout(raw.get(FORMAT_KEY, b"", meta.handle), meta)
    check_layout(layout, source)
    if layout == UNVERSIONED_LAYOUT:
        return UNVERSIONED
    generation = U64.unpack(_verified(raw, meta, GENERATION_KEY))[0]
    name = f"{slot_prefix(generation)}meta".encode()
    active_meta = Table("meta", environment.open_db(name, txn=raw, create=False), [])
    if raw.get(VERSIONS_KEY, db=active_meta.handle) is None:  # No node has opened a session yet.
        return None
    return old_version_in(_verified(raw, active_meta, VERSIONS_KEY), source)


def old_version_in(history: bytes, source: str) -> int | None:
    """Like `old_version`, for the value of a state's version history."""
    version: int = _decode_history(history)[-1][0]
    if version in OLD_VERSIONS:
        return version
    if version < cluster_version.VERSION_MIN:
        raise UnsupportedVersion(
            f"{source} has cluster version {version}, which is too old; run release 0.4.0 until the cluster has "
            "reached version 4 (docs/runbooks/upgrade.md)"
        )
    cluster_version.check_supported(version, source)
    return None


def check_layout(layout: int, source: str) -> None:
    """Raise UnsupportedVersion unless a release up to this one has written the layout."""
    if layout > FORMAT_VERSION:
        raise UnsupportedVersion(f"{source} has format {layout}, which is too new; install a newer release")
    if layout not in (UNVERSIONED_LAYOUT, FORMAT_VERSION):
        raise UnsupportedVersion(f"{source} has format {layout}, which no release wrote; run the build that wrote it")


def _layout(stored: bytes, meta: Table) -> int:
    """Return the layout number. Raise CorruptState if the row is a damaged one of the current layout."""
    current = meta.seal(FORMAT_KEY, U64.pack(FORMAT_VERSION))
    has_current_checksum = stored[-CHECKSUM_BYTES:] == current[-CHECKSUM_BYTES:]
    if len(stored) < U64.size or has_current_checksum:
        meta.verify(FORMAT_KEY, stored)
    return int(U64.unpack_from(stored)[0])


def _verified(raw: Any, table: Table, key: bytes) -> bytes:
    stored: bytes | None = raw.get(key, db=table.handle)
    if stored is None:
        raise CorruptState(f"state table {table.name}: the row {key!r} is missing")
    table.verify(key, stored)
    return stored[:-CHECKSUM_BYTES]
