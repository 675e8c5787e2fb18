"""A cluster that is behind is recorded once, and only a cause of its own then makes a job late."""

import pytest

from statemachine.model.groups import GroupSpec
from statemachine.model.job_spec import Notify
from statemachine.model.limits import BEHIND_KEPT_MS
from statemachine.model.targets import TaskTarget
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.runs import open_node, set_team
from tests.support.statemachine.timeline import Timeline

CROWD = ("X", "Y", "Z")
LATE_S = 16
DUE_MS = NOW_MS + 1000


@pytest.fixture(autouse=True)
def _small_crowd(monkeypatch):
    monkeypatch.setattr("statemachine.store.behind.BEHIND_JOBS_MIN", len(CROWD))


@pytest.fixture
def line(owned):
    set_team(owned, notify=Notify(url="http://u", late_s=LATE_S))
    return Timeline(owned)


def reported(line):
    """Let the threshold pass. Return whether the cluster is behind, and the late jobs, which must all be notified."""
    line.wait(LATE_S + 8)
    with line.driver.read_view() as view:
        late = {job_id for job_id, matches in view.job_index().matching("t", healths=["late"]) if matches}
        assert {one.job_id for one in view.notifications_until(line.now_ms)} == late
        return view.behind_since_ms() is not None, late


# Each function makes jobs wait.


def unfired(line, job_ids, **fields):
    for job_id in job_ids:
        assert line.driver.put(job_id, first_due_ms=DUE_MS, **fields).code == "ok"


def fired(line, job_ids, next_ms=None, **fields):
    unfired(line, job_ids, **fields)
    items = [tick(DUE_MS, next_ms, job_id=job_id) for job_id in job_ids]
    assert set(line.driver.apply(fire(*items)).reply.codes) == {"ok"}


def unreleased(line, job_ids):
    fired(line, job_ids, all_nodes=True)
    assert len(line.driver.table("timers")) == len(job_ids)


def without_slot(line, job_ids):
    open_node(line.driver, "n2", slots=0, tags={"pool": "full"})
    line.nodes.append("n2")
    fired(line, job_ids, run_on={"pool": "full"})


def without_tag(line, job_ids):
    fired(line, job_ids, run_on={"gpu": "a100"})


def deferred_without_tag(line, job_ids):
    fired(line, job_ids, next_ms=DUE_MS + 1000, run_on={"gpu": "a100"})


def in_paused_group(line, job_ids):
    line.send(c.PutGroup, team="t", name="g", spec=GroupSpec(paused=True))
    fired(line, job_ids, group="g")


def without_task_worker(line, job_ids):
    fired(line, job_ids, target=TaskTarget(application="a", task="b"))


OWN_CAUSES = [without_tag, deferred_without_tag, in_paused_group, without_task_worker]


@pytest.mark.parametrize("wait", [unfired, unreleased, without_slot])
@pytest.mark.parametrize("job_ids", [CROWD, CROWD[1:]], ids=["many", "few"])
def test_many_jobs_that_wait_for_the_cluster_are_reported_once_and_few_one_by_one(line, wait, job_ids):
    wait(line, job_ids)
    assert reported(line) == ((True, set()) if job_ids == CROWD else (False, set(job_ids)))


@pytest.mark.parametrize("wait", OWN_CAUSES)
def test_jobs_with_a_cause_of_their_own_do_not_put_the_cluster_behind(line, wait):
    wait(line, CROWD)
    assert reported(line) == (False, set(CROWD))


@pytest.mark.parametrize("wait", OWN_CAUSES)
def test_a_cause_of_its_own_makes_a_job_late_while_the_cluster_is_behind(line, wait):
    unfired(line, CROWD)
    wait(line, ["A"])
    assert reported(line) == (True, {"A"})


@pytest.mark.parametrize("has_started", [False, True])
def test_a_run_that_blocks_its_job_waits_for_the_cluster_until_its_start_is_reported(line, has_started):
    unfired(line, CROWD)
    line.period_ms = 2000
    line.create(overlap_policy="queue_one", timeout_s=3600)
    run_id = line.tick()
    if has_started:
        line.start(run_id)
    line.tick()
    assert reported(line) == (True, {"A"} if has_started else set())


def test_a_job_that_still_waits_when_the_cluster_has_caught_up_becomes_late(line):
    unfired(line, CROWD)
    assert reported(line) == (True, set())
    line.send(c.DeleteJob, job_id="X")
    line.wait(BEHIND_KEPT_MS // 2000)
    with line.driver.read_view() as view:
        assert view.behind_since_ms() == NOW_MS + 12_000
    assert reported(line) == (False, {"Y", "Z"})


def test_the_backlog_of_a_pause_gets_time_to_drain(line):
    unfired(line, CROWD)
    line.send(c.PauseCluster)
    line.wait(60)
    line.send(c.ResumeCluster)
    line.wait(8)
    with line.driver.read_view() as view:
        assert view.behind_since_ms() is None
    assert reported(line) == (True, set())


def test_version_7_marks_every_job(tmp_path):
    line = Timeline(Driver(tmp_path, 7))
    open_node(line.driver)
    set_team(line.driver, notify=Notify(url="http://u", late_s=LATE_S))
    unfired(line, CROWD)
    assert reported(line) == (False, set(CROWD))
