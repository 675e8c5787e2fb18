"""The create of a one-off job whose time has come fires its tick."""

import pytest

from statemachine.model.job_spec import Notify
from statemachine.model.records import Calendar, RunState, Team, TickMoves
from statemachine.model.targets import TaskTarget
from statemachine.protocol import commands as c
from statemachine.protocol.events import DueChanged
from statemachine.store.keys import run_id_of
from statemachine.store.tables import TABLE_NAMES
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, scratch_driver, tick


def one_off(job_id="A", at_ms=NOW_MS, **fields):
    return put_job(job_id, **{"expressions": (), "run_at_ms": at_ms, "first_due_ms": at_ms} | fields)


def is_left_to_the_ticker(driver: Driver, create) -> bool:
    outcome = driver.apply(create)
    return bool(outcome.sent(DueChanged)) and len(driver.table("due")) == 1 and not driver.table("runs")


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"at_ms": NOW_MS - 60_000},
        {"target": TaskTarget(application="shop", task="a"), "after_completion": "delete", "is_put_by_name": True},
        {"overlap_policy": "skip", "start_deadline_s": 5},
        {"all_nodes": True},
        {"max_runs": 1},
        {"notify": Notify(url="http://a/", on=("overdue",), overdue_s=5)},
        {"team": "full"},
    ],
)
def test_the_state_equals_that_after_a_fire(fields, monkeypatch):
    create = one_off(**fields)
    with scratch_driver() as at_once, scratch_driver() as by_ticker:
        for driver in (at_once, by_ticker):
            driver.open()
            driver.own_all()
            driver.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="full", max_concurrent=0)))
        reply = at_once.apply(create).reply
        monkeypatch.setattr("statemachine.jobs.put._due_tick", lambda *_: None)
        assert by_ticker.apply(create, fire(tick(create.job.run_at_ms))).replies == [reply, c.FireReply(codes=("ok",))]
        assert {name for name in TABLE_NAMES if at_once.table(name) != by_ticker.table(name)} == {"results"}


def test_neither_the_ticker_nor_a_repeated_create_fires_it_again(owned):
    creates = (one_off("A", key="k"), one_off("B", NOW_MS + 1), one_off("C", key="k"))
    outcome = owned.apply(c.CreateJobs(now_ms=NOW_MS, creates=creates))
    assert [event.at_ms for _, event in outcome.sent(DueChanged)] == [NOW_MS + 1]
    assert owned.apply(fire(tick(NOW_MS))).reply.codes == ("not_due",)
    assert list(owned.table("runs")) == [run_id_of("A", NOW_MS).encode()]
    assert owned.run(run_id_of("A", NOW_MS)).state is RunState.CLAIMED


@pytest.mark.parametrize(
    "fields",
    [
        {"at_ms": NOW_MS + 1},
        {"at_ms": NOW_MS - 60_001},
        {"jitter_s": 5},
        {"exclude_calendars": ("holidays",)},
        {"moves": TickMoves()},
        {"run_at_ms": None, "expressions": ("@hourly",)},
    ],
)
def test_a_tick_that_needs_a_decision_is_left_to_the_ticker(owned, fields):
    owned.apply(c.PutCalendar(now_ms=NOW_MS, calendar=Calendar(name="holidays")))
    assert is_left_to_the_ticker(owned, one_off(**fields))


def test_a_paused_cluster_creates_no_run(owned):
    owned.apply(c.PauseCluster(now_ms=NOW_MS))
    assert is_left_to_the_ticker(owned, one_off())


def test_a_job_that_is_created_finished_has_no_run(owned):
    assert owned.apply(one_off(first_due_ms=None)).reply.code == "ok"
    assert not owned.table("runs")


def test_cluster_version_7_leaves_it_to_the_ticker():
    with scratch_driver(7) as driver:
        driver.open()
        driver.own_all()
        assert is_left_to_the_ticker(driver, one_off())
