"""Checkers for nodes: run placement, workers, lease safety and resource leaks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from http import HTTPStatus

from chaos.checkers.timing import RECOVERED_S
from chaos.history.events import (
    BYSTANDER_TEAM,
    HOSTILE_TEAM,
    PROCESS_NAMES,
    BucketsAssigned,
    Claimed,
    History,
    Operation,
    Sample,
    SessionEnded,
    Violation,
)
from chaos.history.queries import first_deliveries
from chaos.history.tick_oracle import ticks_of
from node.interface import RunState

HELD = (RunState.CLAIMED, RunState.RUNNING)
REASSIGN_S = 15.0
"""Time to reassign a dead node's claims: an election, the full TTL that a new leader grants, and session expiry."""


def runs_match_node_tags(history: History) -> Iterator[Violation]:
    """Check that a run with `run_on` tags is dispatched to and executed by matching nodes only."""
    wanted = {run.run_id: run.run_on for state in history.states for run in state.runs.values() if run.run_on}
    dispatched = [(one.run_id, one.node, "dispatched to") for one in history.truth if isinstance(one, Claimed)]
    called = [(one.run_id, one.node, "executed by") for one in history.calls]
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


KILL_NOTICE_S = 0.1
"""Time for a target to notice that its caller killed the attempt."""
RESUME_KILL_S = 1.0
"""Time for a suspended node to kill its attempts after it resumes."""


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

    Requests that a killed node had already sent are exempt.
    """
    session_ends, sessions = _session_ends(history), _sessions(history)
    ends = {(end.run_id, end.token, end.node): end.at_s for end in history.call_ends}
    for call in history.calls:
        session = sessions.get((call.run_id, call.token))
        deadline_s = None if session is None else session_ends.get(session)
        if deadline_s is None or call.at_s > deadline_s:
            continue
        ended_s = ends.get((call.run_id, call.token, call.node), history.end_s)
        resumed_s = history.outage_end_s(call.node, deadline_s)
        limit_s = deadline_s + KILL_NOTICE_S if resumed_s is None else resumed_s + RESUME_KILL_S
        if ended_s > limit_s and not history.went_down(call.node, call.at_s, ended_s):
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


def deleted_jobs_start_nothing(history: History) -> Iterator[Violation]:
    """Check that no run of a job has its first delivery after the job's deletion is acknowledged."""
    deleted = {
        operation.subject: operation.ended_s
        for operation in history.operations
        if operation.kind == "delete" and operation.result == "ok" and operation.effective is not False
    }
    for call in first_deliveries(history):
        deleted_s = deleted.get(call.job_id)
        if deleted_s is not None and call.at_s > deleted_s:
            message = f"run {call.run_id} started at {call.at_s:.3f}, after its job was deleted at {deleted_s:.3f}"
            yield Violation("effective-changes", message)


RELEASE_S = 15.0
"""Time after healing for the resources used by a backlog to be released."""
WARM_UP_S = 5.0
"""Start-up period that is excluded from the baseline, because a new process uses less."""
EXTRA_DESCRIPTORS_MAX = 24
"""Allowance for client connections that happen to be open."""
EXTRA_THREADS_MAX = 8
EXTRA_RSS_BYTES_MAX = 128 * 1024 * 1024
DISK_BYTES_MAX = 2 * 1024 * 1024 * 1024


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
    """Count the samples after healing, or return 0 if there is no baseline to compare them with."""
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


ON_TIME_S = 2.0
RSS_BYTES_MAX = 512 * 1024 * 1024


def bystander_ticks_are_on_time(history: History) -> Iterator[Violation]:
    """Check that outside faults, every tick of the well-behaved team reaches its target within 2 s."""
    arrived_ms = {
        (call.job_id, round(datetime.fromisoformat(call.due_at).timestamp() * 1000)): history.wall_ms(call.at_s)
        for call in first_deliveries(history)
        if call.due_at is not None
    }
    for job_id, due_ms in bystander_ticks(history):
        at_ms = arrived_ms.get((job_id, due_ms))
        if at_ms is None or at_ms - due_ms > ON_TIME_S * 1000:
            outcome = "never arrived" if at_ms is None else f"arrived {(at_ms - due_ms) / 1000:.1f} s late"
            message = f"job {job_id}: the tick due at {(due_ms - history.epoch_ms) / 1000:.1f} s {outcome}"
            yield Violation("tenant-isolation", message)


