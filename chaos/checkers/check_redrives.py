"""A dead run that was redriven is attempted again under a higher token, once for each time that it was asked."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from chaos.history.events import Claimed, History, Operation, Redriven, Violation
from chaos.history.queries import latest_state
from node.interface import FINAL_STATES, Job, Run, RunState

SETTLED_S = 35.0
"""As of any run (check_state.py)."""
SEEN_LATE_S = 1.0
"""When an entry was applied is known (of real nodes) so much too late at most."""


def redriven_is_attempted(history: History) -> Iterator[Violation]:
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
                yield Violation(promise="I4", what=what)
            last[entry.run_id] = (entry.token, entry.attempt)
    for run_id, entry in waits.items():
        run = runs.get(run_id)
        if run is None or run.state in (RunState.DEAD, RunState.SUCCEEDED):
            yield from _never_claimed(entry)


def _never_claimed(redriven: Redriven | None) -> Iterator[Violation]:
    if redriven is not None:
        what = f"run {redriven.run_id} was redriven at index {redriven.index} and died without an attempt"
        yield Violation(promise="I4", what=what)


def redrives_are_kept(history: History) -> Iterator[Violation]:
    """I5: a redrive that was acknowledged happened, and one of many as often as it says."""
    runs = latest_state(history).runs
    for operation in history.operations:
        if operation.answer != "ok" or operation.kind not in ("redrive", "redrive_dead"):
            continue
        happened = sum(_is_about(entry, operation, runs) for entry in _redriven(history, operation))
        told = 1 if operation.kind == "redrive" else operation.redriven or 0
        if happened < told:
            what = f"{told} runs of {operation.subject} were redriven by {operation.ended_s:.3f}; it was {happened}"
            yield Violation(promise="I5", what=what)


def nothing_is_redriven_unasked(history: History) -> Iterator[Violation]:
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
            yield Violation(promise="I4", what=what)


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


def redriven_is_over(history: History) -> Iterator[Violation]:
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
                yield Violation(promise="I4", what=what)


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
