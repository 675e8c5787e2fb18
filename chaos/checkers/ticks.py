"""Checkers for scheduling: one run or recorded skip for each tick, schedule limits, auto-delete and auto-pause.

Expected ticks come from the oracles in `chaos.history`, not from Horae. Many checkers read a job's policy from the
final state, which is sound only because `stored_jobs_match_requests` compares it with the request.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from http import HTTPStatus
from math import inf
from typing import Any

import msgspec

from chaos.history.allowances import MAINTENANCE_S, Allowance
from chaos.history.calendar_oracle import CalendarOracle
from chaos.history.conditions import Conditions
from chaos.history.events import (
    CalendarSet,
    Claimed,
    Completed,
    Defined,
    Detached,
    FinalState,
    Finished,
    Fired,
    History,
    JobAutoChanged,
    Started,
    Violation,
    Withdrawn,
)
from chaos.history.queries import (
    accepted_claims,
    acknowledged,
    first_deliveries,
    is_recorded,
    latest_state,
    requested_definitions,
    requested_retries,
    runs_of,
)
from chaos.history.tick_oracle import job_ticks
from chaos.history.windows import CLOCK_ERROR_MAX_S, FOLLOWED_S, clock_lag_s
from node.base.clock import unix_ms
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import FINAL_STATES, UNAVAILABLE, Job, Run, RunKind, RunState, SkipReason
from statemachine.model.targets import HttpTarget

BOUND_MS = Allowance(10_000, "runbooks/diagnose.md#findings", "are 10 s late")
"""Ticks that were due at least this long before the end must have a record."""
FIRED_AHEAD_MS = Allowance(60_000, "concepts/how-it-works.md#life-of-a-run", "up to ten minutes for a burst")
"""Maximum time by which a run is created ahead of its tick."""
WITHDRAWN = (SkipReason.PAUSED.value, SkipReason.SUPERSEDED.value)
CALENDAR_LAG_S = Allowance(
    20.0, "how-to/calendars-and-backfills.md#exclude-days-with-a-calendar", "ticks that have not been fired"
)
"""Time for which a replaced calendar may still apply, because a proposal that used it can be pending this long."""
_DEFAULTED = ("tz", "timeout_s", "misfire_policy", "interval_mode")
"""Fields that the server chooses when the request omits them."""


SUPERSEDED = "superseded"
"""Skip reason of a run that an update or a deletion withdrew."""


def one_run_per_tick(history: History) -> Iterator[Violation]:
    """Check that no definition of a job fires a tick twice, or both fires and skips it.

    A later definition may fire a tick again. That creates no second run, because the run ID derives from the tick.
    """
    fires = _fires(history)
    seen = Counter((entry.job_id, entry.version, due_ms) for entry in fires for due_ms in entry.runs_ms)
    for (job_id, _, due_ms), count in seen.items():
        if count > 1:
            yield Violation("one-run-per-tick", f"job {job_id} was fired {count} times for {due_ms}")
    for entry in fires:
        for from_ms, until_ms, _, reason in entry.skips:
            for job_id, version, due_ms in seen:
                if (job_id, version) == (entry.job_id, entry.version) and from_ms <= due_ms <= until_ms:
                    yield Violation("one-run-per-tick", f"job {job_id}: {due_ms} was both fired and skipped ({reason})")


def _fires(history: History) -> list[Fired]:
    """Return the Fired events, without the ticks that `max_runs` prevented from firing.

    The job's next Fired event starts at the first such tick.
    """
    # The final state is not enough: the job may have been deleted, or its limit removed.
    limited = {entry.job_id for entry in history.truth if isinstance(entry, Defined) and entry.max_runs is not None}
    next_start_ms: dict[tuple[str, int], int] = {}
    fires = []
    for entry in reversed(history.truth):
        if not isinstance(entry, Fired):
            continue
        key = entry.job_id, entry.version
        start_ms = min([*entry.runs_ms, *(skip[0] for skip in entry.skips)])
        cut_ms, next_start_ms[key] = next_start_ms.get(key, start_ms), start_ms
        if entry.job_id in limited and cut_ms > start_ms:
            runs_ms = [due_ms for due_ms in entry.runs_ms if due_ms < cut_ms]
            fires.append(replace(entry, runs_ms=runs_ms, skips=[skip for skip in entry.skips if skip[0] < cut_ms]))
        else:
            fires.append(entry)
    return fires


def every_tick_is_recorded(history: History) -> Iterator[Violation]:
    """Check that no tick is missing, duplicated or invented, from a job's first tick until shortly before the end.

    The range ends earlier for a job that was deleted, is paused or has reached `max_runs`.
    """
    created = {
        entry.job_id: entry.first_ms for entry in history.truth if isinstance(entry, Defined) and entry.version == 1
    }
    for state in history.states:
        for job in state.jobs.values():
            yield from _tick_violations(history, state, job, created.get(job.job_id, job.first_due_ms))


def _tick_violations(history: History, state: FinalState, job: Job, first_ms: int | None) -> Iterator[Violation]:
    where = f"{state.node}: job {job.job_id}"
    start_ms = max(job.created_ms, job.starts_at_ms or 0)
    skew_ms = round(1000 * min(clock_lag_s(history, (job.created_ms - history.epoch_ms) / 1000), FOLLOWED_S))
    until_ms = history.wall_ms(history.end_s) - round(BOUND_MS)
    ticks = _ticks_between(job, start_ms - skew_ms, history.wall_ms(history.end_s) + round(FIRED_AHEAD_MS))
    if first_ms is None and job.deleted_ms is not None:
        return
    if not _is_first(first_ms, ticks, start_ms + skew_ms):
        yield Violation(
            "no-silent-skips", f"{where}: wrong first tick {first_ms} for a job created at {job.created_ms}"
        )
        return
    if first_ms is None:
        return
    recorded = Counter(_ticks_in(state, job.job_id, ticks))
    if has_reached_max_runs(state, job):
        until_ms = max(run.due_ms for run in scheduled_runs(state, job.job_id))
    elif job.deleted_ms is not None:
        until_ms = max(recorded, default=0)
    elif job.paused_ms is not None and job.first_due_ms is not None:
        until_ms = min(until_ms, job.first_due_ms - 1)
    # An update is timestamped by another node's clock, so it may fire a tick from before the job's first tick.
    earliest_ms = first_ms if job.version == 1 else min(first_ms, start_ms - skew_ms)
    expected = {tick for tick in ticks if first_ms <= tick <= until_ms}
    for due_ms in sorted(expected - recorded.keys()):
        if not _was_stopped_until_update(history, state, job, due_ms):
            yield Violation("no-silent-skips", f"{where}: tick {due_ms} has neither a run nor a skip")
    for due_ms, count in sorted(recorded.items()):
        if due_ms < 0:
            message = f"{where}: the skipped range from {-due_ms} has a wrong tick count"
            yield Violation("no-silent-skips", message)
        elif due_ms < earliest_ms or due_ms not in ticks:
            yield Violation("no-silent-skips", f"{where}: {due_ms} is not a tick of its schedule")
        elif count > 1:
            yield Violation("no-silent-skips", f"{where}: tick {due_ms} is recorded {count} times")


def _was_stopped_until_update(history: History, state: FinalState, job: Job, due_ms: int) -> bool:
    """Return whether earlier runs used up `max_runs` from before a tick until an update restarted the schedule."""
    firsts_ms = (one.first_ms or 0 for one in history.truth if isinstance(one, Defined) and one.job_id == job.job_id)
    restart_ms = min((at_ms for at_ms in firsts_ms if at_ms > due_ms), default=None)
    if job.max_runs is None or restart_ms is None:
        return False
    earlier = (run for run in scheduled_runs(state, job.job_id) if run.due_ms < due_ms)
    return job.max_runs <= sum(
        _is_counted(run) or (run.finished_ms or 0) >= (due_ms if run.reason == SUPERSEDED else restart_ms)
        for run in earlier
    )


def _ticks_between(job: Job, from_ms: int, until_ms: int) -> set[int]:
    if job.run_at_ms is not None:
        return {job.run_at_ms}
    return job_ticks(job, from_ms, until_ms)


def has_reached_max_runs(state: FinalState, job: Job) -> bool:
    """Return whether the job has used up its `max_runs`."""
    return job.max_runs is not None and counted_runs(state, job.job_id) >= job.max_runs


def counted_runs(state: FinalState, job_id: str) -> int:
    """Count the ticks that executed or still may, according to their records."""
    return sum(map(_is_counted, scheduled_runs(state, job_id)))


def _is_counted(run: Run) -> bool:
    is_dropped = run.state in (RunState.SKIPPED, RunState.CANCELLED) or str(run.reason).startswith(UNAVAILABLE)
    is_tried = any(one.outcome != "unreachable" and one.status != HTTPStatus.TOO_MANY_REQUESTS for one in run.attempts)
    return not is_dropped or is_tried or run.retries > 0


def scheduled_runs(state: FinalState, job_id: str) -> list[Run]:
    """Return the job's scheduled runs in any state, excluding skipped ranges."""
    return [
        run
        for run in state.runs.values()
        if run.job_id == job_id and run.kind is RunKind.SCHEDULED and run.until_ms is None
    ]


