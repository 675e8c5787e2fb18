"""Checkers for the rules that only tasks have. Other checkers treat a pull as a claim, and a function as a call."""

from collections import defaultdict
from collections.abc import Iterator

from chaos.history.allowances import PROMPT_S, Allowance
from chaos.history.application import TASK_LIMITS
from chaos.history.events import Claimed, Completed, History, TargetCall, Violation
from chaos.history.queries import latest_state
from chaos.history.windows import CLOCK_MEMORY_S, KILL_NOTICE_S, clock_spread_s, has_fault
from statemachine.model.targets import TaskTarget

LEASE_USED = Allowance(0.5)
"""The part of a lease that can pass before a delayed poll commits."""


def tasks_stay_within_max_concurrent(history: History) -> Iterator[Violation]:
    """Check that all workers together never run more functions of a task than its `max_concurrent`."""
    jobs = latest_state(history).jobs.values()
    tasks = {job.job_id: job.target.task for job in jobs if isinstance(job.target, TaskTarget)}
    ends_s = {(end.run_id, end.token): end.at_s for end in history.call_ends}
    active: defaultdict[str, list[TargetCall]] = defaultdict(list)
    for call in sorted((call for call in history.calls if call.job_id in tasks), key=lambda call: call.at_s):
        task, at_s = tasks[call.job_id], call.at_s + KILL_NOTICE_S
        others = [one for one in active[task] if ends_s.get((one.run_id, one.token), history.end_s) > at_s]
        if (limit := TASK_LIMITS[task]) is not None and len(others) >= limit:
            message = f"run {call.run_id} started at {call.at_s:.3f} beside {', '.join(one.run_id for one in others)}"
            yield Violation("concurrency-limits", f"task {task} allows {limit}, but {message}")
        active[task] = [*others, call]


def repeated_tasks_have_a_cause(history: History) -> Iterator[Violation]:
    """Check that a task's run is handed out again only after its worker reported a failure or its lease ran out."""
    jobs = latest_state(history).jobs
    started = {(call.run_id, call.token) for call in history.calls}
    last: dict[str, Claimed] = {}
    outcomes: dict[tuple[str, int], str] = {}
    for entry in history.truth:
        if isinstance(entry, Completed) and entry.code == "ok":
            outcomes.setdefault((entry.run_id, entry.token), entry.outcome)
        elif isinstance(entry, Claimed) and entry.is_pulled and entry.job_id in jobs:
            before, last[entry.run_id] = last.get(entry.run_id), entry
            if before is None or (key := (before.run_id, before.token)) not in started:
                continue
            may_have_expired = entry.at_s >= _earliest_expiry_s(history, before, jobs[entry.job_id].lease_s)
            if outcomes.get(key) == "succeeded" or not (key in outcomes or may_have_expired):
                message = (
                    f"run {entry.run_id} was taken again at {entry.at_s:.3f} without a failure or an expired lease"
                )
                yield Violation("at-least-once", message)


def _earliest_expiry_s(history: History, pull: Claimed, lease_s: float) -> float:
    """Return the earliest end of a lease, which counts from the time at which the poll was proposed."""
    commit_s = LEASE_USED * lease_s if has_fault(history, pull.at_s - CLOCK_MEMORY_S, pull.at_s) else PROMPT_S
    error_s = history.observation_lag_s + clock_spread_s(history, pull.at_s, pull.at_s + lease_s)
    return pull.at_s + lease_s - commit_s - error_s
