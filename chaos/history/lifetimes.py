"""The life of each run on the true clock: when it was due, its claims and calls, and its end."""

from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from itertools import zip_longest
from math import inf
from operator import attrgetter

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
from chaos.history.queries import Redrives, backfill_id_of, latest_state, parent_id_of
from statemachine.model.records import FINAL_STATES, OVERDUE, UNAVAILABLE, Job, Run, RunKind, RunState, WaitsFor

_NOT_LET_THROUGH = (None, WaitsFor.TIME, WaitsFor.RESUME, WaitsFor.EARLIER_RUN, WaitsFor.NODE_RUNS)


def is_let_through(change: RunChanged | None) -> bool:
    """Return whether a change left a run past its overlap policy and unfinished. A parent is neither."""
    return change is not None and change.waits_for not in _NOT_LET_THROUGH


def is_waiting_for_its_time(change: RunChanged) -> bool:
    """Return whether a change left a run ahead of its due time, where no overlap policy has seen it yet."""
    return change.waits_for is WaitsFor.TIME


def is_queued(change: RunChanged | None) -> bool:
    """Return whether a change left a run in its job's queue."""
    return change is not None and change.waits_for is WaitsFor.EARLIER_RUN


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
    def is_lost(self) -> bool:
        """True if its node reported that it does not know the result."""
        return isinstance(self.report, Finished) and self.report.outcome == "lost"

    @property
    def is_unsent(self) -> bool:
        """True if its node reported that it could not reach the target."""
        return isinstance(self.report, Finished) and self.report.is_unsent


