"""Checkers for nodes: lease safety, run placement, workers and resource leaks."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from chaos.history.events import (
    PROCESS_NAMES,
    BucketsAssigned,
    Claimed,
    History,
    Sample,
    SessionEnded,
    SessionOpened,
    TokenChanged,
    Violation,
)
from chaos.history.queries import leased_claims
from statemachine.model.records import RunState

HELD = (RunState.CLAIMED, RunState.RUNNING)
REASSIGN_S = 13.0
"""Time to reassign a dead node's claims: the other nodes' restart, and the full lease (10 s in all workloads)."""
KILL_NOTICE_S = 0.1
"""Time for a target to notice that its caller killed the attempt."""
RESUME_KILL_S = 1.0
"""Time for a suspended node to kill its attempts after it resumes."""
RELEASE_S = 15.0
"""Time after healing for the resources used by a backlog to be released."""
WARM_UP_S = 5.0
"""Start-up period that the resource usage baseline excludes, because a new process uses fewer resources."""
EXTRA_DESCRIPTORS_MAX = 24
"""Extra file descriptors tolerated, for client connections that happen to be open."""
EXTRA_THREADS_MAX = 8
EXTRA_RSS_BYTES_MAX = 128 * 1024 * 1024
DISK_BYTES_MAX = 2 * 1024 * 1024 * 1024


def ended_sessions_start_nothing(history: History) -> Iterator[Violation]:
    """Check that no target is called under a session after any replica has applied the end of that session."""
    session_ends = _session_ends(history)
    claims = {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}
    for call in history.calls:
        claim = claims.get((call.run_id, call.token))
        ended_s = None if claim is None else session_ends.get((claim.node, claim.session))
        if claim is None or ended_s is None or call.at_s <= ended_s:
            continue
        if not history.is_preempted_start(call.node, call.at_s, claim.release_ms):
            message = f"started run {call.run_id} at {call.at_s:.3f}, after its session ended at {ended_s:.3f}"
            yield Violation("lease-safety", f"{call.node} {message}")


def ended_sessions_kill_attempts(history: History) -> Iterator[Violation]:
    """Check that a node has killed its attempts by the time its session ends, or on resuming if it was suspended.

    Requests that a killed node had already sent are exempt. Attempts with their own lease are checked in leases.py.
    """
    session_ends, sessions = _session_ends(history), _sessions(history)
    leased = leased_claims(history)
    ends = {(end.run_id, end.token, end.node): end.at_s for end in history.call_ends}
    for call in history.calls:
        session = sessions.get((call.run_id, call.token))
        deadline_s = None if session is None else session_ends.get(session)
        if deadline_s is None or call.at_s > deadline_s or (call.run_id, call.token) in leased:
            continue
        ended_s = ends.get((call.run_id, call.token, call.node), history.end_s)
        resumed_s = history.outage_end_s(call.node, deadline_s)
        limit_s = deadline_s + KILL_NOTICE_S if resumed_s is None else resumed_s + RESUME_KILL_S
        if ended_s > limit_s and (call.supervised or not history.went_down(call.node, call.at_s, ended_s)):
            message = f"{call.node} ran {call.run_id} until {ended_s:.3f}, but its session ended at {deadline_s:.3f}"
            yield Violation("lease-safety", message)


def _session_ends(history: History) -> dict[tuple[str, int], float]:
    """Map (node, incarnation) to the time at which the session ended."""
    return {(entry.node, entry.incarnation): entry.at_s for entry in history.truth if isinstance(entry, SessionEnded)}


def _sessions(history: History) -> dict[tuple[str, int], tuple[str, int]]:
    """Map (run ID, token) to the session that held the claim."""
    return {
        (entry.run_id, entry.token): (entry.node, entry.session)
        for entry in history.truth
        if isinstance(entry, Claimed)
    }


def runs_match_node_tags(history: History) -> Iterator[Violation]:
    """Check that a run with `run_on` tags is dispatched to and executed by matching nodes only."""
    wanted = {run.run_id: run.run_on for state in history.states for run in state.runs.values() if run.run_on}
    dispatched = [(entry.run_id, entry.node, "dispatched to") for entry in history.truth if isinstance(entry, Claimed)]
    called = [(call.run_id, call.node, "executed by") for call in history.calls]
    for run_id, node, verb in (*dispatched, *called):
        tags = history.tags.get(node, {})
        lacking = [name for name, value in wanted.get(run_id, {}).items() if tags.get(name) != value]
        if lacking:
            yield Violation("placement", f"run {run_id} was {verb} {node}, which lacks tags {lacking}")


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


def no_resource_leaks(history: History) -> Iterator[Violation]:
    """Check that after healing, each process uses about as many resources as before the first fault."""
    for process in ("node", "log"):
        samples = [sample for sample in history.samples if sample.process == process]
        before, after = _before(history, samples), _after(history, samples)
        if not before:
            continue
        for node in sorted({sample.node for sample in after}):
            own = [sample for sample in after if sample.node == node]
            yield from _leaks(f"the {PROCESS_NAMES[process]} process of {node}", before, own)


def comparable_samples(history: History) -> int:
    """Count the resource samples taken after healing, or return 0 if none was taken before the faults."""
    return len(_after(history, history.samples)) if _before(history, history.samples) else 0


def _before(history: History, samples: Sequence[Sample]) -> Sequence[Sample]:
    first_fault_s = min((fault.at_s for fault in history.faults), default=history.healed_s)
    return [sample for sample in samples if WARM_UP_S <= sample.at_s <= first_fault_s]


def _after(history: History, samples: Sequence[Sample]) -> Sequence[Sample]:
    return [sample for sample in samples if sample.at_s >= history.healed_s + RELEASE_S]


def _leaks(process: str, before: Sequence[Sample], after: Sequence[Sample]) -> Iterator[Violation]:
    """Compare the minimum after healing with the maximum before the faults, so that a peak is not taken for a leak."""
    for resource, extra_max in (
        ("descriptors", EXTRA_DESCRIPTORS_MAX),
        ("threads", EXTRA_THREADS_MAX),
        ("rss_bytes", EXTRA_RSS_BYTES_MAX),
    ):
        most = max(getattr(sample, resource) for sample in before)
        least = min(getattr(sample, resource) for sample in after)
        if least > most + extra_max:
            yield Violation("no-leaks", f"{process} uses {least} {resource}, up from at most {most}")
    disk_bytes = min(sample.disk_bytes for sample in after)
    if disk_bytes > DISK_BYTES_MAX:
        yield Violation("no-leaks", f"{process} uses {disk_bytes} bytes of disk")
