"""Which node does what: runs go where their tags are, workers only run, and what a node that is gone held goes on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from http import HTTPStatus

from chaos.checkers.timing import RECOVERED_S
from chaos.history.events import (
    BYSTANDER_TEAM,
    HOSTILE_TEAM,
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
TAKEN_OVER_S = 15.0
"""So long after a node was killed for good, or after the healing, nobody waits for it: an election, a full TTL that its
leader grants to all, and the end of the session."""


def runs_match_node_tags(history: History) -> Iterator[Violation]:
    """A run whose job names tags (`run_on`) is handed only to nodes that have them, and is run by no other."""
    wanted = {run.run_id: run.run_on for state in history.states for run in state.runs.values() if run.run_on}
    handed = [(one.run_id, one.node, "handed to") for one in history.truth if isinstance(one, Claimed)]
    called = [(one.run_id, one.node, "run by") for one in history.calls]
    for run_id, node, how in (*handed, *called):
        tags = history.tags.get(node, {})
        lacking = [name for name, value in wanted.get(run_id, {}).items() if tags.get(name) != value]
        if lacking:
            yield Violation(
                guarantee="placement", message=f"run {run_id} was {how} {node}, which is not of its {lacking}"
            )


def workers_only_execute(history: History) -> Iterator[Violation]:
    """A node that is a worker only is never given a bucket, nor does it vote or ask for votes."""
    for entry in history.truth:
        if isinstance(entry, BucketsAssigned) and entry.node in history.workers:
            what = f"worker {entry.node} was given {entry.count} buckets at index {entry.index}"
            yield Violation(guarantee="placement", message=what)
    for vote in history.votes:
        if vote.node in history.workers:
            yield Violation(
                guarantee="placement", message=f"worker {vote.node} sent {vote.message_type} at {vote.at_s:.3f}"
            )


def dead_nodes_hold_no_claims(history: History) -> Iterator[Violation]:
    """What was claimed by a node that was killed and stays away is soon another's, or is over."""
    for absence in history.outages:
        over_s = max(absence.from_s, history.healed_s) + TAKEN_OVER_S
        if absence.kind != "down" or over_s > min(absence.until_s, history.end_s):
            continue
        gone_s = history.end_s - absence.from_s
        for state in history.states:
            for run in state.runs.values():
                if run.node == absence.node and run.state in HELD and run.lease is None:
                    what = f"{state.node}: run {run.run_id} is held by {run.node}, gone for {gone_s:.0f} s"
                    yield Violation(guarantee="placement", message=what)


KILLED_S = 0.1
"""So soon after a node may be expected to have killed its attempts, their targets have noticed."""
WAKES_S = 1.0
"""So soon after it wakes, a node whose session has lapsed has killed its attempts."""


def ended_sessions_start_nothing(history: History) -> Iterator[Violation]:
    """I9: no target is called under a session that has ended: from the moment the first replica applied that."""
    over = _over(history)
    claims = {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}
    for effect in history.calls:
        claim = claims.get((effect.run_id, effect.token))
        ended_s = None if claim is None else over.get((claim.node, claim.session))
        if claim is None or ended_s is None or effect.at_s <= ended_s:
            continue
        if not history.is_preempted_start(effect.node, effect.at_s, claim.release_ms):
            what = f"{effect.node} started run {effect.run_id} at {effect.at_s:.3f}, its session ended at {ended_s:.3f}"
            yield Violation(guarantee="lease-safety", message=what)


def ended_sessions_kill_attempts(history: History) -> Iterator[Violation]:
    """I9: by the moment a session has ended, and others may be given its work, its node has killed what it ran. A node
    that is stopped then does so when it wakes; what a killed node had sent cannot be taken back."""
    over, sessions = _over(history), _sessions(history)
    ends = {(end.run_id, end.token, end.node): end.at_s for end in history.call_ends}
    for effect in history.calls:
        session = sessions.get((effect.run_id, effect.token))
        over_s = None if session is None else over.get(session)
        if over_s is None or effect.at_s > over_s:
            continue
        ended_s = ends.get((effect.run_id, effect.token, effect.node), history.end_s)
        absent_until_s = history.outage_end_s(effect.node, over_s)
        must_s = over_s + KILLED_S if absent_until_s is None else absent_until_s + WAKES_S
        if ended_s > must_s and not history.went_down(effect.node, effect.at_s, ended_s):
            what = f"{effect.node} ran {effect.run_id} until {ended_s:.3f}, its session ended at {over_s:.3f}"
            yield Violation(guarantee="lease-safety", message=what)