def _is_first(first_ms: int | None, ticks: set[int], latest_start_ms: int) -> bool:
    """Return whether `first_ms` is a valid first tick, allowing for clock error or a tick after the test ends."""
    surely_later = {tick for tick in ticks if tick > latest_start_ms}
    if first_ms in ticks:
        return first_ms <= min(surely_later, default=first_ms)
    return not surely_later and (first_ms is None or first_ms > max(ticks, default=0))


def _ticks_in(state: FinalState, job_id: str, ticks: set[int]) -> Iterator[int]:
    """Yield the tick of each run record. A withdrawn run counts only if no other record covers its tick."""
    runs = [run for run in state.runs.values() if run.job_id == job_id and run.kind is RunKind.SCHEDULED]
    single = {run.due_ms for run in runs if run.until_ms in (None, run.due_ms)}
    recorded = [tick for run in runs if not _was_withdrawn(run) for tick in _ticks_of(run, ticks, single)]
    yield from recorded
    yield from {run.due_ms for run in runs if _was_withdrawn(run)} - set(recorded)


def _was_withdrawn(run: Run) -> bool:
    """Return whether the run was skipped by a pause or update, or cancelled before it started."""
    reason = (run.reason or "").partition(": ")[0]
    if run.state is RunState.CANCELLED:
        return not run.attempts
    return run.state is RunState.SKIPPED and run.until_ms is None and reason in WITHDRAWN


