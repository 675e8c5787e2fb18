"""Compare a job's stored next tick with its schedule, and decide how to correct it.

The stored tick goes wrong when the cluster's time was ahead and has returned, when the rules of a time zone change, and
through bugs. A correction never leaves a tick without a record, and never lets a tick run again.
"""

from collections.abc import Iterable, Sequence
from functools import cached_property, partial
from itertools import islice, takewhile
from operator import attrgetter

from msgspec.structs import asdict, replace

from node.cron.schedule import RULE_SHIFT_MAX_MS, InvalidSchedule, instant_text, parse_run_at
from node.policy.default_grace import missing_grace_s
from node.policy.fired_ticks import calendar_rewind
from node.policy.skipped_ranges import skipped_range
from node.policy.timeline import timeline_of
from statemachine.jobs.reschedule import was_deleted_early
from statemachine.model.health import LOST_TICK_DETAILS, WRONG_NEXT_TICK
from statemachine.model.job_spec import LATE_DEFAULT_S
from statemachine.model.limits import DETAIL_LENGTH_MAX, MISDATED_AFTER_MS, REDATED_RUNS_MAX
from statemachine.model.misfire_policy import reason_to_skip
from statemachine.model.records import Job, Run, RunState, SkipReason
from statemachine.protocol.commands import JobTimes, RescheduleItem
from statemachine.queries.read_view import ReadView
from statemachine.queries.tick_index import TickRecord
from statemachine.runs.lifecycle import reason_code
from statemachine.runs.misdated import is_future, is_misdated, is_unused_tick, last_stamp_ms

RECORDS_AHEAD_MAX = 32
"""Future ticks read per job. The leader's scan of the runs finds any further misdated ones."""
RECORDS_BACK_MAX = 1_000
"""Past ticks read per job, in search of the last one that was recorded at the right time."""
MIXED_RULES = "the members have different time zone data, so it is not corrected"
ALREADY_PASSED = "that time had passed when the time zone rules changed, so the run takes place at the stored time"
RAN_EARLY = "already ran before the cluster's time stepped back, so the job waits for its first tick that has not run"


def check_next_tick(
    view: ReadView, job: Job, now_ms: int, *, rules_agree: bool = True, misdated: Iterable[Run] = ()
) -> RescheduleItem | None:
    """Return the item that corrects or reports the job, or None if there is nothing to do.

    `rules_agree` is False while the members have different time zone data. `misdated` are runs of the job that the
    caller has found.
    """
    index = view.tick_index()
    stored_ms, late = index.stored_ms(job), index.late_cause(job.job_id)
    if job.quarantine is not None or (job.deleted_ms is not None and not was_deleted_early(job, stored_ms, now_ms)):
        return None
    is_reported = late is not None and late.reason == WRONG_NEXT_TICK
    try:
        check = _Check(view, job, stored_ms, now_ms, misdated)
        item = check.item(may_move=rules_agree or job.tz == "UTC")
        if job.exclude_calendars and rules_agree and item.action == "keep" and not item.run_ids:
            item = calendar_rewind(view, job, now_ms) or item
        if (grace_s := missing_grace_s(job, check.ticks)) is not None and view.cluster_version() >= 8:
            item = replace(item, default_grace_s=grace_s)
    except InvalidSchedule as error:
        detail = f"the schedule cannot be evaluated: {error.field} {error.message}"[:DETAIL_LENGTH_MAX]
        item = RescheduleItem(job_id=job.job_id, version=job.version, action="report", detail=detail)
    if job.deleted_ms is not None:
        return item if item.action == "rewind" and item.next_ms is not None else None
    if item.action == "report":
        is_news = late is None or late.reason in LOST_TICK_DETAILS
    else:
        # A leader with the same rules as the job's last owner must not withdraw another leader's report.
        is_news = item.action != "keep" or (is_reported and rules_agree)
    return item if is_news or item.run_ids or item.default_grace_s else None


