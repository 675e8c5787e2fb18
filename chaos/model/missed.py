"""The rules for ticks that could not fire in time. See "Missed ticks" and "Pause and resume"."""

from collections.abc import Iterator
from math import inf

from chaos.history.events import Definition
from chaos.history.lifetimes import Lifetime
from chaos.history.periods import during, union
from chaos.model.job import Job
from chaos.model.limits import may_be_beyond_max_runs, may_be_excluded
from chaos.model.ticks import Tick
from chaos.model.timeline import Pause
from chaos.model.uncertainty import Span
from chaos.model.waiting import may_be_delayed, may_be_unfired


def may_be_skipped_as_missed(job: Job, tick: Tick, decided: Span) -> bool:
    """Return whether a tick may have been missed, and its misfire policy may have skipped it."""
    age_s = decided.latest_s - tick.due.earliest_s
    pauses = (one for one in job.timeline.pauses if "paused_at" in one.resumed_from or "run_at" in tick.kinds)
    unable = may_be_delayed(job, tick) | union(during(one.start.earliest_s, one.end.latest_s) for one in pauses)
    was_hindered = bool(unable & during(tick.due.earliest_s - job.step_s, decided.latest_s))
    if not (was_hindered or _follows_a_waiting_run(job, tick)):
        return False
    newer = (one for one in job.ticks.by_time.values() if one.at_ms > tick.at_ms)
    has_newer = any(one.due.earliest_s <= decided.latest_s for one in newer)
    is_excluded = may_be_excluded(job, tick.at_ms, tick.time, decided)  # No policy runs it then.
    firing_s = job.step_s + job.uncertainty.error_s(tick.due.latest_s)
    for definition in job.timeline.definitions(*decided):
        grace = during(tick.due.latest_s, tick.due.earliest_s + definition.misfire_grace_s)
        able_s = (grace - unable - job.timeline.may_be_inactive).seconds
        is_missed = age_s >= definition.misfire_grace_s and able_s <= firing_s
        if is_missed and (is_excluded or _skips(definition, age_s, has_newer=has_newer)):
            return True
    return False


def _follows_a_waiting_run(job: Job, tick: Tick) -> bool:
    """Rule: Horae's own delay misses no tick, "unless an earlier run of its job is still waiting"."""
    earlier = (one for one in job.runs if one.is_tick and one.run.due_ms < tick.at_ms)
    return any(one.created_s <= tick.due.latest_s and tick.due.earliest_s <= one.start_s for one in earlier)


def may_be_skipped_as_paused(job: Job, tick: Tick, record: Lifetime) -> bool:
    """Rule: "A schedule's unfired ticks are skipped as `paused`". "Held runs wait their turn"."""
    return "schedule" in tick.kinds and any(
        "now" in pause.resumed_from
        and tick.due.earliest_s < pause.end.latest_s
        and (_was_taken_back(job, tick, record, pause) or _stayed_withdrawn_until(job, tick, record, pause))
        for pause in job.timeline.pauses
    )


def _was_taken_back(job: Job, tick: Tick, record: Lifetime, pause: Pause) -> bool:
    return pause.start.earliest_s <= record.end_s and may_be_unfired_at(job, tick, record, pause.start)


def _stayed_withdrawn_until(job: Job, tick: Tick, record: Lifetime, pause: Pause) -> bool:
    """Return whether an earlier pause withdrew the tick, and it may not have fired again before this one."""
    if record.is_called or tick.due.latest_s < record.end_s:
        return False
    could_fire = during(tick.due.latest_s, pause.start.earliest_s) - may_be_unfired(job, tick)
    return could_fire.seconds <= job.step_s


def may_be_unfired_at(job: Job, tick: Tick, record: Lifetime, at: Span) -> bool:
    """Rule: "Until it is due, a tick counts as unfired", even if its run was created ahead."""
    fired_s = max(tick.due.latest_s, record.created_s)
    return at.earliest_s <= fired_s + job.uncertainty.error_s(fired_s)


def missed_ticks_follow_their_policy(job: Job) -> Iterator[str]:
    """A tick that was certainly missed runs only if `misfire_policy` and `misfire_window_s` let it."""
    for life in job.runs:
        if (tick := job.tick_of(life)) is None or not life.is_called:
            continue
        # As in `paused_jobs_start_no_ticks`, a node needs a step to learn of a pause.
        known_pauses = (one for one in job.timeline.pauses if one.start.latest_s + job.step_s < life.start_s)
        if any(_drops(pause, tick) for pause in known_pauses):
            yield f"{life} ran, although it fell due in a pause that ended with a plain resume"
        until_s = _stopped_until_s(job, tick)
        if until_s > life.start_s:  # A worker may start a run that it held when an outage began.
            continue
        age_s = until_s - tick.due.latest_s
        definitions = job.definitions(life, life.start_s)
        grace_s = max(one.misfire_grace_s for one in definitions)
        # A `run_at` in the past may have been set only afterwards.
        known = (one for one in job.ticks.by_time.values() if one.time.latest_s < until_s)
        newer = (one for one in known if one.at_ms > tick.at_ms)
        has_newer = any(one.due.latest_s + grace_s < until_s and _was_to_run(job, one) for one in newer)
        if age_s > grace_s and all(_skips(one, age_s, has_newer=has_newer) for one in definitions):
            yield f"{life} ran, although it was missed until {until_s:.3f} s"


