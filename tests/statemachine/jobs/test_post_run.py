"""`after_completion: delete` keeps a job for as long as one of its runs can be redriven from the dead list."""

from typing import Any

import pytest

from statemachine.dead.causes import dead_run_of
from statemachine.history.retention import RetentionRule
from statemachine.model.limits import STAMP_MAX
from statemachine.model.records import Run
from statemachine.protocol import commands as c
from statemachine.store.keys import node_run_id, run_id_of
from tests.support.statemachine.dead_runs import Cluster
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.runs import finish

RUN_ID = run_id_of("D", NOW_MS)


def start(driver: Driver, next_ms: int | None = None, **fields: Any) -> Cluster:
    """Fire the first tick of job D, which asks for auto-delete."""
    cluster = Cluster(driver)
    driver.own_all()
    driver.put("D", first_due_ms=NOW_MS, max_retries=0, after_completion="delete", **fields)
    driver.apply(fire(tick(NOW_MS, next_ms, job_id="D")))
    return cluster


def exists(cluster: Cluster) -> bool:
    cluster.wait(cluster.now_ms + 10)
    with cluster.driver.read_view() as view:
        return view.job_index().is_live(None, "D")


def redrive(cluster: Cluster, run: Run) -> None:
    assert cluster.apply(c.Redrive, run_id=run.run_id).code == "ok"
    assert exists(cluster)


@pytest.mark.parametrize(
    "fields", [{}, {"max_runs": 1, "next_ms": NOW_MS + 1000}, {"all_nodes": True}, {"pause_on_failure": 1}], ids=str
)
def test_job_is_kept_until_a_redrive_succeeds(driver: Driver, fields: dict[str, Any]) -> None:
    cluster, run_id = start(driver, **fields), RUN_ID
    if "all_nodes" in fields:
        cluster.apply(c.Release, run_id=RUN_ID, token=0)
        run_id = node_run_id(RUN_ID, "n1")
    for _ in range(2):
        dead = cluster.fail(run_id)
        assert exists(cluster)
        redrive(cluster, dead)
    driver.apply(finish(run_id, token=3))
    assert not exists(cluster)


@pytest.mark.each_value_once
@pytest.mark.parametrize("is_archived", [False, True])
@pytest.mark.parametrize("how", ["dismissed", "all dismissed", "expired"])
def test_job_is_deleted_when_its_dead_run_leaves_the_list(driver: Driver, how: str, is_archived: bool) -> None:
    cluster = start(driver)
    dead = cluster.fail(RUN_ID)
    if is_archived:
        cluster.archive(dead)
    cluster.wait(cluster.now_ms + 120_000)
    assert exists(cluster)
    if how == "dismissed":
        cluster.apply(c.DismissRun, run=dead_run_of(dead), sequence=int(is_archived))
    elif how == "all dismissed":
        cluster.apply(c.DismissRuns, team="t", as_of=STAMP_MAX)
    else:
        cluster.prune(RetentionRule(cluster.now_ms, None), "D")
    assert not exists(cluster)


def test_redrive_of_an_old_run_keeps_the_job(driver: Driver) -> None:
    cluster = start(driver, NOW_MS + 1)
    dead = cluster.fail(RUN_ID)
    driver.apply(fire(tick(NOW_MS + 1, job_id="D")))
    driver.apply(finish(run_id_of("D", NOW_MS + 1)))
    assert exists(cluster)
    redrive(cluster, dead)


def test_cancelled_run_does_not_keep_the_job(driver: Driver) -> None:
    cluster = start(driver)
    cluster.apply(c.CancelRun, run_id=RUN_ID)
    cluster.apply(c.Withdraw, run_id=RUN_ID, token=1)
    assert not exists(cluster)


def test_job_is_kept_until_the_last_of_its_runs_ends(driver: Driver) -> None:
    runs = 8
    cluster = start(driver, NOW_MS + 1, expressions=("@every 1s",))
    for number in range(1, runs):
        driver.apply(fire(tick(NOW_MS + number, NOW_MS + number + 1 if number < runs - 1 else None, job_id="D")))
    for number in reversed(range(runs)):
        assert exists(cluster)
        driver.apply(finish(run_id_of("D", NOW_MS + number)))
    assert not exists(cluster)
