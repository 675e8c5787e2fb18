"""The records of ticks, and the earliest time of a call. See "Ticks"."""

from collections import Counter
from collections.abc import Iterator
from math import inf

from chaos.history.lifetimes import Lifetime
from chaos.history.periods import during
from chaos.model.job import Job
from chaos.model.limits import may_be_beyond_max_runs
from chaos.model.ticks import Tick
from chaos.model.waiting import may_be_unfired


def every_tick_has_one_record(job: Job) -> Iterator[str]:
    """Rule: a tick "is recorded: as a run, or as skipped with a reason"."""
    recorded = Counter(tick.at_ms for record in job.records.values() for tick in ticks_of(job, record))
    for at_ms, tick in sorted(job.ticks.by_time.items()):
        name = f"the tick at {job.history.seconds(at_ms):.3f} s"
        if recorded[at_ms] > 1:
            yield f"{name} has {recorded[at_ms]} records"
        if not recorded[at_ms] and not _may_be_in_a_range(job, tick) and had_to_fire(job, tick):
            yield f"{name} has neither a run nor a skip"


def had_to_fire(job: Job, tick: Tick) -> bool:
    """Return whether the cluster had time to fire a tick with nothing in its way, or has run a later one."""
    if not tick.is_certain or _was_created_finished(job, tick):
        return False
    if _was_passed(job, tick):
        return True
    could_fire = during(tick.due.latest_s, min(tick.moved_s, job.history.end_s)) - may_be_unfired(job, tick)
    needed_s = 2 * job.step_s + job.uncertainty.error_s(could_fire.first_s)
    return could_fire.seconds > needed_s


def every_record_has_its_ticks(job: Job) -> Iterator[str]:
    """A record that was made ahead of time may outlive its tick, if an edit has kept it from running."""
    for at_ms, record in job.records.items():
        is_expected = job.ticks.was_expected(at_ms, job.uncertainty.decided(record.created_s))
        is_withdrawn = is_expected and not any(one.is_called for one in job.parts(record))
        if at_ms not in job.ticks.by_time and not is_withdrawn:
            yield f"{record} is not a tick"
        if record.run.until_ms is not None:
            least = len(ticks_of(job, record))
            most = sum(_may_be_skipped_by(job, record, at_ms) for at_ms in job.ticks.times())
            if not least <= record.run.count <= most:
                yield f"{record} has the wrong tick count: {record.run.count}, not {least} to {most}"


def every_call_has_a_record(job: Job) -> Iterator[str]:
    recorded = {life.run.run_id for life in job.lives}
    for call in job.history.calls:
        if call.job_id == job.job_id and call.at_s < job.history.end_s and call.run_id not in recorded:
            yield f"run {call.run_id} reached its target at {call.at_s:.3f} s, but has no record"


def no_tick_runs_twice(job: Job) -> Iterator[str]:
    """Only a skip that was made ahead of time can be undone, as by a resume before the tick.

    A node that was cut off may have called a tick that was taken back. Firing it again is then a redelivery.
    """
    last = {life.run.run_id: life for life in job.lives if life.is_tick}
    for life in job.lives:
        if not life.is_tick or life is last[life.run.run_id] or life.end is None:
            continue
        calls = (one for one in life.attempts if one.call and not job.may_be_lost(one))
        if life.end.state != "skipped" or job.may_have_executed(calls):
            yield f"{life} was fired again after it was {life.end.state}"


def no_call_is_early(job: Job) -> Iterator[str]:
    """Rule: "A tick is due after its jitter"."""
    for life in job.runs:
        for attempt in life.attempts if life.is_tick else ():
            if (call := attempt.call) is None:
                continue
            early_s = job.due(life).earliest_s - call.at_s
            if early_s > 0 and early_s > job.uncertainty.lead_s(
                call.at_s, None if attempt.claim.is_pulled else call.node
            ):
                yield f"{life} started {early_s:.3f} s early"


def ticks_of(job: Job, record: Lifetime) -> list[Tick]:
    """Return the ticks that a record certainly stands for. A range omits those that have a record of their own."""
    first_ms, last_ms = record.run.due_ms, record.run.until_ms
    first = [job.ticks.by_time[first_ms]] if first_ms in job.ticks.by_time else []
    if last_ms is None:
        return first
    decided_s = job.ended(record).latest_s
    later = (
        tick for at_ms, tick in job.ticks.by_time.items() if first_ms < at_ms <= last_ms and at_ms not in job.records
    )
    if record.reason == "paused":  # A resume skips only "a schedule's unfired ticks".
        later = (tick for tick in later if "run_at" not in tick.kinds)
    return first + [tick for tick in later if tick.is_certain and tick.moved_s > decided_s and _was_known(tick, record)]


def _was_passed(job: Job, tick: Tick) -> bool:
    """A job fires its ticks in order, unless `max_runs` has ended its schedule or a new `run_at` has moved one."""
    if tick.moved_s < inf or may_be_beyond_max_runs(job, tick):
        return False
    later = (job.tick_of(one) for one in job.runs if one.is_called)
    return any(one and one.kinds == {"schedule"} and one.time.earliest_s > tick.time.latest_s for one in later)


def _was_known(tick: Tick, record: Lifetime) -> bool:
    """Return False for a `run_at` that was set after the range around it was recorded."""
    return "run_at" not in tick.kinds or tick.time.latest_s < record.created_s


def _may_be_in_a_range(job: Job, tick: Tick) -> bool:
    ranges = (one for one in job.records.values() if one.run.count > len(ticks_of(job, one)))
    return any(_may_be_skipped_by(job, one, tick.at_ms) for one in ranges)


def _may_be_skipped_by(job: Job, record: Lifetime, at_ms: int) -> bool:
    first_ms = record.run.due_ms
    if not first_ms <= at_ms <= (record.run.until_ms or first_ms):
        return False
    if at_ms != first_ms and at_ms in job.records and job.records[at_ms].created_s < record.created_s:
        return False
    return at_ms in job.ticks.by_time or job.ticks.was_expected(at_ms, job.ended(record))


def _was_created_finished(job: Job, tick: Tick) -> bool:
    """A job that is imported with `finished` has already had its `run_at`."""
    is_first = tick.at_ms == job.timeline.versions[0].definition.run_at_ms
    return is_first and job.creation is not None and job.creation.finished
