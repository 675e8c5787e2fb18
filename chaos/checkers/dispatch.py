"""Checkers for dispatch: overlap policies, concurrency limits, quotas, the order of catch-up runs, and placement."""

import math
from collections import Counter, defaultdict
from collections.abc import Container, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from chaos.history.allowances import JITTER_S, Allowance
from chaos.history.events import (
    Adopted,
    BucketsAssigned,
    Claimed,
    Completed,
    Detached,
    Finished,
    History,
    JobChanged,
    LeaseExpired,
    QuotaSet,
    Redriven,
    Released,
    RunChanged,
    SessionEnded,
    SessionOpened,
    Started,
    TargetCall,
    TokenChanged,
    Truth,
    Violation,
    Withdrawn,
)
from chaos.history.queries import (
    Redrives,
    claims_of,
    jobs_with_constant,
    latest_state,
    pulled_claims,
)
from chaos.history.windows import clock_lead_s, is_preempted_start, outlasts
from statemachine.model.records import Job, Run, RunKind, RunState

HELD = (RunState.CLAIMED, RunState.RUNNING)
_LEASED = -1
"""Replaces the session of a claim that has an attempt lease."""

REASSIGN_S = Allowance(13.0, "concepts/how-it-works.md#node-failure", "the leader returns them to the queue")
"""Time to reassign a dead node's claims: the other nodes' restart, and the full lease (10 s in all workloads)."""


def exclusive_runs_do_not_overlap(history: History) -> Iterator[Violation]:
    """Check that runs of a job that forbids overlap are never active together, including during backoff.

    A run whose policy is overridden to `allow` is exempt. It also does not block runs released at or before its own
    release time, or that had their turn before it existed: the two times may come from different clocks. A run gets
    its turn when it is promoted or, if it was queued early, when it becomes due.
    """
    allowed = _allowed(history)
    created: dict[str, tuple[int, float]] = {}
    queued: defaultdict[str, list[tuple[int, float]]] = defaultdict(list)
    for position, entry in enumerate(history.truth):
        if isinstance(entry, RunChanged):
            created.setdefault(entry.run_id, (position, entry.at_s))
            if entry.state is RunState.QUEUED:
                queued[entry.run_id].append((position, entry.at_s))

    def had_turn_before(span: Span, other: Span) -> bool:
        events = [event for event in queued[span.run_id] if event[0] < span.first]
        creation = created.get(other.run_id, (0, 0.0))
        if not events or creation < events[-1]:
            return False
        queued_s, created_s = (at_s + _members_lead_s(history, at_s) for _, at_s in (events[-1], creation))
        return len(events) > 1 or queued_s < (span.release_ms - history.epoch_ms) / 1000 <= created_s

    def is_released_after(span: Span, other: Span) -> bool:
        return other.release_ms < span.release_ms and not had_turn_before(span, other)

    by_job: defaultdict[str, list[Span]] = defaultdict(list)
    for span in spans_of(history, exclusive_jobs(history)):
        by_job[span.job_id].append(span)
    for job_id, spans in sorted(by_job.items()):
        active: list[Span] = []
        for span in sorted(spans):
            active = [other for other in active if other.last > span.first]
            before = [item for item in active if item.claim not in allowed or is_released_after(span, item)]
            if before and span.claim not in allowed:
                message = f"job {job_id}: run {span.run_id} was dispatched while {before[0].run_id} was active"
                yield Violation("concurrency-limits", message)
            active.append(span)


def _members_lead_s(history: History, at_s: float) -> float:
    members = {error.node for error in history.clock_errors if error.node not in history.workers}
    return max((clock_lead_s(history, at_s, node) for node in members), default=JITTER_S)


def calls_do_not_overlap(history: History) -> Iterator[Violation]:
    """Check that the target of a job that forbids overlap never serves two of its runs at once.

    locks.py checks a call that its node could not stop, and attempts.py one that was completed asynchronously.
    """
    ends_s = {(end.run_id, end.token): end.at_s for end in history.call_ends}
    completed = {(entry.run_id, entry.token) for entry in history.truth if isinstance(entry, Completed)}
    completed -= pulled_claims(history).keys()
    claims = claims_of(history)
    previous: dict[str, TargetCall] = {}
    for call in exclusive_calls(history):
        other, previous[call.job_id] = previous.get(call.job_id), call
        if other is None or (other.run_id, other.token) in completed:
            continue
        claim = claims.get((call.run_id, call.token))
        if claim is not None and is_preempted_start(history, call, claim.release_ms):
            continue
        if outlasts(history, other, ends_s.get((other.run_id, other.token), 0.0), call.at_s):
            message = f"run {call.run_id} reached its target at {call.at_s:.3f}, during the call of {other.run_id}"
            yield Violation("concurrency-limits", message)


