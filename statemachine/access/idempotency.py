"""Store idempotency keys, which are scoped to a team and expire after seven days, or an hour if they are short."""

import re
from collections.abc import Mapping
from functools import lru_cache

from msgspec.structs import replace

from statemachine.model.limits import IDEMPOTENCY_KEPT_MS, IDEMPOTENCY_PRUNE_MAX, SHORT_KEY_KEPT_MS
from statemachine.model.records import IdempotencyEntry
from statemachine.protocol.codec import decode_idempotency, encode_all
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64, pair_key
from statemachine.store.tables import Tables

_BATCH_LINE = re.compile(r"(.*):([1-9][0-9]{0,5})")
SHORT_PREFIX = "horae-retry-"
"""The start of a key that only covers the retries of one call, as those that the SDK makes up."""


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


@lru_cache(maxsize=256)  # The keys of a command are looked up and then stored.
def _line_key(team: str, key: str) -> bytes | None:
    """Return the row key for KEY:LINE, as batches use it, or None for any other key.

    The lines of a batch sort together. By digest, each would rewrite another page of a large table.
    """
    match = _BATCH_LINE.fullmatch(key)
    return None if match is None else pair_key(team, match[1]) + match[2].encode().zfill(6)


def store_idempotency_entry(ctx: ApplyContext, team: str, key: str | None, entry: IdempotencyEntry) -> None:
    """Store a key, unless it is None, like `store_idempotency_entries`."""
    if key is not None:
        store_idempotency_entries(ctx, {(team, key): entry})


def store_idempotency_entries(ctx: ApplyContext, entries: Mapping[tuple[str, str], IdempotencyEntry]) -> None:
    """Store entries of the present time by (team, key), and delete a few expired ones for each.

    `find_idempotency_entry` must have returned None for each key.
    """
    transaction, tables, cutoff_ms = ctx.transaction, ctx.tables, ctx.age_cutoff_ms(IDEMPOTENCY_KEPT_MS)
    row_keys = [_line_key(team, key) or pair_key(team, key) for team, key in entries]
    for _ in row_keys:
        if not _prune(ctx, cutoff_ms):
            break
    dated = [_backdated(entry) if key.startswith(SHORT_PREFIX) else entry for (_, key), entry in entries.items()]
    transaction.put_all(zip(row_keys, encode_all(dated), strict=True), db=tables.idempotency)
    time_keys = [U64.pack(entry.created_ms) + row_key for entry, row_key in zip(dated, row_keys, strict=True)]
    transaction.put_all([(time_key, b"") for time_key in time_keys], db=tables.idempotency_times)


def _backdated(entry: IdempotencyEntry) -> IdempotencyEntry:
    """Make an entry so old that it expires after SHORT_KEY_KEPT_MS. All keys can then share one index and one limit."""
    return replace(entry, created_ms=max(entry.created_ms - IDEMPOTENCY_KEPT_MS + SHORT_KEY_KEPT_MS, 0))


def _prune(ctx: ApplyContext, cutoff_ms: int) -> bool:
    """Delete up to IDEMPOTENCY_PRUNE_MAX expired keys. Return False if no expired key is left."""
    cursor = ctx.transaction.cursor(db=ctx.tables.idempotency_times)
    for _ in range(IDEMPOTENCY_PRUNE_MAX):
        if not cursor.first() or U64.unpack_from(time_key := cursor.key())[0] > cutoff_ms:
            return False
        cursor.delete()
        forget_entry(ctx, time_key)
    return True


def forget_entry(ctx: ApplyContext, time_key: bytes) -> None:
    """Delete the entry with this time and row key, unless a later one has replaced it."""
    row_key = time_key[U64.size :]
    entry = ctx.transaction.read(row_key, ctx.tables.idempotency, decode_idempotency)
    if entry is not None and entry.created_ms == U64.unpack_from(time_key)[0]:
        ctx.transaction.delete(row_key, db=ctx.tables.idempotency)
