"""Fault windows: the node, period and size of the error that a fault excuses. Times are on the test clock."""

from collections.abc import Iterable
from math import inf

from chaos.history.allowances import JITTER_S, Allowance
from chaos.history.events import History, SessionOpened, TargetCall, Window

TRUSTED_S = Allowance(2.0)
FOLLOWED_S = Allowance(4.0)
"""The largest error with which a member's clock still agrees with correct ones, and so can move the cluster time."""
CLOCK_MEMORY_S = Allowance(30.0)
"""The leader keeps a member's readings for 12 s, and the other nodes keep the leader's for as long."""
UNCONFIRMED_S = Allowance(10.0)
CLOCK_ERROR_MAX_S = FOLLOWED_S + TRUSTED_S
SETBACK_S = Allowance(15.0)
KILL_NOTICE_S = Allowance(0.1)
RESUME_KILL_S = Allowance(1.0)
RESUME_START_S = Allowance(0.5)
EARLY_S = Allowance(0.1)


def during[W: Window](windows: Iterable[W], from_s: float, until_s: float, node: str | None = None) -> list[W]:
    """Return the windows that overlap a closed period, on one node or on any."""
    return [one for one in windows if one.from_s <= until_s and from_s <= one.until_s and node in (None, one.node)]


def was_down(history: History, node: str, from_s: float, until_s: float) -> bool:
    """Return whether the node was down at some time in a period."""
    return any(one.kind == "down" for one in during(history.outages, from_s, until_s, node))


def has_fault(history: History, from_s: float, until_s: float) -> bool:
    """Return whether a fault was injected or in force, or a node was down or suspended, during a period."""
    faults = (
        Window(node=one.node or "", from_s=one.at_s, until_s=one.at_s if one.until_s is None else one.until_s)
        for one in history.faults
    )
    return from_s <= history.healed_s and bool(during([*faults, *history.outages], from_s, until_s))


def clock_range_s(history: History, from_s: float, until_s: float, node: str | None = None) -> tuple[float, float]:
    """Return the lowest and highest offset from true time that one node, or any, may have acted on during a period."""
    errors = during(history.clock_errors, from_s - CLOCK_MEMORY_S, until_s)
    members_s = (one.offset_s for one in errors if one.node not in history.workers)
    cluster_s = [0.0, *(offset_s for offset_s in members_s if abs(offset_s) <= FOLLOWED_S)]
    offsets_s = [0.0]
    for error in (one for one in errors if node in (None, one.node)):
        if min(cluster_s) - TRUSTED_S <= error.offset_s <= max(cluster_s) + TRUSTED_S:
            offsets_s.append(error.offset_s)
            continue
        offsets_s += [*cluster_s, min(cluster_s) - TRUSTED_S]  # The cluster time reaches the node with a delay.
        if was_down(history, error.node, from_s - CLOCK_MEMORY_S, until_s):  # It starts without the cluster time.
            offsets_s.append(max(-CLOCK_ERROR_MAX_S, min(error.offset_s, CLOCK_ERROR_MAX_S)))
    apart_s = max(max(offsets_s) - min(cluster_s), max(cluster_s) - min(offsets_s))
    if apart_s + JITTER_S > TRUSTED_S:  # A node measures the difference over the network, with a clock that drifts.
        offsets_s += cluster_s
    return min(offsets_s), max(offsets_s)


def clock_lead_s(history: History, at_s: float, node: str | None = None) -> float:
    """Return the most by which one node, or any, may seem to have acted early at `at_s`."""
    return min(clock_range_s(history, at_s, at_s, node)[1] + JITTER_S, CLOCK_ERROR_MAX_S)


def clock_lag_s(history: History, at_s: float) -> float:
    """Return the most by which a timestamp or a deadline may have been behind at `at_s`."""
    if has_fault(history, at_s - CLOCK_MEMORY_S, at_s):
        return TRUSTED_S + UNCONFIRMED_S
    return TRUSTED_S + clock_spread_s(history, at_s, at_s)


def estimate_lag_s(history: History, at_s: float) -> float:
    """Return how far behind the cluster time may be, because restarted members estimated it from a slow clock."""
    since_s = at_s - CLOCK_MEMORY_S
    members = {one.node for one in history.truth if isinstance(one, SessionOpened)} - set(history.workers)
    restarted = {node for node in members if was_down(history, node, since_s, at_s)}
    if 2 * len(restarted) <= len(members):
        return 0.0
    errors = (one for one in during(history.clock_errors, since_s, at_s) if one.node in restarted)
    lag_s = max([0.0, *(-one.offset_s for one in errors)])
    stored_age_max_s = at_s + CLOCK_ERROR_MAX_S  # The cluster first stored a time when the test began.
    return min(lag_s, stored_age_max_s + SETBACK_S)


def clock_spread_s(history: History, from_s: float, until_s: float) -> float:
    """Return the most by which two readings of the time, on any nodes, may have disagreed during a period."""
    low_s, high_s = clock_range_s(history, from_s, until_s)
    return min(high_s - low_s, CLOCK_ERROR_MAX_S)


def _stop_deadline_s(history: History, call: TargetCall, at_s: float) -> float:
    """Return the time by which a target must see the end of a call that had to be stopped at `at_s`.

    A suspended node stops it on resuming. The result is infinite if the node died first, because nobody can recall its
    request; checkers/locks.py limits that case. A command's supervisor needs no node.
    """
    deadline_s = at_s + KILL_NOTICE_S
    if call.supervised:
        return deadline_s
    outages = during(history.outages, call.at_s - RESUME_START_S, inf, call.node)
    for outage in sorted(outages, key=lambda one: one.from_s):
        if outage.kind == "paused" and outage.process != "log" and outage.from_s <= deadline_s:
            deadline_s = max(deadline_s, outage.until_s + RESUME_KILL_S)
    return inf if was_down(history, call.node, call.at_s, deadline_s + history.observation_lag_s) else deadline_s


def outlasts(history: History, call: TargetCall, ended_s: float, at_s: float) -> bool:
    """Return whether a call that ended at `ended_s` went on after `at_s`, with no fault to excuse that."""
    return ended_s > at_s and ended_s > _stop_deadline_s(history, call, at_s)


def is_preempted_start(history: History, call: TargetCall, release_ms: int) -> bool:
    """Return whether a call may have passed its lease check just before its node was suspended.

    This is possible only if the run was due before the suspension. Such a call does not violate lease safety.
    """
    return history.preemptive_pauses and any(
        outage.kind == "paused" and outage.process != "log" and release_ms <= history.wall_ms(outage.from_s + EARLY_S)
        for outage in during(history.outages, call.at_s - RESUME_START_S, call.at_s, call.node)
    )