def exclusive_calls(history: History) -> list[TargetCall]:
    """Return the calls that may not overlap another of their job, in order of time."""
    exclusive, allowed = exclusive_jobs(history), _allowed(history)
    calls = (call for call in history.calls if call.job_id in exclusive and (call.run_id, call.token) not in allowed)
    return sorted(calls, key=lambda call: call.at_s)


class Span(NamedTuple):
    """Positions in `History.truth` of a run's first claim and last event.

    Each redrive starts a new span. So does the Release of a tick whose claim ahead of time was taken back unused.
    A tick that waits for the resume of its job gives up its place, so that the paused job can be run by hand.
    """

    first: int
    last: int
    run_id: str
    job_id: str
    release_ms: int
    token: int

    @property
    def claim(self) -> tuple[str, int]:
        return self.run_id, self.token


def spans_of(history: History, job_ids: Container[str]) -> Iterator[Span]:
    """Yield the spans of the runs of the given jobs."""
    spans: dict[str, Span] = {}
    completed: set[tuple[str, int]] = set()
    job_states: dict[str, str] = {}
    retried: set[str] = set()
    attempted = {
        entry.run_id: entry.index
        for entry in reversed(history.truth)
        if isinstance(entry, Finished | Detached | Completed) and entry.code == "ok"
    }
    for position, entry in enumerate(history.truth):
        match entry:
            case Claimed(run_id=run_id, job_id=job_id) if job_id in job_ids:
                span = spans.get(run_id, Span(position, position, run_id, job_id, entry.release_ms, entry.token))
                spans[run_id] = span._replace(last=position)
            case Finished(code="ok", run_id=run_id) | Withdrawn(code="ok", run_id=run_id) if run_id in spans:
                spans[run_id] = spans[run_id]._replace(last=position)
            case Completed(code="ok", run_id=run_id) if run_id in spans and (run_id, entry.token) not in completed:
                spans[run_id] = spans[run_id]._replace(last=position)
                completed.add((run_id, entry.token))
            case Redriven(run_id=run_id) if run_id in spans:
                yield spans.pop(run_id)
            case Released(run_id=run_id) if run_id in spans and entry.index < attempted.get(run_id, entry.index + 1):
                yield spans.pop(run_id)
            case JobChanged(job_id=job_id):
                job_states[job_id] = entry.state
            case RunChanged(run_id=run_id, state=RunState.RETRYING):
                retried.add(run_id)
            case RunChanged(run_id=run_id, state=RunState.QUEUED) if run_id in spans:
                is_paused = job_states.get(spans[run_id].job_id) == "paused"
                if is_paused and _is_tick(run_id) and run_id not in retried:  # It is held, and blocks nothing.
                    yield spans.pop(run_id)
    yield from spans.values()


def _is_tick(run_id: str) -> bool:
    """The ID of a tick's run has no third part, and that of its node runs has one that starts with "n_"."""
    _, _, *suffix = run_id.split("-", 2)
    return not suffix or suffix[0].startswith("n_")


def _allowed(history: History) -> set[tuple[str, int]]:
    """Return the run ID and token of the claims that may overlap others by request. A redrive ends that."""
    runs, redrives = latest_state(history).runs, Redrives(history)
    return {
        (run_id, token)
        for run_id, token in claims_of(history)
        if run_id in runs and redrives.of_claim(runs[run_id], token).overlap_policy == "allow"
    }


def exclusive_jobs(history: History) -> set[str]:
    """Return the IDs of the jobs that allow only one run at a time."""
    return {
        job.job_id
        for job in jobs_with_constant(history, "overlap_policy", "max_concurrent")
        if job.overlap_policy != "allow" and job.max_concurrent in (None, 1)
    }