def bystander_ticks(history: History) -> list[tuple[str, int]]:
    """Return the (job ID, due time in Unix ms) of each tick to check, computed from the requested schedules."""
    return [
        (create.subject, due_ms)
        for create in history.operations
        if create.subject and create.definition is not None and create.definition.team == BYSTANDER_TEAM
        for from_s, until_s in _fault_free(history)
        for due_ms in sorted(
            ticks_of(
                (str(create.definition.schedule),),
                "UTC",
                history.wall_ms(max(from_s, create.ended_s + 1.0)),  # the node's clock picks the first tick
                history.wall_ms(until_s - ON_TIME_S),
            )
        )
    ]


def bystander_requests_succeed(history: History) -> Iterator[Violation]:
    """Check that outside faults, the well-behaved team's and the admin's requests succeed on the first try within 2 s."""
    for one in bystander_requests(history):
        took_s = one.ended_s - one.invoked_s
        if one.result != "ok" or one.tries > 1 or took_s > ON_TIME_S:
            message = f"{one.client}: {one.kind} at {one.invoked_s:.1f} s took {took_s:.1f} s and {one.tries} tries"
            yield Violation("tenant-isolation", f"{message} ({one.result}) {one.detail}".strip())


def bystander_requests(history: History) -> list[Operation]:
    """Return the other clients' requests that were sent during the attack, in a fault-free window."""
    started_s = _attack_started_s(history)
    return [
        one
        for one in history.operations
        if one.client != HOSTILE_TEAM
        and any(
            max(from_s, started_s) <= one.invoked_s < until_s - ON_TIME_S for from_s, until_s in _fault_free(history)
        )
    ]


def attacks_harm_no_node(history: History) -> Iterator[Violation]:
    """Check that no session ends outside faults, no attack gets a 500, and no process exceeds 512 MiB."""
    started_s = _attack_started_s(history)
    for entry in history.truth:
        if isinstance(entry, SessionEnded) and any(
            max(from_s, started_s) <= entry.at_s < until_s for from_s, until_s in _fault_free(history)
        ):
            yield Violation("tenant-isolation", f"the session of {entry.node} ended at {entry.at_s:.1f} s")
    for one in history.operations:
        if one.client == HOSTILE_TEAM and one.error_status == HTTPStatus.INTERNAL_SERVER_ERROR:
            yield Violation("tenant-isolation", f"attack {one.name} caused an internal error: {one.detail}")
    for sample in history.samples:
        if sample.at_s >= started_s and sample.rss_bytes > RSS_BYTES_MAX:
            message = f"the {sample.process} process of {sample.node} used {sample.rss_bytes >> 20} MiB"
            yield Violation("tenant-isolation", message)


def valid_floods_are_accepted(history: History) -> Iterator[Violation]:
    """Check that the hostile team's valid jobs are accepted and that some run. A rejected attack proves nothing."""
    floods = [one for one in history.operations if one.kind == "flood"]
    for name, detail in {one.name: one.detail for one in floods if one.error_status in range(400, 500)}.items():
        yield Violation("tenant-isolation", f"a valid job of attack {name} was rejected: {detail}")
    job_ids = {one.subject for one in floods}
    if floods and not any(call.job_id in job_ids for call in history.calls):
        yield Violation("tenant-isolation", "no job of the hostile team ever ran")


def _attack_started_s(history: History) -> float:
    return min((one.invoked_s for one in history.operations if one.client == HOSTILE_TEAM), default=float("inf"))


def _fault_free(history: History) -> list[tuple[float, float]]:
    if not history.faults:
        return [(0.0, history.end_s)]
    return [(0.0, min(fault.at_s for fault in history.faults)), (history.healed_s + RECOVERED_S, history.end_s)]
