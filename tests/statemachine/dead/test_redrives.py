"""A copy of a run that predates its redrive is never restored, and the record of that is deleted in the end."""

import pytest

from statemachine.history.retention import RetentionRule
from statemachine.model.history_files import DAY_MS
from statemachine.model.records import Run
from statemachine.protocol import commands as c
from tests.support.statemachine.dead_runs import Cluster
from tests.support.statemachine.driver import Driver
from tests.support.statemachine.history import a_file


def redrive_and_expire(cluster: Cluster) -> Run:
    """Archive a dead run, redrive it, and delete the result. Return the archived copy."""
    dead = cluster.die()
    cluster.archive(dead)
    cluster.apply(c.RestoreRun, run=dead, sequence=1)
    cluster.apply(c.Redrive, run_id=dead.run_id)
    cluster.fail(dead.run_id)
    expire(cluster, 120_000)
    assert not cluster.driver.table("runs")
    return dead


def expire(cluster: Cluster, after_ms: int) -> None:
    cluster.wait(cluster.now_ms + after_ms)
    cluster.prune(RetentionRule(cluster.now_ms, None))


def test_stale_copy_is_not_restored(driver: Driver) -> None:
    cluster = Cluster(driver)
    assert cluster.apply(c.RestoreRun, run=redrive_and_expire(cluster), sequence=1).code == "unknown_run"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("has_file", "age_ms", "is_kept"), [(True, 2 * DAY_MS, True), (False, 0, True), (False, DAY_MS, False)]
)
def test_redrive_is_remembered_while_a_file_may_hold_the_run(
    driver: Driver, has_file: bool, age_ms: int, is_kept: bool
) -> None:
    cluster = Cluster(driver)
    redrive_and_expire(cluster)
    if not has_file:
        cluster.apply(c.ChangeHistoryFiles, sequence=1, removed=(a_file(),))
    expire(cluster, age_ms)
    assert bool(driver.table("redriven_runs")) == is_kept


def test_redrives_are_forgotten_with_their_job(driver: Driver) -> None:
    cluster = Cluster(driver)
    redrive_and_expire(cluster)
    cluster.apply(c.DeleteJob, job_id="A")
    expire(cluster, 120_000)
    assert not driver.table("redriven_runs") and not driver.table("job_archive")
