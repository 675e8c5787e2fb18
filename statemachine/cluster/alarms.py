"""Corruption alarms: one per node, kept until an operator clears it."""

from __future__ import annotations

from typing import Any

from statemachine.model.limits import ALARMS_MAX
from statemachine.model.records import Alarm
from statemachine.protocol.codec import decode_alarms, encode
from statemachine.protocol.commands import ClearAlarm, PlainReply, RaiseAlarm, Reply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.tables import ALARMS_KEY, Tables


def raise_alarm(ctx: ApplyContext, command: RaiseAlarm) -> Reply:
    """Replace the node's alarm. A late report of damage that has already been repaired changes nothing."""
    alarms = read_alarms(ctx.transaction, ctx.tables)
    if not any((old.node, old.raised_ms, old.rebuilt) == (command.node, command.raised_ms, True) for old in alarms):
        alarm = Alarm(node=command.node, raised_ms=command.raised_ms, reason=command.reason, rebuilt=command.rebuilt)
        _put(ctx, [*(old for old in alarms if old.node != command.node), alarm][-ALARMS_MAX:])
    return PlainReply()


def clear_alarm(ctx: ApplyContext, command: ClearAlarm) -> Reply:
    """Delete the node's alarm, if it has one."""
    _put(ctx, [alarm for alarm in read_alarms(ctx.transaction, ctx.tables) if alarm.node != command.node])
    return PlainReply()


def read_alarms(transaction: Any, tables: Tables) -> tuple[Alarm, ...]:
    """Return the alarms, least recently changed first."""
    value = transaction.get(ALARMS_KEY, db=tables.meta)
    return () if value is None else decode_alarms(value)


def _put(ctx: ApplyContext, alarms: list[Alarm]) -> None:
    ctx.transaction.put(ALARMS_KEY, encode(tuple(alarms)), db=ctx.tables.meta)
