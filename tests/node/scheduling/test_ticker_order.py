"""The ticker keeps the runs of a job in order where something holds one of them up."""

from __future__ import annotations

import msgspec

from node.base.views import TimerDue
from node.scheduling.ticker import RETRY_MS, ReleaseResult, TickerStep
from statemachine.store.keys import run_id_of
from tests.node.scheduling.test_ticker import BEGIN_MS, OWNED, State, apply_fires, job_of, ticker

A, B = "01JDAAAAAAAAAAAAAAAAAAAAAA", "01JDBBBBBBBBBBBBBBBBBBBBBB"


def test_rejected_release_holds_back_only_later_runs_of_its_job() -> None:
    first, second, other = (run_id_of(job_id, BEGIN_MS + at) for job_id, at in ((A, 0), (A, 10), (B, 10)))
    state = State()
    state.timers = [TimerDue(BEGIN_MS, 0, first, 0)]
    one = ticker()
    assert released(one.step(BEGIN_MS, state, OWNED)) == [first]
    state.timers += [TimerDue(BEGIN_MS + 10, 0, second, 0), TimerDue(BEGIN_MS + 10, 0, other, 0)]
    rejected = [ReleaseResult(run_id=first, token=0, resolved=False)]
    assert released(one.step(BEGIN_MS + 10, state, OWNED, rejected)) == [other]
    assert released(one.step(BEGIN_MS + 10 + RETRY_MS, state, OWNED)) == [first]
    accepted = [ReleaseResult(run_id=first, token=0, resolved=True)]
    assert released(one.step(BEGIN_MS + 10 + RETRY_MS, state, OWNED, accepted)) == [second]


def test_catch_up_fire_holds_back_the_existing_runs_of_its_job() -> None:
    """A job is resumed while runs that were created ahead of time are still unreleased."""
    made, other = run_id_of(A, BEGIN_MS + 1000), run_id_of(B, BEGIN_MS + 1000)
    state = State()
    state.add(msgspec.structs.replace(job_of(A, "@every 1s", grace_s=1.0), misfire_policy="catch_up"), BEGIN_MS)
    state.timers = [TimerDue(BEGIN_MS + 1000, 0, made, 0), TimerDue(BEGIN_MS + 1000, 0, other, 0)]
    one = ticker()
    step = one.step(BEGIN_MS + 5000, state, OWNED)
    assert step.fires[0].items[0].runs[0].catch_up
    assert released(step) == [other]
    assert released(one.step(BEGIN_MS + 5001, state, OWNED, apply_fires(state, step))) == [made]


def released(step: TickerStep) -> list[str]:
    return [release.run_id for release in step.releases]
