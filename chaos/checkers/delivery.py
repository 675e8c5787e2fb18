"""Checkers for retry budgets and delivery modes, based on the clients' requests and the targets' calls.

They never read a run's own `attempt`, `attempts` or `attempts_max`, because those are under test.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from chaos.history.events import (
    Claimed,
    Completed,
    Detached,
    Finished,
    History,
    Redriven,
    Released,
    SessionEnded,
    SessionOpened,
    Started,
    TargetCall,
    TargetCallEnd,
    Violation,
    Withdrawn,
)
from chaos.history.queries import is_recorded, latest_state, requested_definitions, requested_retries
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Run, RunState

LOSSES_MAX = 10
"""The documented number of lost attempts after which a run ends dead."""
NODES_TRIED_MAX = 5
"""The documented number of nodes that try to reach a target before the attempt counts as failed."""
WAITED_S = 86_400
"""The documented time for which a run waits for its destination."""
LEAVING_S = 15.0
"""Time before the end of a session during which its node may be draining."""
CLOCK_SKEW_S = 15.0
TIMEOUT_SLACK_S = 1.0
"""Tolerance for timeouts measured at the target, which sees a call only after the caller's timer has started."""


@dataclass(kw_only=True, slots=True)
class _Claim:
    """The events recorded under one fencing token."""

    claimed: Claimed
    call: TargetCall | None = None
    call_end: TargetCallEnd | None = None
    report: Finished | Completed | Detached | Withdrawn | None = None
    start_committed: bool = False
    is_retried: bool = False
    """True if the run was released again after a backoff."""
    completes_without_retry: bool = False
    """True if the target sent a completion with `retry: false`."""

    @property
    def is_refused(self) -> bool:
        """True if the accepted result is a failure for which the target refused a retry."""
        if isinstance(self.report, Completed):
            return self.completes_without_retry
        is_answered = isinstance(self.report, Finished) and self.report.status is not None
        return is_answered and self.call_end is not None and self.call_end.refuses_retry

    @property
    def is_unsent(self) -> bool:
        return isinstance(self.report, Finished) and self.report.is_unsent

    @property
    def may_wait(self) -> bool:
        """True if the destination was unavailable, and the run did not back off for a retry."""
        return (
            isinstance(self.report, Finished)
            and self.report.may_wait
            and self.report.status in (None, 429, 502, 503)
            and not self.is_retried
        )

    @property
    def is_lost(self) -> bool:
        """True if no result was accepted for this claim, even if the claim is still held."""
        return self.report is None or (isinstance(self.report, Finished | Completed) and self.report.outcome == "lost")


@dataclass(kw_only=True, slots=True)
class _Cycle:
    """The claims of a run that share one retry budget. Each redrive starts a new cycle."""

    run_id: str
    definitions: Sequence[JobRequest]
    claims: list[_Claim] = field(default_factory=list)

    @property
    def at_most_once(self) -> bool:
        return all(definition.delivery == "at_most_once" for definition in self.definitions)


def dead_runs_used_their_retries(history: History) -> Iterator[Violation]:
    """Check that a run is dead only after 1 + `max_retries` calls failed or timed out at the target.

    An attempt that sent nothing counts only if no other node could have tried, and its run could not wait.
    A run may die earlier if it lost ten attempts, lost an `at_most_once` attempt whose start was committed, exceeded
    the job's `run_timeout_s`, waited for its destination until a deadline, or if its target refused a retry.
    """
    last_cycles = {cycle.run_id: cycle for cycle in _cycles(history)}
    requested = requested_definitions(history)
    for run in latest_state(history).runs.values():
        definitions = requested.get(run.job_id)
        if run.state is not RunState.DEAD or not definitions or not is_recorded(history, definitions[0]):
            continue
        if run.reason == "run_timeout" and any(definition.run_timeout_s for definition in definitions):
            continue
        if _died_waiting(run, definitions):
            continue
        cycle = last_cycles.get(run.run_id) or _Cycle(run_id=run.run_id, definitions=definitions)
        budget = 1 + min(map(requested_retries, definitions))
        timeout_s = min(definition.timeout_s for definition in definitions)
        failures = sum(not claim.is_lost and _has_failed(history, claim, timeout_s) for claim in cycle.claims)
        failures += sum(other is None and not _had_to_wait(claim) for claim, other in _unsent_claims(history, cycle))
        if failures < budget and not _may_end_lost(cycle) and not any(claim.is_refused for claim in cycle.claims):
            calls = sum(claim.call is not None for claim in cycle.claims)
            message = (
                f"run {run.run_id} is dead ({run.reason}) after {failures} of {budget} allowed failures; "
                f"its target was called {calls} times"
            )
            yield Violation("at-least-once", message)


