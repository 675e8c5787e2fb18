"""Checkers for progress: due work reaches its target whenever it can, in the promised order and on the right node."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import inf

from chaos.checkers.convergence import LEADER_S
from chaos.checkers.obstacles import Obstacles
from chaos.history.allowances import JITTER_S, OBSERVATION_LAG_S, STEP_COMMITS, Allowance
from chaos.history.conditions import RECOVERED_S, Conditions
from chaos.history.events import Detached, History, Violation
from chaos.history.lifetimes import Attempt, Lifetime
from chaos.history.periods import NEVER, Periods, during
from chaos.history.queries import claims_of, is_recorded, latest_state
from chaos.history.windows import clock_spread_s
from chaos.model import backoff
from chaos.model.overdue import place

IDLE_S = Allowance(2.0)
LATE_SHARE = Allowance(0.01)
OUTAGE_LEASE_S = Allowance(30.0)
AGED_S = Allowance(300.0)


def due_runs_make_progress(history: History) -> Iterator[Violation]:
    """Check that a due run loses at most 2 s and three commits before or after a call, unless something is in its way.

    Every other moment until its end needs a reason: its own attempt, lease or backoff, or one of obstacles.py. After
    recovery, 99% of the runs on nodes must make do with the 2 s for their first call.
    """
    obstacles, are_late = Obstacles(history), []
    for life in obstacles.lifetimes:
        idle = life.unfinished & during(0.0, history.end_s)
        if idle.seconds > IDLE_S:
            idle -= _busy(obstacles, life) | obstacles.of_job(life) | obstacles.of_limits(life)
        steps_s = [at_s for one in life.attempts if one.call for at_s in (one.call.at_s, one.freed_s)]
        losses = [idle & during(*step_s) for step_s in pairwise([life.due_s, *steps_s, life.end_s])]
        for lost in losses:
            if lost.seconds > IDLE_S and lost.seconds > IDLE_S + lag_s(history, lost.first_s):
                message = f"waited for {lost.seconds:.1f} s from {lost.first_s:.1f} s on, with nothing in its way"
                yield Violation("start-delay", f"run {life.run.run_id} of {life.job.name} {message}")
        if steps_s and life.job.target_type != "task" and life.due_s >= history.healed_s + RECOVERED_S:
            are_late.append(losses[0].seconds > IDLE_S)
    if sum(are_late) > LATE_SHARE * len(are_late):
        yield Violation("start-delay", f"{sum(are_late)} of {len(are_late)} runs started late after recovery")


def lag_s(history: History, at_s: float) -> float:
    """Return the time that the test's own clocks, network and observations may add to a step of a run."""
    return clock_spread_s(history, at_s, at_s) + STEP_COMMITS * history.commit_s + history.observation_lag_s


def _busy(obstacles: Obstacles, life: Lifetime) -> Periods:
    """Return when the run had an attempt in progress or was backing off. A redrive restarts the backoff."""
    job, busy, failures = life.job, NEVER, 0
    for attempt in life.attempts:
        busy |= _in_progress(obstacles, life, attempt) & during(0.0, attempt.freed_s)
        if attempt.is_retried or attempt.is_refused:
            failures += 1
            until_s = attempt.freed_s + backoff.delay(job, failures).latest_s
            if attempt.is_refused:
                until_s += obstacles.return_s(job, during(attempt.freed_s, until_s))
            busy |= during(attempt.freed_s, until_s)
    return busy


def _in_progress(obstacles: Obstacles, life: Lifetime, attempt: Attempt) -> Periods:
    """Return for how long an attempt may last, given what its target did. See "Locks" in docs/concepts/delivery.md."""
    job, conditions, end = life.job, obstacles.conditions, attempt.call_end
    start_s, lock_s = attempt.start_s if attempt.call is None else attempt.call.at_s, 0.0
    if attempt.call is None and is_recorded(obstacles.history, job):
        connect_s = job.timeout_s
        found = during(start_s, start_s + connect_s) & conditions.without_egress(attempt.claim.node, connect_s)
        was_stopped = life.end is not None and life.end.state == "cancelled"
        if attempt.claim.is_pulled and was_stopped and start_s < obstacles.history.healed_s:
            found |= during(start_s, start_s + job.lease_s)  # The worker's response was lost, which only it can know.
    else:
        until_s, is_confirmed = start_s + job.timeout_s, False
        if isinstance(attempt.report, Detached):
            for op in conditions.requests(life.run.run_id, "complete"):
                if op.token == attempt.claim.token and op.result == "ok" and op.ended_s < until_s:
                    until_s, is_confirmed = op.ended_s, True
        elif end is not None:
            until_s = min(end.at_s, until_s + job.kill_grace_s)
            is_confirmed = end.is_confirmed
        if not is_confirmed and obstacles.holds_lock(life, attempt):
            left_s = start_s + job.timeout_s - until_s if job.target_type == "http" else 0.0
            lock_s = max(job.lease_s, left_s)
        found = during(start_s, until_s + lock_s)
    # An outage extends the time to report. If no report comes, the lock is kept after that.
    extension_s = LEADER_S + OUTAGE_LEASE_S + (lock_s if isinstance(attempt.report, Detached) else 0.0)
    lapse_s = RECOVERED_S if attempt.report is None else 0.0  # A session that a fault broke gets claims until it ends.
    for from_s, until_s in conditions.faults_s:  # A fault may have kept the result from the cluster.
        if attempt.claim.at_s < until_s + lapse_s and from_s < attempt.freed_s:
            found |= during(from_s, until_s + max(extension_s, 2 * job.lease_s))
    return found


