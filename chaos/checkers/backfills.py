"""Checkers for backfills, and for the args and overlap policy that a backfill or manual run may override."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime

from chaos.history.allowances import Allowance
from chaos.history.calendar_oracle import CalendarOracle
from chaos.history.events import (
    BackfillCancelled,
    BackfillRange,
    BackfillStepped,
    Claimed,
    FinalState,
    History,
    Operation,
    Redriven,
    Violation,
)
from chaos.history.queries import Redrives, acknowledged, backfill_id_of, latest_state
from chaos.history.tick_oracle import job_ticks
from chaos.model.retention import MIN_RETENTION_MS
from statemachine.model.records import FINAL_STATES, Backfill, Job, Run, RunKind

ADVANCE_S = Allowance(12.0)
"""Time for a backfill to advance after faults heal and its last run finishes."""


def backfills_cover_their_range(history: History) -> Iterator[Violation]:
    """Check that a backfill has exactly one run for each tick in its range that no calendar excludes.

    A cancelled backfill may stop early, but must leave no gaps.
    """
    calendars = CalendarOracle(history)
    for state in history.states:
        runs = _runs_by_backfill(state)
        for backfill in state.backfills.values():
            job = state.jobs.get(backfill.job_id)
            if job is not None:
                yield from _run_violations(state.node, backfill, job, runs.get(backfill.backfill_id, []), calendars)


def _run_violations(
    node: str, backfill: Backfill, job: Job, runs: list[Run], calendars: CalendarOracle
) -> Iterator[Violation]:
    where = f"{node}: backfill {backfill.backfill_id} of job {job.job_id}"
    ticks_ms = _ticks_of(job, backfill.from_ms, backfill.to_ms)
    created_ms = sorted(run.due_ms for run in runs)
    if len(created_ms) != backfill.made:
        yield Violation("no-silent-skips", f"{where} has {len(created_ms)} runs, but reports {backfill.made}")
    for due_ms in created_ms:
        if due_ms not in ticks_ms:
            yield Violation("no-silent-skips", f"{where} has a run for {due_ms}, which is not a tick in its range")
    until_ms = backfill.to_ms if backfill.state == "completed" else max(created_ms, default=0)
    for due_ms in sorted(ticks_ms - set(created_ms)):
        if due_ms < until_ms and not calendars.may_be_excluded(job, due_ms):
            yield Violation("no-silent-skips", f"{where} has no run for tick {due_ms}")
    for due_ms in created_ms:
        if not calendars.may_be_allowed(job, due_ms):
            yield Violation("no-silent-skips", f"{where} has a run for {due_ms}, on an excluded day")


def backfills_finish(history: History) -> Iterator[Violation]:
    """Check that a backfill completes when all its runs finish, and that only a client or a job deletion cancels it."""
    requested = {op.subject for op in history.operations if op.kind in ("cancel_backfill", "delete")}
    redrives = Redrives(history)
    for state in history.states:
        runs = _runs_by_backfill(state)
        for backfill in state.backfills.values():
            where = f"{state.node}: backfill {backfill.backfill_id}"
            if backfill.state == "cancelled" and not requested & {backfill.backfill_id, backfill.job_id}:
                yield Violation("at-least-once", f"{where} is cancelled ({backfill.reason}) without a request")
            own_runs = runs.get(backfill.backfill_id, [])
            if backfill.state == "running" and _is_stuck(history, own_runs):
                message = (
                    f"{where} is still running {ADVANCE_S:.0f} s after healing, although all its runs are finished"
                )
                yield Violation("at-least-once", message)
            for run in own_runs:
                if backfill.state == "completed" and redrives.original(run).state not in FINAL_STATES:
                    yield Violation("at-least-once", f"{where} is completed, but its run {run.run_id} is {run.state}")


def _is_stuck(history: History, runs: list[Run]) -> bool:
    ended_ms = max((run.finished_ms or 0 for run in runs), default=0)
    return all(run.state in FINAL_STATES for run in runs) and history.healthy_s_since(ended_ms) > ADVANCE_S


def backfills_match_requests(history: History) -> Iterator[Violation]:
    """Check that acknowledged backfills are stored as requested, and that no unrequested backfill exists."""
    requested = [op for op in history.operations if op.kind == "backfill" and op.result != "fail"]
    ranges = {op.backfill_range for op in requested}
    for state in history.states:
        for op in requested:
            found = state.backfills.get(op.subject or "")
            if found is None and _may_be_pruned(history, state, op):
                continue
            if op.result == "ok" and (found is None or _range_of(found) != op.backfill_range):
                message = f"{state.node}: backfill {op.subject} was acknowledged but is stored as {found}"
                yield Violation("durability", message)
        for backfill in state.backfills.values():
            if _range_of(backfill) not in ranges:
                message = f"{state.node}: backfill {backfill.backfill_id} of job {backfill.job_id} was never requested"
                yield Violation("durability", message)


def _may_be_pruned(history: History, state: FinalState, backfill: Operation) -> bool:
    """Return whether retention may have deleted the backfill along with its job."""
    job = None if backfill.backfill_range is None else state.jobs.get(backfill.backfill_range.job_id)
    stuck_s = history.end_s - backfill.invoked_s
    return job is not None and job.deleted_ms is not None and stuck_s >= MIN_RETENTION_MS / 1000


def dry_runs_are_accurate(history: History) -> Iterator[Violation]:
    """Check that a dry run reports the correct tick count, first tick and last tick.

    If a calendar may have excluded some ticks, only bounds on the count are checked.
    """
    calendars = CalendarOracle(history)
    jobs = {job.job_id: job for state in history.states for job in state.jobs.values()}
    for operation in history.operations:
        planned, requested = operation.planned, operation.backfill_range
        if planned is None or requested is None or requested.job_id not in jobs:
            continue
        job = jobs[requested.job_id]
        all_ms = _ticks_of(job, requested.from_ms, requested.to_ms)
        least_ms = {tick for tick in all_ms if not calendars.may_be_excluded(job, tick)}
        reported = (planned.count, planned.first_ms, planned.last_ms)
        exact = (len(all_ms), min(all_ms, default=None), max(all_ms, default=None))
        if reported != exact if least_ms == all_ms else not len(least_ms) <= planned.count <= len(all_ms):
            message = f"dry run of job {job.job_id} at {operation.ended_s:.3f} reported {reported}, expected {exact}"
            yield Violation("linearizable-reads", message)


def cancelled_backfills_stop(history: History) -> Iterator[Violation]:
    """Check that a cancelled backfill stays cancelled, and creates or dispatches no more runs, except redrives."""
    cancelled: dict[str, int] = {}
    redriven: set[str] = set()
    for entry in history.truth:
        match entry:
            case BackfillCancelled(backfill_id=backfill_id):
                cancelled[backfill_id] = entry.index
            case BackfillStepped(backfill_id=backfill_id, ticks_ms=ticks_ms) if backfill_id in cancelled and ticks_ms:
                message = (
                    f"backfill {backfill_id} created {len(ticks_ms)} runs at index {entry.index}, after cancellation"
                )
                yield Violation("effective-changes", message)
            case Redriven(run_id=run_id):
                redriven.add(run_id)
            case Claimed(run_id=run_id) if backfill_id_of(run_id) in cancelled and run_id not in redriven:
                message = f"run {run_id} was dispatched at index {entry.index}, after its backfill was cancelled"
                yield Violation("effective-changes", message)
    for operation in acknowledged(history, "cancel_backfill"):
        yield from _lost_cancels(history, operation)


def _lost_cancels(history: History, operation: Operation) -> Iterator[Violation]:
    requests = [op for op in history.operations if op.kind == "backfill" and op.subject == operation.subject]
    for state in history.states:
        found = state.backfills.get(operation.subject or "")
        if found is None and any(_may_be_pruned(history, state, op) for op in requests):
            continue
        if found is None or found.state != "cancelled":
            label = "unknown" if found is None else found.state
            message = f"backfill {operation.subject} is {label}, but was cancelled at {operation.ended_s:.3f}"
            yield Violation("effective-changes", f"{state.node}: {message}")


def _runs_by_backfill(state: FinalState) -> Mapping[str, list[Run]]:
    runs: defaultdict[str, list[Run]] = defaultdict(list)
    for run in state.runs.values():
        if run.kind is RunKind.BACKFILL:
            runs[backfill_id_of(run.run_id) or ""].append(run)
    return runs


def _ticks_of(job: Job, from_ms: int, to_ms: int) -> set[int]:
    if job.run_at_ms is not None:
        return {job.run_at_ms} if from_ms <= job.run_at_ms < to_ms else set()
    return job_ticks(job, from_ms, to_ms - 1)


def _range_of(backfill: Backfill) -> BackfillRange:
    return BackfillRange(job_id=backfill.job_id, from_ms=backfill.from_ms, to_ms=backfill.to_ms)


def targets_receive_args(history: History) -> Iterator[Violation]:
    """Check that a target receives the run's args if they were overridden, and otherwise the job's.

    The workload never changes a job's args.
    """
    latest = latest_state(history)
    jobs, runs = latest.jobs, latest.runs
    for call in history.calls:
        run, job = runs.get(call.run_id), jobs.get(call.job_id)
        if run is None or job is None or call.args is None:
            continue
        expected = _own_args(latest, run) or job.args.decode()
        if call.args != expected:
            message = f"run {run.run_id} was called with {call.args[:100]}, expected {expected[:100]}"
            yield Violation("durability", message)


def targets_receive_due_time(history: History) -> Iterator[Violation]:
    """Check that a target receives the run's due time, which for catch-up and backfill runs is the original tick."""
    runs = latest_state(history).runs
    for call in history.calls:
        run = runs.get(call.run_id)
        if run is None or call.due_at is None:
            continue
        due_at = datetime.fromtimestamp(run.due_ms / 1000, UTC).isoformat(timespec="milliseconds")
        if call.due_at != due_at.replace("+00:00", "Z"):
            message = f"run {run.run_id} was called with due time {call.due_at}, expected {due_at}"
            yield Violation("no-silent-skips", message)


def overrides_match_requests(history: History) -> Iterator[Violation]:
    """Check that manual and backfill runs have the requested args and overlap policy.

    The overlap policy applies until the first redrive.
    """
    latest = latest_state(history)
    runs = latest.runs
    redrives = Redrives(history)
    requested = {op.subject: op for op in history.operations if op.result == "ok"}
    for run in runs.values():
        operation = requested.get(backfill_id_of(run.run_id) or run.run_id)
        if operation is None or operation.kind not in ("run_now", "backfill"):
            continue
        args = _own_args(latest, run)
        if args != operation.args:
            yield Violation("durability", f"run {run.run_id} has args {args}, but the request had {operation.args}")
        is_own = operation.kind == "run_now" or operation.overlap_policy is not None
        if is_own and (policy := redrives.original(run).overlap_policy) != operation.overlap_policy:
            message = f"run {run.run_id} has overlap policy {policy}, requested {operation.overlap_policy}"
            yield Violation("durability", message)


def _own_args(state: FinalState, run: Run) -> str | None:
    args = state.backfills.get(backfill_id_of(run.run_id) or "", run).args
    return None if args is None else args.decode()