def sessions_stay_within_capacity(history: History) -> Iterator[Violation]:
    """Check that no session holds more claims than its capacity."""
    capacity: dict[tuple[str, int], int] = {}
    held: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
    holder: dict[str, tuple[str, int]] = {}
    released_at: dict[str, int] = {}
    for entry in history.truth:
        match entry:
            case SessionOpened(node=node, incarnation=incarnation, capacity=offered) if offered is not None:
                capacity[node, incarnation] = offered
            case SessionEnded(node=node, incarnation=incarnation):
                capacity.pop((node, incarnation), None)
            # An entry's events are recorded after its commands, one of which may have released the adopted claim.
            case Adopted(run_id=run_id, node=node, session=session) if released_at.get(run_id) != entry.index:
                holder[run_id] = (node, session)
                held[node, session].add(run_id)
            case Claimed(run_id=run_id, node=node, session=session):
                holder[run_id] = (node, session)
                held[node, session].add(run_id)
                if len(held[node, session]) > capacity.get((node, session), len(held[node, session])):
                    message = (
                        f"{node} held {len(held[node, session])} claims at index {entry.index}, above its capacity"
                    )
                    yield Violation("concurrency-limits", message)
            case Finished(code="ok") | Withdrawn(code="ok") | Detached(code="ok") | Completed(code="ok") if (
                entry.run_id in holder
            ):
                held[holder[entry.run_id]].discard(entry.run_id)
                released_at[entry.run_id] = entry.index


def teams_stay_within_quota(history: History) -> Iterator[Violation]:
    """Check that no claim exceeds its team's quota, at any log index.

    Existing claims may outlast a lowered quota. A claim counts until its session ends, or its lease if it has one.
    """
    teams = {job.job_id: job.team for state in history.states for job in state.jobs.values()}
    quotas: dict[str, int | None] = {}
    held: defaultdict[str, dict[str, tuple[str, int]]] = defaultdict(dict)
    """Team -> run ID -> holding session."""
    for entry in history.truth:
        match entry:
            case QuotaSet(team=team, max_concurrent=quota):
                quotas[team] = quota
            case Claimed(run_id=run_id, job_id=job_id, node=node, session=session) if job_id in teams:
                team = teams[job_id]
                held[team][run_id] = (node, session)
                limit = quotas.get(team)
                if limit is not None and len(held[team]) > limit:
                    message = f"team {team} held {len(held[team])} claims at index {entry.index}; its quota is {limit}"
                    yield Violation("concurrency-limits", message)
            case _:
                _release(entry, held)


def jobs_stay_within_max_concurrent(history: History) -> Iterator[Violation]:
    """Check that a job never holds more claims than its `max_concurrent`, at any log index."""
    limit = {
        job.job_id: job.max_concurrent
        for job in jobs_with_constant(history, "max_concurrent")
        if job.max_concurrent is not None
    }
    held: defaultdict[str, dict[str, tuple[str, int]]] = defaultdict(dict)
    for entry in history.truth:
        if isinstance(entry, Claimed) and entry.job_id in limit:
            held[entry.job_id][entry.run_id] = (entry.node, entry.session)
            count = len(held[entry.job_id])
            if count > limit[entry.job_id]:
                message = (
                    f"job {entry.job_id} held {count} claims at index {entry.index}; its limit is {limit[entry.job_id]}"
                )
                yield Violation("concurrency-limits", message)
        else:
            _release(entry, held)


def _release(entry: Truth, held: Mapping[str, dict[str, tuple[str, int]]]) -> None:
    """Remove the claims that `entry` releases from `held`."""
    for runs in held.values():
        match entry:
            case Finished() | Withdrawn() | Detached() | Completed() if entry.code == "ok":
                runs.pop(entry.run_id, None)
            case Started(leased=True) if entry.run_id in runs:
                runs[entry.run_id] = (runs[entry.run_id][0], _LEASED)
            case LeaseExpired() if runs.get(entry.run_id) == (entry.node, _LEASED):
                del runs[entry.run_id]
            case SessionEnded(node=node, incarnation=incarnation):
                for run_id in [run_id for run_id, holder in runs.items() if holder == (node, incarnation)]:
                    del runs[run_id]


def quota_usage_matches_claims(history: History) -> Iterator[Violation]:
    """Check that each team's recorded usage equals the number of its claimed and running runs."""
    for state in history.states:
        held = Counter(run.team for run in state.runs.values() if run.state in HELD)
        for team, charged in state.held.items():
            if charged != held[team]:
                message = f"{state.node}: team {team} has a recorded usage of {charged}, but holds {held[team]} claims"
                yield Violation("concurrency-limits", message)


