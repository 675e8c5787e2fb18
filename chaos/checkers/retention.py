"""Checkers for run history: runs are pruned only when they expire, and are archived only in durable files."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter

from chaos.history.allowances import MAINTENANCE_S, Allowance
from chaos.history.events import Archived, Claimed, FileListed, FinalState, History, Pruned, Violation
from chaos.history.queries import latest_state, runs_of
from chaos.history.windows import clock_lead_s
from statemachine.model.records import FINAL_STATES, Job, Run, RunKind

DAY_MS = 86_400_000
KEEP_DAYS_DEFAULT = 90.0
MIN_RETENTION_MS = Allowance(60_000, "concepts/how-it-works.md#background-work", "for at least a minute")
"""Minimum time for which a finished run is kept, whatever the job's settings."""
SCAN_S = Allowance(66.0, "concepts/how-it-works.md#background-work", "about once a minute")
"""Time for the leader to scan all jobs."""
STORED_CLOCK_S = Allowance(9.0, "concepts/how-it-works.md#background-work", "up to 9 s old")

_outcome = attrgetter("state", "reason", "token", "attempt", "attempts", "finished_ms", "job_version", "count")


def no_early_pruning(history: History) -> Iterator[Violation]:
    """Check that a pruned run had been finished for a minute, and was past `keep_days` or `keep_runs`."""
    latest = latest_state(history)
    by_job = _by_job(latest)
    for entry in history.truth:
        if isinstance(entry, Pruned):
            run, job = latest.runs.get(entry.run_id), latest.jobs.get(entry.job_id)
            if run is None:
                continue
            now_ms = history.wall_ms(entry.at_s + clock_lead_s(history, entry.at_s))
            problem = _early_pruning_problem(run, job, by_job[entry.job_id], now_ms)
            if problem is not None:
                yield Violation("retention", f"run {run.run_id} was pruned too early, at {entry.at_s:.3f}: {problem}")


def may_have_expired(history: History, state: FinalState, run: Run) -> bool:
    """Return whether a finished run was past `keep_days` or `keep_runs` when the test ended."""
    job, now_ms = state.jobs.get(run.job_id), history.wall_ms(history.end_s + clock_lead_s(history, history.end_s))
    if (
        job is not None
        and job.keep_runs is not None
        and _newer(run, runs_of(state, job.job_id), now_ms) >= job.keep_runs
    ):
        return True
    return now_ms - _ended_ms(run) > _keep_ms(job)


def _early_pruning_problem(run: Run, job: Job | None, runs: Sequence[Run], now_ms: int) -> str | None:
    if run.state not in FINAL_STATES:
        return f"it is {run.state.value}"
    since_ms = now_ms - _ended_ms(run)
    if since_ms < MIN_RETENTION_MS:
        return f"it had finished only {since_ms / 1000:.1f} s earlier"
    if since_ms > _keep_ms(job):
        return None
    newer = _newer(run, runs, now_ms)
    if job is None or job.keep_runs is None or newer < job.keep_runs:
        return f"its age was {since_ms / 1000:.1f} s of {_keep_ms(job) / 1000:.1f} s, and {newer} runs were newer"
    return None


def _newer(run: Run, runs: Sequence[Run], now_ms: int) -> int:
    """Count the newer runs in the job's history. A backfill run sorts after the scheduled run of the same tick."""
    return sum((other.due_ms, other.run_id) > (run.due_ms, run.run_id) and other.created_ms <= now_ms for other in runs)


def _keep_ms(job: Job | None) -> float:
    days = None if job is None else job.keep_days
    return (KEEP_DAYS_DEFAULT if days is None else days) * DAY_MS


def _ended_ms(run: Run) -> int:
    return max(run.finished_ms or 0, run.until_ms or run.due_ms)


def pruned_runs_stay_deleted(history: History) -> Iterator[Violation]:
    """Check that a pruned run is absent from every node and is never dispatched again."""
    pruned: dict[str, int] = {}
    for entry in history.truth:
        if isinstance(entry, Pruned):
            pruned[entry.run_id] = entry.index
        elif isinstance(entry, Claimed) and entry.run_id in pruned:
            message = f"run {entry.run_id} was dispatched at index {entry.index}, but pruned at {pruned[entry.run_id]}"
            yield Violation("retention", message)
    for state in history.states:
        for run_id in _present(state).keys() & pruned.keys():
            if pruned[run_id] <= state.applied_index:
                message = f"{state.node}: run {run_id} still exists, but was pruned at index {pruned[run_id]}"
                yield Violation("retention", message)


