"""I7: what may not run at once does not, and what is skipped for it says for what."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping
from typing import NamedTuple

from chaos.checkers.check_sessions import KILLED_S
from chaos.history.events import (
    TEAR_S,
    Claimed,
    Completed,
    Detached,
    Effect,
    Finished,
    History,
    Redriven,
    SessionOpened,
    SessionOver,
    Violation,
    Withdrawn,
)
from chaos.history.queries import jobs_with_constant, redriven_runs
from node.interface import Run, RunKind, RunState, SkipReason

REASONS = frozenset(reason.value for reason in SkipReason)


def no_two_at_once(history: History) -> Iterator[Violation]:
    """I7: of a job whose runs may not overlap, none is handed out between another's first claim and its last: one that
    waits for its next attempt is under way too. What was asked for by hand with `allow` may; released no
    earlier than another, it may also be the first of the two to be handed out."""
    allowed = _allowed(history)
    by_job: defaultdict[str, list[Span]] = defaultdict(list)
    for span in spans_of(history, exclusive_jobs(history)):
        by_job[span.job_id].append(span)
    for job_id, spans in sorted(by_job.items()):
        under_way: list[Span] = []
        for span in sorted(spans):
            under_way = [other for other in under_way if other.last > span.first]
            before = [one for one in under_way if one.run_id not in allowed or one.release_ms < span.release_ms]
            if before and span.run_id not in allowed:
                what = f"job {job_id}: run {span.run_id} was handed out while {before[0].run_id} was under way"
                yield Violation(promise="I7", what=what)
            under_way.append(span)


def calls_do_not_overlap(history: History) -> Iterator[Violation]:
    """I7: the target of a job that forbids overlaps never serves two of its runs at once, also across pauses and
    updates. A call whose node was stopped or killed is judged by I9, one that was completed early (202) by I4."""
    exclusive = {
        job.job_id
        for job in jobs_with_constant(history, "overlap_policy", "max_concurrent")
        if job.overlap_policy != "allow" and job.max_concurrent in (None, 1)
    }
    allowed = _allowed(history)
    ends_s = {(end.run_id, end.token): end.at_s for end in history.effect_ends}
    completed = {(one.run_id, one.token) for one in history.truth if isinstance(one, Completed)}
    previous: dict[str, Effect] = {}
    for call in sorted(history.effects, key=lambda call: call.at_s):
        if call.job_id not in exclusive or call.run_id in allowed:
            continue
        other, previous[call.job_id] = previous.get(call.job_id), call
        if other is None or (other.run_id, other.token) in completed:
            continue
        was_away = any(
            away.node in (other.node, call.node) and away.from_s <= call.at_s and other.at_s <= away.until_s + TEAR_S
            for away in history.absences
        )
        if ends_s.get((other.run_id, other.token), 0.0) > call.at_s + KILLED_S and not was_away:
            what = f"run {call.run_id} reached its target at {call.at_s:.3f}, during the call of {other.run_id}"
            yield Violation(promise="I7", what=what)


class Span(NamedTuple):
    """From a run's first claim to the last that is known of it, as places in the truth; of one that was redriven, each
    of its lives has one."""

    first: int
    last: int
    run_id: str
    job_id: str
    release_ms: int


def spans_of(history: History, job_ids: Container[str]) -> Iterator[Span]:
    """Of the runs of these jobs."""
    spans: dict[str, Span] = {}
    completed: set[tuple[str, int]] = set()
    for place, entry in enumerate(history.truth):
        match entry:
            case Claimed(run_id=run_id, job_id=job_id) if job_id in job_ids:
                begun = spans.get(run_id, Span(place, place, run_id, job_id, entry.release_ms))
                spans[run_id] = begun._replace(last=place)
            case Finished(code="ok", run_id=run_id) if run_id in spans:
                spans[run_id] = spans[run_id]._replace(last=place)
            case Completed(code="ok", run_id=run_id) if run_id in spans and (run_id, entry.token) not in completed:
                spans[run_id] = spans[run_id]._replace(last=place)
                completed.add((run_id, entry.token))
            case Redriven(run_id=run_id) if run_id in spans:
                yield spans.pop(run_id)
    yield from spans.values()


def _allowed(history: History) -> set[str]:
    """Runs that may overlap others, by the word of who asked for them. A redrive takes that back: what it was before is
    not known then."""
    runs = (run for state in history.states for run in state.runs.values())
    redriven = redriven_runs(history)
    return {
        run.run_id
        for run in runs
        if run.overlap_policy == "allow" or (run.run_id in redriven and run.kind is not RunKind.SCHEDULED)
    }


def exclusive_jobs(history: History) -> set[str]:
    """Ids of the jobs that never allowed overlaps, nor a certain number of runs at once (check_quotas.py)."""
    return {
        job.job_id
        for state in history.states
        for job in state.jobs.values()
        if job.overlap_policy != "allow" and job.max_concurrent in (None, 1) and job.version == 1
    }


def skips_say_why(history: History) -> Iterator[Violation]:
    """I2, I7: what is skipped names one of the known reasons; an overlap, the other run of the job, which there is."""
    for state in history.states:
        for run in state.runs.values():
            flaw = _flaw_of_skip(run, state.runs) if run.state is RunState.SKIPPED else None
            if flaw is not None:
                yield Violation(promise="I7", what=f"{state.node}: run {run.run_id} {flaw}")


def _flaw_of_skip(run: Run, runs: Mapping[str, Run]) -> str | None:
    word, _, detail = (run.reason or "").partition(": ")
    if word not in REASONS:
        return f"is skipped for {run.reason!r}"
    if word != SkipReason.OVERLAP.value:
        return None
    other = runs.get(detail)
    if other is None or other.job_id != run.job_id or other.run_id == run.run_id:
        return f"is skipped for an overlap with {detail or 'nothing'}"
    return None


def held_within_room(history: History) -> Iterator[Violation]:
    """I7: no session ever holds more claims than it offered room for, and what is given back is given back once."""
    room: dict[tuple[str, int], int] = {}
    held: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
    holder: dict[str, tuple[str, int]] = {}
    for entry in history.truth:
        match entry:
            case SessionOpened(node=node, incarnation=incarnation, room=offered) if offered is not None:
                room[node, incarnation] = offered
            case SessionOver(node=node, incarnation=incarnation):
                room.pop((node, incarnation), None)
            case Claimed(run_id=run_id, node=node, session=session):
                holder[run_id] = (node, session)
                held[node, session].add(run_id)
                if len(held[node, session]) > room.get((node, session), len(held[node, session])):
                    what = f"{node} held {len(held[node, session])} claims at index {entry.index}, more than it offered"
                    yield Violation(promise="I7", what=what)
            case Finished(code="ok") | Withdrawn(code="ok") | Detached(code="ok") | Completed(code="ok") if (
                entry.run_id in holder
            ):
                held[holder[entry.run_id]].discard(entry.run_id)
