"""Commands that act only on the dead runs that a user has confirmed."""

from statemachine.protocol import commands as c
from tests.support.statemachine.dead_runs import Cluster
from tests.support.statemachine.driver import Driver


def test_redrive_rejects_a_run_that_died_or_was_dismissed_after_as_of(driver: Driver) -> None:
    cluster = Cluster(driver)
    again, dismissed = cluster.die("A"), cluster.die("B")
    as_of = cluster.as_of()
    assert cluster.apply(c.Redrive, run_id=again.run_id, as_of=as_of).code == "ok"
    cluster.fail(again.run_id)
    cluster.dismiss(dismissed)
    for run in (again, dismissed):
        assert cluster.apply(c.Redrive, run_id=run.run_id, as_of=as_of).code == "illegal_state"


def test_dismissal_takes_only_the_named_groups_of_its_team(driver: Driver) -> None:
    cluster = Cluster(driver)
    runs = [cluster.die(job_id) for job_id in "ABC"] + [cluster.die("A", "exit code 1")]
    groups = (("A", "HTTP 503"), ("C", "HTTP 503"))
    assert cluster.apply(c.DismissRuns, team="t", as_of=cluster.as_of(), groups=groups).dismissed == 1
    assert cluster.listed(*runs) == [False, True, True, True]
