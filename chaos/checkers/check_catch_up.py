"""What a job missed is made good: every tick, in order, one at a time, and newer ones wait behind."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

from chaos.checkers.concurrency import Span, spans_of
from chaos.history.events import History, Violation
from chaos.history.queries import latest_state, redriven_runs
from node.interface import Job, Run, RunKind, RunState, SkipReason


def missed_ticks_are_made_good(history: History) -> Iterator[Violation]:
    """I2: of a job that catches up, however far back, no tick is given up as missed."""
    for state in history.states:
        jobs = _catching_up(state.jobs)
        for run in state.runs.values():
            word = (run.reason or "").partition(":")[0]
            if run.job_id in jobs and run.state is RunState.SKIPPED and word == SkipReason.MISFIRE:
                what = f"{state.node}: job {run.job_id} catches up, and {run.due_ms} is skipped ({run.reason})"
                yield Violation(promise="I2", what=what)


def missed_ticks_run_in_order(history: History) -> Iterator[Violation]:
    """I7: while a missed tick is made good no other run of its job is under way, but by the word of whoever asked for
    it (`allow`); and none of a later tick begins before it is over. What was redriven has lost its place."""
    latest = latest_state(history)
    redriven = redriven_runs(history)
    by_job: defaultdict[str, list[Span]] = defaultdict(list)
    for span in spans_of(history, _catching_up(latest.jobs)):
        run = latest.runs.get(span.run_id)
        if run is not None and run.overlap_policy != "allow" and span.run_id not in redriven:
            by_job[span.job_id].append(span)
    for spans in by_job.values():
        for missed in spans:
            if latest.runs[missed.run_id].catch_up:
                yield from _flaws_beside(missed, spans, latest.runs)


def _flaws_beside(missed: Span, spans: list[Span], runs: Mapping[str, Run]) -> Iterator[Violation]:
    due_ms = runs[missed.run_id].due_ms
    for other in spans:
        run = runs[other.run_id]
        if other is missed:
            continue
        if missed.first <= other.first < missed.last:
            what = f"run {other.run_id} was handed out while {missed.run_id} was made good"
            yield Violation(promise="I7", what=what)
        elif other.first < missed.first < other.last:
            what = f"run {missed.run_id} was made good while {other.run_id} was under way"
            yield Violation(promise="I7", what=what)
        elif run.kind is RunKind.SCHEDULED and run.due_ms > due_ms and other.first < missed.first:
            what = f"run {other.run_id} was handed out before {missed.run_id}, which was missed"
            yield Violation(promise="I7", what=what)


def _catching_up(jobs: Mapping[str, Job]) -> set[str]:
    """Of the jobs that catch up, however far back, those that were never changed."""
    return {
        job.job_id
        for job in jobs.values()
        if job.misfire_policy == "catch_up" and job.misfire_window_s is None and job.version == 1
    }
