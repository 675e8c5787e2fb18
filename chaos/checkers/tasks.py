"""Checkers for the rules that only tasks have. Other checkers treat a pull as a claim, and a function as a call."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from chaos.checkers.groups import CLOCK_FAULTS
from chaos.checkers.leases import KILL_NOTICE_S
from chaos.checkers.timing import BOUND_MS
from chaos.history.application import TASK_LIMITS
from chaos.history.events import OBSERVATION_LAG_S, Claimed, Completed, History, TargetCall, Violation
from chaos.history.queries import latest_state
from statemachine.model.targets import TaskTarget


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
    slack_s = OBSERVATION_LAG_S + BOUND_MS / 1000 * any(fault.kind in CLOCK_FAULTS for fault in history.faults)
    last: dict[str, Claimed] = {}
    outcomes: dict[tuple[str, int], str] = {}
    for entry in history.truth:
        if isinstance(entry, Completed) and entry.code == "ok":
            outcomes.setdefault((entry.run_id, entry.token), entry.outcome)
        elif isinstance(entry, Claimed) and entry.is_pulled and entry.job_id in jobs:
            before, last[entry.run_id] = last.get(entry.run_id), entry
            if before is None or (key := (before.run_id, before.token)) not in started:
                continue
            # A lease counts from before its commit, but a worker starts only with half of it left.
            may_have_expired = entry.at_s >= before.at_s + jobs[entry.job_id].lease_s / 2 - slack_s
            if outcomes.get(key) == "succeeded" or not (key in outcomes or may_have_expired):
                message = (
                    f"run {entry.run_id} was taken again at {entry.at_s:.3f} without a failure or an expired lease"
                )
                yield Violation("at-least-once", message)
