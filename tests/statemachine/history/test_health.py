"""How runs and job changes decide a job's health and last error."""

from typing import Any

import pytest

from statemachine.model.job_spec import Notify
from statemachine.model.limits import ERROR_LENGTH_MAX
from statemachine.model.records import AttemptOutcome, JobError, RunKind
from statemachine.protocol import commands as c
from statemachine.store.keys import node_run_id, run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, skipped
from tests.support.statemachine.runs import open_node, set_team
from tests.support.statemachine.timeline import Timeline

FAILED = AttemptOutcome.FAILED


@pytest.fixture
def line(owned: Driver) -> Timeline:
    return Timeline(owned)


def test_a_job_is_new_until_it_succeeds(line: Timeline) -> None:
    line.create()
    line.finish(line.tick(), AttemptOutcome.CANCELLED)
    assert line.status() == ("new", None)
    for _ in range(2):
        line.finish(line.tick())
        assert line.status() == ("healthy", None)


def test_a_job_is_failing_from_its_first_failed_attempt_until_a_success(line: Timeline) -> None:
    line.create(max_retries=1)
    run_id = line.tick()
    line.finish(run_id, FAILED, detail="HTTP 503")
    assert line.status() == ("failing", JobError(run_id=run_id, at_ms=NOW_MS, reason="failed", detail="HTTP 503"))
    line.send(c.Release, run_id=run_id, token=1)
    line.finish(run_id, AttemptOutcome.TIMED_OUT, detail="x" * 900)
    error = JobError(run_id=run_id, at_ms=NOW_MS, reason="timed_out", detail="x" * ERROR_LENGTH_MAX)
    assert line.status() == ("failing", error)
    line.finish(line.tick())
    assert line.status() == ("healthy", error)


def test_the_last_error_outlives_its_run_but_not_its_job(line: Timeline) -> None:
    line.create(max_retries=0)
    run_id = line.tick()
    line.finish(run_id, FAILED, detail="HTTP 503")
    line.tick()
    before = line.status()
    line.wait(120)
    line.send(c.PruneRuns, items=(c.PruneItem(job_id="A", version=1, run_ids=(run_id,)),))
    assert run_id.encode() not in line.driver.table("runs")
    assert line.status() == before
    line.send(c.DeleteJob, job_id="A")
    assert not any(map(line.driver.table, ("last_failures", "health_jobs", "health_counts", "label_jobs")))


def test_only_a_manual_pause_hides_a_failure(line: Timeline) -> None:
    line.create(max_retries=0, pause_on_failure=1)
    line.finish(line.tick(), FAILED)
    assert line.health() == "failing"
    assert line.driver.table("paused_jobs")
    line.send(c.ResumeJob, job_id="A", expected_version=2, first_due_ms=line.due_ms)
    assert line.health() == "failing"
    line.send(c.PauseJob, job_id="A")
    assert line.health() == "paused"


@pytest.mark.parametrize("notify", [None, Notify(on=("late",), url="http://u")])
def test_a_job_is_late_until_its_newest_waiting_run_starts(line: Timeline, notify: Notify | None) -> None:
    line.create(run_on={"gpu": "a100"}, notify=notify, misfire_grace_s=600)
    first, second = line.tick(), line.tick()
    line.wait(28)
    assert line.health() == "new"
    line.wait(2)
    assert line.cause() == ("late", "waiting", first)
    line.wait(30)
    assert line.cause() == ("late", "waiting", second)
    open_node(line.driver, "n2", tags={"gpu": "a100"}, now_ms=line.now_ms)
    line.finish(first)
    assert line.health() == "late"
    line.send(c.Start, run_id=second, token=1, started_ms=line.now_ms)
    assert line.status() == ("healthy", None)


def test_a_quota_makes_a_job_late_after_the_teams_threshold(line: Timeline) -> None:
    set_team(line.driver, max_concurrent=1, notify=Notify(url="http://u", late_s=10))
    line.create()
    line.tick()
    waiting = line.tick()
    line.wait(10)
    assert line.cause() == ("late", "waiting", waiting)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["skip", "queue_one", "queue_all"])
def test_a_hung_run_makes_its_job_late_and_a_routine_overlap_does_not(line: Timeline, policy: str) -> None:
    line.create(overlap_policy=policy, timeout_s=3600)
    usual = line.start(line.tick())
    line.wait(50)
    line.finish(usual)
    line.wait(10)
    hung = line.start(line.tick())
    for _ in range(4):  # The last of these is 90 seconds after its start.
        line.tick()
        assert line.health() == "healthy"
    line.tick()
    assert line.cause() == ("late", "overlap", hung)
    line.finish(hung)
    assert line.status() == ("healthy", None)


