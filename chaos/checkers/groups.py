"""Checkers for concurrency groups. They compare the calls that targets received with the settings that clients sent.

A lost or stuck run is left to the general checkers, and the delay of other groups to `isolation`.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import inf
from typing import NamedTuple

from chaos.history.allowances import JITTER_S, Allowance
from chaos.history.events import Detached, History, TargetCall, Violation
from chaos.history.lifetimes import attempts_of
from chaos.history.queries import accepted_claims, claims_of, requested_definitions
from chaos.history.windows import CLOCK_ERROR_MAX_S, KILL_NOTICE_S, clock_range_s, clock_spread_s, has_fault, outlasts
from statemachine.model.groups import GroupSpec

LATE_START_S = Allowance(0.5)
"""The time by which a start may move closer to the following ones."""
CLAIM_AHEAD_S = Allowance(1.5)
BACKOFF_LASTS_S = Allowance(60.0)


class Attempt(NamedTuple):
    """A call, the earliest time at which its group may have admitted it, and the time until which it surely ran."""

    call: TargetCall
    admitted_s: float
    until_s: float
    is_detached: bool
    settings: list[GroupSpec]
    """The settings that may have been in force between its admission and the call."""
    clock_range_s: tuple[float, float]
    """The lowest and highest error of the calling node's time."""

    def __str__(self) -> str:
        return f"run {self.call.run_id} reached its target at {self.call.at_s:.3f}"


def groups_stay_within_max_concurrent(history: History) -> Iterator[Violation]:
    """Check that the targets of a group never work on more attempts than its `max_concurrent`."""
    for name, attempts in attempts_by_group(history).items():
        active: list[Attempt] = []
        for attempt in attempts:
            active = [other for other in active if _is_active(history, other, attempt.call.at_s)]
            limit = max(one.max_concurrent or inf for one in attempt.settings)
            if len(active) >= limit:
                others = ", ".join(other.call.run_id for other in active)
                yield Violation("concurrency-limits", f"group {name} allows {limit}, but {attempt} beside {others}")
            active.append(attempt)


def _is_active(history: History, attempt: Attempt, at_s: float) -> bool:
    if attempt.is_detached:  # It does not depend on its node.
        return attempt.until_s > at_s + KILL_NOTICE_S
    return outlasts(history, attempt.call, attempt.until_s, at_s)


def groups_stay_within_rate(history: History) -> Iterator[Violation]:
    """Check that in no period the targets of a group receive more calls than its `max_per_s` allows."""
    for name, attempts in attempts_by_group(history).items():
        for position, first in enumerate(attempts):
            from_s, rate, earliest_s, latest_s = first.call.at_s, 0.0, inf, -inf
            for count, last in enumerate(attempts[position:], start=1):
                rate = max(rate, *(one.max_per_s or inf for one in last.settings))
                low_s, high_s = last.clock_range_s
                earliest_s, latest_s = min(earliest_s, last.call.at_s + low_s), max(latest_s, last.call.at_s + high_s)
                period_s = min(latest_s - earliest_s, last.call.at_s - from_s + CLOCK_ERROR_MAX_S)
                if count > 1 + rate * (period_s + LATE_START_S + JITTER_S):
                    calls = f"{count} calls from {from_s:.3f} to {last.call.at_s:.3f}"
                    yield Violation("concurrency-limits", f"group {name} allows {rate} per second, but made {calls}")
                    break


def paused_groups_start_nothing(history: History) -> Iterator[Violation]:
    """Check that no target of a paused group is called."""
    for name, attempts in attempts_by_group(history).items():
        for attempt in attempts:
            if all(one.paused for one in attempt.settings):
                yield Violation("effective-changes", f"group {name} was paused, but {attempt}")


def lock_tokens_increase(history: History) -> Iterator[Violation]:
    """Check that the targets of a group with `max_concurrent` 1 receive increasing tokens, across its jobs."""
    for name, attempts in attempts_by_group(history).items():
        for before, attempt in pairwise(attempts):
            is_locked = all(one.max_concurrent == 1 for one in attempt.settings)
            if is_locked and attempt.call.token <= before.call.token:
                message = f"group {name}: {attempt} with token {attempt.call.token}, after token {before.call.token}"
                yield Violation("fencing", message)


def attempts_by_group(history: History) -> dict[str, list[Attempt]]:
    """Return the attempts of each group, in the order of their calls. No workload moves a job to another group."""
    jobs = {job_id: first for job_id, (first, *_) in requested_definitions(history).items() if first.group}
    claims, detached = claims_of(history), accepted_claims(history, Detached)
    ends_s = {(end.run_id, end.token): end.at_s for end in history.call_ends}
    completed_s = {(op.subject, op.token): op.invoked_s for op in reversed(history.operations) if op.kind == "complete"}
    freed_s = {key: attempt.freed_s for key, attempt in attempts_of(history).items()}
    attempts = defaultdict(list)
    for call in sorted((call for call in history.calls if call.job_id in jobs), key=lambda call: call.at_s):
        job, key = jobs[call.job_id], (call.run_id, call.token)
        name, admitted_s = str(job.group), call.at_s - CLAIM_AHEAD_S - JITTER_S
        if key in claims and _may_be_held_up(history, claims[key].at_s, call.at_s):
            admitted_s = min(admitted_s, claims[key].at_s)
        if key in detached:
            timeout_s = job.timeout_s or 60.0
            until_s = admitted_s + timeout_s - clock_spread_s(history, admitted_s, call.at_s + timeout_s)
            end_s = freed_s.get(key, inf)
            if not is_lock(history, name, admitted_s, end_s):  # A throttle frees a stopped attempt's place.
                until_s = min(until_s, end_s - history.observation_lag_s)
        else:
            until_s = ends_s.get(key, call.at_s)
        until_s = min(until_s, completed_s.get(key, inf))
        settings = _settings(history, name, admitted_s, call.at_s)
        errors_s = clock_range_s(history, call.at_s, call.at_s, call.node)
        attempts[name].append(Attempt(call, admitted_s, until_s, key in detached, settings, errors_s))
    return attempts


def _may_be_held_up(history: History, claimed_s: float, called_s: float) -> bool:
    """Return whether a fault may have delayed a claim's call, or made its group claim further ahead."""
    return claimed_s <= history.healed_s and (
        has_fault(history, claimed_s - BACKOFF_LASTS_S, called_s)
        or clock_spread_s(history, claimed_s, called_s) > JITTER_S
    )


def is_lock(history: History, name: str, from_s: float, until_s: float) -> bool:
    """Return whether a group's `max_concurrent` was 1 throughout a period."""
    return all(one.max_concurrent == 1 for one in _settings(history, name, from_s, until_s))


def _settings(history: History, name: str, from_s: float, until_s: float) -> list[GroupSpec]:
    """Return every setting that a group may have had during a period."""
    puts = [op for op in history.operations if op.kind == "put_group" and op.subject == name and op.result != "fail"]
    oldest = max((op.version or 0 for op in puts if op.result == "ok" and op.ended_s < from_s), default=0)
    return [op.settings for op in puts if op.settings and op.invoked_s <= until_s and (op.version or 0) >= oldest]
