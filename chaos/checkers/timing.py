"""Checkers for timing: early starts, start delay, and deadlines.

All times are compared with the true clock, which the history has and the nodes do not.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from chaos.history.allowances import MAINTENANCE_S
from chaos.history.conditions import RECOVERED_S
from chaos.history.events import (
    Claimed,
    Finished,
    History,
    Started,
    Violation,
    Withdrawn,
)
from chaos.history.queries import (
    accepted_claims,
    claims_of,
    first_deliveries,
    first_tries,
    jobs_with_constant,
    latest_state,
)
from chaos.history.windows import clock_lag_s, clock_lead_s
from statemachine.model.records import FINAL_STATES


def no_early_starts(history: History) -> Iterator[Violation]:
    """Check that no target is called before its run's release, unless its node's clock was ahead."""
    claims = claims_of(history)
    for call in history.calls:
        claim = claims.get((call.run_id, call.token))
        early_ms = 0 if claim is None else claim.release_ms - history.wall_ms(call.at_s)
        if early_ms > 0 and early_ms > 1000 * clock_lead_s(
            history, call.at_s, None if claim and claim.is_pulled else call.node
        ):
            yield Violation("start-delay", f"run {call.run_id} was started {early_ms / 1000:.1f} s early")


@dataclass(frozen=True, kw_only=True, slots=True)
class StartDelay:
    """Distribution of the time from release to first delivery. All zeros if no run started."""

    count: int
    p50_s: float
    p99_s: float
    max_s: float


@dataclass(frozen=True, kw_only=True, slots=True)
class StartDelayByPhase:
    """Start delay, grouped by the phase in which runs were released."""

    overall: StartDelay
    in_faults: StartDelay
    """From the first fault until healing."""
    recovered: StartDelay
    """From RECOVERED_S after healing."""


def start_delay_by_phase(history: History) -> StartDelayByPhase:
    first_fault_s = min((fault.at_s for fault in history.faults), default=history.healed_s)
    return StartDelayByPhase(
        overall=start_delay(history),
        in_faults=start_delay(history, first_fault_s, history.healed_s),
        recovered=start_delay(history, history.healed_s + RECOVERED_S),
    )


def start_delay(history: History, from_s: float = 0.0, until_s: float = float("inf")) -> StartDelay:
    """Return the start delay of the runs released in [`from_s`, `until_s`)."""
    return _distribution(late_s for release_s, late_s in start_delays(history) if from_s <= release_s < until_s)


def _distribution(delays_s: Iterable[float]) -> StartDelay:
    delays = sorted(delays_s)
    return StartDelay(
        count=len(delays), p50_s=_quantile(delays, 0.5), p99_s=_quantile(delays, 0.99), max_s=_quantile(delays, 1.0)
    )


def start_delays(history: History) -> Iterator[tuple[float, float]]:
    """Yield (release time, start delay) in seconds for each first delivery, except of tasks and hostile jobs."""
    claims = claims_of(history)
    hostile = set(latest_state(history).hostile_jobs)
    for call in first_deliveries(history):
        claim = claims.get((call.run_id, call.token))
        if claim is not None and not claim.is_pulled and call.job_id not in hostile:
            yield (claim.release_ms - history.epoch_ms) / 1000, (history.wall_ms(call.at_s) - claim.release_ms) / 1000


def _quantile(delays: Sequence[float], fraction: float) -> float:
    return delays[min(int(len(delays) * fraction), len(delays) - 1)] if delays else 0.0


def deadlines_are_enforced(history: History) -> Iterator[Violation]:
    """Check that a run is ended within 15 s of its start deadline or run timeout."""
    called = {call.run_id for call in history.calls}
    for state in history.states:
        for run in state.runs.values():
            started = run.end_by_ms is not None or run.run_id in called or run.node is not None
            deadline_ms = run.end_by_ms if started else run.start_by_ms
            if run.state in FINAL_STATES or deadline_ms is None:
                continue
            stuck_s = history.healthy_s_since(deadline_ms)
            if stuck_s > MAINTENANCE_S:
                message = f"{state.node}: run {run.run_id} is {run.state.value} {stuck_s:.0f} s after its deadline"
                yield Violation("at-least-once", message)


def no_starts_after_deadline(history: History) -> Iterator[Violation]:
    """Check that no first delivery happens after the job's `start_deadline_s`, whatever its token.

    If no call was recorded, a first claim that led to a result counts as the delivery. So does the claim of an attempt
    that was lost while it connected: the cluster cannot know that it sent nothing, and must redeliver it.
    """
    allowed_s = {job.job_id: job.start_deadline_s for job in jobs_with_constant(history, "start_deadline_s")}
    finished = accepted_claims(history, Finished)
    delivered_s = {(call.run_id, call.token): call.at_s for call in first_tries(history)}
    begun_s = _earlier_starts_s(history)
    for entry in history.truth:
        if isinstance(entry, Claimed) and (deadline_s := allowed_s.get(entry.job_id)) is not None:
            key = entry.run_id, entry.token
            started_s = delivered_s.get(key, entry.at_s if entry.token == 1 and key in finished else None)
            if started_s is None:
                continue
            started_s = begun_s.get(key, started_s)
            late_s = (history.wall_ms(started_s) - entry.release_ms) / 1000 - deadline_s
            if late_s > clock_lag_s(history, started_s):
                message = f"run {entry.run_id} started {late_s:.1f} s after its start deadline"
                yield Violation("at-least-once", message)


def _earlier_starts_s(history: History) -> dict[tuple[str, int], float]:
    """Return, by (run ID, token), the claim time of the run's first earlier attempt that may have been sent."""
    results = [one for one in history.truth if isinstance(one, Finished) and one.code == "ok"]
    begun = {(one.run_id, one.token) for one in history.truth if isinstance(one, Started)}
    begun |= {(one.run_id, one.token) for one in results if one.is_unconfirmed}
    begun -= {(one.run_id, one.token) for one in results if one.is_unsent} | accepted_claims(history, Withdrawn)
    first_s: dict[str, float] = {}
    earlier_s = {}
    for claim in history.truth:
        if isinstance(claim, Claimed):
            if claim.run_id in first_s:
                earlier_s[claim.run_id, claim.token] = first_s[claim.run_id]
            elif (claim.run_id, claim.token) in begun:
                first_s[claim.run_id] = claim.at_s
    return earlier_s
