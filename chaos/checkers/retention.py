"""History stays as long as it was promised, and what should go does."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from chaos.history.events import Claimed, FinalState, History, Pruned, Violation
from chaos.history.queries import latest_state
from node.interface import FINAL_STATES, Job, Run, RunKind

DAY_MS = 86_400_000
KEEP_DAYS_DEFAULT = 90.0
STAYS_MS = 60_000
"""What is over for less stays, whatever the job says."""
CLOCKS_MS = 9_000
"""The cluster's clock, by which it is judged, may be ahead of a right one, or behind it, by so much."""
SWEPT_S = 66.0
"""Within this time whoever leads looks through all jobs."""


def no_early_pruning(history: History) -> Iterator[Violation]:
    """A run that was forgotten was over for a minute, and older than its job's `keep_days`, or there were `keep_runs`
    newer ones."""
    latest = latest_state(history)
    by_job = _by_job(latest)
    for entry in history.truth:
        if isinstance(entry, Pruned):
            run, job = latest.runs.get(entry.run_id), latest.jobs.get(entry.job_id)
            if run is None:
                continue
            now_ms = history.wall_ms(entry.at_s) + CLOCKS_MS
            flaw = _flaw_of(run, job, by_job[entry.job_id], now_ms)
            if flaw is not None:
                yield Violation(
                    guarantee="retention", message=f"run {run.run_id} was forgotten at {entry.at_s:.3f}: {flaw}"
                )


def _flaw_of(run: Run, job: Job | None, runs: Sequence[Run], now_ms: int) -> str | None:
    if run.state not in FINAL_STATES:
        return f"it is {run.state.value}"
    since_ms = now_ms - _ended_ms(run)
    if since_ms < STAYS_MS:
        return f"it was over for {since_ms / 1000:.1f} s"
    if since_ms > _keep_ms(job):
        return None
    newer = _newer(run, runs, now_ms)
    if job is None or job.keep_runs is None or newer < job.keep_runs:
        return f"it was over for {since_ms / 1000:.1f} s, of {_keep_ms(job) / 1000:.1f}, and {newer} were newer"
    return None


def _newer(run: Run, runs: Sequence[Run], now_ms: int) -> int:
    """In the order of a job's history: a backfill's run of a tick comes after the tick's own."""
    return sum((one.due_ms, one.run_id) > (run.due_ms, run.run_id) and one.created_ms <= now_ms for one in runs)


def _keep_ms(job: Job | None) -> float:
    days = None if job is None else job.keep_days
    return (KEEP_DAYS_DEFAULT if days is None else days) * DAY_MS


def _ended_ms(run: Run) -> int:
    return max(run.finished_ms or 0, run.until_ms or run.due_ms)


def pruned_runs_stay_deleted(history: History) -> Iterator[Violation]:
    """What was forgotten stays so: no node has it, and nobody is handed it again."""
    pruned: dict[str, int] = {}
    for entry in history.truth:
        if isinstance(entry, Pruned):
            pruned[entry.run_id] = entry.index
        elif isinstance(entry, Claimed) and entry.run_id in pruned:
            what = f"run {entry.run_id} was handed out at index {entry.index}, forgotten at {pruned[entry.run_id]}"
            yield Violation(guarantee="retention", message=what)
    for state in history.states:
        for run_id in _present(state).keys() & pruned.keys():
            if pruned[run_id] <= state.applied_index:
                what = f"{state.node}: run {run_id} is there, forgotten at index {pruned[run_id]}"
                yield Violation(guarantee="retention", message=what)


def expired_runs_are_pruned(history: History) -> Iterator[Violation]:
    """Of a job that keeps little, nothing is left, a look of the leader later, that was over for long enough and old
    enough, or of which there were enough newer ones. What says where the job stands stays."""
    since_s = max(history.leader_agreed_s or history.end_s, history.healed_s)
    swept_s = history.end_s - SWEPT_S
    if swept_s < since_s:
        return
    latest = latest_state(history)
    by_job = _by_job(latest)
    for run in _present(latest).values():
        job = latest.jobs.get(run.job_id)
        if job is not None and _must_be_gone(run, job, by_job[job.job_id], history.wall_ms(swept_s) - CLOCKS_MS):
            what = f"run {run.run_id}, which ended {_ended_ms(run)}, is still there; its job keeps less"
            yield Violation(guarantee="retention", message=what)


def _must_be_gone(run: Run, job: Job, runs: Sequence[Run], now_ms: int) -> bool:
    if run.state not in FINAL_STATES or _ended_ms(run) > now_ms - STAYS_MS:
        return False
    last_tick_ms = max((other.due_ms for other in runs if other.kind is RunKind.SCHEDULED), default=0)
    if run.kind is RunKind.SCHEDULED and run.due_ms >= min(last_tick_ms, job.first_due_ms or last_tick_ms):
        is_needed = job.deleted_ms is None and (run.due_ms >= last_tick_ms or job.paused_ms is not None)
        if is_needed:
            return False
    is_aged = job.keep_days is not None and _ended_ms(run) < now_ms - _keep_ms(job)
    newer = _newer(run, runs, now_ms)
    return is_aged or (job.keep_runs is not None and newer >= job.keep_runs)


def _present(state: FinalState) -> Mapping[str, Run]:
    """Runs that are really there."""
    gone = set(state.pruned_ids)
    return {run_id: run for run_id, run in state.runs.items() if run_id not in gone}


def _by_job(state: FinalState) -> Mapping[str, list[Run]]:
    by_job: defaultdict[str, list[Run]] = defaultdict(list)
    for run in state.runs.values():
        by_job[run.job_id].append(run)
    return by_job
