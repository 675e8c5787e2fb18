"""Scan the queues of tasks, as lateness.py scans the ready queue. Teams take turns, each from its own position."""

from msgspec.structs import replace

from statemachine.history.lateness import note_late
from statemachine.model.limits import LATE_ROWS_MAX, LATE_THRESHOLD_MS, STALL_ROWS_MAX
from statemachine.runs.lifecycle import with_wait
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import AFTER_SEPARATOR, LANE_END, SEPARATOR, U64
from statemachine.store.tables import LATE_TASKS_KEY, TASKS_SCANNED_KEY
from statemachine.store.tasks import QueueRow
from statemachine.tasks.liveness import has_worker
from statemachine.tasks.waits import current_run, task_wait


def scan_task_queues(ctx: ApplyContext) -> None:
    """Continue the scan with the next few teams, at most once a second: busy workers cause far more maintenance."""
    if not ctx.transaction.count(ctx.tables.task_queue) or ctx.scheduling.pause is not None:
        return
    if abs(ctx.now_ms - ctx.transaction.number(TASKS_SCANNED_KEY, ctx.tables.meta)) < LATE_THRESHOLD_MS:
        return
    ctx.transaction.put(TASKS_SCANNED_KEY, U64.pack(ctx.now_ms), db=ctx.tables.meta)
    cursor, start = ctx.transaction.cursor(db=ctx.tables.task_queue), _position(ctx, b"")
    teams: list[bytes] = []
    while len(teams) < LATE_ROWS_MAX // STALL_ROWS_MAX and (cursor.set_range(start) or cursor.first()):
        if (team := cursor.key().partition(SEPARATOR)[0]) in teams:
            start = b""
            break
        teams.append(team)
        start = team + AFTER_SEPARATOR
    _save(ctx, b"", start)
    for team in teams:
        _save(ctx, team, _scan(ctx, team + SEPARATOR, _position(ctx, team), LATE_ROWS_MAX // len(teams)))


def _position(ctx: ApplyContext, name: bytes) -> bytes:
    return ctx.transaction.get(LATE_TASKS_KEY + name, db=ctx.tables.meta) or b""


def _save(ctx: ApplyContext, name: bytes, position: bytes) -> None:
    if position:
        ctx.transaction.put(LATE_TASKS_KEY + name, position, db=ctx.tables.meta)
    else:
        ctx.transaction.delete(LATE_TASKS_KEY + name, db=ctx.tables.meta)


def _scan(ctx: ApplyContext, prefix: bytes, position: bytes, limit: int) -> bytes:
    """Check a team's next rows. Return the key to resume at, or b"" at the end."""
    while limit > 0:
        found = next(ctx.transaction.rows(prefix, position or prefix, db=ctx.tables.task_queue), None)
        if found is None:
            return b""
        row = QueueRow.of(found[0])
        # While a task runs, its results make maintenance frequent, and each step delays the polls.
        limit -= LATE_ROWS_MAX // STALL_ROWS_MAX if ctx.tasks[row.task].running else 1
        if ctx.now_ms - row.queue_ms < LATE_THRESHOLD_MS:
            position = row.lane + LANE_END
        else:
            ctx.subject = row.run_id
            _check(ctx, row)
            ctx.subject, position = None, row.key + SEPARATOR
    return position


def _check(ctx: ApplyContext, row: QueueRow) -> None:
    if (found := current_run(ctx, row)) is None:
        return
    job, run = found
    team, held = ctx.team_record(run.team), ctx.usage[run.team].held
    wait = task_wait(run, ctx.tasks[row.task], team, held, ctx.now_ms, has_worker=has_worker(ctx, row.task))
    if (waits := with_wait(run, wait)) != run.waits:
        ctx.put_run(run := replace(run, waits=waits))
    if wait.cause != "task_paused":
        note_late(ctx, job, run)