def runs_start_in_order(history: History) -> Iterator[Violation]:
    """Check that no run overtakes one that waits for the same limits and has a higher priority, or was due earlier.

    A tick that has given way stays in line until its job's next run is taken.
    """
    obstacles = Obstacles(history)
    queues = defaultdict(list)
    for life in obstacles.lifetimes:
        if is_recorded(history, job := life.job):
            queues[
                job.team, job.group, job.target_type, job.target.destination(), getattr(job.target, "task", "")
            ].append(life)
    for queue in queues.values():
        for life in queue:
            if (other := next(_overtakers(obstacles, life, queue), None)) is not None:
                message = f"run {other.run.run_id} started at {other.start_s:.1f} s, ahead of {life.run.run_id}"
                yield Violation("start-delay", message)


def _overtakers(obstacles: Obstacles, life: Lifetime, queue: list[Lifetime]) -> Iterator[Lifetime]:
    history = obstacles.history
    left_s = _left_line_s(obstacles, life)
    start_s = min(left_s if life.has_ended_uncalled else life.start_s, history.end_s)
    if start_s - life.due_s <= IDLE_S:
        return
    first_claim_s = next((one.claim.at_s for one in life.attempts if one.freed_s > life.due_s), left_s)
    in_line = during(max(life.due_s, life.created_s), first_claim_s) - obstacles.of_job(life)
    for other in queue:
        first = next((attempt for attempt in other.attempts if attempt.call), None)
        if first is None or not life.due_s < other.start_s < start_s:
            continue
        if first.claim.at_s in obstacles.conditions.disturbed:
            continue
        is_early = first.start_s > first.claim.at_s and other.job.group is None  # Such a claim needs no free slot.
        if first.claim.at_s in in_line and not is_early:
            slack_s = IDLE_S + lag_s(history, first.claim.at_s)
            before = during(first.claim.at_s - slack_s, first.claim.at_s)
            until_claimed = before | during(first.claim.at_s, first.claim.at_s + JITTER_S)  # An edit can cause a claim.
            if not before - in_line and _goes_first(obstacles, life, other, until_claimed, slack_s):
                yield other


def _left_line_s(obstacles: Obstacles, life: Lifetime) -> float:
    """Return when a run that was never taken left the line: at its end, or that of the ticks that took its place."""
    if not life.has_given_way or life.attempts:
        return life.end_s
    later = [one for one in obstacles.by_job[life.job.job_id] if one.is_tick and one.due_s > life.due_s]
    claims_s = [attempt.claim.at_s for one in later for attempt in one.attempts]
    ends_s = [one.end_s for one in later if not one.has_given_way]
    return min((at_s for at_s in (*claims_s, *ends_s) if at_s >= life.end_s), default=life.end_s)


def _goes_first(obstacles: Obstacles, life: Lifetime, other: Lifetime, period: Periods, slack_s: float) -> bool:
    """Return whether `life` ranks before `other`, whichever definitions their jobs had in the period."""
    has_place = obstacles.limit_of(life) == inf and life.job.misfire_policy != "catch_up"  # Parking moves the release.
    other_place_s = place(obstacles.model_of(other), other).earliest_s
    is_older = has_place and max(obstacles.model_of(life).due(life).latest_s, life.created_s) + slack_s < other_place_s
    raised = other.start_s - other_place_s >= AGED_S
    return all(
        mine.run_on.items() <= theirs.run_on.items() and int(mine.priority) + is_older > int(theirs.priority) + raised
        for mine in obstacles.conditions.definitions(life.job.job_id, period)
        for theirs in obstacles.conditions.definitions(other.job.job_id, period)
    )


def runs_start_on_matching_nodes(history: History) -> Iterator[Violation]:
    """Check that a run is dispatched to and executed by nodes with the tags that its job's client requested."""
    conditions, jobs = Conditions(history), latest_state(history).jobs
    callers = {(call.run_id, call.token): call.node for call in history.calls}
    for key, claim in claims_of(history).items():
        if claim.job_id not in jobs:
            continue
        period = during(claim.at_s - OBSERVATION_LAG_S, claim.at_s + OBSERVATION_LAG_S)
        wanted = [job.run_on for job in conditions.definitions(claim.job_id, period)]
        for node in sorted({claim.node, callers.get(key, claim.node)}):
            if not any(tags.items() <= history.tags.get(node, {}).items() for tags in wanted):
                yield Violation("placement", f"run {claim.run_id} went to {node}, which lacks the tags {wanted[-1]}")
