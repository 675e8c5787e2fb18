"""The conversion adds what cluster version 4 did not write, also to a state that has since had later versions."""

import pytest

from chaos.fuzz import invariants
from statemachine.model.records import TickCheck
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_job
from statemachine.store.expired_ticks import UNTRACKED
from tests.support.statemachine.driver import NOW_MS, Driver
from tests.support.statemachine.old_rows import clear_tables, convert_from, set_fields
from tests.support.statemachine.runs import claims, open_node, run_now
from tests.support.statemachine.workers import open_worker, worker_token

histories = pytest.mark.parametrize("versions", [(4,), (4, 5, 6)])


@pytest.mark.parametrize(("versions", "spans"), [((4,), [(0, NOW_MS)]), ((4, 5), [])])
def test_the_untracked_time_ends_with_version_4(owned: Driver, versions: tuple[int, ...], spans: list[object]) -> None:
    convert_from(owned, *versions)
    with owned.read_view() as view:
        assert view.tick_index().expired(UNTRACKED) == spans


@pytest.mark.parametrize(
    ("versions", "stored", "epoch"), [((4,), None, -1), ((4, 5), TickCheck(epoch=0, tzdata="t"), 0), ((5,), None, None)]
)
def test_next_ticks_that_were_never_checked_get_a_check(
    driver: Driver, versions: tuple[int, ...], stored: TickCheck | None, epoch: int | None
) -> None:
    driver.apply(c.Reschedule(now_ms=NOW_MS, checked=stored))
    convert_from(driver, *versions)
    with driver.read_view() as view:
        check = view.tick_index().last_check()
    assert (check and check.epoch) == epoch


@histories
def test_workers_get_node_runs(driver: Driver, versions: tuple[int, ...]) -> None:
    open_node(driver, slots=0)
    driver.apply(worker_token(), open_worker("w1"), open_worker("w2"))
    driver.put("A", all_nodes=True)
    clear_tables(driver, "pool_workers")
    convert_from(driver, *versions)
    assert sorted(node for node, _ in claims(driver.apply(run_now("A", "x")))) == ["w1", "w2"]
    invariants.check(driver)


@histories
@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_history_shows_pauses_and_resumes(
    owned: Driver, monkeypatch: pytest.MonkeyPatch, versions: tuple[int, ...], is_deleted: bool
) -> None:
    monkeypatch.setattr("statemachine.upgrade.batches.BATCH_ROWS", 2)
    for job_id in "AB":
        owned.put(job_id, first_due_ms=None)
        owned.apply(c.PauseJob(now_ms=NOW_MS, job_id=job_id))
        owned.put(job_id, version=3, first_due_ms=None, priority=1)
        owned.apply(c.ResumeJob(now_ms=NOW_MS, job_id=job_id, expected_version=3, first_due_ms=None))
    if is_deleted:
        owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    for table in ("jobs", "job_archive"):
        set_fields(owned, table, decode_job, change=None)
    convert_from(owned, *versions)
    with owned.read_view() as view:
        for job_id in "AB":
            assert [job.change for job in view.job_history(job_id).versions] == [None, "pause", None, "resume"]
