"""Cluster-wide pause and resume."""

import pytest

from statemachine.model.records import ClusterPause, RunKind, RunState, Scheduling
from statemachine.protocol.commands import PauseCluster, ResumeCluster, RunNow, Withdraw
from statemachine.protocol.events import ClusterPaused
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.timeline import Timeline

DUE_MS = NOW_MS + 1000
TICK = run_id_of("A", DUE_MS)
MANUAL = run_id_of("A", NOW_MS, RunKind.MANUAL, "m")
PAUSE = PauseCluster(now_ms=NOW_MS, reason="maintenance")


def scheduling(driver: Driver) -> Scheduling:
    with driver.read_view() as view:
        return view.scheduling()


def test_repeated_pause_keeps_the_first_time_and_reason(owned: Driver) -> None:
    assert owned.apply(PAUSE).sent(ClusterPaused) == [("*", ClusterPaused())]
    owned.apply(PauseCluster(now_ms=NOW_MS + 1, reason="other"))
    assert scheduling(owned).pause == ClusterPause(since_ms=NOW_MS, reason="maintenance")
    assert not scheduling(owned).is_restored


def test_tick_stays_due_until_the_resume(owned: Driver) -> None:
    owned.put("A")
    owned.apply(PAUSE)
    assert owned.apply(fire(tick(DUE_MS))).reply.codes == ("cluster_paused",)
    owned.apply(ResumeCluster(now_ms=NOW_MS))
    assert owned.apply(fire(tick(DUE_MS))).reply.codes == ("ok",)


def queue_two_runs(driver: Driver) -> None:
    """Pause with a withdrawn tick and a manual run in the queue."""
    driver.put("A")
    driver.apply(fire(tick(DUE_MS)), PAUSE, RunNow(now_ms=NOW_MS, job_id="A", nonce="m"))
    driver.renew(renewal=1, now_ms=DUE_MS)
    assert (driver.run(TICK).state, driver.run(MANUAL).state) == (RunState.QUEUED, RunState.QUEUED)


def test_runs_wait_until_the_resume(owned: Driver) -> None:
    queue_two_runs(owned)
    owned.apply(ResumeCluster(now_ms=DUE_MS))
    assert (owned.run(TICK).state, owned.run(MANUAL).state) == (RunState.CLAIMED, RunState.CLAIMED)
    with owned.read_view() as view:
        assert set(view.claimed_run_ids()) == {TICK, MANUAL}


def test_skip_missed_skips_only_scheduled_runs(owned: Driver) -> None:
    queue_two_runs(owned)
    owned.apply(ResumeCluster(now_ms=DUE_MS, skip_missed=True))
    assert (owned.run(TICK).reason, owned.run(MANUAL).state) == ("paused", RunState.CLAIMED)


def test_skip_missed_has_no_effect_on_a_running_cluster(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(DUE_MS)), ResumeCluster(now_ms=DUE_MS, skip_missed=True))
    owned.apply(Withdraw(now_ms=DUE_MS, run_id=TICK, token=1))
    assert (owned.run(TICK).state, scheduling(owned)) == (RunState.CLAIMED, Scheduling())


def test_resume_is_rejected_while_the_cluster_clock_is_stale(owned: Driver) -> None:
    owned.apply(PAUSE)
    assert owned.apply(ResumeCluster(now_ms=NOW_MS + 3_600_000, skip_missed=True), node="n9").reply.code == "clock_off"
    assert scheduling(owned).pause is not None


def test_restored_state_is_paused_as_of_its_clock(owned: Driver) -> None:
    with owned.environment.begin(write=True) as transaction:
        owned.machine.pause_restored(transaction, "restored")
    assert scheduling(owned).pause == ClusterPause(since_ms=NOW_MS, reason="restored", restored=True)
    assert scheduling(owned).is_restored


@pytest.mark.parametrize("policy", ["allow", "skip", "queue_one", "replace"])
def test_ticks_of_a_short_pause_catch_up_in_order_unless_they_may_overlap(owned: Driver, policy: str) -> None:
    (line := Timeline(owned)).create(misfire_policy="catch_up", overlap_policy=policy)
    line.period_ms = 1000
    line.send(PauseCluster)
    line.wait(4)
    line.send(ResumeCluster)
    runs = list(map(owned.run, [line.tick() for _ in range(3)]))
    assert [run.state for run in runs] == ["claimed", *2 * ["claimed" if policy == "allow" else "queued"]]
