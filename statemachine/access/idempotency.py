"""Store idempotency keys, which are scoped to a team and expire after seven days."""

from __future__ import annotations

import re
from functools import lru_cache

from statemachine.model.limits import IDEMPOTENCY_KEPT_MS, IDEMPOTENCY_PRUNE_MAX
from statemachine.model.records import IdempotencyEntry
from statemachine.protocol.codec import decode_idempotency, encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64, pair_key
from statemachine.store.tables import Tables

_BATCH_LINE = re.compile(r"(.*):([1-9][0-9]{0,5})")


def find_idempotency_entry(ctx: ApplyContext, team: str, key: str | None) -> IdempotencyEntry | None:
    """Return the key's record, or None if the key is None, unknown or expired."""
    if key is None:
        return None
    entry = read_idempotency_entry(ctx.transaction, ctx.tables, team, key)
    return entry if entry is not None and entry.created_ms > ctx.age_cutoff_ms(IDEMPOTENCY_KEPT_MS) else None


def read_idempotency_entry(transaction: Transaction, tables: Tables, team: str, key: str) -> IdempotencyEntry | None:
    """Return the key's record, even if it has expired."""
    line_key = _line_key(team, key)
    entry = None if line_key is None else transaction.read(line_key, tables.idempotency, decode_idempotency)
    return entry or transaction.read(pair_key(team, key), tables.idempotency, decode_idempotency)


@lru_cache(maxsize=1)  # A key is looked up and then stored.
def _line_key(team: str, key: str) -> bytes | None:
    """Return the row key for KEY:LINE, as batches use it, or None for any other key.

    The lines of a batch sort together. By digest, each would rewrite another page of a large table.
    """
    match = _BATCH_LINE.fullmatch(key)
    return None if match is None else pair_key(team, match[1]) + match[2].encode().zfill(6)


def store_idempotency_entry(ctx: ApplyContext, team: str, key: str | None, entry: IdempotencyEntry) -> None:
    """Store a key, unless it is None, and delete a few expired ones."""
    if key is None:
        return
    _prune(ctx, entry.created_ms)
    entry_key = _line_key(team, key) or pair_key(team, key)
    before = ctx.transaction.get(entry_key, db=ctx.tables.idempotency)
    if before is not None:
        # The key has expired. Delete its time index row, or pruning that row would delete the new entry.
        time_key = U64.pack(decode_idempotency(before).created_ms) + entry_key
        ctx.transaction.delete(time_key, db=ctx.tables.idempotency_times)
    ctx.transaction.put(entry_key, encode(entry), db=ctx.tables.idempotency)
    ctx.transaction.put(U64.pack(entry.created_ms) + entry_key, b"", db=ctx.tables.idempotency_times)


def _prune(ctx: ApplyContext, now_ms: int) -> None:
    for _ in range(IDEMPOTENCY_PRUNE_MAX):
        cursor = ctx.transaction.cursor(db=ctx.tables.idempotency_times)
        if not cursor.first():
            return
        time_key = cursor.key()
        created_ms = U64.unpack_from(time_key)[0]
        if created_ms > ctx.age_cutoff_ms(IDEMPOTENCY_KEPT_MS, now_ms):
            return
        cursor.delete()
        ctx.transaction.delete(time_key[U64.size :], db=ctx.tables.idempotency)