def missed_ticks_catch_up_in_order(job: Job) -> Iterator[str]:
    """With `catch_up`, they run "one at a time and in order. Newer ticks wait behind them"."""
    for life in job.runs:
        if (tick := job.tick_of(life)) is None or not life.is_called:
            continue
        definitions = job.definitions(life, life.end_s)
        recorded = job.uncertainty.decided(job.records[tick.at_ms].created_s)
        fired_s = max(recorded.earliest_s, _stopped_until_s(job, tick))
        is_missed = all(fired_s > tick.due.latest_s + one.misfire_grace_s for one in definitions)
        if not is_missed or any(one.misfire_policy != "catch_up" for one in definitions):
            continue
        ticks = (one for one in job.peers(life) if one.is_tick)
        for other in filter(lambda one: one.is_called, ticks):
            first, second = sorted((life, other), key=job.due)
            was_paused = during(first.created_s, second.start_s) & job.timeline.may_be_inactive
            if was_paused and second.start_s < first.start_s:  # Held runs "block nothing meanwhile".
                continue
            if fired_s <= second.start_s < first.end_s - job.uncertainty.error_s(first.end_s):
                yield f"{second} started at {second.start_s:.3f} s, before {first} had finished catching up"


def paused_jobs_start_no_ticks(job: Job) -> Iterator[str]:
    """A pause holds a job's ticks and their unstarted runs. Nodes need a step to give back what they have claimed."""
    for life in filter(lambda one: one.is_tick, job.runs):
        for attempt in life.attempts:
            if all(one.state == "paused" for one in job.timeline.at_index(attempt.claim.index)):
                yield f"{life} was claimed at {attempt.claim.at_s:.3f} s, while its job was paused"
            elif attempt.call and _is_known_to_be_paused(job, attempt.call.at_s):
                yield f"{life} started at {attempt.call.at_s:.3f} s, while its job was paused"
            if attempt.is_retried or (attempt.call and attempt.report):  # Retries go on.
                break


def _is_known_to_be_paused(job: Job, at_s: float) -> bool:
    pauses = (one for one in job.timeline.pauses if one.start.latest_s + job.step_s < at_s < one.end.earliest_s)
    return any(not during(one.start.earliest_s, at_s) & job.disturbed for one in pauses)


def _skips(definition: Definition, age_s: float, *, has_newer: bool) -> bool:
    """Return whether the misfire policy and window skip a missed tick of this age."""
    if definition.misfire_window_s is not None and age_s >= definition.misfire_window_s:
        return True
    return definition.misfire_policy == "skip" or (definition.misfire_policy == "run_once" and has_newer)


def _drops(pause: Pause, tick: Tick) -> bool:
    is_inside = pause.start.latest_s < tick.due.earliest_s and tick.due.latest_s < pause.end.earliest_s < inf
    return is_inside and pause.resumed_from == {"now"} and tick.kinds == {"schedule"}


def _may_drop(pause: Pause, tick: Tick) -> bool:
    is_inside = pause.start.earliest_s <= tick.due.latest_s and tick.due.earliest_s <= pause.end.latest_s
    return is_inside and "now" in pause.resumed_from


def _stopped_until_s(job: Job, tick: Tick) -> float:
    """Return the time until which an outage or a pause that began before a tick was due kept it from firing."""
    stops = job.uncertainty.stops + [(one.start.latest_s, one.end.earliest_s) for one in job.timeline.pauses]
    return max((until_s for from_s, until_s in stops if from_s < tick.due.earliest_s), default=-inf)


def _was_to_run(job: Job, tick: Tick) -> bool:
    """Return whether a newer tick certainly existed, and had a record that no calendar, limit or pause explains."""
    if any(_may_drop(pause, tick) for pause in job.timeline.pauses):
        return False
    is_excluded = may_be_excluded(job, tick.at_ms, tick.time, Span(0.0, inf))
    return tick.is_certain and tick.at_ms in job.records and not (is_excluded or may_be_beyond_max_runs(job, tick))
