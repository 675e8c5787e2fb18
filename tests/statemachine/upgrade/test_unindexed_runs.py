"""The conversion cannot find an unfinished run that a bug has left in no index. Repair brings it back."""

import pytest

from chaos.fuzz import invariants
from statemachine.model.records import AttemptOutcome, WaitsFor
from statemachine.model.targets import TaskTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run
from statemachine.runs.lifecycle import rows_of
from tests.support.statemachine.damage import find_stuck, repair_everything
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.old_rows import convert_from, delete_rows
from tests.support.statemachine.runs import finish, manual, run_now

NOWHERE = {"zone": "none"}


def start_runs(driver: Driver) -> None:
    """Create runs that wait for everything but a group or a destination."""
    jobs = {
        "A": {"overlap_policy": "queue_all"},
        "B": {"target": TaskTarget(application="shop", task="a")},
        "C": {"run_on": NOWHERE, "start_deadline_s": 600},
        "D": {"all_nodes": True},
        "E": {},
    }
    for job_id, fields in jobs.items():
        driver.put(job_id, first_due_ms=None, **fields)
        driver.apply(run_now(job_id, "x"))
    driver.apply(run_now("A", "y"), finish(manual("A", "x"), AttemptOutcome.FAILED))
    lease = {"left_ms": 5000, "heartbeat_ms": 9000, "backoff_ms": 3}
    driver.apply(c.Detach(now_ms=NOW_MS, run_id=manual("E", "x"), token=1, started_ms=NOW_MS, **lease))
    driver.put("F", first_due_ms=NOW_MS, run_on=NOWHERE)
    driver.put("G", first_due_ms=NOW_MS + 5000, all_nodes=True)
    driver.apply(fire(tick(NOW_MS, job_id="F"), tick(NOW_MS + 5000, job_id="G")))
    driver.apply(c.PauseJob(now_ms=NOW_MS, job_id="F", expected_version=1))


@pytest.mark.parametrize("waits_for", sorted(set(WaitsFor) - {WaitsFor.GROUP, WaitsFor.DESTINATION}))
def test_repair_indexes_the_run_and_quarantines_no_job(owned: Driver, waits_for: WaitsFor) -> None:
    start_runs(owned)
    runs = list(map(decode_run, owned.table("runs").values()))
    run = next(run for run in runs if run.waits_for is waits_for)
    lost = [one for one in runs if one.job_id == run.job_id]  # A parent would be found through its node runs.
    for table, key, _ in (row for one in lost for row in rows_of(one)):
        if table not in ("deadlines", "active_by_job"):
            delete_rows(owned, table, key)
    convert_from(owned, 6)
    assert not isinstance(owned.run(run.run_id).waits_for, WaitsFor)
    with owned.read_view() as view:
        assert ("runs", run.run_id) in find_stuck(view)
    owned.apply(*repair_everything(owned, NOW_MS))
    assert owned.table("quarantine") == {}
    assert owned.run(run.run_id).waits_for is waits_for
    invariants.check(owned)
