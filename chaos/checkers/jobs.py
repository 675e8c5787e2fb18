"""Checkers for a job's record: its stored definition, its calendars, auto-delete and auto-pause.

The model reads definitions from the log, which is sound only because `stored_jobs_match_requests` compares them with
the requests.
"""

from collections.abc import Iterator, Sequence
from math import inf
from typing import Any

import msgspec

from chaos.history.allowances import MAINTENANCE_S
from chaos.history.conditions import Conditions
from chaos.history.events import (
    CalendarSet,
    Claimed,
    Completed,
    Definition,
    Detached,
    FinalState,
    Finished,
    History,
    JobAutoChanged,
    JobChanged,
    Violation,
    Withdrawn,
)
from chaos.history.queries import (
    acknowledged,
    latest_state,
    requested_definitions,
    requested_retries,
    runs_of,
)
from chaos.history.windows import CLOCK_ERROR_MAX_S
from node.base.clock import unix_ms
from node.interface.placeholders import PARTS, with_placeholders
from statemachine.model.job_spec import GRACE_DEFAULT_MAX_S, GRACE_DEFAULT_MIN_S, JobRequest
from statemachine.model.records import FINAL_STATES, Job, Run, RunState
from statemachine.model.targets import HttpTarget

_DEFAULTED = ("tz", "timeout_s", "misfire_policy", "interval_mode")
"""Fields that the server chooses when the request omits them."""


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
    requested = requested_definitions(history)
    for entry in history.truth:
        if not isinstance(entry, JobChanged) or entry.job_id not in requested:
            continue
        if all(_differences(entry.definition, definition) for definition in requested[entry.job_id]):
            yield Violation("durability", f"version {entry.version} of job {entry.job_id} matches no request")


def _differences(job: Job | Definition, definition: JobRequest) -> list[str]:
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
    if definition.misfire_grace_s is None:  # "The default grace is ... from 60 s to two hours"
        expected["misfire_grace_s"] = min(max(job.misfire_grace_s, GRACE_DEFAULT_MIN_S), GRACE_DEFAULT_MAX_S)
    for name in ("run_at", "starts_at", "ends_at"):
        expected[f"{name}_ms"] = expected[name] and unix_ms(expected[name])
    return [
        name
        for name, value in expected.items()
        if _shown(name, getattr(job, name, value)) != _shown(name, value) and not (value is None and name in _DEFAULTED)
    ]


def _shown(name: str, value: Any) -> Any:
    """Hide a field's credentials, which are stored sealed. The checks of the receivers cover them."""
    return with_placeholders({name: msgspec.to_builtins(value)}) if name in PARTS else value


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
    """Return whether a job may delete itself. The model reports any tick or run that this has cut off."""
    runs = runs_of(state, job.job_id)
    has_end = (job.run_at_ms, job.ends_at_ms, job.max_runs) != (None, None, None)
    return job.after_completion == "delete" and has_end and bool(runs) and not _is_kept(state, runs)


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