class _Check:
    """One job's schedule under the current rules, and its records around the present."""

    def __init__(self, view: ReadView, job: Job, stored_ms: int | None, now_ms: int, misdated: Iterable[Run]) -> None:
        self._view, self._job, self._stored_ms, self._now_ms = view, job, stored_ms, now_ms
        self._found = list(misdated)
        self._times = _changed_times(job) if stored_ms is not None or job.run_at_ms is None else None
        self._timeline = timeline_of(job if self._times is None else replace(job, **asdict(self._times)))
        self.ticks = self._timeline.ticks
        self._until_ms = now_ms if job.paused_ms is None else min(job.paused_ms, now_ms)
        """The present or, for a paused job, the time at which its schedule stopped."""
        self._is_job_misdated = is_future(max(job.updated_ms, job.ticks_after_ms), now_ms)
        self._item = partial(RescheduleItem, job_id=job.job_id, version=job.version, stored_ms=stored_ms)

    def item(self, *, may_move: bool) -> RescheduleItem:
        if self._is_plainly_right():
            return self._keep()
        runs = {run.run_id: run for run in (*self._found, *(record.run for record in self._records if record.run))}
        misdated = sorted((run for run in runs.values() if is_misdated(run, self._now_ms)), key=attrgetter("run_id"))
        passed = [run for run in misdated if is_unused_tick(run) and self._is_before_stored(run.due_ms)]
        run_ids = tuple([run.run_id for run in misdated[:REDATED_RUNS_MAX]])
        if passed or self._is_job_misdated:
            return replace(self._rewind(passed), run_ids=run_ids)
        return replace(self._compare(may_move=may_move), run_ids=run_ids)

    def _is_plainly_right(self) -> bool:
        """Return whether the stored tick is the first one from now on, which needs no records."""
        stored_ms, job = self._stored_ms, self._job
        if self._found or self._is_job_misdated or self._times or stored_ms != self.ticks.next(self._until_ms):
            return False
        return stored_ms is None or job.tz == "UTC" or stored_ms > self._until_ms + RULE_SHIFT_MAX_MS

    def _is_before_stored(self, at_ms: int) -> bool:
        return self._stored_ms is None or at_ms < self._stored_ms

    @cached_property
    def _past(self) -> list[TickRecord]:
        """The records that are due, newest first, back to the first that was written at the right time."""
        found = []
        for record in islice(self._view.tick_index().records_until(self._job.job_id, self._until_ms), RECORDS_BACK_MAX):
            found.append(record)
            if record.run is None or not is_future(last_stamp_ms(record.run), self._now_ms):
                break
        return found

    @cached_property
    def _future(self) -> list[TickRecord]:
        """The first records that are not due yet and precede the stored tick, oldest first."""
        records = self._view.tick_index().records_after(self._job.job_id, self._until_ms)
        return list(islice(takewhile(lambda record: self._is_before_stored(record.due_ms), records), RECORDS_AHEAD_MAX))

    @property
    def _records(self) -> list[TickRecord]:
        return [*self._past, *self._future]

    def _end_ms(self, record: TickRecord) -> int:
        """Return the last tick that a record accounts for. A run under earlier zone rules replaces the nearest tick."""
        if record.run is not None and record.run.until_ms is not None:
            return record.run.until_ms
        # The kept ticks of earlier schedules begin after the recorded ones, which only seem to have moved.
        earlier = self._job.earlier_schedules
        if (earlier and record.due_ms <= earlier[0].after_ms) or self.ticks.next(record.due_ms - 1) == record.due_ms:
            return record.due_ms
        fired_by = self._view.job_version(self._job.job_id, record.job_version)
        is_same = fired_by is not None and _written_schedule(fired_by) == _written_schedule(self._job)
        return max(record.due_ms, self.ticks.counterpart(record.due_ms)) if is_same else record.due_ms

    def _first_after(self, after_ms: int, records: Sequence[TickRecord]) -> int | None:
        """Return the first tick after `after_ms` for which none of the records accounts."""
        taken = {self._end_ms(record) for record in records}
        # A skipped range can begin in this node's future, if the clock of the node that wrote it is slightly ahead.
        ranges = [range(one.due_ms, one.run.until_ms) for one in records if one.run and one.run.until_ms]
        tick_ms = self.ticks.next(after_ms)
        while tick_ms is not None:
            if ends_ms := [span.stop for span in ranges if tick_ms in span]:
                tick_ms = max(ends_ms)
            elif tick_ms not in taken:
                break
            tick_ms = self.ticks.next(tick_ms)
        return tick_ms

    @cached_property
    def _settled_until_ms(self) -> int:
        """The time up to which a tick without a record ran before a step back, and was then pruned or archived."""
        timekeeping = self._view.timekeeping()
        until_ms = 0 if timekeeping is None or self._job.created_ms > self._now_ms else timekeeping.repeated_until_ms
        if until_ms <= self._now_ms:
            return 0
        opens_ms = [record.due_ms for record in self._records if self._is_open(record)]
        return min([until_ms, *(at_ms - 1 for at_ms in (self._stored_ms, *opens_ms) if at_ms is not None)])

    def _is_used_up(self) -> bool:
        return self._view.tick_index().is_used_up(self._job)

    # After a wrong time

    def _keep(self) -> RescheduleItem:
        """Keep the stored tick, but report a job that stands still because its coming ticks have already run."""
        if self._job.paused_ms is None and self._stored_ms is not None:
            ran_ms = self._tick_that_ran(self._now_ms + round(LATE_DEFAULT_S * 1000))
            if ran_ms is not None and (first_ms := self._tick_that_ran(self._now_ms)) is not None:
                return self._item(action="report", detail=f"the ticks from {instant_text(first_ms)} on {RAN_EARLY}")
        return self._item(action="keep")

    def _tick_that_ran(self, after_ms: int) -> int | None:
        """Return the first tick after a time that has not passed yet, if that tick has run."""
        record = next(self._view.tick_index().records_after(self._job.job_id, after_ms), None)
        tick_ms = self.ticks.next(after_ms)
        if record is None or record.due_ms != tick_ms:
            return tick_ms if tick_ms is not None and tick_ms <= self._settled_until_ms else None
        run = record.run
        has_run = run is None or (not is_unused_tick(run) and last_stamp_ms(run) >= record.due_ms)
        return record.due_ms if has_run else None

    def _is_open(self, record: TickRecord) -> bool:
        """Return whether a new job version has to fire the record's tick again."""
        run = record.run
        if run is None or not is_unused_tick(run):
            return False
        is_pending = run.until_ms is None and run.release_ms > self._until_ms
        return is_pending or is_misdated(run, self._now_ms)

    def _rewind(self, passed: list[Run]) -> RescheduleItem:
        """Return to the first tick that has not really run. `passed` are the misdated ticks before the stored one."""
        after_ms = self._timeline.due_until_ms(self._until_ms)
        # It is not known when a pause or update at the wrong time really happened, so the job continues from now.
        if passed and not self._is_job_misdated and all(run.reason != SkipReason.PAUSED for run in passed):
            after_ms = max(min(after_ms, passed[0].due_ms - 1), self._job.ticks_after_ms)
        settled = [record for record in self._records if not self._is_open(record)]
        last = self._past[-1] if self._past else None
        if last in settled and (last.run is None or not is_future(last_stamp_ms(last.run), self._now_ms)):
            after_ms = max(after_ms, self._end_ms(last))
        ran_until_ms = min([self._settled_until_ms, *(run.due_ms - 1 for run in passed)])
        next_ms = self._first_after(max(after_ms, ran_until_ms), settled)
        if self._stored_ms is not None and self._stored_ms <= self._until_ms:
            next_ms = self._stored_ms if next_ms is None else min(next_ms, self._stored_ms)
        if self._is_used_up() and all(run.state is RunState.SKIPPED for run in passed):
            next_ms = None
        skip = None
        if passed and passed[0].state is RunState.SKIPPED:  # Its ticks up to `after_ms` need another record.
            reason, recorded = SkipReason(reason_code(passed[0].reason or "")), {record.due_ms for record in settled}
            until_ms = min(after_ms, self._until_ms if next_ms is None else min(self._until_ms, next_ms - 1))
            skip = skipped_range(self.ticks, passed[0].due_ms, until_ms, reason, recorded)
        return self._item(action="rewind", next_ms=next_ms, skip=skip, times=self._times)

    # Otherwise

    def _compare(self, *, may_move: bool) -> RescheduleItem:
        stored_ms, next_ms = self._stored_ms, self._expected_ms()
        if next_ms == stored_ms and self._times is None:
            return self._keep()
        pending = [record.due_ms for record in self._records if self._is_open(record)]
        if any(self.ticks.counterpart(due_ms) != due_ms for due_ms in pending):
            return self._item(action="keep")  # A run under the old rules is about to start. The next check follows it.
        if (hidden_ms := self._hidden_ms(next_ms)) is not None:
            next_ms = hidden_ms
        is_lost = next_ms is not None and (next_ms == hidden_ms or self._is_lost_by_moving(next_ms))
        if is_lost or not may_move:
            stored, expected = ("none" if at_ms is None else instant_text(at_ms) for at_ms in (stored_ms, next_ms))
            detail = f"the stored next tick is {stored}, but the schedule gives {expected}; "
            return self._item(action="report", detail=detail + (ALREADY_PASSED if is_lost else MIXED_RULES))
        if self._times is None and (next_ms is None or all(record.due_ms < next_ms for record in self._records)):
            return self._item(action="move", next_ms=next_ms)
        firsts = [at_ms for at_ms in (next_ms, *pending) if at_ms is not None]
        return self._item(action="rewind", next_ms=min(firsts, default=None), times=self._times)

    def _hidden_ms(self, next_ms: int | None) -> int | None:
        """Return the new time of the stored tick if it has no record, and `next_ms` would pass over it.

        The job was then created, edited or resumed between the two times, while the old rules still applied.
        """
        if self._stored_ms is None or (new_ms := self.ticks.counterpart(self._stored_ms)) >= self._stored_ms:
            return None
        is_recorded = any(new_ms <= self._end_ms(record) for record in self._records)
        return None if is_recorded or (next_ms is not None and next_ms <= new_ms) else new_ms

    def _is_lost_by_moving(self, next_ms: int) -> bool:
        """Return whether the stored tick is the old time of `next_ms`, which is now too late to run."""
        stored_ms, job = self._stored_ms, self._job
        if stored_ms is None or job.paused_ms is not None or stored_ms == next_ms:
            return False
        is_old_time = self.ticks.counterpart(stored_ms) == next_ms
        late_ms = self._now_ms + MISDATED_AFTER_MS - next_ms
        is_missed = next_ms < self._now_ms and late_ms > job.misfire_grace_s * 1000
        return is_old_time and is_missed and reason_to_skip(job, late_ms=late_ms, is_latest=True) is not None

    def _expected_ms(self) -> int | None:
        """Return the next tick that the job should have."""
        job, stored_ms = self._job, self._stored_ms
        if stored_ms is None and (job.paused_ms is not None or self._is_used_up()):
            return None
        if job.run_at_ms is not None and stored_ms is not None and not job.earlier_schedules:
            return self.ticks.next(-1)
        last = self._past[-1] if self._past else None
        last_ms = 0 if last is None else self._end_ms(last)
        is_replaced = last is not None and last.due_ms < last_ms == stored_ms and not (last.run and last.run.until_ms)
        is_tick = stored_ms is not None and self.ticks.next(stored_ms - 1) == stored_ms and not is_replaced
        after_ms = max(last_ms, job.ticks_after_ms, min(job.updated_ms, self._until_ms), self._settled_until_ms)
        if not self._has_every_record(last):
            after_ms = max(after_ms, self._until_ms if stored_ms is None else self._missed_from_ms(stored_ms))
        next_ms = self._first_after(after_ms, self._records)
        is_unread = len(self._future) == RECORDS_AHEAD_MAX and (next_ms is None or next_ms > self._future[-1].due_ms)
        if (is_unread and stored_ms is None) or (
            is_tick and (is_unread or next_ms is None or not self._is_before_stored(next_ms))
        ):
            return stored_ms
        return next_ms

    def _has_every_record(self, last: TickRecord | None) -> bool:
        """Return whether a past tick after `last` that has no record is known to have been lost, and not pruned."""
        job = self._job
        if job.first_due_ms is None or job.max_runs is not None or self._stored_ms is None:
            return False
        if self._stored_ms <= self._until_ms or self._future:  # Retention keeps only the newest fired tick.
            return False
        return job.version == 1 if last is None else last.job_version == job.version and last.due_ms >= job.first_due_ms

    def _missed_from_ms(self, stored_ms: int) -> int:
        """Return the time after which the stored tick and its counterpart under the current rules are still due."""
        counterpart_ms = self.ticks.counterpart(stored_ms)
        return self._until_ms if counterpart_ms == stored_ms else min(self._until_ms, counterpart_ms - 1)


def _written_schedule(job: Job) -> tuple[object, ...]:
    """Return the fields that place the job's ticks, in a form that new time zone rules do not change."""
    start = job.local_times.get("starts_at_ms", job.starts_at_ms)
    run_at = job.local_times.get("run_at_ms", job.run_at_ms)
    return job.expressions, job.tz, job.dst_gap, job.dst_fold, job.interval_mode, start, run_at, job.moves


def _changed_times(job: Job) -> JobTimes | None:
    """Return the instants of the job's local times under the current rules, or None if they are the stored ones."""
    if not job.local_times:
        return None
    stored = JobTimes(run_at_ms=job.run_at_ms, starts_at_ms=job.starts_at_ms, ends_at_ms=job.ends_at_ms)
    times = replace(stored, **{name: max(parse_run_at(text, job.tz), 0) for name, text in job.local_times.items()})
    return None if times == stored else times