def _ticks_of(run: Run, ticks: set[int], single: set[int]) -> Iterator[int]:
    """Yield the ticks that a run record covers. A skipped range omits `single`, the ticks with their own record.

    If the range's `count` is wrong, also yield `-due_ms`, so that the caller reports a violation.
    """
    if run.until_ms in (None, run.due_ms):
        yield run.due_ms
        return
    skipped = [tick for tick in ticks - single if run.due_ms <= tick <= run.until_ms]
    yield from skipped
    if len(skipped) != run.count:
        yield -run.due_ms


def calendars_are_obeyed(history: History) -> Iterator[Violation]:
    """Check that no tick fires on an excluded day, and that none is skipped for a calendar on an allowed day.

    A tick is accepted if any recent version of the calendar justifies it.
    """
    calendars = CalendarOracle(history)
    jobs = {job.job_id: job for state in history.states for job in state.jobs.values() if job.exclude_calendars}
    for entry in history.truth:
        if not isinstance(entry, Fired) or entry.job_id not in jobs or entry.at_s is None:
            continue
        job, since_s = jobs[entry.job_id], entry.at_s - CALENDAR_LAG_S
        for due_ms in entry.runs_ms:
            if not calendars.may_be_allowed(job, due_ms, since_s, entry.at_s):
                message = f"job {job.job_id}: {due_ms} was fired at index {entry.index}, on an excluded day"
                yield Violation("no-silent-skips", message)
        for from_ms, until_ms, _, reason in entry.skips:
            if not reason.startswith(SkipReason.CALENDAR):
                continue
            for due_ms in job_ticks(job, from_ms, until_ms):
                if not calendars.may_be_excluded(job, due_ms, since_s, entry.at_s):
                    message = f"job {job.job_id}: {due_ms} was skipped at index {entry.index}, on an allowed day"
                    yield Violation("no-silent-skips", message)


