"""Checkers for schedule limits, auto-delete and auto-pause."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from chaos.checkers.ticks import counted_runs, has_reached_max_runs, scheduled_runs
from chaos.history.events import (
    Claimed,
    Completed,
    Detached,
    FinalState,
    Finished,
    History,
    JobAutoChanged,
    Started,
    Violation,
    Withdrawn,
)
from chaos.history.queries import first_deliveries, is_recorded, latest_state, requested_definitions, runs_of
from statemachine.model.records import FINAL_STATES, Job, RunKind, RunState

AUTO_ACTION_S = 15.0
"""Time allowed for an auto-delete or auto-pause after its cause or after healing. It waits for a session renewal."""
SUPERSEDED = "superseded"
"""Skip reason of a run that an update or a deletion withdrew."""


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

    A tick whose node was lost after its start was committed may count, because it may have run.
    """
    state = latest_state(history)
    called = {call.run_id for call in first_deliveries(history)}
    started = {(entry.run_id, entry.token) for entry in history.truth if isinstance(entry, Started)}
    started -= {
        (entry.run_id, entry.token) for entry in history.truth if isinstance(entry, Withdrawn) and entry.code == "ok"
    }
    maybe_called = called | {run_id for run_id, _ in started}
    deleted = {op.subject for op in history.operations if op.kind == "delete"}
    for job_id, (definition, *_) in requested_definitions(history).items():
        job = state.jobs.get(job_id)
        if job is None or definition.max_runs is None or not is_recorded(history, definition):
            continue
        runs = scheduled_runs(state, job_id)
        executed = sum(run.run_id in called for run in runs)
        is_short = sum(run.run_id in maybe_called for run in runs) < definition.max_runs
        has_stopped = state.next_ms.get(job_id) is None and all(run.state in FINAL_STATES for run in runs)
        may_stop = job_id in deleted or job.paused_ms is not None or definition.ends_at is not None
        if executed > definition.max_runs or (is_short and has_stopped and not may_stop):
            yield Violation(
                "no-silent-skips", f"job {job_id} executed {executed} ticks; max_runs is {definition.max_runs}"
            )


def completed_jobs_auto_delete(history: History) -> Iterator[Violation]:
    """Check that a job with auto-delete is deleted soon after it completes, never earlier, and that no other job is."""
    deleted = {op.subject for op in history.operations if op.kind == "delete"}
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

    The job must have runs and no further tick, and the deletion must not have withdrawn a run. Runs that an update
    withdrew have an earlier version.
    """
    runs = runs_of(state, job.job_id)
    last_ms = max((run.until_ms or run.due_ms for run in runs if run.kind is RunKind.SCHEDULED), default=0)
    has_ended = (
        has_reached_max_runs(state, job)
        or job.run_at_ms is not None
        or (job.ends_at_ms is not None and last_ms + _interval_ms(job) > job.ends_at_ms)
    )
    withdrawn = any(run.reason == SUPERSEDED and run.job_version == job.version for run in runs)
    return job.after_completion == "delete" and has_ended and not withdrawn and bool(runs)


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
    """Return whether the job completed more than AUTO_ACTION_S ago. A paused job has not completed."""
    runs = runs_of(state, job.job_id)
    if job.paused_ms is not None or not runs or not all(run.state in FINAL_STATES for run in runs):
        return False
    if state.next_ms.get(job.job_id) is not None:
        return False
    ended_ms = max(run.finished_ms or 0 for run in runs)
    return history.wall_ms(history.end_s) - max(ended_ms, history.wall_ms(history.healed_s)) > AUTO_ACTION_S * 1000


def failing_jobs_auto_pause(history: History) -> Iterator[Violation]:
    """Check that a job pauses itself only after `pause_on_failure` dead runs, and does so if all its runs die."""
    for entry in history.truth:
        if isinstance(entry, JobAutoChanged) and entry.version is not None:
            yield from _pause_violations(history, entry)
    for state in history.states:
        for job in state.jobs.values():
            if job.pause_on_failure is None or job.version != 1 or job.deleted_ms is not None:
                continue
            dead = _long_dead(history, state, job)
            if len(dead) >= job.pause_on_failure:
                message = f"{state.node}: job {job.job_id} has {len(dead)} dead runs and no success, but is not paused"
                yield Violation("effective-changes", message)


def _pause_violations(history: History, entry: JobAutoChanged) -> Iterator[Violation]:
    job = next((state.jobs[entry.job_id] for state in history.states if entry.job_id in state.jobs), None)
    if job is None:
        return
    claims = Counter(
        event.run_id
        for event in history.truth
        if isinstance(event, Claimed) and event.job_id == entry.job_id and event.index <= entry.index
    )
    if job.pause_on_failure is None or claims.total() < job.pause_on_failure:
        message = f"job {entry.job_id} paused itself at index {entry.index}, after only {claims.total()} attempts"
        yield Violation("effective-changes", message)


def _long_dead(history: History, state: FinalState, job: Job) -> list[int]:
    """Return the finish times of the job's runs that died over AUTO_ACTION_S ago; empty if any run succeeded."""
    runs = runs_of(state, job.job_id)
    if any(run.state is RunState.SUCCEEDED for run in runs):
        return []
    until_ms = history.wall_ms(history.end_s) - AUTO_ACTION_S * 1000
    ends_ms = [run.finished_ms or 0 for run in runs if run.state is RunState.DEAD]
    return [end_ms for end_ms in ends_ms if end_ms < until_ms]
