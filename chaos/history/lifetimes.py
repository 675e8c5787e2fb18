"""The life of each run on the true clock: when it was due, its claims and calls, and its end."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

from chaos.history.events import (
    Claimed,
    Completed,
    Detached,
    Finished,
    History,
    Redriven,
    RunChanged,
    TargetCall,
    TargetCallEnd,
)
from chaos.history.periods import Periods, during, union
from chaos.history.queries import Redrives, backfill_id_of, latest_state
from statemachine.model.records import FINAL_STATES, OVERDUE, UNAVAILABLE, Job, Run, RunKind, RunState


@dataclass(kw_only=True, slots=True)
class Attempt:
    """A claim, and what the target saw of it."""

    claim: Claimed
    start_s: float
    """The earliest time at which the claim lets its node start."""
    call: TargetCall | None
    call_end: TargetCallEnd | None
    report: Finished | Detached | Completed | None = None
    reported_s: float = inf
    """The time at which it gave up its slot."""
    freed_s: float = inf
    """The time at which it gave up its locks."""
    is_retried: bool = False

    @property
    def answer(self) -> TargetCallEnd | None:
        """The end of the call, if its node reported it as a failure."""
        is_failure = isinstance(self.report, Finished) and self.report.outcome == "failed"
        return self.call_end if is_failure else None

    @property
    def is_refused(self) -> bool:
        """True if the answer may make the run wait for its destination, and the run had no ordinary retry instead."""
        return self.answer is not None and (self.answer.is_rate_limit or self.answer.is_outage) and not self.is_retried

    @property
    def is_unsent(self) -> bool:
        """True if its node reported that it could not reach the target."""
        return isinstance(self.report, Finished) and self.report.is_unsent


@dataclass(kw_only=True, slots=True, eq=False)
class Lifetime:
    """A run from its creation or redrive to its end. `run` and `job` are the final records.

    Read only the fields of `job` that no workload edits. `stored_jobs_match_requests` compares them with the request.
    """

    run: Run
    job: Job
    created_s: float
    due_s: float
    is_tick: bool
    """True for a scheduled run, until it is redriven."""
    overlap_policy: str
    attempts: list[Attempt] = field(default_factory=list)
    end: RunChanged | None = None

    @property
    def end_s(self) -> float:
        return inf if self.end is None else self.end.at_s

    @property
    def start_s(self) -> float:
        """The time of the first call, or the end if there was none."""
        return next((attempt.call.at_s for attempt in self.attempts if attempt.call), self.end_s)

    @property
    def has_ended_uncalled(self) -> bool:
        return self.end is not None and not any(attempt.call for attempt in self.attempts)

    @property
    def has_ended_unexecuted(self) -> bool:
        """True if it has ended, and any call that its target received got a rate limit."""
        ends = (attempt.call_end for attempt in self.attempts if attempt.call)
        return self.end is not None and all(end is not None and end.is_rate_limit for end in ends)

    @property
    def has_given_way(self) -> bool:
        """True if its recorded reason is one with which an overdue tick ends. causes.py checks the reason."""
        reason = (self.end and self.end.reason) or ""
        return self.is_tick and reason.startswith((OVERDUE, UNAVAILABLE))

    @property
    def unfinished(self) -> Periods:
        return during(self.due_s, self.end_s)

    @property
    def claimed(self) -> Periods:
        """When the run was allowed to start, or held its locks."""
        return union(during(attempt.start_s, attempt.freed_s) for attempt in self.attempts)

    @property
    def concurrency_limit(self) -> int | None:
        return self.job.max_concurrent or (None if self.overlap_policy == "allow" else 1)


def attempts_of(history: History) -> dict[tuple[str, int], Attempt]:
    """Map (run ID, token) to each attempt."""
    calls = {(call.run_id, call.token): call for call in history.calls}
    ends = {(end.run_id, end.token): end for end in history.call_ends}
    attempts: dict[tuple[str, int], Attempt] = {}
    held: dict[str, Attempt] = {}
    for entry in history.truth:
        if isinstance(entry, Finished | Detached | Completed) and entry.code == "ok" and entry.run_id in held:
            attempt = attempts.get((entry.run_id, entry.token), held[entry.run_id])
            attempt.report = attempt.report if isinstance(attempt.report, Detached) else entry
        elif isinstance(entry, Claimed | RunChanged) and (last := held.get(entry.run_id)):
            state = entry.state if isinstance(entry, RunChanged) else RunState.QUEUED
            is_over = state not in (RunState.CLAIMED, RunState.RUNNING)
            if is_over or last.report:
                last.reported_s = min(last.reported_s, entry.at_s)
            if is_over:
                last.freed_s, last.is_retried = entry.at_s, state is RunState.RETRYING
                del held[entry.run_id]
        if isinstance(entry, Claimed):
            key, start_s = (entry.run_id, entry.token), max(entry.at_s, _seconds(history, entry.release_ms))
            attempt = Attempt(claim=entry, start_s=start_s, call=calls.get(key), call_end=ends.get(key))
            attempts[key] = held[entry.run_id] = attempt
    return attempts


def lifetimes_of(history: History) -> list[Lifetime]:
    """Return the lifetimes in order of creation. The hostile team's runs have none."""
    state, attempts = latest_state(history), attempts_of(history)
    overrides = {op.subject: op.overlap_policy for op in history.operations if op.kind in ("run_now", "backfill")}
    run_ids = {entry.run_id for entry in history.truth if isinstance(entry, RunChanged)}
    run_ids &= {run.run_id for run in state.runs.values() if run.job_id in state.jobs}
    redrives = Redrives(history)
    lifetimes: list[Lifetime] = []
    current: dict[str, Lifetime] = {}
    for entry in history.truth:
        if not isinstance(entry, RunChanged | Claimed | Redriven) or entry.run_id not in run_ids:
            continue
        run = state.runs[entry.run_id]
        is_end = isinstance(entry, RunChanged) and entry.state in FINAL_STATES
        life, is_redrive = current.get(run.run_id), isinstance(entry, Redriven)
        if life is None or is_redrive or (life.end and not is_end):
            if life is not None and life.end is None:  # The same entry ended and redrove it.
                life.end = RunChanged(index=entry.index, at_s=entry.at_s, run_id=run.run_id, state=RunState.DEAD)
            job, is_tick = state.jobs[run.job_id], run.kind is RunKind.SCHEDULED and not is_redrive
            stored = redrives.original(run).overlap_policy
            policy = None if is_redrive else overrides.get(backfill_id_of(run.run_id) or run.run_id, stored)
            waits = job.overlap_policy != "allow" and (is_redrive or run.kind is RunKind.BACKFILL)
            life = current[run.run_id] = Lifetime(
                run=run,
                job=job,
                created_s=entry.at_s,
                due_s=_seconds(history, run.due_ms) if is_tick else entry.at_s,
                is_tick=is_tick,
                overlap_policy=policy or ("queue_all" if waits else job.overlap_policy),
            )
            lifetimes.append(life)
        if isinstance(entry, Claimed):
            life.attempts.append(attempts[entry.run_id, entry.token])
        elif isinstance(entry, RunChanged) and is_end:
            life.end = entry
    for life in current.values():  # Events are only hints, so the stored record has the last word.
        run = life.run
        at_s = life.end_s if life.end else _seconds(history, run.finished_ms or 0)
        end = RunChanged(index=state.applied_index, at_s=at_s, run_id=run.run_id, state=run.state, reason=run.reason)
        life.end = end if run.state in FINAL_STATES else None
    return lifetimes


def _seconds(history: History, at_ms: int) -> float:
    """Convert a node's time to the test clock. A time from a wrong clock can be years after the end."""
    return min((at_ms - history.epoch_ms) / 1000, 2 * history.end_s)
