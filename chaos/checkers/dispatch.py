"""Checkers for dispatch: exclusive calls, capacity, quotas and placement."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping

from chaos.history.allowances import Allowance
from chaos.history.events import (
    Adopted,
    BucketsAssigned,
    Claimed,
    Completed,
    Detached,
    Finished,
    History,
    LeaseExpired,
    QuotaSet,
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
from chaos.history.windows import is_preempted_start, outlasts
from statemachine.model.records import RunState

HELD = (RunState.CLAIMED, RunState.RUNNING)
_LEASED = -1
"""Replaces the session of a claim that has an attempt lease."""

REASSIGN_S = Allowance(13.0)
"""Time to reassign a dead node's claims: the other nodes' restart, and the full lease (10 s in all workloads)."""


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
