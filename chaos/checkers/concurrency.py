"""I7: what may not run at once does not, and what is skipped for it says for what."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterator, Mapping
from typing import NamedTuple

from chaos.checkers.cluster import KILLED_S
from chaos.history.events import (
    RESUME_GRACE_S,
    Claimed,
    Completed,
    Detached,
    Finished,
    History,
    QuotaSet,
    Redriven,
    SessionEnded,
    SessionOpened,
    TargetCall,
    Truth,
    Violation,
    Withdrawn,
)
from chaos.history.queries import jobs_with_constant, latest_state, redriven_runs
from node.interface import Job, Run, RunKind, RunState, SkipReason

REASONS = frozenset(reason.value for reason in SkipReason)


def exclusive_runs_do_not_overlap(history: History) -> Iterator[Violation]:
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
                yield Violation(guarantee="concurrency-limits", message=what)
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
    ends_s = {(end.run_id, end.token): end.at_s for end in history.call_ends}
    completed = {(one.run_id, one.token) for one in history.truth if isinstance(one, Completed)}
    previous: dict[str, TargetCall] = {}
    for call in sorted(history.calls, key=lambda call: call.at_s):
        if call.job_id not in exclusive or call.run_id in allowed:
            continue
        other, previous[call.job_id] = previous.get(call.job_id), call
        if other is None or (other.run_id, other.token) in completed:
            continue
        was_away = any(
            away.node in (other.node, call.node)
            and away.from_s <= call.at_s
            and other.at_s <= away.until_s + RESUME_GRACE_S
            for away in history.outages
        )
        if ends_s.get((other.run_id, other.token), 0.0) > call.at_s + KILLED_S and not was_away:
            what = f"run {call.run_id} reached its target at {call.at_s:.3f}, during the call of {other.run_id}"
            yield Violation(guarantee="concurrency-limits", message=what)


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


def skips_have_reasons(history: History) -> Iterator[Violation]:
    """I2, I7: what is skipped names one of the known reasons; an overlap, the other run of the job, which there is."""
    for state in history.states:
        for run in state.runs.values():
            flaw = _flaw_of_skip(run, state.runs) if run.state is RunState.SKIPPED else None
            if flaw is not None:
                yield Violation(guarantee="concurrency-limits", message=f"{state.node}: run {run.run_id} {flaw}")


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


def sessions_stay_within_capacity(history: History) -> Iterator[Violation]:
    """I7: no session ever holds more claims than it offered room for, and what is given back is given back once."""
    room: dict[tuple[str, int], int] = {}
    held: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
    holder: dict[str, tuple[str, int]] = {}
    for entry in history.truth:
        match entry:
            case SessionOpened(node=node, incarnation=incarnation, capacity=offered) if offered is not None:
                room[node, incarnation] = offered
            case SessionEnded(node=node, incarnation=incarnation):
                room.pop((node, incarnation), None)
            case Claimed(run_id=run_id, node=node, session=session):
                holder[run_id] = (node, session)
                held[node, session].add(run_id)
                if len(held[node, session]) > room.get((node, session), len(held[node, session])):
                    what = f"{node} held {len(held[node, session])} claims at index {entry.index}, more than it offered"
                    yield Violation(guarantee="concurrency-limits", message=what)
            case Finished(code="ok") | Withdrawn(code="ok") | Detached(code="ok") | Completed(code="ok") if (
                entry.run_id in holder
            ):
                held[holder[entry.run_id]].discard(entry.run_id)


HELD = (RunState.CLAIMED, RunState.RUNNING)


def teams_stay_within_quota(history: History) -> Iterator[Violation]:
    """I7: no claim is made beyond its team's quota, at any index; a quota that is lowered drains. What a session held
    is counted until it has ended."""
    teams = {job.job_id: job.team for state in history.states for job in state.jobs.values()}
    quotas: dict[str, int | None] = {}
    held: defaultdict[str, dict[str, tuple[str, int]]] = defaultdict(dict)
    """Team -> run -> the session that holds it."""
    for entry in history.truth:
        match entry:
            case QuotaSet(team=team, max_concurrent=quota):
                quotas[team] = quota
            case Claimed(run_id=run_id, job_id=job_id, node=node, session=session) if job_id in teams:
                team = teams[job_id]
                held[team][run_id] = (node, session)
                most = quotas.get(team)
                if most is not None and len(held[team]) > most:
                    what = f"team {team} held {len(held[team])} claims at index {entry.index}, its quota is {most}"
                    yield Violation(guarantee="concurrency-limits", message=what)
            case _:
                _release(entry, held)


def jobs_stay_within_max_concurrent(history: History) -> Iterator[Violation]:
    """I7: no more claims of a job's runs are held than its `max_concurrent`, at any index."""
    most = {
        job.job_id: job.max_concurrent
        for job in jobs_with_constant(history, "max_concurrent")
        if job.max_concurrent is not None
    }
    held: defaultdict[str, dict[str, tuple[str, int]]] = defaultdict(dict)
    for entry in history.truth:
        if isinstance(entry, Claimed) and entry.job_id in most:
            held[entry.job_id][entry.run_id] = (entry.node, entry.session)
            count = len(held[entry.job_id])
            if count > most[entry.job_id]:
                what = f"job {entry.job_id} held {count} claims at index {entry.index}, of {most[entry.job_id]} at most"
                yield Violation(guarantee="concurrency-limits", message=what)
        else:
            _release(entry, held)


