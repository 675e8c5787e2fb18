"""Who changed what: what callers ask for goes into the log together with who they are, and can be read again."""

from __future__ import annotations

from itertools import islice

from node.interface import Consistency, Malformed
from node.interface.access import CALLER, AuditFilter, AuditPage, Caller
from node.service.core.cursors import AUDIT, decode_cursor, encode_cursor
from node.service.core.reads import Reads
from statemachine.model.limits import INT_MAX, NAME_LENGTH_MAX, WORD_LENGTH_MAX
from statemachine.model.records import AuditEntry
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Audited, Command, Complete, Heartbeat

REPORTS = (Complete, Heartbeat)
"""What targets say of their attempts stands in the runs, and there is far too much of it."""
SCAN_MAX = 10_000
"""Records that one page looks at: a filter that lets little through gives short pages."""


def with_caller(command: Command) -> Command:
    """The command as it goes into the log: if somebody asked for it, with who that is."""
    caller = CALLER.get()
    return command if caller is None or isinstance(command, REPORTS) else _audited(command, caller)


def _audited(command: Command, caller: Caller) -> Audited:
    return Audited(
        now_ms=command.now_ms,
        caller_id=caller.caller_id[:WORD_LENGTH_MAX],
        caller=caller.name[:NAME_LENGTH_MAX],
        address=caller.address[:WORD_LENGTH_MAX],
        command=encode_command(command),
        caller_team=caller.team,
    )


async def audit_page(
    reads: Reads, where: AuditFilter, *, limit: int, cursor: str | None, consistency: Consistency
) -> AuditPage:
    """Newest first."""
    before = _number(decode_cursor(AUDIT, cursor))
    index = await reads.stand_at(consistency)
    items: list[AuditEntry] = []
    last: int | None = None
    with reads.open_at(index) as (snapshot, read):
        for entry in islice(snapshot.audit_entries(before), SCAN_MAX):
            if len(items) == limit:
                break
            last = entry.number
            if where.fits(entry):
                items.append(entry)
        more = last is not None and next(snapshot.audit_entries(last), None) is not None
    return AuditPage(items=items, next_cursor=encode_cursor(AUDIT, str(last)) if more else None, read=read)


def _number(place: str | None) -> int:
    if place is None:
        return INT_MAX
    if not place.isdigit():
        raise Malformed("The cursor is not valid; begin without one.")
    return int(place)
