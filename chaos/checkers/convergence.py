"""Checkers for the end of a test: final state, recovery after healing, termination and resource leaks."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise

from chaos.history.allowances import MAINTENANCE_S, PROMPT_S, Allowance
from chaos.history.events import (
    PROCESS_NAMES,
    FinalState,
    History,
    Operation,
    Sample,
    SessionEnded,
    SessionOpened,
    Violation,
)
from chaos.history.queries import latest_state
from chaos.history.windows import outlasts, was_down
from chaos.workload.hostile import STALL_TIMEOUT_S
from chaos.workload.requests import REQUEST_TIMEOUT_S, RETRIES_MAX, RETRY_DELAY_S

WRITES = ("create", "delete", "run_now")
LAG_MAX = Allowance(50)
"""Maximum difference between the nodes' final log indexes. Jobs keep firing while the states are read."""
LEADER_S = Allowance(5.0)
"""Time after healing for all nodes to agree on a leader."""
CAUGHT_UP_S = Allowance(30.0)
"""Time after healing for every node to catch up."""
DRAIN_EXIT_S = Allowance(15.0)
"""Upper bound on the time that a draining node takes to exit."""
LEADER_CHANGES_MAX = Allowance(1)
"""Leader changes tolerated after recovery, to allow for a slow machine."""
REQUEST_S_MAX = Allowance(RETRIES_MAX * (REQUEST_TIMEOUT_S + RETRY_DELAY_S) + 1.0)
TARGET_OPERATIONS = ("complete", "heartbeat")
CALL_S_MAX = Allowance(10.0)
"""Upper bound on the attempt timeouts of the default workload."""
WARM_UP_S = 5.0
"""Start-up period that the resource usage baseline excludes, because a new process uses fewer resources."""
EXTRA_DESCRIPTORS_MAX = Allowance(24)
"""Extra file descriptors tolerated, for client connections that happen to be open."""
EXTRA_THREADS_MAX = Allowance(8)
EXTRA_RSS_BYTES_MAX = Allowance(128 * 1024 * 1024)
DISK_BYTES_MAX = Allowance(2 * 1024 * 1024 * 1024)


def no_errors(history: History) -> Iterator[Violation]:
    """Check that there were no uncaught errors, diverging replicas or terms with two leaders."""
    for message in history.errors:
        yield Violation("no-errors", message)


def acknowledged_writes_are_durable(history: History) -> Iterator[Violation]:
    """Check that every acknowledged create, delete and manual run is present on every node."""
    for state in history.states:
        for operation in history.operations:
            if operation.result == "ok" and operation.kind in WRITES and not _is_stored(state, operation):
                message = f"{state.node}: {operation.kind} {operation.subject} was acknowledged but is lost"
                yield Violation("durability", message)


def _is_stored(state: FinalState, operation: Operation) -> bool:
    subject = operation.subject or ""
    if operation.kind == "run_now":
        return subject in state.runs
    if operation.kind == "delete":
        return subject in state.jobs and state.jobs[subject].deleted_ms is not None
    return subject in state.jobs


def replicas_agree(history: History) -> Iterator[Violation]:
    """Check that replicas at the same index have the same digest, and that none lags far behind."""
    digests: defaultdict[int, set[str]] = defaultdict(set)
    for state in history.states:
        digests[state.applied_index].add(state.digest)
    for index, found in sorted(digests.items()):
        if len(found) > 1:
            yield Violation("replica-agreement", f"{len(found)} different states at index {index}")
    indexes = sorted(history.indexes_before_stop or digests)
    if indexes and indexes[-1] - indexes[0] > LAG_MAX:
        yield Violation("replica-agreement", f"a replica lags behind: applied indexes are {indexes}")


def leader_is_elected(history: History) -> Iterator[Violation]:
    """Check that all nodes agree on a leader within 5 s of healing."""
    agreed_s = history.leader_agreed_s
    if agreed_s is None or agreed_s - history.healed_s > LEADER_S:
        message = f"no leader within {LEADER_S:g} s of healing at {history.healed_s:.3f} (agreed at {agreed_s})"
        yield Violation("recovery", message)


