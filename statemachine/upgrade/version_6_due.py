"""Give the rows of `due` their stripes. Up to cluster version 6, the ticks of an instant were in order of bucket."""

from statemachine.store.checksums import Transaction
from statemachine.store.due_keys import tick_key
from statemachine.store.keys import split_due_key
from statemachine.upgrade.batches import batches


def rekey_ticks(state: Transaction) -> None:
    """A row that moves forward is read again, and then stays."""
    table = state.tables.due
    for rows in batches(state, table):
        moves = [(new_key, key, value) for key, value in rows if (new_key := _new_key(key)) != key]
        state.delete_all((key for _, key, _ in moves), db=table)
        state.put_all(((new_key, value) for new_key, _, value in sorted(moves)), db=table)


def _new_key(key: bytes) -> bytes:
    due_ms, _, job_id = split_due_key(key)
    return tick_key(due_ms, job_id)
