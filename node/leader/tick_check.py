"""The check of next ticks: finds the jobs whose stored next tick is not what their schedule gives. Leader only.

It normally reads a few rows a second. After a step of the cluster's time, or a change of the time zone data or the
cluster version, it makes a fast *full pass*, and records its end in the state. Several cursors take turns, so that the
jobs that are due first do not wait for all others.

Ticks move to new zone rules only when all live members have them, so that two leaders never disagree.

The check also finds the jobs that move ticks and have missed a change of a calendar, and edits them.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from executor.base import watchdog
from node.base.context import NodeContext, NodePart
from node.base.isolation import contain
from node.base.proposals import commit
from node.base.tasks import until_next
from node.base.ulid import encode_ulid
from node.cron.schedule import RULE_SHIFT_MAX_MS, instant_text
from node.interface.errors import HoraeError
from node.policy.edits import calendar_edit
from node.policy.move_edits import has_outdated_calendars
from node.policy.next_tick import check_next_tick
from raftlog.base.errors import LogError
from raftlog.base.interface import Role
from statemachine.model.clock import is_clock_skewed
from statemachine.model.limits import FIRE_AHEAD_MAX_MS, MISDATED_AFTER_MS, RESCHEDULE_ITEMS_MAX
from statemachine.model.records import Run, TickCheck
from statemachine.model.timekeeping import Timekeeping
from statemachine.protocol.commands import Reschedule, RescheduleItem, RescheduleReply
from statemachine.queries.read_view import ReadView
from statemachine.queries.tick_index import ScannedTable
from statemachine.runs.misdated import is_misdated
from statemachine.store.keys import U64, job_id_of

STEP_EVERY_S = 1.0
STEP_S = 0.015
"""Computation after which a step ends."""
JOBS_PER_STEP = 100
"""Jobs that a normal step checks in order of id. Ten million take 28 hours."""
DUE_PER_STEP = 300
DUE_AHEAD_MS = RULE_SHIFT_MAX_MS + 3_600_000
"""Each next tick is also checked when it comes this near, so a tick that is stored too late is found in time."""
LATE_PER_STEP = 20
REST_S = 10.0
"""Pause of a cursor at the end of its table."""
PASS_ROWS_PER_STEP = 500
PASS_SLEEP_RATIO = 3
"""A full pass sleeps this many times as long as it computes, unless it is correcting jobs."""
PASS_SLEEP_S_MIN = 0.002
MIXED = ""
"""The `TickCheck.tzdata` of members that have different versions."""

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Cursor:
    """A scan position in one table. `rows` is its share of a normal step; with 0, it is part of a full pass only."""

    table: ScannedTable
    key: bytes = b""
    end: bytes | None = None
    rows: int = 0
    is_done: bool = False
    """True once it has reached its end, since the full pass began."""
    rest_until_s: float = 0.0


class TickScan:
    """The position of the check. Call `on_result` with the outcome of each command that `step` returns."""

    def __init__(self, tzdata: str, monotonic: Callable[[], float]) -> None:
        self._tzdata = tzdata
        self._monotonic = monotonic
        self._basis: TickCheck | None = None
        self._cursors: list[_Cursor] = []
        self._again: deque[str] = deque()
        """Job ids and run ids whose correction was rejected or got no response."""
        self.is_in_pass = False
        self.outdated: set[str] = set()
        """The ids of jobs with an outdated copy of a calendar. The caller takes them."""

    def step(self, now_ms: int, view: ReadView, members: Sequence[str]) -> Reschedule | None:
        """Check the next jobs. Return a command if any needs one, or if a full pass has ended."""
        versions = [session.tzdata for session in view.sessions() if session.live and session.node in members]
        if 2 * len(versions) <= len(members) or is_clock_skewed(now_ms, view.clock_ms()):
            return None
        # Any two majorities share a member, so two leaders cannot correct a job in opposite directions.
        timekeeping = view.timekeeping() or Timekeeping()
        tzdata = self._tzdata if set(versions) == {self._tzdata} else MIXED
        basis = TickCheck(epoch=timekeeping.epoch, tzdata=tzdata, cluster_version=view.cluster_version())
        checked = view.tick_index().last_check()
        if basis != self._basis:
            # All ticks of a new cluster are computed under its first basis. A pass would only follow the new jobs.
            is_new = checked is None and not basis.epoch
            self._start(now_ms, basis, basis if is_new else checked, timekeeping)
        items = self._check(now_ms, view, rules_agree=basis.tzdata != MIXED)
        if items:
            return Reschedule(now_ms=now_ms, items=items)
        if self.is_in_pass and not self._again and all(cursor.is_done for cursor in self._cursors):
            self.is_in_pass = False
            logger.info("checked the next ticks of all %d jobs", view.counters().jobs)
        return None if self.is_in_pass or checked == basis else Reschedule(now_ms=now_ms, checked=basis)

    def on_result(self, command: Reschedule, codes: Sequence[str] | None) -> None:
        """Record the codes of a command's items, or None if it failed."""
        for item, code in zip(command.items, codes or ("not_due",) * len(command.items), strict=True):
            if code == "not_due":
                self._again += (item.job_id, *item.run_ids)

    def _start(self, now_ms: int, basis: TickCheck, checked: TickCheck | None, timekeeping: Timekeeping) -> None:
        self._basis = basis
        self._cursors = [
            _Cursor("due", rows=DUE_PER_STEP),
            _Cursor("jobs", rows=JOBS_PER_STEP),
            _Cursor("late_jobs", rows=LATE_PER_STEP),
        ]
        has_stepped = checked is None or checked.epoch != basis.epoch
        self.is_in_pass = has_stepped or (checked != basis and basis.tzdata != MIXED)
        if has_stepped:
            # A run id starts with its due time, and a job id with its time of creation.
            left_ms = timekeeping.gaps[-1][0] - FIRE_AHEAD_MAX_MS if timekeeping.gaps else now_ms
            self._cursors += [
                _Cursor("runs", b"%012x" % now_ms),
                _Cursor("runs", b"%012x" % max(left_ms, 0), end=b"%012x" % now_ms),
                _Cursor("jobs", encode_ulid(now_ms + MISDATED_AFTER_MS, 0).encode()),
                _Cursor("timers", U64.pack(now_ms)),
                *(
                    _Cursor(table)
                    for table in (
                        "claims",
                        "waiting",
                        "parked",
                        "group_queue_by_job",
                        "destination_queue_by_job",
                        "task_queue",
                    )
                ),
            ]

    def _check(self, now_ms: int, view: ReadView, *, rules_agree: bool) -> tuple[RescheduleItem, ...]:
        items: dict[str, RescheduleItem | None] = {}
        misdated: dict[str, list[Run]] = {}
        deadline_s, found = self._monotonic() + STEP_S, 0
        for subject in self._subjects(now_ms, view):
            job_id = job_id_of(subject)
            try:
                run = None if subject == job_id else view.run(subject)
                is_new = run is not None and is_misdated(run, now_ms)
                if run is not None and is_new:
                    misdated.setdefault(job_id, []).append(run)
                is_suspect = run is None or run.due_ms > now_ms + FIRE_AHEAD_MAX_MS
                if (is_new or (is_suspect and job_id not in items)) and (job := view.job(job_id)) is not None:
                    if watchdog.pause_s(job.team):
                        self._again.append(subject)
                    else:
                        check = partial(check_next_tick, rules_agree=rules_agree, misdated=misdated.get(job_id, ()))
                        items[job_id] = watchdog.call(job.team, job_id, check, view, job, now_ms)
                        found += items[job_id] is not None
                        if job.moves is not None and has_outdated_calendars(view, job):
                            self.outdated.add(job_id)
            except Exception as error:
                contain("schedule", f"job {job_id}", error)
            if found == RESCHEDULE_ITEMS_MAX or self._monotonic() >= deadline_s:
                break
        return tuple([item for item in items.values() if item is not None])

    def _subjects(self, now_ms: int, view: ReadView) -> Iterator[str]:
        """Yield the job ids and run ids to check in this step, from each cursor in turn."""
        for _ in range(len(self._again)):
            yield self._again.popleft()
        turns = deque(self._advance(cursor, now_ms, view) for cursor in self._cursors)
        while turns:
            if (subject := next(turns[0], None)) is None:
                turns.popleft()
            else:
                turns.rotate(-1)
                yield subject

    def _advance(self, cursor: _Cursor, now_ms: int, view: ReadView) -> Iterator[str]:
        if self.is_in_pass and not cursor.is_done:
            rows = PASS_ROWS_PER_STEP
        elif cursor.rows and self._monotonic() >= cursor.rest_until_s:
            rows = cursor.rows
        else:
            return
        if cursor.table == "due":  # This cursor never starts over: it moves with the time.
            cursor.key, cursor.end = max(cursor.key, U64.pack(now_ms)), U64.pack(now_ms + DUE_AHEAD_MS)
        for count, (key, subject) in enumerate(view.tick_index().scan(cursor.table, cursor.key)):
            if cursor.end is not None and key >= cursor.end:
                break
            if count == rows:
                return
            cursor.key = key + b"\0"
            yield subject
        cursor.is_done, cursor.rest_until_s = True, self._monotonic() + REST_S
        if cursor.table != "due":
            cursor.key = b""


