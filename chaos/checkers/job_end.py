"""Jobs that end: after so many runs, at a time, or when they fail too often; and what becomes of them then."""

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
from node.interface import FINAL_STATES, Job, RunKind, RunState

FOLLOWED_S = 15.0
"""So long after it is over, or after the healing, a job has been paused or deleted as it says: what has ended is
settled with the renewals of sessions."""
SUPERSEDED = "superseded"
"""Why a run was skipped that an update or a deletion withdrew."""


def schedule_limits_hold(history: History) -> Iterator[Violation]:
    """I2: no job makes more runs of its ticks than it may, and none stops before, nor has a tick outside of its
    times. (That no tick in between is lost is check_ticks.py's.)"""
    for state in history.states:
        for job in state.jobs.values():
            made = scheduled_runs(state, job.job_id)
            where = f"{state.node}: job {job.job_id}"
            if job.max_runs is not None and (counted := counted_runs(state, job.job_id)) > job.max_runs:
                yield Violation(
                    guarantee="no-silent-skips",
                    message=f"{where} has made {counted} runs of its ticks, of {job.max_runs}",
                )
            for run in made:
                if run.due_ms < (job.starts_at_ms or 0) or run.due_ms > (job.ends_at_ms or run.due_ms):
                    yield Violation(
                        guarantee="no-silent-skips", message=f"{where} has a run of {run.due_ms}, outside of its times"
                    )


def max_runs_counts_executions(history: History) -> Iterator[Violation]:
    """I2: at most `max_runs` ticks of a job reach its target, and the job does not stop ticking before that many
    have. A tick whose node was lost after its start was committed may count: nobody can know whether it ran."""
    state = latest_state(history)
    called = {call.run_id for call in first_deliveries(history)}
    started = {(one.run_id, one.token) for one in history.truth if isinstance(one, Started)}
    started -= {(one.run_id, one.token) for one in history.truth if isinstance(one, Withdrawn) and one.code == "ok"}
    maybe_called = called | {run_id for run_id, _ in started}
    deleted = {one.subject for one in history.operations if one.kind == "delete"}
    for job_id, (draft, *_) in requested_definitions(history).items():
        job = state.jobs.get(job_id)
        if job is None or draft.max_runs is None or not is_recorded(history, draft):
            continue
        runs = scheduled_runs(state, job_id)
        executed = sum(run.run_id in called for run in runs)
        is_short = sum(run.run_id in maybe_called for run in runs) < draft.max_runs
        has_stopped = state.next_ms.get(job_id) is None and all(run.state in FINAL_STATES for run in runs)
        may_stop = job_id in deleted or job.paused_ms is not None or draft.ends_at is not None
        if executed > draft.max_runs or (is_short and has_stopped and not may_stop):
            yield Violation(
                guarantee="no-silent-skips",
                message=f"job {job_id} executed {executed} ticks; max_runs is {draft.max_runs}",
            )


def completed_jobs_auto_delete(history: History) -> Iterator[Violation]:
    """I5: a job that goes when it is over does so soon after that, not before, and no other job does."""
    wished = {one.subject for one in history.operations if one.kind == "delete"}
    too_soon = _gone_before_their_last_run(history)
    for state in history.states:
        for job in state.jobs.values():
            if job.deleted_ms is None:
                if job.after_completion == "delete" and _is_long_over(history, state, job):
                    yield Violation(
                        guarantee="durability", message=f"{state.node}: job {job.job_id} is over and has not gone"
                    )
            elif job.job_id not in wished and (job.job_id in too_soon or not _is_over(state, job)):
                what = f"{state.node}: job {job.job_id} went by itself, and was not over"
                yield Violation(guarantee="durability", message=what)


def _is_over(state: FinalState, job: Job) -> bool:
    """Whether it may be deleted for that, as far as its runs say: there are some, no tick is to come, and none was
    withdrawn by the deletion (what an update withdraws is of an earlier version)."""
    runs = runs_of(state, job.job_id)
    last_ms = max((run.until_ms or run.due_ms for run in runs if run.kind is RunKind.SCHEDULED), default=0)
    has_ended = (
        has_reached_max_runs(state, job)
        or job.run_at_ms is not None
        or (job.ends_at_ms is not None and last_ms + _gap_ms(job) > job.ends_at_ms)
    )
    withdrawn = any(run.reason == SUPERSEDED and run.job_version == job.version for run in runs)
    return job.after_completion == "delete" and has_ended and not withdrawn and bool(runs)


