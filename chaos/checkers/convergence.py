"""I4, I5, I6: what stands at the end."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise

from chaos.history.events import FinalState, History, Operation, SessionEnded, SessionOpened, Violation
from chaos.history.queries import latest_state, redriven_runs
from chaos.workload.hostile import STALL_TIMEOUT_S
from chaos.workload.requests import AGAIN_S, ANSWER_S, RETRIES_MAX
from node.interface import FINAL_STATES

SETTLED_S = 35.0
"""So long after its release, or after the healing, a run of the workload is final: three attempts of 4 s, two back-offs
of up to 2.2 s, a session's TTL, an election, and room."""
WRITES = ("create", "delete", "run_now")
LAG_MAX = 50
"""Entries that a node may be behind the first at the end: the jobs go on ticking."""


def no_errors(history: History) -> Iterator[Violation]:
    """No error that nobody caught, no replicas that part, no two leaders in a term."""
    for what in history.errors:
        yield Violation(guarantee="no-errors", message=what)


def no_stuck_runs(history: History) -> Iterator[Violation]:
    """I4: no run rests in a state that is not final. What is held back by another run of its job rests with that;
    what was redriven backs off for longer, and is judged by check_redrives.py."""
    redriven = redriven_runs(history)
    for state in history.states:
        active = {run.job_id for run in state.runs.values() if run.exclusive and run.state not in FINAL_STATES}
        for run in state.runs.values():
            if run.state in FINAL_STATES or run.run_id in redriven or (run.parked and run.job_id in active):
                continue
            since_ms = max(run.release_ms, history.wall_ms(history.healed_s))
            rests_s = (history.wall_ms(history.end_s) - since_ms) / 1000
            if rests_s > SETTLED_S:
                what = f"{state.node}: run {run.run_id} is {run.state.value} {rests_s:.0f} s after it could have ended"
                yield Violation(guarantee="at-least-once", message=what)


def acknowledged_writes_are_durable(history: History) -> Iterator[Violation]:
    """I5: what a client was told stands in every node's state."""
    for state in history.states:
        for operation in history.operations:
            if operation.result == "ok" and operation.kind in WRITES and not _stands(state, operation):
                what = f"{state.node}: {operation.kind} {operation.subject} was acknowledged and is lost"
                yield Violation(guarantee="durability", message=what)


def _stands(state: FinalState, operation: Operation) -> bool:
    subject = operation.subject or ""
    if operation.kind == "run_now":
        return subject in state.runs
    if operation.kind == "delete":
        return subject in state.jobs and state.jobs[subject].deleted_ms is not None
    return subject in state.jobs


def replicas_agree(history: History) -> Iterator[Violation]:
    """I6: the same digest at the same index; and nobody has been left behind."""
    digests: defaultdict[int, set[str]] = defaultdict(set)
    for state in history.states:
        digests[state.applied_index].add(state.digest)
    for index, found in sorted(digests.items()):
        if len(found) > 1:
            yield Violation(guarantee="replica-agreement", message=f"{len(found)} different states at index {index}")
    if digests and max(digests) - min(digests) > LAG_MAX:
        yield Violation(guarantee="replica-agreement", message=f"nodes stand at {sorted(digests)}: one was left behind")


LEADER_S = 5.0
"""From the healing until all nodes know one leader."""
CAUGHT_UP_S = 30.0
"""From the healing until every node has what any node had."""
DRAINED_S = 30.0
"""From the healing until all runs that were released before it have been started."""
LEFT_S = 15.0
"""Longer than a node takes to leave that waits for its attempts."""
LEADER_CHANGES_MAX = 1
"""Once all nodes know one leader there is no reason for another; one change is forgiven to a slow machine."""


def leader_is_elected(history: History) -> Iterator[Violation]:
    """After the healing all nodes soon know one leader."""
    again_s = history.leader_agreed_s
    if again_s is None or again_s - history.healed_s > LEADER_S:
        yield Violation(guarantee="recovery", message=f"healed at {history.healed_s:.3f}, a leader at {again_s}")


def replicas_catch_up(history: History) -> Iterator[Violation]:
    """After the healing every node soon has all that any node had."""
    caught_up_s = history.caught_up_s
    if caught_up_s is None or caught_up_s - history.healed_s > CAUGHT_UP_S:
        yield Violation(guarantee="recovery", message=f"healed at {history.healed_s:.3f}, caught up at {caught_up_s}")