@dataclass(kw_only=True, eq=False)
class Lifetime:
    """A run from its creation or redrive to its end. `run` and `job` are the final records.

    Read only the fields of `job` that no workload edits. `stored_jobs_match_requests` compares them with the request.
    """

    run: Run
    job: Job
    created_s: float
    due_s: float
    is_tick: bool
    """True for a scheduled run and its node runs, until it is redriven."""
    is_redrive: bool = False
    override: str | None = None
    """The overlap policy that a manual run or a backfill requested."""
    parent_id: str
    """The ID of a node run's parent, or else its own."""
    backfill_id: str | None = None
    node: str | None = None
    """The node of a node run."""
    is_parent: bool = False
    attempts: list[Attempt] = field(default_factory=list)
    changes: list[RunChanged] = field(default_factory=list)
    """Its transitions, in the order of the log."""
    end: RunChanged | None = None

    @property
    def end_s(self) -> float:
        return inf if self.end is None else self.end.at_s

    @cached_property
    def start_s(self) -> float:
        """The time of the first call, or the end if there was none."""
        return next((attempt.call.at_s for attempt in self.attempts if attempt.call), self.end_s)

    @cached_property
    def is_called(self) -> bool:
        return any(attempt.call for attempt in self.attempts)

    @cached_property
    def has_ended_uncalled(self) -> bool:
        return self.end is not None and not self.is_called

    @property
    def has_ended_executed(self) -> bool:
        """True if it has ended, after a call that did not get a rate limit."""
        ends = (attempt.call_end for attempt in self.attempts if attempt.call)
        return self.end is not None and any(end is None or not end.is_rate_limit for end in ends)

    @property
    def reason(self) -> str:
        """The reason for its end, without the detail."""
        return ((self.end and self.end.reason) or "").partition(":")[0]

    def is_live_at(self, at_s: float) -> bool:
        return self.created_s <= at_s < self.end_s

    def after(self, index: int) -> RunChanged | None:
        """Return the last change up to a log index, or None if the run did not exist yet."""
        count = bisect_right(self.changes, index, key=attrgetter("index"))
        return self.changes[count - 1] if count else None

    def when(self, matches: Callable[[RunChanged], bool]) -> Periods:
        """Return the time from each matching change until the next change."""
        steps = zip_longest(self.changes, self.changes[1:])
        return union(during(one.at_s, after.at_s if after else self.end_s) for one, after in steps if matches(one))

    @cached_property
    def queued(self) -> Periods:
        return self.when(is_queued)

    @cached_property
    def let_through(self) -> Periods:
        return self.when(is_let_through)

    def __str__(self) -> str:
        return f"run {self.run.run_id} ({self.due_s:.3f} s)"

    @property
    def has_given_way(self) -> bool:
        """True if its recorded reason is one with which an overdue tick ends. The model checks the reason."""
        reason = (self.end and self.end.reason) or ""
        return self.is_tick and reason.startswith((OVERDUE, UNAVAILABLE))

    @cached_property
    def unfinished(self) -> Periods:
        return during(self.due_s, self.end_s)

    @cached_property
    def claimed(self) -> Periods:
        """When the run was allowed to start, or held its locks."""
        return union(during(attempt.start_s, attempt.freed_s) for attempt in self.attempts)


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
    parent_ids = {run.run_id: parent_id_of(run.run_id) for run in state.runs.values() if run.kind is RunKind.NODE}
    parents = {*parent_ids.values(), *(run.run_id for run in state.runs.values() if run.fan_out)}
    lifetimes: list[Lifetime] = []
    current: dict[str, Lifetime] = {}
    for entry in history.truth:
        if not isinstance(entry, RunChanged | Claimed | Redriven) or entry.run_id not in run_ids:
            continue
        run = state.runs[entry.run_id]
        is_end = isinstance(entry, RunChanged) and entry.state in FINAL_STATES
        life = current.get(run.run_id)
        was_dead = life is not None and life.end is not None and life.end.state is RunState.DEAD
        follows_parent = run.run_id in parent_ids or run.run_id in parents  # A redrive names only one of the two.
        is_redrive = isinstance(entry, Redriven) or (was_dead and follows_parent and not is_end)
        is_redrive |= run.run_id in parent_ids and was_dead and _dies_again(life, entry)
        was_skipped = life is not None and life.end is not None and life.end.state is RunState.SKIPPED
        if life is None or is_redrive or was_skipped or (life.end and not is_end):
            if life is not None and life.end is None:  # The same entry ended and redrove it.
                life.end = RunChanged(index=entry.index, at_s=entry.at_s, run_id=run.run_id, state=RunState.DEAD)
                life.changes.append(life.end)
            parent_id = parent_ids.get(run.run_id, run.run_id)
            is_redrive |= parent_id != run.run_id and parent_id in current and current[parent_id].is_redrive
            is_tick = state.runs.get(parent_id, run).kind is RunKind.SCHEDULED and not is_redrive
            backfill_id = backfill_id_of(parent_id)
            stored = redrives.original(run).overlap_policy
            life = current[run.run_id] = Lifetime(
                run=run,
                job=state.jobs[run.job_id],
                created_s=entry.at_s,
                due_s=_seconds(history, run.due_ms) if is_tick else entry.at_s,
                is_tick=is_tick,
                is_redrive=is_redrive,
                override=None if is_redrive else overrides.get(backfill_id or parent_id, stored),
                parent_id=parent_id,
                backfill_id=backfill_id,
                node=run.node if run.kind is RunKind.NODE else None,
                is_parent=run.run_id in parents,
            )
            lifetimes.append(life)
        if isinstance(entry, Claimed):
            life.attempts.append(attempts[entry.run_id, entry.token])
        elif isinstance(entry, RunChanged):
            life.changes.append(entry)
            life.end = entry if is_end else None
    for life in current.values():  # Events are only hints, so the stored record has the last word.
        run = life.run
        at_s = life.end_s if life.end else _seconds(history, run.finished_ms or 0)
        end = RunChanged(index=state.applied_index, at_s=at_s, run_id=run.run_id, state=run.state, reason=run.reason)
        life.end = end if run.state in FINAL_STATES else None
    return lifetimes


def _dies_again(life: Lifetime | None, entry: RunChanged | Claimed | Redriven) -> bool:
    """Return whether a dead run has a new cause. A redrive ends a node run at once if its node is gone."""
    if life is None or life.end is None or not isinstance(entry, RunChanged):
        return False
    return entry.state is RunState.DEAD and entry.reason != life.end.reason


def _seconds(history: History, at_ms: int) -> float:
    """Convert a node's time to the test clock. A time from a wrong clock can be years after the end."""
    return min((at_ms - history.epoch_ms) / 1000, 2 * history.end_s)
