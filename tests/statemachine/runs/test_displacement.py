"""The runs that a newer tick must not displace, and the ticks that displace no run."""

from __future__ import annotations

from chaos.fuzz import invariants
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.runs.misfires import INTERRUPTED
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import Driver, fire, tick
from tests.support.statemachine.timeline import Timeline


def test_redelivery_is_kept_although_its_destination_refuses_it(owned: Driver) -> None:
    timeline = Timeline(owned)
    timeline.create(target=HttpTarget(url="http://api.test/"), misfire_grace_s=10)
    run_id = timeline.start(timeline.tick())
    times = {"started_ms": timeline.now_ms, "finished_ms": timeline.now_ms}
    timeline.send(c.Abandon, run_id=run_id, token=owned.run(run_id).token, cause="lease_expired")
    refusal = {"outcome": AttemptOutcome.FAILED, "detail": "refused", "retry_at_ms": timeline.now_ms + 600_000}
    timeline.send(c.FinishFailed, run_id=run_id, token=owned.run(run_id).token, answer="rate_limit", **refusal, **times)
    assert owned.run(run_id).waits_for_destination

    timeline.tick()
    timeline.tick()
    assert owned.run(run_id).state is RunState.QUEUED
    invariants.check(owned)


def test_tick_that_is_missed_in_an_outage_displaces_no_run(owned: Driver) -> None:
    timeline = Timeline(owned)
    timeline.send(c.SetClock)
    timeline.create(run_on={"host": "away"}, misfire_grace_s=10)
    overdue_id = timeline.tick()
    timeline.wait(26)
    missed_id = run_id_of("A", timeline.due_ms)
    owned.apply(fire(tick(timeline.due_ms), now_ms=timeline.now_ms))

    timeline.now_ms += 20_000
    timeline.send(c.SetClock)
    timeline.wait(20)
    assert owned.run(missed_id).reason == INTERRUPTED
    assert owned.run(overdue_id).state is RunState.QUEUED
    invariants.check(owned)
