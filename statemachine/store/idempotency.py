"""The idempotency keys of teams: what a key made is kept for seven days, and answers whoever sends it again."""

from __future__ import annotations

from statemachine.model.limits import IDEMPOTENCY_KEPT_MS, IDEMPOTENCY_PRUNE_MAX
from statemachine.model.records import IdempotencyEntry
from statemachine.protocol.codec import decode_idempotency, encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import U64, pair_key


def entry_of(ctx: ApplyContext, team: str, key: str | None) -> IdempotencyEntry | None:
    """What the key made, unless that is too long ago; None without a key."""
    if key is None:
        return None
    value = ctx.transaction.get(pair_key(team, key), db=ctx.tables.idempotency)
    if value is None:
        return None
    entry = decode_idempotency(value)
    return entry if entry.created_ms + IDEMPOTENCY_KEPT_MS > ctx.now_ms else None


def remember(ctx: ApplyContext, team: str, key: str | None, entry: IdempotencyEntry) -> None:
    """Keep the key for seven days; later ones remove what is older."""
    if key is None:
        return
    _prune(ctx, entry.created_ms)
    place = pair_key(team, key)
    before = ctx.transaction.get(place, db=ctx.tables.idempotency)
    if before is not None:
        # Outdated, else it had answered. Its row of times must go, or pruning it would take the new entry along.
        time_key = U64.pack(decode_idempotency(before).created_ms) + place
        ctx.transaction.delete(time_key, db=ctx.tables.idempotency_times)
    ctx.transaction.put(place, encode(entry), db=ctx.tables.idempotency)
    ctx.transaction.put(U64.pack(entry.created_ms) + place, b"", db=ctx.tables.idempotency_times)


def _prune(ctx: ApplyContext, now_ms: int) -> None:
    for _ in range(IDEMPOTENCY_PRUNE_MAX):
        cursor = ctx.transaction.cursor(db=ctx.tables.idempotency_times)
        if not cursor.first():
            return
        time_key = cursor.key()
        created_ms = U64.unpack_from(time_key)[0]
        if created_ms + IDEMPOTENCY_KEPT_MS > now_ms:
            return
        cursor.delete()
        ctx.transaction.delete(time_key[U64.size :], db=ctx.tables.idempotency)
