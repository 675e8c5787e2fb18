"""Store and delete calendars: named sets of days on which jobs do not run.

Nodes evaluate calendars when they fire ticks. The state machine only prevents deleting one that a job uses.
"""

from itertools import pairwise

import msgspec

from statemachine.model.limits import (
    CALENDAR_NAME_LENGTH_MAX,
    CALENDAR_SPANS_MAX,
    CALENDARS_MAX,
    DAY_MAX,
    WORD_LENGTH_MAX,
)
from statemachine.model.records import Calendar, Job
from statemachine.protocol.codec import decode_calendar, encode
from statemachine.protocol.commands import CalendarReply, DeleteCalendar, PutCalendar
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.deleted_versions import deleted_version, keep_deleted_version
from statemachine.store.keys import SEPARATOR
from statemachine.store.tables import Tables


def put_calendar(ctx: ApplyContext, command: PutCalendar) -> CalendarReply:
    """Create or replace a calendar. It applies to all ticks that have not been fired yet."""
    name = command.calendar.name
    if not _is_wellformed(command.calendar):
        return CalendarReply(code="malformed", detail="calendar name, tz or spans are invalid")
    before = _calendar(ctx, name)
    version = 0 if before is None else before.version
    if command.expected_version not in (None, version):
        return CalendarReply(code="version_conflict", version=version)
    if before is None and ctx.transaction.count(ctx.tables.calendars) >= CALENDARS_MAX:
        return CalendarReply(code="calendars_limit")
    version = version or deleted_version(ctx.transaction, ctx.tables, "calendar", name)
    calendar = msgspec.structs.replace(command.calendar, version=version + 1, updated_ms=ctx.now_ms)
    ctx.transaction.put(name.encode(), encode(calendar), db=ctx.tables.calendars)
    return CalendarReply(version=calendar.version)


def delete_calendar(ctx: ApplyContext, command: DeleteCalendar) -> CalendarReply:
    """Delete a calendar unless a job uses it."""
    before = _calendar(ctx, command.name)
    if before is None:
        return CalendarReply(code="unknown_calendar")
    if command.expected_version not in (None, before.version):
        return CalendarReply(code="version_conflict", version=before.version)
    job_id = _first_job_using(ctx, command.name)
    if job_id is not None:
        return CalendarReply(code="calendar_in_use", detail=job_id)
    keep_deleted_version(ctx, before.version, "calendar", command.name)
    ctx.transaction.delete(command.name.encode(), db=ctx.tables.calendars)
    return CalendarReply(version=before.version)


def unknown_calendar(transaction: Transaction, tables: Tables, job: Job) -> str | None:
    """Return the name of the first of the job's calendars that does not exist, or None."""
    names = job.exclude_calendars
    return next((name for name in names if transaction.get(name.encode(), db=tables.calendars) is None), None)


def add_calendar_refs(ctx: ApplyContext, job: Job) -> None:
    """Record that the job uses its calendars."""
    for name in job.exclude_calendars:
        ctx.transaction.put(_ref_key(name, job.job_id), b"", db=ctx.tables.calendar_jobs)


def remove_calendar_refs(ctx: ApplyContext, job: Job) -> None:
    """Remove the job's references to its calendars."""
    for name in job.exclude_calendars:
        ctx.transaction.delete(_ref_key(name, job.job_id), db=ctx.tables.calendar_jobs)


def _calendar(ctx: ApplyContext, name: str) -> Calendar | None:
    return ctx.transaction.read(name.encode(), ctx.tables.calendars, decode_calendar)


def _first_job_using(ctx: ApplyContext, name: str) -> str | None:
    prefix = _ref_key(name, "")
    rows = ctx.transaction.rows(prefix, db=ctx.tables.calendar_jobs)
    return next((key[len(prefix) :].decode() for key, _ in rows), None)


def _ref_key(name: str, job_id: str) -> bytes:
    return name.encode() + SEPARATOR + job_id.encode()


def _is_wellformed(calendar: Calendar) -> bool:
    return (
        1 <= len(calendar.name) <= CALENDAR_NAME_LENGTH_MAX
        and "\0" not in calendar.name
        and len(calendar.tz or "") <= WORD_LENGTH_MAX
        and len(calendar.spans) <= CALENDAR_SPANS_MAX
        and all(1 <= first <= last <= DAY_MAX for first, last in calendar.spans)
        and all(last < first for (_, last), (first, _) in pairwise(calendar.spans))
    )
