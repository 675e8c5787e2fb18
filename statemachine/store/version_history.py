"""The replicated cluster version, stored with the log index at which each version was set."""

from __future__ import annotations

from typing import Any

from statemachine.model import cluster_version
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.tables import VERSIONS_KEY, Tables

_decode_history = decoder_of(list[tuple[int, int]])


def read_history(transaction: Any, tables: Tables) -> list[tuple[int, int]]:
    """Return (cluster version, log index) pairs, oldest first. It is empty before the first session."""
    value = transaction.get(VERSIONS_KEY, db=tables.meta)
    return [] if value is None else _decode_history(value)


def read_version(transaction: Any, tables: Tables) -> int:
    """Return the cluster version. A new cluster has the oldest version that this build supports."""
    history = read_history(transaction, tables)
    return history[-1][0] if history else cluster_version.VERSION_MIN


def write_version(transaction: Any, tables: Tables, version: int, *, index: int) -> None:
    """Set the cluster version for the entries after `index`. Raise UnsupportedVersion if this build lacks it."""
    cluster_version.check_supported(version, f"Raft log entry {index}")
    transaction.put(VERSIONS_KEY, encode([*read_history(transaction, tables), (version, index)]), db=tables.meta)


def last_unsupported_index(transaction: Any, tables: Tables) -> int:
    """Return the index of the last entry that was applied under a version too old for this build, or 0."""
    history = read_history(transaction, tables)
    supported = [index for version, index in history if version >= cluster_version.VERSION_MIN]
    return supported[0] if len(supported) < len(history) else 0