def _over(history: History) -> dict[tuple[str, int], float]:
    """When each session ended."""
    return {(entry.node, entry.incarnation): entry.at_s for entry in history.truth if isinstance(entry, SessionEnded)}


def _sessions(history: History) -> dict[tuple[str, int], tuple[str, int]]:
    """(run, token) -> the session that was given it."""
    return {
        (entry.run_id, entry.token): (entry.node, entry.session)
        for entry in history.truth
        if isinstance(entry, Claimed)
    }


def deleted_jobs_start_nothing(history: History) -> Iterator[Violation]:
    """I8: once a delete is acknowledged, no run of the job reaches its target for the first time."""
    deleted = {
        operation.subject: operation.ended_s
        for operation in history.operations
        if operation.kind == "delete" and operation.result == "ok" and operation.effective is not False
    }
    for effect in first_deliveries(history):
        deleted_s = deleted.get(effect.job_id)
        if deleted_s is not None and effect.at_s > deleted_s:
            what = f"run {effect.run_id} started at {effect.at_s:.3f}, its job was deleted by {deleted_s:.3f}"
            yield Violation(guarantee="effective-changes", message=what)


AFTER_S = 15.0
"""So long after the healing, what a backlog takes is given back."""
WARM_S = 5.0
"""A process that is just starting holds less than one at work."""
DESCRIPTORS_MORE_MAX = 24
"""Connections of clients that just happen to be there."""
THREADS_MORE_MAX = 8
RSS_BYTES_MORE_MAX = 128 * 1024 * 1024
DISK_BYTES_MAX = 2 * 1024 * 1024 * 1024


def no_resource_leaks(history: History) -> Iterator[Violation]:
    """Some time after the healing, each process holds about what the processes of its kind held before the first
    fault."""
    for process in ("node", "log"):
        samples = [sample for sample in history.samples if sample.process == process]
        before, after = _before(history, samples), _after(history, samples)
        if not before:
            continue
        for node in sorted({sample.node for sample in after}):
            own = [sample for sample in after if sample.node == node]
            yield from _leaks(f"the {process} process of {node}", before, own)


def compared(history: History) -> int:
    """How many samples of afterwards there are that can be compared with what was before."""
    return len(_after(history, history.samples)) if _before(history, history.samples) else 0


def _before(history: History, samples: Sequence[Sample]) -> Sequence[Sample]:
    first_fault_s = min((fault.at_s for fault in history.faults), default=history.healed_s)
    return [sample for sample in samples if WARM_S <= sample.at_s <= first_fault_s]


def _after(history: History, samples: Sequence[Sample]) -> Sequence[Sample]:
    return [sample for sample in samples if sample.at_s >= history.healed_s + AFTER_S]


def _leaks(who: str, before: Sequence[Sample], after: Sequence[Sample]) -> Iterator[Violation]:
    """The least of what is held afterwards against the most of before: peaks are no leaks."""
    for what, more_max in (
        ("descriptors", DESCRIPTORS_MORE_MAX),
        ("threads", THREADS_MORE_MAX),
        ("rss_bytes", RSS_BYTES_MORE_MAX),
    ):
        most = max(getattr(sample, what) for sample in before)
        least = min(getattr(sample, what) for sample in after)
        if least > most + more_max:
            yield Violation(guarantee="no-leaks", message=f"{who} holds {least} {what}; before it was at most {most}")
    disk_bytes = min(sample.disk_bytes for sample in after)
    if disk_bytes > DISK_BYTES_MAX:
        yield Violation(guarantee="no-leaks", message=f"{who} holds {disk_bytes} bytes on its disk")


# A hostile team does not affect other teams or the cluster. See workload_hostile.py for the workload.  Timing is
# judged only in fault-free windows: before the first injected fault, and after the recovery.

ON_TIME_S = 2.0
RSS_BYTES_MAX = 512 * 1024 * 1024