class TickCheckLoop(NodePart):
    """Loop that runs the check and proposes its corrections. Idle on followers."""

    def __init__(self, context: NodeContext, *, tzdata: str) -> None:
        super().__init__(context)
        self._tzdata = tzdata
        self._scan: TickScan | None = None

    async def run(self) -> None:
        while True:
            sleep_s = await self.step()
            await self._right_of_way.rest(sleep_s)
            await asyncio.sleep(until_next(sleep_s) if sleep_s == STEP_EVERY_S else sleep_s)

    async def step(self) -> float:
        """Run one step. Return the seconds until the next."""
        status = self._log.status
        if status.role is not Role.LEADER:
            self._scan = None
            return STEP_EVERY_S
        scan = self._scan = self._scan or TickScan(self._tzdata, self._clock.monotonic)
        started_s = self._clock.monotonic()
        with self._reader.read_view() as view:
            command = scan.step(self._clock.wall_ms(), view, status.members)
        took_s = self._clock.monotonic() - started_s
        while scan.outdated:
            await self._update_calendars(scan.outdated.pop())
        if command is None:
            return max(PASS_SLEEP_S_MIN, PASS_SLEEP_RATIO * took_s) if scan.is_in_pass else STEP_EVERY_S
        codes = await self._commit(command)
        scan.on_result(command, codes)
        return PASS_SLEEP_S_MIN if scan.is_in_pass and codes is not None else STEP_EVERY_S

    async def _update_calendars(self, job_id: str) -> None:
        """Give a job the present days of its calendars. After a failure, the scan finds it again."""
        try:
            with self._reader.read_view() as view:
                job = view.job(job_id)
                if job is None or job.quarantine is not None or not has_outdated_calendars(view, job):
                    return
                command = watchdog.call(job.team, job_id, calendar_edit, view, job, self._clock.wall_ms())
            await commit(self._log, command, self._config.propose_timeout_s)
        except (HoraeError, LogError) as error:
            logger.warning("failed to update the calendars of job %s: %s", job_id, error)
        except Exception as error:
            contain("schedule", f"job {job_id}", error)

    async def _commit(self, command: Reschedule) -> Sequence[str] | None:
        try:
            reply = await commit(self._log, command, self._config.propose_timeout_s)
        except LogError as error:
            logger.warning("failed to correct the next ticks of %d jobs: %s", len(command.items), error)
            return None
        if not isinstance(reply, RescheduleReply) or reply.code != "ok":
            logger.info("request to correct the next ticks of %d jobs was rejected: %s", len(command.items), reply.code)
            return None
        _log_results(command.items, reply.codes)
        return reply.codes


def _log_results(items: Sequence[RescheduleItem], codes: Sequence[str]) -> None:
    """Log the first job of each kind of result, because a change of the time or the rules can affect millions."""
    done = [item for item, code in zip(items, codes, strict=True) if code == "ok"]
    if corrected := [item for item in done if item.action in ("move", "rewind")]:
        first = corrected[0]
        times = ("none" if at_ms is None else instant_text(at_ms) for at_ms in (first.stored_ms, first.next_ms))
        message = "corrected the next ticks of %d jobs, such as job %s from %s to %s"
        logger.warning(message, len(corrected), first.job_id, *times)
    if wrong := [item for item in done if item.action == "report"]:
        logger.warning(
            "%d jobs have a wrong next tick, such as job %s: %s", len(wrong), wrong[0].job_id, wrong[0].detail
        )
    for item, code in zip(items, codes, strict=True):
        if code not in ("ok", "not_due"):
            logger.warning("failed to correct the next tick of job %s: %s", item.job_id, code)