def _had_to_wait(claim: _Claim) -> bool:
    return isinstance(claim.report, Finished) and claim.report.may_wait


def _died_waiting(run: Run, definitions: Sequence[JobRequest]) -> bool:
    """Return whether a run gave up on its destination, and not before a deadline of its job."""
    limits_s = [limit_s for one in definitions for limit_s in (one.start_deadline_s, one.run_timeout_s) if limit_s]
    waited_s = ((run.finished_ms or 0) - run.due_ms) / 1000
    return str(run.reason).startswith("unavailable") and waited_s >= min(limits_s, default=WAITED_S)


def unsent_attempts_move_on(history: History) -> Iterator[Violation]:
    """Check that no run dies of a node without egress while another could run it, and that such a node sent nothing."""
    runs = latest_state(history).runs
    for cycle in _cycles(history):
        run = runs.get(cycle.run_id)
        for claim, other in _unsent_claims(history, cycle):
            where = f"run {cycle.run_id}: {claim.claimed.node} could not reach the target"
            is_fatal = run is not None and run.state is RunState.DEAD and run.token == claim.claimed.token
            if claim.call is not None:
                yield Violation("at-least-once", f"{where}, but the target received its call")
            elif (
                is_fatal
                and other is not None
                and run is not None
                and run.reason != "run_timeout"
                and not _died_waiting(run, cycle.definitions)
            ):
                yield Violation("at-least-once", f"{where}, and the run died although {other} could have run it")


def unsent_attempts(history: History) -> int:
    """Count the attempts that could not reach their target."""
    return sum(isinstance(entry, Finished) and entry.is_unsent for entry in history.truth)


def _unsent_claims(history: History, cycle: _Cycle) -> Iterator[tuple[_Claim, str | None]]:
    """Yield each claim that sent nothing, with a node that had to get the run next, or None if there was none."""
    tried: list[str] = []
    for claim in cycle.claims:
        if claim.is_unsent:
            tried.append(claim.claimed.node)
            others = (node for node in _able_nodes(history, cycle, claim) if node not in tried)
            yield claim, next(others, None) if len(tried) < NODES_TRIED_MAX else None
        if claim.is_retried:
            tried = []


def _able_nodes(history: History, cycle: _Cycle, claim: _Claim) -> Iterator[str]:
    """Yield the nodes that matched the job and stayed up when the claim was reported, unless it was too late."""
    report = claim.report
    assert isinstance(report, Finished)
    at_s = report.at_s or claim.claimed.at_s
    waited_s = (history.wall_ms(at_s) - claim.claimed.release_ms) / 1000 + CLOCK_SKEW_S
    limits_s = [limit_s for one in cycle.definitions for limit_s in (one.start_deadline_s, one.run_timeout_s)]
    if any(limit_s is not None and limit_s <= waited_s for limit_s in limits_s):
        return
    sessions: dict[str, int] = {}
    ended: set[tuple[str, int]] = set()
    for entry in history.truth:
        if isinstance(entry, SessionOpened) and entry.index < report.index and entry.slots != 0:
            sessions[entry.node] = entry.incarnation
        elif isinstance(entry, SessionEnded) and entry.at_s < at_s + LEAVING_S:
            ended.add((entry.node, entry.incarnation))
    for node, incarnation in sessions.items():
        if (node, incarnation) not in ended and all(
            one.run_on.items() <= history.tags.get(node, {}).items() for one in cycle.definitions
        ):
            yield node


def retries_stay_within_budget(history: History) -> Iterator[Violation]:
    """Check that a target is called at most 1 + `max_retries` times for a run, not counting nine lost attempts.

    Nor does the refusal of an unavailable destination count, unless the job is `at_most_once`.
    """
    for cycle in _cycles(history):
        budget = 1 + max(map(requested_retries, cycle.definitions))
        called = [claim for claim in cycle.claims if claim.call is not None]
        counted = (claim for claim in called[:-1] if cycle.at_most_once or not claim.may_wait)
        if sum(not claim.is_lost for claim in counted) >= budget:
            message = f"run {cycle.run_id} was delivered again after the {budget} attempts that its job allows"
            yield Violation("at-least-once", message)
        if sum(claim.is_lost for claim in called[:-1]) >= LOSSES_MAX:
            yield Violation("at-least-once", f"run {cycle.run_id} was delivered again after {LOSSES_MAX:g} losses")