def calendars_are_durable(history: History) -> Iterator[Violation]:
    """Check that every acknowledged calendar version, and each version before it, is in the log."""
    known = {(entry.name, entry.version) for entry in history.truth if isinstance(entry, CalendarSet)}
    for operation in acknowledged(history, "calendar"):
        if operation.version is None:
            continue
        # The response may show a later version that another client wrote.
        if not {(operation.subject, version) for version in range(1, operation.version + 1)} <= known:
            message = f"calendar {operation.subject} was acknowledged as version {operation.version}, but never set"
            yield Violation("durability", message)


def stored_jobs_match_requests(history: History) -> Iterator[Violation]:
    """Check that every stored job equals the last acknowledged definition, or one whose outcome is unknown."""
    jobs = latest_state(history).jobs
    for job_id, definitions in requested_definitions(history, current=True).items():
        if job_id in jobs and (
            fields := min((_differences(jobs[job_id], definition) for definition in definitions), key=len)
        ):
            yield Violation("durability", f"job {job_id} differs from its request in {', '.join(fields)}")


def _differences(job: Job, definition: JobRequest) -> list[str]:
    expected: dict[str, Any] = msgspec.structs.asdict(definition) | {
        "max_retries": requested_retries(definition),
        "args": msgspec.json.encode(definition.args),
        "expressions": (definition.schedule,)
        if isinstance(definition.schedule, str)
        else tuple(definition.schedule or ()),
        "exclude_calendars": tuple(definition.exclude_calendars),
    }
    if isinstance(definition.target, HttpTarget) and definition.target.no_retry_codes is None:
        expected["target"] = msgspec.structs.replace(definition.target, no_retry_codes="410")  # the documented default
    for name in ("run_at", "starts_at", "ends_at"):
        expected[f"{name}_ms"] = expected[name] and unix_ms(expected[name])
    return [
        name
        for name, value in expected.items()
        if getattr(job, name, value) != value and not (value is None and name in _DEFAULTED)
    ]


def schedule_limits_hold(history: History) -> Iterator[Violation]:
    """Check that no job has more than `max_runs` scheduled runs, or a run outside `starts_at` and `ends_at`."""
    for state in history.states:
        for job in state.jobs.values():
            runs = scheduled_runs(state, job.job_id)
            where = f"{state.node}: job {job.job_id}"
            if job.max_runs is not None and (counted := counted_runs(state, job.job_id)) > job.max_runs:
                yield Violation("no-silent-skips", f"{where} has {counted} scheduled runs; max_runs is {job.max_runs}")
            for run in runs:
                if run.due_ms < (job.starts_at_ms or 0) or run.due_ms > (job.ends_at_ms or run.due_ms):
                    yield Violation(
                        "no-silent-skips", f"{where} has a run for {run.due_ms}, outside its start and end times"
                    )


