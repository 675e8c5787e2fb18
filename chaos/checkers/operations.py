"""I8: a cancel that was acknowledged is never lost, and what was cancelled is over."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping

from chaos.history.events import Claimed, Completed, History, Operation, Redriven, TargetCall, Violation
from chaos.history.queries import first_deliveries, latest_state
from node.interface import FINAL_STATES, Job, Run, RunKind, RunState

KILLED_S = 0.1
"""So soon after a run has ended, the target of its attempt has noticed."""
WAKES_S = 1.0
"""And after a node that was stopped meanwhile wakes."""


def cancels_are_durable(history: History) -> Iterator[Violation]:
    """I8: a run whose cancel was acknowledged ends cancelled, on every node, whatever its attempt comes to."""
    for cancel in _acknowledged(history):
        for state in history.states:
            run = state.runs.get(cancel.subject or "")
            if run is None or run.state is not RunState.CANCELLED:
                found = "unknown" if run is None else run.state.value
                what = f"{state.node}: run {cancel.subject} is {found}, it was cancelled by {cancel.ended_s:.3f}"
                yield Violation(guarantee="effective-changes", message=what)


def cancelled_runs_stop(history: History) -> Iterator[Violation]:
    """I8: once a cancel is effective, no attempt of the run begins, and the one that was under way has been killed. A
    node that is stopped kills when it wakes; what a killed node had sent cannot be taken back. An attempt that its
    target has completed is over, though the 202 may be on its way still."""
    effects: defaultdict[str, list[TargetCall]] = defaultdict(list)
    for effect in history.calls:
        effects[effect.run_id].append(effect)
    ends = {(end.run_id, end.token, end.node): end.at_s for end in history.call_ends}
    completed = {(one.run_id, one.token) for one in history.truth if isinstance(one, Completed) and one.code == "ok"}
    for cancel in _acknowledged(history):
        if not cancel.effective:
            continue
        for effect in effects[cancel.subject or ""]:
            ended_s = ends.get((effect.run_id, effect.token, effect.node), history.end_s)
            if effect.at_s > cancel.ended_s:
                what = f"run {effect.run_id} started at {effect.at_s:.3f}, it was cancelled by {cancel.ended_s:.3f}"
                yield Violation(guarantee="effective-changes", message=what)
            elif (effect.run_id, effect.token) in completed:
                continue
            elif ended_s > _must_end_s(history, cancel, effect) and not history.went_down(
                effect.node, effect.at_s, ended_s
            ):
                what = f"{effect.node} ran {effect.run_id} until {ended_s:.3f}, it was over by {cancel.ended_s:.3f}"
                yield Violation(guarantee="effective-changes", message=what)


def _acknowledged(history: History) -> Iterator[Operation]:
    return (one for one in history.operations if one.kind == "cancel" and one.result == "ok")


def _must_end_s(history: History, cancel: Operation, effect: TargetCall) -> float:
    absent_until_s = history.outage_end_s(effect.node, cancel.ended_s)
    return cancel.ended_s + KILLED_S if absent_until_s is None else absent_until_s + WAKES_S


CHANGES = ("pause", "resume", "update")


def old_definitions_start_nothing(history: History) -> Iterator[Violation]:
    """I8: once a pause, a resume or an update is acknowledged as effective, no run of an earlier definition reaches
    its target for the first time."""
    runs = latest_state(history).runs
    for change, effect in _first_deliveries_after(history):
        run = runs.get(effect.run_id)
        if run is not None and change.version is not None and run.job_version < change.version:
            what = (
                f"run {run.run_id} of version {run.job_version} started at {effect.at_s:.3f}; the {change.kind} to "
                f"version {change.version} was effective by {change.ended_s:.3f}"
            )
            yield Violation(guarantee="effective-changes", message=what)


def paused_jobs_start_no_ticks(history: History) -> Iterator[Violation]:
    """I8: from a pause that is effective until somebody asks for the next change of the job, no tick of it starts; what
    is asked for by hand does."""
    runs = latest_state(history).runs
    for change, effect in _first_deliveries_after(history):
        run = runs.get(effect.run_id)
        if change.kind != "pause" or run is None or run.kind is not RunKind.SCHEDULED:
            continue
        if effect.at_s < _next_change_s(history, change):
            what = f"run {run.run_id} started at {effect.at_s:.3f}, its job was paused by {change.ended_s:.3f}"
            yield Violation(guarantee="effective-changes", message=what)


def _first_deliveries_after(history: History) -> Iterator[tuple[Operation, TargetCall]]:
    """Effective changes, with each first delivery of their job that began after they were acknowledged."""
    effects: defaultdict[str, list[TargetCall]] = defaultdict(list)
    for effect in first_deliveries(history):
        effects[effect.job_id].append(effect)
    for change in history.operations:
        if change.kind in CHANGES and change.result == "ok" and change.effective and change.subject is not None:
            for effect in effects[change.subject]:
                if effect.at_s > change.ended_s:
                    yield change, effect


def _next_change_s(history: History, change: Operation) -> float:
    """When the next change of the job was asked for, whatever came of it."""
    asked = (one for one in history.operations if one.subject == change.subject and one.kind in CHANGES)
    return min((one.invoked_s for one in asked if one.invoked_s > change.invoked_s), default=float("inf"))


SETTLED_S = 35.0
"""As of any run (check_state.py)."""
SEEN_LATE_S = 1.0
"""When an entry was applied is known (of real nodes) so much too late at most."""


def redriven_runs_are_dispatched(history: History) -> Iterator[Violation]:
    """I4: what was redriven is handed out again, as a later attempt under a higher token, unless it is skipped or
    cancelled before that, or waits."""
    runs = latest_state(history).runs
    last: dict[str, tuple[int, int]] = {}
    waits: dict[str, Redriven] = {}
    for entry in history.truth:
        if isinstance(entry, Redriven):
            yield from _never_claimed(waits.get(entry.run_id))
            waits[entry.run_id] = entry
        elif isinstance(entry, Claimed):
            token, attempt = last.get(entry.run_id, (0, 0))
            if waits.pop(entry.run_id, None) is not None and (entry.token <= token or entry.attempt <= attempt):
                what = (
                    f"run {entry.run_id} was redriven as attempt {entry.attempt} under token {entry.token}, after "
                    f"attempt {attempt} under token {token}"
                )
                yield Violation(guarantee="at-least-once", message=what)
            last[entry.run_id] = (entry.token, entry.attempt)
    for run_id, entry in waits.items():
        run = runs.get(run_id)
        if run is None or run.state in (RunState.DEAD, RunState.SUCCEEDED):
            yield from _never_claimed(entry)


def _never_claimed(redriven: Redriven | None) -> Iterator[Violation]:
    if redriven is not None:
        what = f"run {redriven.run_id} was redriven at index {redriven.index} and died without an attempt"
        yield Violation(guarantee="at-least-once", message=what)


def redrives_are_durable(history: History) -> Iterator[Violation]:
    """I5: a redrive that was acknowledged happened, and one of many as often as it says."""
    runs = latest_state(history).runs
    for operation in history.operations:
        if operation.result != "ok" or operation.kind not in ("redrive", "redrive_dead"):
            continue
        happened = sum(_is_about(entry, operation, runs) for entry in _redriven(history, operation))
        told = 1 if operation.kind == "redrive" else operation.redriven or 0
        if happened < told:
            what = f"{told} runs of {operation.subject} were redriven by {operation.ended_s:.3f}; it was {happened}"
            yield Violation(guarantee="durability", message=what)


def no_unrequested_redrives(history: History) -> Iterator[Violation]:
    """I4: no run is redriven more often than somebody asked for that, or may have."""
    runs = latest_state(history).runs
    asked: Counter[str] = Counter()
    for operation in history.operations:
        if operation.kind in ("redrive", "redrive_dead"):
            asked[operation.subject or ""] += operation.tries
    for run_id, count in Counter(one.run_id for one in history.truth if isinstance(one, Redriven)).items():
        job_id = runs[run_id].job_id if run_id in runs else ""
        if count > asked[run_id] + asked[job_id]:
            what = f"run {run_id} was redriven {count} times, {asked[run_id] + asked[job_id]} were asked for"
            yield Violation(guarantee="at-least-once", message=what)


def _backoff_ms_max(job: Job, run: Run) -> int:
    """Back-offs go on growing after a redrive. What waits for longer waits for a time that is wrong."""
    backoff_s = min(job.backoff_base_s * job.backoff_multiplier ** (len(run.attempts) - 1), job.backoff_max_s)
    return round(1000 * backoff_s * (1 + job.backoff_jitter))


def _moved_s(history: History, job: Job, run: Run) -> float:
    """When it last went on, or is to: one that waited for others of its job begins later."""
    ended_ms = max((one.finished_ms or 0 for one in run.attempts), default=0)
    moved_ms = max(run.release_ms, run.claimed_ms or 0, run.finished_ms or 0, ended_ms)
    if run.retry_at_ms is not None:
        moved_ms = max(moved_ms, min(run.retry_at_ms, moved_ms + _backoff_ms_max(job, run)))
    return (moved_ms - history.wall_ms(0.0)) / 1000


def redriven_runs_finish(history: History) -> Iterator[Violation]:
    """I4: what was redriven comes to an end again."""
    redriven = {entry.run_id: entry.at_s for entry in history.truth if isinstance(entry, Redriven)}
    for state in history.states:
        active = {run.job_id for run in state.runs.values() if run.exclusive and run.state not in FINAL_STATES}
        for run_id, at_s in redriven.items():
            run = state.runs.get(run_id)
            if run is None or run.state in FINAL_STATES or (run.parked and run.job_id in active):
                continue
            rests_s = history.end_s - max(at_s, history.healed_s, _moved_s(history, state.jobs[run.job_id], run))
            if rests_s > SETTLED_S:
                what = f"{state.node}: run {run_id} is {run.state.value} {rests_s:.0f} s after it was redriven"
                yield Violation(guarantee="at-least-once", message=what)


def _redriven(history: History, operation: Operation) -> Iterator[Redriven]:
    return (
        entry
        for entry in history.truth
        if isinstance(entry, Redriven) and operation.invoked_s <= entry.at_s <= operation.ended_s + SEEN_LATE_S
    )


def _is_about(entry: Redriven, operation: Operation, runs: Mapping[str, Run]) -> bool:
    if operation.kind == "redrive":
        return entry.run_id == operation.subject
    return entry.run_id in runs and runs[entry.run_id].job_id == operation.subject
