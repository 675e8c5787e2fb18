"""Give a new version of a job its `TickMoves`: a copy of its calendars, and the moves that an edit interrupts.

An edit divides the timeline at one instant, but a move has two. If the edit falls between them, the new version takes
over the second half. Otherwise the tick would be lost, or run under both versions.
"""

from msgspec.structs import replace

from node.cron.schedule import InvalidSchedule, instant_text
from node.interface.errors import Conflict, Invalid
from node.policy.moved_ticks import REACH_MS, MovedSchedule
from node.policy.timeline import schedule_of
from statemachine.model.limits import CALENDAR_SPANS_MAX
from statemachine.model.records import Calendar, Job, TickMoves
from statemachine.queries.read_view import ReadView


def with_first_moves(view: ReadView, job: Job) -> Job:
    """Return an admitted new job with its calendars, and with a first tick that may be a moved one. Raise Invalid."""
    job = with_calendars(view, job, TickMoves())
    if job.first_due_ms is None:  # It was created as finished.
        return with_calendars(view, job, TickMoves(since_ms=job.created_ms))
    return replace(job, first_due_ms=schedule_of(job).next(job.ticks_after_ms))


def with_calendars(view: ReadView, job: Job, moves: TickMoves | None) -> Job:
    """Return the job with `moves` and, if it moves ticks, the present days of its calendars. Raise Invalid."""
    if job.move_ticks is None:
        return replace(job, moves=moves and replace(moves, calendars=()))
    calendars = _copies(view, job)
    if sum(len(calendar.spans) for calendar in calendars) > CALENDAR_SPANS_MAX:
        message = f"with move_ticks, they may have {CALENDAR_SPANS_MAX} dates or ranges in all; remove past years"
        raise Invalid.of_field("exclude_calendars", message)
    return replace(job, moves=replace(moves or TickMoves(), calendars=calendars))


def has_outdated_calendars(view: ReadView, job: Job) -> bool:
    """Return whether a live job moves ticks by other days than its calendars have now."""
    if job.move_ticks is None or job.moves is None or job.deleted_ms is not None:
        return False
    return job.moves.calendars != _copies(view, job)


def _copies(view: ReadView, job: Job) -> tuple[Calendar, ...]:
    """Leave out the versions, so that saving a calendar with the same days changes no job."""
    calendars = filter(None, map(view.calendar, job.exclude_calendars))
    return tuple([Calendar(name=one.name, tz=one.tz, spans=one.spans) for one in calendars])


def with_open_moves(view: ReadView, job: Job, old: Job, edit_ms: int) -> Job:
    """Return `job`, which replaces `old` after `edit_ms`, with the moves that are half done. Raise Conflict."""
    moves = _open_moves(old, edit_ms)
    open_ms = (*moves.carried_ms, *moves.early_ms)
    if open_ms and job.run_at_ms is not None:
        message = f"a tick is being moved; keep a schedule until {instant_text(max(open_ms))}, or create another job"
        raise Conflict.of_field("run_at", message)
    # A job without `moves` is taken to have no moved tick anywhere in its timeline.
    may_have_moves = open_ms or job.move_ticks or old.move_ticks or old.earlier_schedules
    return with_calendars(view, job, moves if may_have_moves else None)


def _open_moves(old: Job, edit_ms: int) -> TickMoves:
    before = old.moves or TickMoves()
    carried_ms = {at_ms for at_ms in before.carried_ms if at_ms > edit_ms}
    early_ms = {at_ms for at_ms in before.early_ms if at_ms > edit_ms}
    try:
        schedule = schedule_of(old)
    except InvalidSchedule:  # An edit is the way to repair such a job.
        schedule = None
    if isinstance(schedule, MovedSchedule):
        for from_ms, to_ms in schedule.moves(edit_ms - REACH_MS, edit_ms + REACH_MS):
            if to_ms is not None and from_ms <= edit_ms < to_ms:
                carried_ms.add(to_ms)
            elif to_ms is not None and moves_start_ms(old) < to_ms <= edit_ms < from_ms:
                early_ms.add(from_ms)
    return TickMoves(since_ms=edit_ms, carried_ms=tuple(sorted(carried_ms)), early_ms=tuple(sorted(early_ms)))


def moves_start_ms(job: Job) -> int:
    """Return the time after which a move of this version takes place. One to an earlier time comes too late."""
    return max(job.created_ms, 0 if job.moves is None else job.moves.since_ms)