def backlog_drains(history: History) -> Iterator[Violation]:
    """What was due while everything failed is started soon after the healing."""
    first_s: dict[str, float] = {}
    for effect in history.calls:
        first_s[effect.run_id] = min(effect.at_s, first_s.get(effect.run_id, effect.at_s))
    # As the most advanced node has them: a run that waited for another of its job is released anew when that is over.
    states = sorted(history.states, key=lambda state: state.applied_index)
    runs = {run.run_id: run for state in states for run in state.runs.values()}
    for run_id, started_s in first_s.items():
        run = runs.get(run_id)
        if run is None or run.release_ms >= history.wall_ms(history.healed_s):
            continue
        if started_s - history.healed_s > DRAINED_S:
            what = f"run {run_id} was released before the healing at {history.healed_s:.3f}, started at {started_s:.3f}"
            yield Violation(guarantee="recovery", message=what)


def leader_is_stable(history: History) -> Iterator[Violation]:
    """A healthy cluster keeps its leader."""
    changes = leader_changes(history)
    if changes > LEADER_CHANGES_MAX:
        yield Violation(guarantee="recovery", message=f"the leader changed {changes} times after all nodes knew one")


def leader_changes(history: History) -> int:
    """How often another node led after all nodes knew one leader again. One that had been told to leave before the
    healing, and is gone soon after it, does not count: it had to hand over."""
    since_s = history.end_s if history.leader_agreed_s is None else history.leader_agreed_s
    led = [seen for seen in history.leaders if seen.node is not None]
    before = [seen.node for seen in led if seen.at_s <= since_s]
    after = [seen.node for seen in led if seen.at_s > since_s]
    return sum(
        one != other and not (one is not None and history.went_down(one, since_s, since_s + LEFT_S))
        for one, other in pairwise([*before[-1:], *after])
    )


REQUEST_S_MAX = RETRIES_MAX * (ANSWER_S + AGAIN_S) + 1.0
TARGET_OPERATIONS = ("complete", "heartbeat")
CALL_S_MAX = 10.0
"""Longer than any timeout of the ordinary workload."""
GONE_S = 30.0
"""A node that is away for so long has no session any more, whatever the leader went through."""


def every_request_ends(history: History) -> Iterator[Violation]:
    """Each request is answered or given up in time. Targets go on asking when nobody looks any more."""
    for operation in history.operations:
        is_open = operation.kind in TARGET_OPERATIONS and operation.ended_s > history.end_s
        ended_s = history.end_s if is_open else operation.ended_s
        if ended_s - operation.invoked_s > REQUEST_S_MAX:
            what = f"{operation.client}: {operation.kind} of {operation.invoked_s:.3f} ended at {operation.ended_s:.3f}"
            yield Violation(guarantee="termination", message=what)


def every_session_ends(history: History) -> Iterator[Violation]:
    """A node has one session at a time, and none when it is gone."""
    opened: defaultdict[str, set[int]] = defaultdict(set)
    for entry in history.truth:
        if isinstance(entry, SessionOpened):
            opened[entry.node].add(entry.incarnation)
        elif isinstance(entry, SessionEnded):
            opened[entry.node].discard(entry.incarnation)
    for node, sessions in sorted(opened.items()):
        if len(sessions) > 1:
            yield Violation(guarantee="termination", message=f"{node} has sessions {sorted(sessions)} at the end")
    for absence in history.outages:
        gone_s = min(absence.until_s, history.end_s) - max(absence.from_s, history.healed_s)
        if absence.kind == "down" and absence.until_s >= history.end_s and gone_s > GONE_S and opened[absence.node]:
            what = f"{absence.node} has been gone for {gone_s:.0f} s and still has session {max(opened[absence.node])}"
            yield Violation(guarantee="termination", message=what)


def every_call_ends(history: History) -> Iterator[Violation]:
    """No node that lives leaves the call of a target open."""
    ended = {(end.run_id, end.token, end.node) for end in history.call_ends}
    hostile = set(latest_state(history).hostile_jobs)
    for effect in history.calls:
        limit_s = CALL_S_MAX + (STALL_TIMEOUT_S if effect.job_id in hostile else 0.0)
        open_s = history.end_s - effect.at_s
        key = (effect.run_id, effect.token, effect.node)
        if open_s > limit_s and key not in ended and not history.went_down(effect.node, effect.at_s, history.end_s):
            what = f"{effect.node}: the call of run {effect.run_id} has been open for {open_s:.0f} s"
            yield Violation(guarantee="termination", message=what)