def _gone_before_their_last_run(history: History) -> set[str]:
    """Jobs of which something was handed out or ended when they had gone by themselves: by the order of the log, since
    the clocks that stamp a deletion and an end may be apart by an hour, or as long as the cluster's stood still."""
    gone = {one.job_id: one.index for one in history.truth if isinstance(one, JobAutoChanged) and one.version is None}
    last: dict[str, int] = {}
    job_of: dict[str, str] = {}
    completed: set[tuple[str, int]] = set()
    for entry in history.truth:
        match entry:
            case Claimed(run_id=run_id, job_id=job_id):
                job_of[run_id] = job_id
            case Completed(code="ok", run_id=run_id, token=token) if (run_id, token) not in completed:
                completed.add((run_id, token))  # a repeat is told ok, too
            case Finished(code="ok") | Withdrawn(code="ok") | Detached(code="ok"):
                run_id = entry.run_id
            case _:
                continue
        if run_id in job_of:
            last[job_of[run_id]] = entry.index
    return {job_id for job_id, index in gone.items() if last.get(job_id, 0) > index}


def _gap_ms(job: Job) -> int:
    """Beyond the last tick by no more than a period: the jobs of the workload that end have one."""
    return 1000 * int(job.expressions[0].removeprefix("@every ").removesuffix("s"))


def _is_long_over(history: History, state: FinalState, job: Job) -> bool:
    """Its last run was over long ago, and nothing is to come. A paused one has ticks to come."""
    runs = runs_of(state, job.job_id)
    if job.paused_ms is not None or not runs or not all(run.state in FINAL_STATES for run in runs):
        return False
    if state.next_ms.get(job.job_id) is not None:
        return False
    ended_ms = max(run.finished_ms or 0 for run in runs)
    return history.wall_ms(history.end_s) - max(ended_ms, history.wall_ms(history.healed_s)) > FOLLOWED_S * 1000


def failing_jobs_auto_pause(history: History) -> Iterator[Violation]:
    """I8: a job is paused by itself only if it asked for that and has died so often; and one all of whose runs die is
    paused, and does not go on dying."""
    for entry in history.truth:
        if isinstance(entry, JobAutoChanged) and entry.version is not None:
            yield from _flaws_of_pause(history, entry)
    for state in history.states:
        for job in state.jobs.values():
            if job.pause_on_failure is None or job.version != 1 or job.deleted_ms is not None:
                continue
            dead = _long_dead(history, state, job)
            if len(dead) >= job.pause_on_failure:
                what = f"{state.node}: job {job.job_id} has {len(dead)} dead runs and no other, and is not paused"
                yield Violation(guarantee="effective-changes", message=what)


def _flaws_of_pause(history: History, entry: JobAutoChanged) -> Iterator[Violation]:
    job = next((state.jobs[entry.job_id] for state in history.states if entry.job_id in state.jobs), None)
    if job is None:
        return
    claims = Counter(
        one.run_id
        for one in history.truth
        if isinstance(one, Claimed) and one.job_id == entry.job_id and one.index <= entry.index
    )
    if job.pause_on_failure is None or claims.total() < job.pause_on_failure:
        what = f"job {entry.job_id} paused itself at index {entry.index}, after {claims.total()} attempts"
        yield Violation(guarantee="effective-changes", message=what)


def _long_dead(history: History, state: FinalState, job: Job) -> list[int]:
    """Ends of its dead runs, a while ago; none if any run of it ended otherwise."""
    runs = runs_of(state, job.job_id)
    if any(run.state is RunState.SUCCEEDED for run in runs):
        return []
    until_ms = history.wall_ms(history.end_s) - FOLLOWED_S * 1000
    ends_ms = [run.finished_ms or 0 for run in runs if run.state is RunState.DEAD]
    return [end_ms for end_ms in ends_ms if end_ms < until_ms]