def max_runs_counts_executions(history: History) -> Iterator[Violation]:
    """Check that exactly `max_runs` ticks reach the target before a job stops firing.

    A tick whose node was lost after its start was committed may count, because it may have run. One that was never
    sent, or only got a 429, does not.
    """
    state = latest_state(history)
    called = {call.run_id for call in first_deliveries(history)}
    refused = {(end.run_id, end.token) for end in history.call_ends if end.is_rate_limit}
    admitted = called & {call.run_id for call in history.calls if (call.run_id, call.token) not in refused}
    started = {(entry.run_id, entry.token) for entry in history.truth if isinstance(entry, Started)}
    started -= accepted_claims(history, Withdrawn)
    maybe_called = called | {run_id for run_id, _ in started}
    deleted = {op.subject for op in history.operations if op.kind == "delete"}
    for job_id, (definition, *_) in requested_definitions(history).items():
        job = state.jobs.get(job_id)
        if job is None or definition.max_runs is None or not is_recorded(history, definition):
            continue
        runs = scheduled_runs(state, job_id)
        executed = sum(run.run_id in admitted for run in runs)
        tried = (run for run in runs if run.run_id in maybe_called and (_is_counted(run) or not run.attempts))
        is_short = len(list(tried)) < definition.max_runs
        has_stopped = state.next_ms.get(job_id) is None and all(run.state in FINAL_STATES for run in runs)
        may_stop = job_id in deleted or job.paused_ms is not None or definition.ends_at is not None
        if executed > definition.max_runs or (is_short and has_stopped and not may_stop):
            yield Violation(
                "no-silent-skips", f"job {job_id} executed {executed} ticks; max_runs is {definition.max_runs}"
            )


def completed_jobs_auto_delete(history: History) -> Iterator[Violation]:
    """Check that a job with auto-delete is deleted soon after it completes, never earlier, and that no other job is."""
    deleted = {op.subject for op in history.operations if op.kind == "delete"}
    names = {op.name for op in history.operations if op.kind == "remove" and op.result != "fail"}
    deleted |= {job.job_id for job in latest_state(history).jobs.values() if job.name in names} if names else set()
    too_early = _deleted_before_last_run(history)
    for state in history.states:
        for job in state.jobs.values():
            if job.deleted_ms is None:
                if job.after_completion == "delete" and _completed_long_ago(history, state, job):
                    yield Violation("durability", f"{state.node}: job {job.job_id} completed but was not deleted")
            elif job.job_id not in deleted and (job.job_id in too_early or not _has_completed(state, job)):
                message = f"{state.node}: job {job.job_id} was auto-deleted before it completed"
                yield Violation("durability", message)


def _has_completed(state: FinalState, job: Job) -> bool:
    """Return whether the job's runs justify an auto-delete.

    The job must have runs, none of them in the dead list, and no further tick, and the deletion must not have
    withdrawn a run. Runs that an update withdrew have an earlier version.
    """
    runs = runs_of(state, job.job_id)
    last_ms = max((run.until_ms or run.due_ms for run in runs if run.kind is RunKind.SCHEDULED), default=0)
    has_ended = (
        has_reached_max_runs(state, job)
        or job.run_at_ms is not None
        or (job.ends_at_ms is not None and last_ms + _interval_ms(job) > job.ends_at_ms)
    )
    withdrawn = any(run.reason == SUPERSEDED and run.job_version == job.version for run in runs)
    return job.after_completion == "delete" and has_ended and not withdrawn and bool(runs) and not _is_kept(state, runs)


def _is_kept(state: FinalState, runs: Sequence[Run]) -> bool:
    return any(state.dead_list.get(run.run_id) for run in runs)


def _deleted_before_last_run(history: History) -> set[str]:
    """Return the IDs of the jobs that had a claim or result after they were auto-deleted.

    Uses log order, because the clocks that timestamp a deletion and a result may be an hour apart.
    """
    deleted = {
        entry.job_id: entry.index
        for entry in history.truth
        if isinstance(entry, JobAutoChanged) and entry.version is None
    }
    last: dict[str, int] = {}
    job_of: dict[str, str] = {}
    completed: set[tuple[str, int]] = set()
    for entry in history.truth:
        match entry:
            case Claimed(run_id=run_id, job_id=job_id):
                job_of[run_id] = job_id
            case Completed(code="ok", run_id=run_id, token=token) if (run_id, token) not in completed:
                completed.add((run_id, token))  # a repeated completion is also accepted
            case Finished(code="ok") | Withdrawn(code="ok") | Detached(code="ok"):
                run_id = entry.run_id
            case _:
                continue
        if run_id in job_of:
            last[job_of[run_id]] = entry.index
    return {job_id for job_id, index in deleted.items() if last.get(job_id, 0) > index}