@pytest.mark.slow
def test_the_usual_duration_is_known_after_its_run_is_gone(line: Timeline) -> None:
    line.create(overlap_policy="skip", timeout_s=3600)
    line.period_ms = 90_000
    usual = line.start(line.tick())
    line.wait(90)
    line.finish(usual)
    line.period_ms = 120_000
    hung = line.start(line.tick())
    line.period_ms = 62_000
    line.wait(120)
    line.send(c.PruneRuns, items=(c.PruneItem(job_id="A", version=1, run_ids=(usual,)),))
    assert usual.encode() not in line.driver.table("runs")
    line.tick()
    assert line.health() == "healthy"
    line.tick()
    assert line.cause() == ("late", "overlap", hung)


def test_a_first_run_that_hangs_makes_its_job_late(line: Timeline) -> None:
    line.create(overlap_policy="skip")
    hung = line.start(line.tick())
    for _ in range(2):
        line.tick()
    assert line.cause() == ("late", "overlap", hung)


def test_a_run_that_waits_is_the_cause_of_the_overlaps_behind_it(line: Timeline) -> None:
    line.create(overlap_policy="skip", run_on={"gpu": "a100"}, misfire_grace_s=600)
    waiting, *_ = (line.tick() for _ in range(4))
    assert line.cause() == ("late", "waiting", waiting)


def test_a_lost_tick_makes_a_job_late_until_a_success(line: Timeline) -> None:
    line.create(start_deadline_s=4)
    missed = line.tick(runs=(), skips=(skipped(NOW_MS, NOW_MS, 1),))
    assert line.cause() == ("late", "misfire", missed)
    run_id = line.tick()
    line.wait(6)
    line.send(c.Withdraw, run_id=run_id, token=1, reason="deadline")
    assert line.cause() == ("late", "deadline", run_id)
    line.finish(line.tick())
    assert line.status() == ("healthy", None)


def test_a_run_that_is_replaced_makes_its_job_late(line: Timeline) -> None:
    line.create(overlap_policy="replace")
    first, _ = line.tick(), line.tick()
    line.finish(first, AttemptOutcome.CANCELLED)
    assert line.cause() == ("late", "replaced", first)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"run_on": {"gpu": "a100"}}, None),
        ({"run_on": {"gpu": "a100"}, "overlap_policy": "skip"}, "waiting"),
        ({"overlap_policy": "skip"}, "overlap"),
    ],
)
def test_a_backfill_makes_its_job_late_only_if_it_is_stuck_and_blocks_ticks(
    line: Timeline, fields: dict[str, Any], reason: str | None
) -> None:
    line.create(first_due_ms=NOW_MS + 90_000, timeout_s=3600, **fields)
    line.send(c.StartBackfill, backfill_id="b", job_id="A", from_ms=0, to_ms=3000)
    step = {"node": "n1", "epoch": 1, "job_version": 1, "expected_ms": 0, "due_ms": (0, 1000, 2000)}
    line.send(c.StepBackfill, backfill_id="b", **step)
    if "run_on" not in fields:
        line.start(run_id_of("A", 0, RunKind.BACKFILL, "b"))
    line.wait(90)
    assert line.health() == "new"
    line.due_ms = line.now_ms
    line.tick()
    health, error = line.status()
    assert (health, error and error.reason) == ("late" if reason else "new", reason)


def test_one_node_decides_the_health_of_an_all_nodes_job(line: Timeline) -> None:
    open_node(line.driver, "n2")
    line.nodes.append("n2")
    line.create(all_nodes=True, overlap_policy="skip", max_retries=0)
    hung = line.start(node_run_id(parent := line.tick(), "n2"))
    line.finish(node_run_id(parent, "n1"))
    for _ in range(3):
        line.finish(node_run_id(line.tick(), "n1"))
    assert line.cause() == ("late", "overlap", hung)
    line.finish(hung, FAILED, detail="exit code 2")
    health, error = line.status()
    assert (health, error and error.detail) == ("failing", "on 1 of 2 nodes (n2: exit code 2)")


def test_the_due_time_of_a_pruned_backfill_is_no_usual_duration(line: Timeline) -> None:
    line.create(overlap_policy="skip", timeout_s=3600)
    line.send(c.StartBackfill, backfill_id="b", job_id="A", from_ms=0, to_ms=1000)
    line.send(c.StepBackfill, backfill_id="b", node="n1", epoch=1, job_version=1, expected_ms=0, due_ms=(0,))
    line.finish(old := run_id_of("A", 0, RunKind.BACKFILL, "b"))
    hung = line.start(line.tick())
    line.wait(120)
    line.send(c.PruneRuns, items=(c.PruneItem(job_id="A", version=1, run_ids=(old,)),))
    assert old.encode() not in line.driver.table("runs")
    line.period_ms = 600_000
    line.tick()
    assert line.cause() == ("late", "overlap", hung)