def bystander_ticks_are_on_time(history: History) -> Iterator[Violation]:
    """Outside injected faults, every tick of the well-behaved team reaches its target within two seconds."""
    arrived_ms = {
        (call.job_id, round(datetime.fromisoformat(call.due_at).timestamp() * 1000)): history.wall_ms(call.at_s)
        for call in first_deliveries(history)
        if call.due_at is not None
    }
    for job_id, due_ms in bystander_ticks(history):
        at_ms = arrived_ms.get((job_id, due_ms))
        if at_ms is None or at_ms - due_ms > ON_TIME_S * 1000:
            outcome = "never arrived" if at_ms is None else f"arrived {(at_ms - due_ms) / 1000:.1f} s late"
            what = f"job {job_id}: the tick due at {(due_ms - history.epoch_ms) / 1000:.1f} s {outcome}"
            yield Violation(guarantee="tenant-isolation", message=what)


def bystander_ticks(history: History) -> list[tuple[str, int]]:
    """Return (job id, due time in Unix ms) of the ticks to judge, computed from the requested schedules."""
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
    """Outside injected faults, requests of the well-behaved team and of an admin succeed at the first try, within two
    seconds."""
    for one in bystander_requests(history):
        took_s = one.ended_s - one.invoked_s
        if one.result != "ok" or one.tries > 1 or took_s > ON_TIME_S:
            what = f"{one.client}: {one.kind} at {one.invoked_s:.1f} s took {took_s:.1f} s and {one.tries} tries"
            yield Violation(guarantee="tenant-isolation", message=f"{what} ({one.result}) {one.detail}".strip())


def bystander_requests(history: History) -> list[Operation]:
    """Return the requests of others that were sent during the attack, in a fault-free window."""
    began_s = _attack_began_s(history)
    return [
        one
        for one in history.operations
        if one.client != HOSTILE_TEAM
        and any(max(from_s, began_s) <= one.invoked_s < until_s - ON_TIME_S for from_s, until_s in _fault_free(history))
    ]


def attacks_harm_no_node(history: History) -> Iterator[Violation]:
    """Under attack no session lapses outside injected faults, no request gets a 500, and no process exceeds 512 MiB."""
    began_s = _attack_began_s(history)
    for entry in history.truth:
        if isinstance(entry, SessionEnded) and any(
            max(from_s, began_s) <= entry.at_s < until_s for from_s, until_s in _fault_free(history)
        ):
            yield Violation(
                guarantee="tenant-isolation", message=f"the session of {entry.node} ended at {entry.at_s:.1f} s"
            )
    for one in history.operations:
        if one.client == HOSTILE_TEAM and one.error_status == HTTPStatus.INTERNAL_SERVER_ERROR:
            yield Violation(
                guarantee="tenant-isolation", message=f"attack {one.name} caused an internal error: {one.detail}"
            )
    for sample in history.samples:
        if sample.at_s >= began_s and sample.rss_bytes > RSS_BYTES_MAX:
            what = f"the {sample.process} process of {sample.node} used {sample.rss_bytes >> 20} MiB"
            yield Violation(guarantee="tenant-isolation", message=what)


def valid_floods_are_accepted(history: History) -> Iterator[Violation]:
    """The hostile team's valid jobs are accepted, and some of them run: a refused attack proves nothing."""
    floods = [one for one in history.operations if one.kind == "flood"]
    for name, detail in {one.name: one.detail for one in floods if one.error_status in range(400, 500)}.items():
        yield Violation(guarantee="tenant-isolation", message=f"a valid job of attack {name} was refused: {detail}")
    job_ids = {one.subject for one in floods}
    if floods and not any(call.job_id in job_ids for call in history.calls):
        yield Violation(guarantee="tenant-isolation", message="no job of the hostile team ever ran")


def _attack_began_s(history: History) -> float:
    return min((one.invoked_s for one in history.operations if one.client == HOSTILE_TEAM), default=float("inf"))


def _fault_free(history: History) -> list[tuple[float, float]]:
    if not history.faults:
        return [(0.0, history.end_s)]
    return [(0.0, min(fault.at_s for fault in history.faults)), (history.healed_s + RECOVERED_S, history.end_s)]
