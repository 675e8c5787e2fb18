"""Keep the audit log bounded without letting a flood of requests remove other entries.

Entries form *series*: one per owner (the caller's team, or the caller if it has none), operation and result. The first
entries of each day are removed only by age. The rest are the series' *overflow*, of which the newest are kept. No limit
is shared between series, so a flood can remove only entries of its own kind that came after the day's allowance.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import groupby, islice

import msgspec

from statemachine.access.audit_actions import STARTED
from statemachine.model.history_files import DAY_MS
from statemachine.model.limits import (
    AUDIT_CALLER_DAILY_MIN,
    AUDIT_CALLERS_MAX,
    AUDIT_DAILY_MAX,
    AUDIT_KEPT_MS,
    AUDIT_OVERFLOW_MAX,
    AUDIT_PRUNE_MAX,
)
from statemachine.model.records import AuditEntry
from statemachine.protocol.codec import decode_audit_entry, decoder_of, encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import U64, pair_key


class AuditSeries(msgspec.Struct, array_like=True):
    """The state of one series. It is deleted with the series' newest entry."""

    newest: int = 0
    overflow: int = 0
    """The number of rows in `audit_overflow`."""
    day: int = 0
    callers: dict[str, tuple[int, int]] = {}
    """By caller ID, the entries of `day` that were within the allowance: their count, and the number of the last."""

    def allowance(self, caller_id: str) -> int:
        """Return how many more entries the caller may add today: as many as leave it no more than remains free."""
        if caller_id not in self.callers and len(self.callers) >= AUDIT_CALLERS_MAX:
            return 0
        held = self.callers.get(caller_id, (0, 0))[0]
        free = AUDIT_DAILY_MAX - sum(count for count, _ in self.callers.values())
        return max((free - held) // 2, AUDIT_CALLER_DAILY_MIN - held, 0)


_decode_series = decoder_of(AuditSeries)
_RESULTS = {"ok": "ok", STARTED: STARTED}
"""The outcomes that have series of their own. All others count as rejected."""


def retain(ctx: ApplyContext, entries: Sequence[AuditEntry]) -> None:
    """Account for newly stored entries, and remove a few old ones for each. The newest always stays."""
    for _, alike in groupby(entries, _kind):
        _add_to_series(ctx, list(alike))
    cutoff_ms = ctx.age_cutoff_ms(AUDIT_KEPT_MS, entries[-1].at_ms)
    for _ in range(AUDIT_PRUNE_MAX * len(entries)):
        oldest = _oldest(ctx)
        if oldest.at_ms > cutoff_ms:
            break
        _expire(ctx, oldest)


def _kind(entry: AuditEntry) -> tuple[object, ...]:
    """Return all that decides an entry's series and its allowance there."""
    operation = entry.verb, entry.version_before is None, _RESULTS.get(entry.code)
    return entry.caller_id, entry.caller_team, operation, entry.at_ms // DAY_MS


def _series_key(entry: AuditEntry) -> bytes:
    owner = f"caller {entry.caller_id}" if entry.caller_team is None else f"team {entry.caller_team}"
    is_old_create = entry.verb == "put_job" and entry.version_before is None
    return pair_key(owner, f"{'create_job' if is_old_create else entry.verb} {_RESULTS.get(entry.code, 'rejected')}")


def _add_to_series(ctx: ApplyContext, entries: Sequence[AuditEntry]) -> None:
    transaction, tables, first = ctx.transaction, ctx.tables, entries[0]
    key, day = _series_key(first), first.at_ms // DAY_MS
    series = transaction.read(key, tables.audit_series, _decode_series) or AuditSeries()
    if series.day not in (day, day + 1):  # Around midnight, the proposers' clocks disagree about the day.
        series.day, series.callers = day, {}
    held, last = series.callers.get(first.caller_id, (0, 0))
    if allowed := min(series.allowance(first.caller_id), len(entries)):
        last = entries[allowed - 1].number
        series.callers[first.caller_id] = held + allowed, last
    if overflow := [key + U64.pack(entry.number) for entry in entries[allowed:]]:
        transaction.insert_all(overflow, [U64.pack(last)] * len(overflow), db=tables.audit_overflow)
        series.overflow += len(overflow)
    if series.overflow > AUDIT_OVERFLOW_MAX:
        _remove_overflow(ctx, key, series.overflow - AUDIT_OVERFLOW_MAX)
        series.overflow = AUDIT_OVERFLOW_MAX
    series.newest = entries[-1].number
    transaction.put(key, encode(series), db=tables.audit_series)


def _remove_overflow(ctx: ApplyContext, series_key: bytes, count: int) -> None:
    """Remove the oldest overflow of a series. Count each entry under its caller's last one within the allowance."""
    transaction, tables = ctx.transaction, ctx.tables
    rows = dict(islice(transaction.rows(series_key, db=tables.audit_overflow), count))
    transaction.delete_all([key[-U64.size :] for key in rows], db=tables.audit)
    transaction.delete_all(rows, db=tables.audit_overflow)
    for last, removed in Counter(rows.values()).items():
        if transaction.get(last, db=tables.audit) is not None:
            total = transaction.number(last, tables.audit_removed) + removed
            transaction.put(last, U64.pack(total), db=tables.audit_removed)


def _oldest(ctx: ApplyContext) -> AuditEntry:
    cursor = ctx.transaction.cursor(db=ctx.tables.audit)
    cursor.first()
    return decode_audit_entry(cursor.value())


def _expire(ctx: ApplyContext, entry: AuditEntry) -> None:
    """Remove an entry and every row that refers to it."""
    transaction, tables, number, key = ctx.transaction, ctx.tables, U64.pack(entry.number), _series_key(entry)
    transaction.delete(number, db=tables.audit)
    transaction.delete(number, db=tables.audit_removed)
    series = transaction.read(key, tables.audit_series, _decode_series) or AuditSeries()
    was_overflow = transaction.delete(key + number, db=tables.audit_overflow)
    if series.newest == entry.number:
        transaction.delete(key, db=tables.audit_series)
    elif was_overflow:
        series.overflow -= 1
        transaction.put(key, encode(series), db=tables.audit_series)