def refused_runs_are_not_retried(history: History) -> Iterator[Violation]:
    """Check that only a redrive starts a run again after its target refused a retry."""
    for cycle in _cycles(history):
        for claim in cycle.claims[:-1]:
            if claim.is_refused:
                message = (
                    f"run {cycle.run_id} was retried, although its target refused with token {claim.claimed.token}"
                )
                yield Violation("at-least-once", message)


def refused_retries(history: History) -> int:
    """Count the attempts whose target refused a retry."""
    return sum(claim.is_refused for cycle in _cycles(history) for claim in cycle.claims)


def at_most_once_is_not_repeated(history: History) -> Iterator[Violation]:
    """Check that an `at_most_once` call whose result was lost is never repeated."""
    for cycle in _cycles(history):
        called = [claim for claim in cycle.claims if claim.call is not None]
        for claim in called[:-1] if cycle.at_most_once else ():
            if claim.is_lost or isinstance(claim.report, Withdrawn):
                message = (
                    f"at_most_once run {cycle.run_id} was delivered again after token {claim.claimed.token} was lost"
                )
                yield Violation("at-least-once", message)


def at_most_once_calls(history: History) -> int:
    """Count the calls that targets of `at_most_once` jobs received."""
    return sum(claim.call is not None for cycle in _cycles(history) if cycle.at_most_once for claim in cycle.claims)


def _may_end_lost(cycle: _Cycle) -> bool:
    if not cycle.claims or not cycle.claims[-1].is_lost:
        return False
    if cycle.at_most_once and cycle.claims[-1].start_committed:
        return True
    return sum(claim.is_lost for claim in cycle.claims) >= LOSSES_MAX


def _has_failed(history: History, claim: _Claim, timeout_s: float) -> bool:
    """Return whether the attempt may count against `max_retries`.

    An attempt that got a 202 response always may; `attempts.py` checks its result.
    """
    if claim.is_unsent:
        return False
    if _timed_out_while_paused(history, claim):
        return True
    if claim.call is None:
        return False
    if isinstance(claim.report, Completed | Detached):
        return True
    if claim.call_end is None or claim.call_end.outcome == "succeeded":
        return False
    return claim.call_end.outcome != "killed" or claim.call_end.at_s - claim.call.at_s >= timeout_s - TIMEOUT_SLACK_S


def _timed_out_while_paused(history: History, claim: _Claim) -> bool:
    """Return whether the attempt timed out while its node was suspended, even if the target responded in time."""
    report = claim.report
    if not history.preemptive_pauses or not isinstance(report, Finished) or report.outcome != "timed_out":
        return False
    return any(
        (outage.node, outage.kind) == (claim.claimed.node, "paused")
        and claim.claimed.at_s <= outage.until_s
        and outage.from_s <= (report.at_s or history.end_s)
        for outage in history.outages
    )


def _cycles(history: History) -> Iterator[_Cycle]:
    """Yield the retry cycles of each run in order, for every job whose definition is known."""
    requested = requested_definitions(history)
    calls = {(call.run_id, call.token): call for call in history.calls}
    ends = {(end.run_id, end.token): end for end in history.call_ends}
    refusals = {(one.subject, one.token) for one in history.operations if one.refuses_retry}
    claims: defaultdict[str, dict[int, _Claim]] = defaultdict(dict)
    cycles: dict[str, _Cycle] = {}
    for entry in history.truth:
        match entry:
            case Claimed(run_id=run_id, token=token) if entry.job_id in requested:
                claim = _Claim(claimed=entry, call=calls.get((run_id, token)), call_end=ends.get((run_id, token)))
                claim.completes_without_retry = (run_id, token) in refusals
                claims[run_id][token] = claim
                cycles.setdefault(run_id, _Cycle(run_id=run_id, definitions=requested[entry.job_id])).claims.append(
                    claim
                )
            case Started() if entry.token in claims[entry.run_id]:
                claims[entry.run_id][entry.token].start_committed = True
            case Finished() | Completed() | Detached() | Withdrawn() if entry.token in claims[entry.run_id]:
                if entry.code == "ok":
                    claims[entry.run_id][entry.token].report = entry
            case Released(run_id=run_id) if run_id in cycles and cycles[run_id].claims:
                last = cycles[run_id].claims[-1]
                last.is_retried |= isinstance(last.report, Finished | Completed | Detached) and not last.is_lost
            case Redriven(run_id=run_id) if run_id in cycles:
                yield cycles[run_id]
                cycles[run_id] = _Cycle(run_id=run_id, definitions=cycles[run_id].definitions)
    yield from cycles.values()
