"""The limits of the fuzzer's allowances. Each case alters the record of one job, which ticks at 6 and 18 s."""

from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from functools import cache

import msgspec

from chaos.fuzz.model import Exchange, Finding, JobModel, Model, Span, Token
from chaos.fuzz.runner import check_scenario, run_scenario
from chaos.fuzz.scenario import EPOCH_MS, Json, parse_scenario
from chaos.fuzz.target import Call
from executor.base.interface import OutcomeKind
from node.base.clock import rfc3339
from tests.support.chaos.edges import Edge

SCENARIO = """
4 POST /v1/jobs {"name": "a", "schedule": "@every 12s", "target": {"type": "http", "url": "http://t.test/"}, "args": {}}
19 GET /v1/jobs/{a}
"""


def at(second: float) -> int:
    return EPOCH_MS + round(1000 * second)


@cache
def _played() -> Model:
    model = Model()
    assert run_scenario(parse_scenario(SCENARIO), model) == []
    return model


def recorded(**settings: object) -> tuple[Model, JobModel, Json, Call]:
    """Return a copy of the model, its job with other settings, and the run and call of the first tick."""
    model = deepcopy(_played())
    (job,), call = model.jobs.values(), model.calls[0]
    for revision in job.revisions:
        revision.definition |= settings
    call.at_ms, call.duration_ms = at(6), 0
    return model, job, job.runs[call.assignment.run_id], call


def only(check: str) -> Callable[[Model], list[Finding]]:
    def findings(model: Model) -> list[Finding]:
        return [finding for finding in check_scenario(model) if finding.check == check]

    return findings


def repeated(fault_after_s: float) -> Model:
    model, _, _, call = recorded()
    model.calls.append(replace(call, at_ms=at(20)))
    model.faults.append(Span(at(6 + fault_after_s), at(20)))
    return model


def timed_out(early_s: float, outcome: OutcomeKind = OutcomeKind.SUCCEEDED) -> Model:
    model, _, run, call = recorded(run_timeout_s=10, backoff_base_s=4, backoff_jitter=0.25)
    call.outcome = outcome
    run |= {"state": "dead", "reason": "run_timeout", "finished_at": rfc3339(at(16 - early_s))}
    return model


def died(secret_deleted_after_s: float) -> Model:
    model, job, run, _ = recorded(target={"type": "http", "url": "${secret:s}"})
    run |= {"state": "dead", "reason": "failed", "finished_at": rfc3339(at(7))}
    path = f"/v1/secrets/{job.team}/s"
    model.writes += [(0, path, {"value": "v"}), (at(7 + secret_deleted_after_s), path, {})]
    return model


def refused(state: str, times: int = 1, for_s: float = 30, refusal: str = "busy") -> Model:
    model, _, run, call = recorded(max_retries=1, outage_retries=2, backoff_base_s=10, backoff_jitter=0)
    call.outcome, call.refusal = OutcomeKind.FAILED, refusal
    call.assignment = msgspec.structs.replace(call.assignment, timeout_s=1)
    run["state"], model.calls, model.end_ms = state, [call] * times, at(6 + for_s)
    return model


def claimed_retry(for_s: float) -> Model:
    model, _, run, call = recorded(backoff_max_s=10, backoff_jitter=0, lease_s=10)
    run["state"], model.end_ms = "claimed", at(6 + call.assignment.timeout_s + for_s)
    return model


def quarantined(for_s: float) -> Model:
    model, job, _, _ = recorded()
    job.quarantines.append(Span(at(6 - for_s), at(10)))
    return model


def paused_group(for_s: float, fault_s: float) -> Model:
    model, _, _, call = recorded(group="g")
    model.calls, model.faults = [call], [Span(at(fault_s), at(fault_s))]
    for at_ms, body in ((0, {"max_per_s": 1}), (at(6 - for_s), {"paused": True})):
        put = Exchange(Token(name="", role="admin"), "PUT", "/v1/groups/g", body, Span(at_ms, at_ms), 200, None)
        model.exchanges.append(put)
    return model


def short_lease(by_s: float) -> Model:
    model, _, _, call = recorded()
    call.assignment = msgspec.structs.replace(call.assignment, lease_s=60 - by_s)
    return model


def retried(late_s: float) -> Model:
    model, _, _, call = recorded(backoff_base_s=1, backoff_jitter=0)
    model.calls.append(replace(call, at_ms=at(7 + late_s)))
    call.outcome = OutcomeKind.FAILED
    return model


def retried_in_its_lock(early_s: float) -> Model:
    model, _, _, call = recorded(overlap_policy="skip", max_concurrent=1, lease_s=10, timeout_s=1)
    model.calls.append(replace(call, at_ms=at(16 - early_s)))
    call.outcome = OutcomeKind.TIMED_OUT
    return model


def throttled(refused_before_s: float, idle_s: float = 0) -> Model:
    """Return a model in which the first tick starts at 10 s, after a refusal and a slow call of other runs."""
    model, _, _, call = recorded()
    other = replace(call, at_ms=at(-20), assignment=msgspec.structs.replace(call.assignment, run_id="other"))
    model.calls.append(replace(other, duration_ms=1000 * (30 - refused_before_s), retry_after_s=1))
    model.calls.append(replace(other, duration_ms=1000 * (30 - idle_s)))
    call.at_ms = at(10)
    assert model.history is not None
    first, *rest = model.history.calls
    model.history = replace(model.history, calls=[replace(first, at_s=10.0), *rest])
    return model


EDGES = [
    Edge("start after a refusal", "", only("late-start"), throttled, 16),
    Edge("start at an idle target", "", only("late-start"), lambda s: throttled(5, s), 1.5),
    Edge("late retry", "", only("late-retry"), retried, 1.5),
    Edge("retry within a lock", "", only("lock"), retried_in_its_lock, 0.005, step=0.001),
    Edge("lost result", "", only("extra-attempt"), repeated, 1.5),
    Edge("run timeout", "", only("unjustified-dead"), timed_out, 1.5),
    Edge("retry after the run timeout", "", only("unjustified-dead"), lambda s: timed_out(s, OutcomeKind.FAILED), 6.5),
    Edge("missing secret", "", only("unjustified-dead"), died, 1.5),
    Edge("outage retries left", "", only("unjustified-dead"), lambda n: refused("dead", int(-n)), -3.5, step=0.5),
    Edge("outage retries", "", only("extra-attempt"), lambda n: refused("dead", int(n)), 4.5, step=0.5),
    Edge("rate limit", "", only("unjustified-queued"), lambda s: refused("queued", for_s=s, refusal="limited"), 14),
    Edge("claimed retry", "", only("unjustified-claimed"), claimed_retry, 23),
    Edge("quarantine", "AHEAD_MS", only("quarantine"), quarantined, 10),
    Edge("group pause", "", only("group-pause"), lambda s: paused_group(s, -60), 1.5),
    Edge("group pause after a fault", "BACKOFF_MS", only("group-pause"), lambda s: paused_group(s, 0), 4),
    Edge("lease margin", "LEASE_MARGIN", only("assignment"), short_lease, 6),
]
