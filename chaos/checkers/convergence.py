"""Checkers for the end of a test: final state, recovery after healing, termination and resource leaks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise

from chaos.history.allowances import MAINTENANCE_S, MEASUREMENT, Allowance
from chaos.history.events import (
    PROCESS_NAMES,
    Completed,
    FinalState,
    History,
    Operation,
    Sample,
    SessionEnded,
    SessionOpened,
    Violation,
)
from chaos.history.queries import accepted_claims, latest_state, pulled_claims, redriven_runs
from chaos.history.windows import outlasts, was_down
from chaos.workload.hostile import STALL_TIMEOUT_S
from chaos.workload.requests import REQUEST_TIMEOUT_S, RETRIES_MAX, RETRY_DELAY_S
from statemachine.model.records import FINAL_STATES, Run

SETTLED_S = 35.0
"""Time for a run to finish after its release or after healing.

Covers three 4 s attempts, two backoffs of up to 2.2 s, a session TTL, an election and a margin.
"""
WRITES = ("create", "delete", "run_now")
LAG_MAX = Allowance(50, MEASUREMENT, "50 entries")
"""Maximum difference between the nodes' final log indexes. Jobs keep firing while the states are read."""
LEADER_S = Allowance(5.0, "concepts/chaos.md#checks", "a leader within 5 s")
"""Time after healing for all nodes to agree on a leader."""
CAUGHT_UP_S = Allowance(30.0, "concepts/chaos.md#checks", "catch up within 30 s")
"""Time after healing for every node to catch up."""
DRAINED_S = 30.0
"""Time after healing to start all runs that were released before it."""
DEAD_WORKER_S = 30.0 + LEADER_S
"""Time after healing for which a dead worker may keep its task: the documented lease after an outage."""
DRAIN_EXIT_S = Allowance(15.0, "runbooks/restart.md#restart-or-drain-a-node", "--shutdown-timeout")
"""Upper bound on the time that a draining node takes to exit."""
LEADER_CHANGES_MAX = Allowance(1, MEASUREMENT, "one election")
"""Leader changes tolerated after recovery, to allow for a slow machine."""
REQUEST_S_MAX = Allowance(
    RETRIES_MAX * (REQUEST_TIMEOUT_S + RETRY_DELAY_S) + 1.0, "concepts/chaos.md#checks", "Every request ends"
)
TARGET_OPERATIONS = ("complete", "heartbeat")
CALL_S_MAX = Allowance(10.0, MEASUREMENT, "10 s for a call")
"""Upper bound on the attempt timeouts of the default workload."""
WARM_UP_S = 5.0
"""Start-up period that the resource usage baseline excludes, because a new process uses fewer resources."""
EXTRA_DESCRIPTORS_MAX = Allowance(24, MEASUREMENT, "24 descriptors")
"""Extra file descriptors tolerated, for client connections that happen to be open."""
EXTRA_THREADS_MAX = Allowance(8, MEASUREMENT, "8 threads")
EXTRA_RSS_BYTES_MAX = Allowance(128 * 1024 * 1024, MEASUREMENT, "128 MiB")
DISK_BYTES_MAX = Allowance(2 * 1024 * 1024 * 1024, MEASUREMENT, "2 GiB")


def no_errors(history: History) -> Iterator[Violation]:
    """Check that there were no uncaught errors, diverging replicas or terms with two leaders."""
    for message in history.errors:
        yield Violation("no-errors", message)


def no_stuck_runs(history: History) -> Iterator[Violation]:
    """Check that every run finishes, unless it waits for an active run of its job or for its resume.

    Redriven runs back off for longer, so `redriven_runs_finish` checks them.
    """
    redriven = redriven_runs(history)
    for state in history.states:
        active = {run.job_id for run in state.runs.values() if run.exclusive and run.state not in FINAL_STATES}
        for run in state.runs.values():
            if run.state in FINAL_STATES or run.run_id in redriven or (run.parked and run.job_id in active):
                continue
            if run.waits_for_resume and (job := state.jobs[run.job_id]).paused_ms and not job.deleted_ms:
                continue
            stuck_s = history.healthy_s_since(run.release_ms)
            if stuck_s > SETTLED_S + _lock_kept_s(state, run) + _dead_worker_s(history, run):
                message = f"{state.node}: run {run.run_id} is stuck in {run.state.value} for {stuck_s:.0f} s"
                yield Violation("at-least-once", message)


def _lock_kept_s(state: FinalState, run: Run) -> float:
    """Return the time for which the run had to keep a lock: one lease for each call that got no answer."""
    job = state.jobs.get(run.job_id)
    if job is None or job.target_type != "http" or not (run.exclusive or job.group):
        return 0
    return job.lease_s * (sum(one.outcome in ("timed_out", "lost") for one in run.attempts) + (run.ending is not None))


def _dead_worker_s(history: History, run: Run) -> float:
    """Return for how long after healing an attempt of the run's task was leased to a worker that never reported."""
    state = latest_state(history)
    if (job := state.jobs.get(run.job_id)) is None or job.target_type != "task":
        return 0
    reported, healed_ms = accepted_claims(history, Completed), history.wall_ms(history.healed_s)
    of_task = {job_id for job_id, other in state.jobs.items() if other.target == job.target}
    ends_ms = (
        attempt.finished_ms or 0
        for key, claim in pulled_claims(history).items()
        if key not in reported and claim.run_id in state.runs and claim.job_id in of_task
        for attempt in state.runs[claim.run_id].attempts
        if attempt.attempt == claim.attempt
    )
    return min((max([healed_ms, *ends_ms]) - healed_ms) / 1000, DEAD_WORKER_S)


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


def backlog_drains(history: History) -> Iterator[Violation]:
    """Check that every run released before the faults were healed starts within 30 s after healing."""
    first_s: dict[str, float] = {}
    for call in history.calls:
        first_s[call.run_id] = min(call.at_s, first_s.get(call.run_id, call.at_s))
    # Use the most advanced node's record, because a run that waited for another run gets a new release time.
    states = sorted(history.states, key=lambda state: state.applied_index)
    runs = {run.run_id: run for state in states for run in state.runs.values()}
    for run_id, started_s in first_s.items():
        run = runs.get(run_id)
        if run is None or run.release_ms >= history.wall_ms(history.healed_s):
            continue
        if started_s - history.healed_s > DRAINED_S + _dead_worker_s(history, run):
            message = (
                f"run {run_id} was released before healing at {history.healed_s:.3f}, but started at {started_s:.3f}"
            )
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
    """Check that no live node leaves a target call open."""
    ended = {(end.run_id, end.token, end.node) for end in history.call_ends}
    hostile = set(latest_state(history).hostile_jobs)
    for call in history.calls:
        limit_s = CALL_S_MAX + (STALL_TIMEOUT_S if call.job_id in hostile else 0.0)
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
