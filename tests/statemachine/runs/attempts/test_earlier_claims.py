"""The job version and fencing token that a run keeps for each of its earlier attempts."""

from statemachine.model.records import AttemptOutcome
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import NOW_MS, scratch_driver
from tests.support.statemachine.runs import finish, manual, open_node, run_now


def test_claims_survive_a_loss_an_edit_and_a_redrive() -> None:
    with scratch_driver() as driver:
        open_node(driver)
        driver.own_all()
        driver.put(max_retries=0)
        driver.apply(run_now("A", "x"))
        run_id = manual("A", "x")
        driver.apply(c.Withdraw(now_ms=NOW_MS, run_id=run_id, token=1))
        driver.put(version=2, max_retries=0)
        assert driver.run(run_id).earlier_claims is None
        driver.apply(c.Abandon(now_ms=NOW_MS, run_id=run_id, token=2, cause="lease_expired"))  # Version 2 re-arms it.
        driver.apply(c.Release(now_ms=NOW_MS, run_id=run_id, token=2))
        driver.apply(finish(run_id, AttemptOutcome.FAILED, token=3))
        driver.put(version=3)
        driver.apply(c.Redrive(now_ms=NOW_MS, run_id=run_id))
        run = driver.run(run_id)
        assert (run.attempt, run.job_version) == (3, 3)
        assert run.earlier_claims == ((1, 1, 2), (2, 2, 3))