def _release(entry: Truth, held: Mapping[str, dict[str, tuple[str, int]]]) -> None:
    """Take away what is held no more; of an ended session that is all of it."""
    for runs in held.values():
        match entry:
            case Finished() | Withdrawn() | Detached() | Completed() if entry.code == "ok":
                runs.pop(entry.run_id, None)
            case SessionEnded(node=node, incarnation=incarnation):
                for run_id in [run_id for run_id, holder in runs.items() if holder == (node, incarnation)]:
                    del runs[run_id]


def quota_usage_matches_claims(history: History) -> Iterator[Violation]:
    """I7: what a team is charged with is what nodes, and targets that took attempts over, hold of its runs: each claim
    was counted and released once."""
    for state in history.states:
        held = Counter(run.team for run in state.runs.values() if run.state in HELD)
        for team, charged in state.held.items():
            if charged != held[team]:
                what = f"{state.node}: team {team} is charged with {charged} claims, {held[team]} are held"
                yield Violation(guarantee="concurrency-limits", message=what)


def catch_up_drops_no_ticks(history: History) -> Iterator[Violation]:
    """I2: of a job that catches up, however far back, no tick is given up as missed."""
    for state in history.states:
        jobs = _catching_up(state.jobs)
        for run in state.runs.values():
            word = (run.reason or "").partition(":")[0]
            if run.job_id in jobs and run.state is RunState.SKIPPED and word == SkipReason.MISFIRE:
                what = f"{state.node}: job {run.job_id} catches up, and {run.due_ms} is skipped ({run.reason})"
                yield Violation(guarantee="no-silent-skips", message=what)


def catch_up_runs_in_order(history: History) -> Iterator[Violation]:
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
            yield Violation(guarantee="concurrency-limits", message=what)
        elif other.first < missed.first < other.last:
            what = f"run {missed.run_id} was made good while {other.run_id} was under way"
            yield Violation(guarantee="concurrency-limits", message=what)
        elif run.kind is RunKind.SCHEDULED and run.due_ms > due_ms and other.first < missed.first:
            what = f"run {other.run_id} was handed out before {missed.run_id}, which was missed"
            yield Violation(guarantee="concurrency-limits", message=what)


def _catching_up(jobs: Mapping[str, Job]) -> set[str]:
    """Of the jobs that catch up, however far back, those that were never changed."""
    return {
        job.job_id
        for job in jobs.values()
        if job.misfire_policy == "catch_up" and job.misfire_window_s is None and job.version == 1
    }
