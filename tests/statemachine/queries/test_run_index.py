"""The sources of run ids for lists across jobs."""

from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol.commands import CancelRun, DeleteJob
from statemachine.store.keys import node_run_id
from tests.support.statemachine.driver import NOW_MS, Driver, scratch_driver
from tests.support.statemachine.runs import finish, manual, run_now

END = "f" * 12 + "-0"


def test_runs_are_listed_before_any_id(owned: Driver) -> None:
    for job_id in ("A", "AB", "B"):
        owned.put(job_id)
        owned.apply(*(run_now(job_id, nonce, NOW_MS + later) for nonce in "xy" for later in (0, 1)))
    everything = sorted((key.decode() for key in owned.table("runs")), reverse=True)
    assert len(everything) == 12
    with owned.read_view() as view:
        for before in (END, *everything):
            older = [run_id for run_id in everything if run_id < before]
            assert [key.decode() for key, _ in view.run_index().rows("", before)] == older
            assert list(view.run_index().of_job("AB", before)) == [run_id for run_id in older if "-AB-" in run_id]


def test_dead_and_unfinished_runs_are_found_by_state(owned: Driver) -> None:
    owned.put("A", max_retries=0)
    owned.put("B", run_on={"zone": "moon"})
    owned.apply(run_now("A", "dead"), run_now("A", "held"), run_now("B", "waits"))
    owned.apply(finish(manual("A", "dead"), AttemptOutcome.FAILED))
    with owned.read_view() as view:
        index = view.run_index()
        assert list(index.finished(RunState.DEAD, "t", END)) == [manual("A", "dead")]
        assert list(index.unfinished([RunState.CLAIMED, RunState.DEAD])) == [manual("A", "held")]
        assert list(index.unfinished([RunState.QUEUED])) == [manual("B", "waits")]


def test_claims_that_are_due_later_can_be_passed_over(owned: Driver) -> None:
    owned.open("n2")
    owned.put("A")
    owned.apply(*(run_now("A", f"r{number}", NOW_MS - number) for number in range(14)))
    everything = sorted(key.decode() for key in owned.table("runs"))
    assert {owned.run(run_id).node for run_id in everything} == {"n1", "n2"}
    with owned.read_view() as view:
        for count, before_id in enumerate((*everything, END)):
            assert sorted(view.run_index().unfinished([RunState.CLAIMED], before_id)) == everything[:count]


def test_runs_are_found_by_node_and_rare_state() -> None:
    def cancelled(nonce: str, due_ms: int) -> str:
        driver.apply(run_now("B", nonce, due_ms))
        run_id = max(driver.table("runs")).decode()
        driver.apply(CancelRun(now_ms=due_ms, run_id=run_id))
        return run_id

    with scratch_driver() as driver:
        driver.open()
        driver.put("A")
        driver.put("B", run_on={"zone": "moon"})
        old = cancelled("old", NOW_MS)
        new = cancelled("new", NOW_MS + 1)
        driver.apply(run_now("A", "held"))
        with driver.read_view() as view:
            index = view.run_index()
            assert list(index.finished(RunState.CANCELLED, None, END)) == [new, old]
            assert list(index.finished(RunState.SKIPPED, None, END)) == []
            assert list(index.periods_of_node("n1", END)) == [(new[:8], True)]
            assert list(index.periods_of_node("n2", END)) == [(new[:8], False)]


def test_a_parent_is_found_through_its_node_runs(owned: Driver) -> None:
    owned.put("A", all_nodes=True)
    owned.put("B", run_on={"zone": "moon"})
    owned.apply(run_now("A", "x"), run_now("B", "x"))
    parent = manual("A", "x")
    assert owned.run(parent).state is RunState.RUNNING and not owned.table("fan_outs")
    with owned.read_view() as view:
        assert set(view.run_index().unfinished([RunState.RUNNING])) == {parent, node_run_id(parent, "n1"), None}


def test_deleted_jobs_are_found_by_team(owned: Driver) -> None:
    for job_id, team in {"A": "red", "B": "red", "C": "redder", "D": "blue"}.items():
        owned.put(job_id, team=team)
        owned.apply(run_now(job_id, "x"))
    owned.put("B", team="red", version=2)
    owned.apply(*(DeleteJob(now_ms=NOW_MS, job_id=job_id) for job_id in "ACD"))
    with owned.read_view() as view:
        assert set(view.run_index().deleted_jobs("red")) == {"A", None}
