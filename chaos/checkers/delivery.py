"""Checkers for retry budgets and delivery modes, based on the clients' requests and the targets' calls.

They never read a run's own `attempt`, `attempts` or `attempts_max`, because those are under test.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from chaos.checkers.causes import LOSSES_MAX
from chaos.history.events import (
    Adopted,
    Claimed,
    Completed,
    Detached,
    Finished,
    History,
    Redriven,
    SessionEnded,
    TargetCall,
    TargetCallEnd,
    Violation,
    Withdrawn,
)
from chaos.history.queries import requested_definitions, requested_outage_retries, requested_retries
from statemachine.model.job_spec import JobRequest


@dataclass(kw_only=True, slots=True)
class _Claim:
    """The events recorded under one fencing token."""

    claimed: Claimed
    call: TargetCall | None = None
    call_end: TargetCallEnd | None = None
    report: Finished | Completed | Detached | Withdrawn | None = None
    completes_without_retry: bool = False
    """True if the target sent a completion with `retry: false`."""
    is_orphaned: bool = False
    """True if its node lost the attempt before it had a result. A later report of failure then only frees its lock."""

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
    def is_rate_limited(self) -> bool:
        return self.call_end is not None and self.call_end.is_rate_limit

    @property
    def may_be_outage(self) -> bool:
        """True if the target gave an outage answer, or the node got no response, as when the network breaks a call."""
        is_cut_off = isinstance(self.report, Finished) and (self.report.outcome, self.report.status) == ("failed", None)
        return is_cut_off or (self.call_end is not None and self.call_end.is_outage)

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


def unsent_attempts_send_nothing(history: History) -> Iterator[Violation]:
    """Check that no target received a call that its node reported as unsent."""
    for cycle in _cycles(history):
        for claim in cycle.claims:
            if claim.is_unsent and claim.call is not None:
                message = f"run {cycle.run_id}: {claim.claimed.node} could not reach the target, which got its call"
                yield Violation("at-least-once", message)


def unsent_attempts(history: History) -> int:
    """Count the attempts that could not reach their target."""
    return sum(isinstance(entry, Finished) and entry.is_unsent for entry in history.truth)


def retries_stay_within_budget(history: History) -> Iterator[Violation]:
    """Check that a target executes a run at most `max_retries + outage_retries + 1` times between two redrives.

    Nine lost attempts do not count, and nor does a 429 unless the job is `at_most_once`. Once `max_retries` is used up,
    only an outage answer is retried.
    """
    for cycle in _cycles(history):
        limits = set(map(requested_retries, cycle.definitions))
        budget = max(limits) + max(map(requested_outage_retries, cycle.definitions))
        called = [claim for claim in cycle.claims if claim.call is not None]
        failed = (claim for claim in called[:-1] if not (claim.is_lost or claim.is_orphaned))
        retried = [claim for claim in failed if cycle.at_most_once or not claim.is_rate_limited]
        ordinary = [number for number, claim in enumerate(retried, start=1) if not claim.may_be_outage]
        # An edit that raises `max_retries` lets ordinary retries follow those for an outage.
        used = max(ordinary, default=0) if len(limits) == 1 else len(ordinary)
        if used > max(limits) or len(retried) > budget:
            message = f"run {cycle.run_id} was delivered again after {len(retried)} failures, which is too many"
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


def _cycles(history: History) -> Iterator[_Cycle]:
    """Yield the retry cycles of each run in order, for every job whose definition is known."""
    requested = requested_definitions(history)
    calls = {(call.run_id, call.token): call for call in history.calls}
    ends = {(end.run_id, end.token): end for end in history.call_ends}
    refusals = {(one.subject, one.token) for one in history.operations if one.refuses_retry}
    claims: defaultdict[str, dict[int, _Claim]] = defaultdict(dict)
    cycles: dict[str, _Cycle] = {}
    sessions: defaultdict[tuple[str, int], list[_Claim]] = defaultdict(list)
    for entry in history.truth:
        match entry:
            case Claimed(run_id=run_id, token=token) if entry.job_id in requested:
                claim = _Claim(claimed=entry, call=calls.get((run_id, token)), call_end=ends.get((run_id, token)))
                claim.completes_without_retry = (run_id, token) in refusals
                claims[run_id][token] = claim
                sessions[entry.node, entry.session].append(claim)
                cycles.setdefault(run_id, _Cycle(run_id=run_id, definitions=requested[entry.job_id])).claims.append(
                    claim
                )
            case Finished() | Completed() | Detached() | Withdrawn() if entry.token in claims[entry.run_id]:
                if entry.code == "ok":
                    claim = claims[entry.run_id][entry.token]
                    claim.report = entry
                    if not isinstance(entry, Completed):
                        claim.is_orphaned = claim.is_lost
            case SessionEnded(node=node, incarnation=session):
                for claim in sessions.pop((node, session), ()):
                    claim.is_orphaned |= claim.report is None
            case Adopted(run_id=run_id) if claims[run_id]:
                claim = claims[run_id][max(claims[run_id])]
                claim.is_orphaned = False
                sessions[entry.node, entry.session].append(claim)
            case Redriven(run_id=run_id) if run_id in cycles:
                yield cycles[run_id]
                cycles[run_id] = _Cycle(run_id=run_id, definitions=cycles[run_id].definitions)
    yield from cycles.values()
