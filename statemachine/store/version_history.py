"""The replicated cluster version, stored with the log index at which each version was set."""

from statemachine.model import cluster_version
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.tables import VERSIONS_KEY, Tables

_decode_history = decoder_of(list[tuple[int, int]])


def read_history(transaction: Transaction, tables: Tables) -> list[tuple[int, int]]:
    """Return (cluster version, log index) pairs, oldest first. It is empty before the first session."""
    value = transaction.get(VERSIONS_KEY, db=tables.meta)
    return [] if value is None else _decode_history(value)


def read_version(transaction: Transaction, tables: Tables) -> int:
    """Return the cluster version, or 0 in a new cluster that has had no session yet."""
    history = read_history(transaction, tables)
    return history[-1][0] if history else 0


def check_state(transaction: Transaction, tables: Tables, source: str) -> None:
    """Raise UnsupportedVersion unless this build can use the state. `source` names it, as in "the snapshot"."""
    if version := read_version(transaction, tables):
        cluster_version.check_supported(version, source)


def write_version(transaction: Transaction, tables: Tables, version: int, *, index: int) -> None:
    """Set the cluster version for the entries after `index`. Raise UnsupportedVersion if this build lacks it."""
    cluster_version.check_supported(version, f"Raft log entry {index}")
    transaction.put(VERSIONS_KEY, encode([*read_history(transaction, tables), (version, index)]), db=tables.meta)