def expired_runs_are_pruned(history: History) -> Iterator[Violation]:
    """Check that a retention scan prunes every expired run.

    A job's latest scheduled runs may be kept, because they record how far its schedule has advanced.
    """
    since_s = max(history.leader_agreed_s or history.end_s, history.healed_s)
    scanned_s = history.end_s - SCAN_S
    if scanned_s < since_s:
        return
    latest = latest_state(history)
    by_job = _by_job(latest)
    for run in _present(latest).values():
        job = latest.jobs.get(run.job_id)
        if job is not None and _has_expired(run, job, by_job[job.job_id], history.wall_ms(scanned_s - STORED_CLOCK_S)):
            message = f"run {run.run_id}, finished at {_ended_ms(run)}, has expired but was not pruned"
            yield Violation("retention", message)


def _has_expired(run: Run, job: Job, runs: Sequence[Run], now_ms: int) -> bool:
    if run.state not in FINAL_STATES or _ended_ms(run) > now_ms - MIN_RETENTION_MS:
        return False
    last_tick_ms = max((other.due_ms for other in runs if other.kind is RunKind.SCHEDULED), default=0)
    needed_ms: float = last_tick_ms
    if job.paused_ms is not None:  # A resume can fire the ticks that the pause held back.
        needed_ms = min(last_tick_ms, job.first_due_ms or last_tick_ms, job.paused_ms - job.jitter_s * 1000)
    if run.kind is RunKind.SCHEDULED and job.deleted_ms is None and run.due_ms >= needed_ms:
        return False
    is_aged = job.keep_days is not None and _ended_ms(run) < now_ms - _keep_ms(job)
    newer = _newer(run, runs, now_ms)
    return is_aged or (job.keep_runs is not None and newer >= job.keep_runs)


def _present(state: FinalState) -> Mapping[str, Run]:
    """Return the runs that have not been pruned."""
    pruned = set(state.pruned_ids)
    return {run_id: run for run_id, run in state.runs.items() if run_id not in pruned}


def _by_job(state: FinalState) -> Mapping[str, list[Run]]:
    by_job: defaultdict[str, list[Run]] = defaultdict(list)
    for run in state.runs.values():
        by_job[run.job_id].append(run)
    return by_job


def archived_runs_are_kept(history: History) -> Iterator[Violation]:
    """Check that every run that left the database was finished, and is still in the history, unchanged or redriven."""
    for entry in history.truth:
        if not isinstance(entry, Archived):
            continue
        run = entry.run
        if run.state not in FINAL_STATES:
            yield Violation("history", f"run {run.run_id} was archived while it was {run.state.value}")
        for state in history.states:
            if state.applied_index < entry.index or run.job_id not in state.jobs:
                continue
            found = state.runs.get(run.run_id)
            if found is None:
                yield Violation("history", f"{state.node}: run {run.run_id} was archived at {entry.at_s:.3f} and lost")
            elif found.retries <= run.retries and _outcome(found) != _outcome(run):
                yield Violation("history", f"{state.node}: run {run.run_id} changed after it was archived")


def files_are_durable(history: History) -> Iterator[Violation]:
    """Check that a majority of the members had a file when it was listed. Only the simulator counts the copies."""
    members = sum(node not in history.workers for node in history.tags)
    for entry in history.truth:
        if isinstance(entry, FileListed) and entry.copies is not None and entry.copies <= members // 2:
            message = f"{entry.path} was listed at {entry.at_s:.3f} with copies on {entry.copies} of {members} members"
            yield Violation("history", message)


def members_have_all_files(history: History) -> Iterator[Violation]:
    """Check that every node has fetched every file, once the cluster has been healthy for 15 s."""
    listed_s = {entry.path: entry.at_s for entry in history.truth if isinstance(entry, FileListed)}
    healthy_s = max(history.healed_s, history.caught_up_s or history.end_s)
    for state in history.states:
        for path in state.missing_files:
            if max(listed_s.get(path, 0.0), healthy_s) + MAINTENANCE_S < history.end_s:
                yield Violation("history", f"{state.node} still lacks the history file {path}")