def replicas_catch_up(history: History) -> Iterator[Violation]:
    """Check that every node catches up within 30 s of healing."""
    caught_up_s = history.caught_up_s
    if caught_up_s is None or caught_up_s - history.healed_s > CAUGHT_UP_S:
        message = f"replicas not caught up {CAUGHT_UP_S:g} s after healing at {history.healed_s:.3f} (at {caught_up_s})"
        yield Violation("recovery", message)


def leader_is_stable(history: History) -> Iterator[Violation]:
    """Check that a healthy cluster keeps its leader."""
    changes = leader_changes(history)
    if changes > LEADER_CHANGES_MAX:
        yield Violation("recovery", f"the leader changed {changes} times after recovery")


def leader_changes(history: History) -> int:
    """Count the leader changes after all nodes agreed on a leader.

    A leader that exits soon afterwards does not count: it started draining before healing and had to transfer
    leadership.
    """
    since_s = history.end_s if history.leader_agreed_s is None else history.leader_agreed_s
    led = [seen for seen in history.leaders if seen.node is not None]
    before = [seen.node for seen in led if seen.at_s <= since_s]
    after = [seen.node for seen in led if since_s < seen.at_s <= history.end_s]  # The final shutdown follows.
    return sum(
        old != new and not (old is not None and was_down(history, old, since_s, since_s + DRAIN_EXIT_S))
        for old, new in pairwise([*before[-1:], *after])
    )


def every_request_ends(history: History) -> Iterator[Violation]:
    """Check that every request returns or times out.

    Asynchronous targets may still be sending requests when the test ends.
    """
    for operation in history.operations:
        is_open = operation.kind in TARGET_OPERATIONS and operation.ended_s > history.end_s
        ended_s = history.end_s if is_open else operation.ended_s
        if ended_s - operation.invoked_s > REQUEST_S_MAX:
            message = f"{operation.kind} sent at {operation.invoked_s:.3f} ended at {operation.ended_s:.3f}"
            yield Violation("termination", f"{operation.client}: {message}")


def every_session_ends(history: History) -> Iterator[Violation]:
    """Check that a node has at most one session, and none after a long outage."""
    opened: defaultdict[str, set[int]] = defaultdict(set)
    for entry in history.truth:
        if isinstance(entry, SessionOpened):
            opened[entry.node].add(entry.incarnation)
        elif isinstance(entry, SessionEnded):
            opened[entry.node].discard(entry.incarnation)
    for node, sessions in sorted(opened.items()):
        if len(sessions) > 1:
            yield Violation("termination", f"{node} has sessions {sorted(sessions)} at the end")
    for outage in history.outages:
        down_s = min(outage.until_s, history.end_s) - max(outage.from_s, history.healed_s)
        if outage.kind == "down" and outage.until_s >= history.end_s and down_s > MAINTENANCE_S and opened[outage.node]:
            message = f"{outage.node} has been down for {down_s:.0f} s but has session {max(opened[outage.node])}"
            yield Violation("termination", message)


def every_call_ends(history: History) -> Iterator[Violation]:
    """Check that no live node leaves a target call open beyond its timeout."""
    ended = {(end.run_id, end.token, end.node) for end in history.call_ends}
    state = latest_state(history)
    limits_s = {job.job_id: job.timeout_s + PROMPT_S for job in state.jobs.values()}
    limits_s |= dict.fromkeys(state.hostile_jobs, STALL_TIMEOUT_S + CALL_S_MAX)
    for call in history.calls:
        limit_s = max(limits_s.get(call.job_id, 0.0), CALL_S_MAX)
        open_s = history.end_s - call.at_s
        key = (call.run_id, call.token, call.node)
        if key not in ended and outlasts(history, call, history.end_s, call.at_s + limit_s):
            message = f"{call.node}: the call of run {call.run_id} has been open for {open_s:.0f} s"
            yield Violation("termination", message)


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
    return [sample for sample in samples if sample.at_s >= history.healed_s + MAINTENANCE_S]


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


def indexes_match_records(history: History) -> Iterator[Violation]:
    """Check that the indexes by health and label, and the counts of the dead list, agree with a scan of the records."""
    for state in history.states:
        for query, (indexed, scanned) in state.index_answers.items():
            if indexed != scanned:
                yield Violation(
                    "indexes", f"{state.node}: the index answers {query} with {indexed}, a scan with {scanned}"
                )