def _interval_ms(job: Job) -> int:
    """Return the job's interval. Every workload job with an end time has an `@every` schedule."""
    return 1000 * int(job.expressions[0].removeprefix("@every ").removesuffix("s"))


def _completed_long_ago(history: History, state: FinalState, job: Job) -> bool:
    """Return whether the job completed more than MAINTENANCE_S ago. A paused job has not completed."""
    runs = runs_of(state, job.job_id)
    if job.paused_ms is not None or not runs or not all(run.state in FINAL_STATES for run in runs):
        return False
    if state.next_ms.get(job.job_id) is not None or _is_kept(state, runs):
        return False
    subjects = {job.job_id, *(run.run_id for run in runs)}
    dismissals = [op for op in history.operations if op.kind in ("dismiss", "dismiss_dead") and op.subject in subjects]
    ended_ms = max([*(run.finished_ms or 0 for run in runs), *(history.wall_ms(op.ended_s) for op in dismissals)])
    return history.healthy_s_since(ended_ms) > MAINTENANCE_S


def failing_jobs_auto_pause(history: History) -> Iterator[Violation]:
    """Check that a job pauses itself only after `pause_on_failure` dead runs, and does so if all its runs die."""
    for entry in history.truth:
        if isinstance(entry, JobAutoChanged) and entry.version is not None:
            yield from _pause_violations(history, entry)
    conditions = Conditions(history)
    for state in history.states:
        for job in state.jobs.values():
            if job.pause_on_failure is None or job.paused_ms is not None or job.deleted_ms is not None:
                continue
            resumed_s = max(map(conditions.done_s, conditions.requests(job.job_id, "resume")), default=-inf)
            since_ms = history.epoch_ms + 1000 * (resumed_s + CLOCK_ERROR_MAX_S)  # A resume restarts the count.
            dead = [end_ms for end_ms in _long_dead(history, state, job) if end_ms > since_ms]
            if len(dead) >= job.pause_on_failure:
                message = f"{state.node}: job {job.job_id} has {len(dead)} dead runs and no success, but is not paused"
                yield Violation("effective-changes", message)


def _pause_violations(history: History, entry: JobAutoChanged) -> Iterator[Violation]:
    job = next((state.jobs[entry.job_id] for state in history.states if entry.job_id in state.jobs), None)
    if job is None:
        return
    claims = sum(
        isinstance(event, Claimed) and event.job_id == entry.job_id and event.index <= entry.index
        for event in history.truth
    )
    if job.pause_on_failure is None or claims < job.pause_on_failure:
        message = f"job {entry.job_id} paused itself at index {entry.index}, after only {claims} attempts"
        yield Violation("effective-changes", message)


def _long_dead(history: History, state: FinalState, job: Job) -> list[int]:
    """Return the finish times of the job's runs that died over MAINTENANCE_S ago; empty if any run succeeded."""
    runs = runs_of(state, job.job_id)
    if any(run.state is RunState.SUCCEEDED for run in runs):
        return []
    until_ms = history.wall_ms(history.end_s) - MAINTENANCE_S * 1000
    ends_ms = [run.finished_ms or 0 for run in runs if run.state is RunState.DEAD]
    return [end_ms for end_ms in ends_ms if end_ms < until_ms]


def verify_finds_nothing(history: History) -> Iterator[Violation]:
    """Check that the cluster's own verification accounts for every tick."""
    for page in history.verification:
        for item in page.unaccounted_ranges:
            where = f"job {item.job_id} from {item.first_at} to {item.last_at}"
            yield Violation("no-silent-skips", f"horae verify reports {item.ticks} ticks of {where} as {item.reason}")
