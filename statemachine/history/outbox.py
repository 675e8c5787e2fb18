"""The outbox: notifications that are owed, replicated, so that no crash loses one and a new leader goes on with them.

The leader's node delivers them and reports each try; what was delivered, or was tried too often, leaves. It is bounded
as a whole and by team: a receiver that is dead fills its own team's share.
"""

from __future__ import annotations

from struct import Struct
from typing import Any

from msgspec.structs import replace

from statemachine.model.limits import (
    NOTIFICATION_BACK_OFF_MAX_MS,
    NOTIFICATION_BACK_OFF_MS,
    NOTIFICATION_TRIES_MAX,
    OUTBOX_MAX,
    OUTBOX_TEAM_MAX,
)
from statemachine.model.records import Notification
from statemachine.model.shared_limits import within_share
from statemachine.protocol.codec import decode_notification, encode
from statemachine.protocol.commands import PlainReply, ReportNotification
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import outbox_key
from statemachine.store.tables import OUTBOX_KEY, Tables
from statemachine.store.team_counts import add_to_count, count_of

_OUTBOX = Struct(">QQ")


def owe(ctx: ApplyContext, notification: Notification) -> bool:
    """Let a notification leave as soon as possible, under the next number; False if there is no room for it."""
    number, pending = read_outbox(ctx.transaction, ctx.tables)
    team_pending = count_of(ctx, ctx.tables.outbox_counts, notification.team)
    if team_pending >= OUTBOX_TEAM_MAX or not within_share(held=team_pending, used=pending, capacity=OUTBOX_MAX):
        ctx.count("notifications_failed")
        return False
    _put(ctx, replace(notification, number=number, next_ms=ctx.now_ms))
    _store_counts(ctx, notification.team, number + 1, 1)
    return True


def report_notification(ctx: ApplyContext, command: ReportNotification) -> PlainReply:
    """A try to deliver has ended: the notification leaves, or is tried again later."""
    key = outbox_key(command.at_ms, command.number)
    value = ctx.transaction.get(key, db=ctx.tables.outbox)
    if value is None:
        return PlainReply(code="unknown_notification")
    notification = decode_notification(value)
    ctx.transaction.delete(key, db=ctx.tables.outbox)
    tries = notification.tries + 1
    if command.error is None or tries == NOTIFICATION_TRIES_MAX:
        ctx.count("notifications_sent" if command.error is None else "notifications_failed")
        _store_counts(ctx, notification.team, read_outbox(ctx.transaction, ctx.tables)[0], -1)
    else:
        next_ms = ctx.now_ms + back_off_ms(tries)
        _put(ctx, replace(notification, tries=tries, next_ms=next_ms, error=command.error))
    return PlainReply()


def back_off_ms(tries: int) -> int:
    """From the end of a try to the next."""
    return min(NOTIFICATION_BACK_OFF_MS << (tries - 1), NOTIFICATION_BACK_OFF_MAX_MS)


def read_outbox(transaction: Any, tables: Tables) -> tuple[int, int]:
    """(the next number, how many notifications are owed)."""
    value = transaction.get(OUTBOX_KEY, db=tables.meta)
    if value is None:
        return 0, 0
    number, pending = _OUTBOX.unpack(value)
    return int(number), int(pending)


def _put(ctx: ApplyContext, notification: Notification) -> None:
    key = outbox_key(notification.next_ms, notification.number)
    ctx.transaction.put(key, encode(notification), db=ctx.tables.outbox)


def _store_counts(ctx: ApplyContext, team: str, next_number: int, change: int) -> None:
    _, pending = read_outbox(ctx.transaction, ctx.tables)
    ctx.transaction.put(OUTBOX_KEY, _OUTBOX.pack(next_number, pending + change), db=ctx.tables.meta)
    add_to_count(ctx, ctx.tables.outbox_counts, team, change)