def catch_up_runs_in_order(history: History) -> Iterator[Violation]:
    """Check that catch-up runs execute one at a time, before any later tick.

    Runs with their own `allow` policy are exempt.
    """
    latest, redrives = latest_state(history), Redrives(history)
    jobs = jobs_with_constant(history, "misfire_policy", "misfire_window_s")
    job_ids = {job.job_id for job in jobs if job.misfire_policy == "catch_up" and job.misfire_window_s is None}
    by_job: defaultdict[str, dict[Span, Run]] = defaultdict(dict)
    for span in spans_of(history, job_ids):
        if span.run_id in latest.runs:
            run = redrives.of_claim(latest.runs[span.run_id], span.token)
            if run.overlap_policy != "allow":
                span, run = _since_missed(history, span, run, latest.jobs[run.job_id])
                by_job[span.job_id][span] = run
    for runs in by_job.values():
        for missed, run in runs.items():
            if run.catch_up:
                yield from _order_violations(missed, runs)


def _since_missed(history: History, span: Span, run: Run, job: Job) -> tuple[Span, Run]:
    """Leave out the unstarted claims of a tick that was fired in time: it may have become a catch-up run after them."""
    if not (run.catch_up and run.token > 1) or run.created_ms - run.due_ms > job.misfire_grace_s * 1000:
        return span, run
    if isinstance(last := history.truth[span.last], Claimed | Withdrawn) and last.token < run.token:
        return span, replace(run, catch_up=False)
    first = span.first
    for position, entry in enumerate(history.truth[span.first : span.last + 1], span.first):
        if isinstance(entry, Claimed) and entry.run_id == run.run_id:
            first = position
        elif isinstance(entry, Finished | Detached) and (entry.run_id, entry.code) == (run.run_id, "ok"):
            break
    return span._replace(first=first), run


def _order_violations(missed: Span, runs: Mapping[Span, Run]) -> Iterator[Violation]:
    due_ms = runs[missed].due_ms
    for other, run in runs.items():
        if other is missed:
            continue
        if missed.first <= other.first < missed.last:
            message = f"run {other.run_id} was dispatched during catch-up run {missed.run_id}"
            yield Violation("concurrency-limits", message)
        elif other.first < missed.first < other.last:
            message = f"catch-up run {missed.run_id} was dispatched while {other.run_id} was active"
            yield Violation("concurrency-limits", message)
        elif run.kind is RunKind.SCHEDULED and run.due_ms > due_ms and other.first < missed.first:
            message = f"run {other.run_id} was dispatched before the earlier catch-up run {missed.run_id}"
            yield Violation("concurrency-limits", message)


def workers_only_execute(history: History) -> Iterator[Violation]:
    """Check that a worker never owns a bucket, votes or requests votes."""
    for entry in history.truth:
        if isinstance(entry, BucketsAssigned) and entry.node in history.workers:
            message = f"worker {entry.node} was assigned {entry.count} buckets at index {entry.index}"
            yield Violation("placement", message)
    for vote in history.votes:
        if vote.node in history.workers:
            yield Violation("placement", f"worker {vote.node} sent {vote.message_type} at {vote.at_s:.3f}")


def revoked_tokens_get_nothing(history: History) -> Iterator[Violation]:
    """Check that a worker opens no session and gets no claim after its token was revoked."""
    revoked_at: dict[str | None, float] = {}
    token_of: dict[str, str | None] = {}
    for entry in history.truth:
        if isinstance(entry, TokenChanged):
            revoked_at[entry.token_id] = math.inf if entry.exists else entry.index
        elif isinstance(entry, SessionOpened | Claimed):
            if isinstance(entry, SessionOpened):
                token_of[entry.node] = entry.token_id
            if entry.index > revoked_at.get(token_of.get(entry.node), math.inf):
                what = f"got run {entry.run_id}" if isinstance(entry, Claimed) else "opened a session"
                yield Violation("placement", f"{entry.node} {what} at index {entry.index} with a revoked token")


def dead_nodes_hold_no_claims(history: History) -> Iterator[Violation]:
    """Check that the claims of a node that stays down are reassigned or finished."""
    for outage in history.outages:
        deadline_s = max(outage.from_s, history.healed_s) + REASSIGN_S
        if outage.kind != "down" or deadline_s > min(outage.until_s, history.end_s):
            continue
        down_s = history.end_s - outage.from_s
        for state in history.states:
            for run in state.runs.values():
                if run.node == outage.node and run.state in HELD and run.lease is None:
                    message = f"{state.node}: run {run.run_id} is held by {run.node}, down for {down_s:.0f} s"
                    yield Violation("placement", message)
