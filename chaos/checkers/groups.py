"""Checkers for concurrency groups. They compare the calls that targets received with the settings that clients sent.

A lost or stuck run is left to the general checkers, and the delay of other groups to `isolation`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import inf
from typing import NamedTuple

from chaos.checkers.leases import KILL_NOTICE_S
from chaos.checkers.timing import BOUND_MS
from chaos.history.events import Detached, History, TargetCall, Violation
from chaos.history.queries import accepted_claims, claims_of, requested_definitions
from statemachine.model.groups import GroupSpec

JITTER_S = 0.3
"""Variation in the time that a call takes to reach its target, plus the difference between correct clocks."""
TRANSIT_S = 1.5 + JITTER_S
"""The documented time from a claim to its call, while there is no fault."""
RATE_SLACK_S = 0.5 + JITTER_S
"""The documented time by which a start may be late, and so move closer to the following ones."""
CLOCK_FAULTS = ("clock", "freeze", "strobe")


class Attempt(NamedTuple):
    """A call, the earliest time at which its group may have admitted it, and the time until which it surely ran."""

    call: TargetCall
    admitted_s: float
    until_s: float
    settings: list[GroupSpec]
    """The settings that may have been in force between its admission and the call."""
    skew_s: float
    """The possible difference between the nodes' clocks after a clock fault, which the rate limit does not cover."""

    def __str__(self) -> str:
        return f"run {self.call.run_id} reached its target at {self.call.at_s:.3f}"


def groups_stay_within_max_concurrent(history: History) -> Iterator[Violation]:
    """Check that the targets of a group never work on more attempts than its `max_concurrent`."""
    for name, attempts in attempts_by_group(history).items():
        active: list[Attempt] = []
        for attempt in attempts:
            active = [other for other in active if other.until_s > attempt.call.at_s + KILL_NOTICE_S]
            limit = max(one.max_concurrent or inf for one in attempt.settings)
            if len(active) >= limit:
                others = ", ".join(other.call.run_id for other in active)
                yield Violation("concurrency-limits", f"group {name} allows {limit}, but {attempt} beside {others}")
            active.append(attempt)


def groups_stay_within_rate(history: History) -> Iterator[Violation]:
    """Check that in no period the targets of a group receive more calls than its `max_per_s` allows."""
    for name, attempts in attempts_by_group(history).items():
        for position, first in enumerate(attempts):
            from_s, rate = first.call.at_s, 0.0
            for count, last in enumerate(attempts[position:], start=1):
                rate = max(rate, *(one.max_per_s or inf for one in last.settings))
                if count > 1 + rate * (last.call.at_s - from_s + RATE_SLACK_S + last.skew_s):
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
            is_lock = all(one.max_concurrent == 1 for one in attempt.settings)
            if is_lock and attempt.call.token <= before.call.token:
                message = f"group {name}: {attempt} with token {attempt.call.token}, after token {before.call.token}"
                yield Violation("fencing", message)


def attempts_by_group(history: History) -> dict[str, list[Attempt]]:
    """Return the attempts of each group, in the order of their calls. No workload moves a job to another group."""
    jobs = {job_id: first for job_id, (first, *_) in requested_definitions(history).items() if first.group}
    claims, detached = claims_of(history), accepted_claims(history, Detached)
    ends_s = {(end.run_id, end.token): end.at_s for end in history.call_ends}
    completed_s = {(op.subject, op.token): op.invoked_s for op in reversed(history.operations) if op.kind == "complete"}
    faults_from_s = min((fault.at_s for fault in history.faults), default=inf)
    skewed_from_s = min((fault.at_s for fault in history.faults if fault.kind in CLOCK_FAULTS), default=inf)
    attempts = defaultdict(list)
    for call in sorted((call for call in history.calls if call.job_id in jobs), key=lambda call: call.at_s):
        job, key = jobs[call.job_id], (call.run_id, call.token)
        name, admitted_s = str(job.group), call.at_s - TRANSIT_S
        if key in claims and faults_from_s <= call.at_s and claims[key].at_s <= history.healed_s:
            admitted_s = min(admitted_s, claims[key].at_s)  # A fault can hold up a claim on its way to the target.
        skew_s = BOUND_MS / 1000 if call.at_s + job.timeout_s >= skewed_from_s else 0.0
        if key in detached:
            until_s = admitted_s + job.timeout_s - skew_s
        else:
            until_s = min([ends_s.get(key, call.at_s), *_outages_s(history, call)])
        until_s = min(until_s, completed_s.get(key, inf))
        settings = _settings(history, name, admitted_s, call.at_s)
        attempts[name].append(Attempt(call, admitted_s, until_s, settings, skew_s))
    return attempts


def _outages_s(history: History, call: TargetCall) -> Iterator[float]:
    """Yield the times from which the caller could not have stopped the call. locks.py covers these cases."""
    for outage in history.outages:
        if outage.node == call.node and outage.process != "log" and outage.until_s > call.at_s and not call.supervised:
            yield outage.from_s


def _settings(history: History, name: str, from_s: float, until_s: float) -> list[GroupSpec]:
    """Return every setting that a group may have had during a period."""
    puts = [op for op in history.operations if op.kind == "put_group" and op.subject == name and op.result != "fail"]
    oldest = max((op.version or 0 for op in puts if op.result == "ok" and op.ended_s < from_s), default=0)
    return [op.settings for op in puts if op.settings and op.invoked_s <= until_s and (op.version or 0) >= oldest]
