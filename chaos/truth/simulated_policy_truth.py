"""What the applied log did about backfills, redrives and calendars, as truth of a history."""

from __future__ import annotations

from collections.abc import Sequence

from chaos.history.events import BackfillCancelled, BackfillStepped, CalendarSet, Redriven, Truth
from statemachine.protocol import commands as c


def of_policy(index: int, at_s: float, command: c.Command, reply: c.AnyReply) -> Sequence[Truth]:
    """Of a command that was accepted."""
    if reply.code != "ok":
        return ()
    match command:
        case c.StepBackfill():
            assert isinstance(reply, c.BackfillReply)
            # That of a deleted job ends, and names no backfill: no runs were made.
            made = () if reply.backfill_id is None else command.due_ms
            return [BackfillStepped(index=index, backfill_id=command.backfill_id, ticks_ms=made)]
        case c.CancelBackfill():
            return [BackfillCancelled(index=index, backfill_id=command.backfill_id)]
        case c.Redrive():
            return [Redriven(index=index, at_s=at_s, run_id=command.run_id)]
        case c.PutCalendar(calendar=calendar):
            assert isinstance(reply, c.CalendarReply) and reply.version is not None
            return [
                CalendarSet(
                    index=index,
                    at_s=at_s,
                    name=calendar.name,
                    version=reply.version,
                    tz=calendar.tz,
                    spans=calendar.spans,
                )
            ]
    return ()
