"""How runs and job changes decide a job's health and last error."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.job_spec import Notify
from statemachine.model.limits import ERROR_LENGTH_MAX
from statemachine.model.records import AttemptOutcome, JobError, RunState
from statemachine.protocol import commands as c
from statemachine.store.keys import node_run_id, run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, skipped, tick
from tests.support.statemachine.runs import finish, open_node, set_team

FAILED = AttemptOutcome.FAILED
PERIOD_MS = 30_000


class Timeline:
    """Job A, which is due every 30 seconds, on a cluster whose time passes on request."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.now_ms = self.due_ms = NOW_MS
        self.nodes = ["n1"]
        self._renewal = 0

    def create(self, **fields: Any) -> None:
        assert self.driver.put(first_due_ms=NOW_MS, labels={"env": "prod"}, **fields).code == "ok"

    def wait(self, seconds: int) -> None:
        for step_s in [2] * (seconds // 2) or [0]:
            self.now_ms += step_s * 1000
            self._renewal += 1
            for node in self.nodes:
                renewal = c.RenewSession(now_ms=self.now_ms, node=node, incarnation=1, renewal=self._renewal)
                self.driver.apply(renewal, node=node)

    def tick(self, **fields: Any) -> str:
        """Wait for the next tick, fire and release it, and return its run id."""
        self.wait(max(self.due_ms - self.now_ms, 0) // 1000)
        run_id = run_id_of("A", self.due_ms)
        reply = self.driver.apply(fire(tick(self.due_ms, self.due_ms + PERIOD_MS, **fields), now_ms=self.now_ms)).reply
        assert reply.codes == ("ok",)
        self.due_ms += PERIOD_MS
        if self.driver.run(run_id).state is RunState.SCHEDULED:
            self.send(c.Release, run_id=run_id, token=0)
        return run_id

    def send(self, kind: Any, **fields: Any) -> None:
        assert self.driver.apply(kind(now_ms=self.now_ms, **fields)).reply.code == "ok"

    def finish(self, run_id: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, **fields: Any) -> None:
        run = self.driver.run(run_id)
        times = {"now_ms": self.now_ms, "started_ms": run.claimed_ms, "finished_ms": self.now_ms}
        report = replace(finish(run_id, outcome, run.token), retry_at_ms=self.now_ms, **times, **fields)
        assert self.driver.apply(report).reply.code == "ok"

    def status(self) -> tuple[str, JobError | None]:
        self.wait(0)
        invariants.check(self.driver)
        with self.driver.read_view() as view:
            [job] = view.jobs()
            health = view.job_health(job)
            return health, view.last_error("A", health, view.job_stats("A"))

    def health(self) -> str:
        return self.status()[0]

    def cause(self) -> tuple[str, str, str]:
        health, error = self.status()
        assert error is not None
        return health, error.reason, error.run_id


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


@pytest.mark.parametrize("policy", ["skip", "queue_one", "queue_all"])
def test_a_hung_run_makes_its_job_late_and_a_routine_overlap_does_not(line: Timeline, policy: str) -> None:
    line.create(overlap_policy=policy)
    usual = line.tick()
    line.wait(50)
    line.finish(usual)
    line.wait(10)
    hung = line.tick()
    for _ in range(4):  # The last of these is 90 seconds after its start.
        line.tick()
        assert line.health() == "healthy"
    line.tick()
    assert line.cause() == ("late", "overlap", hung)
    line.send(c.Start, run_id=hung, token=1, started_ms=line.now_ms)
    line.finish(hung)
    assert line.status() == ("healthy", None)


def test_the_usual_duration_is_known_after_its_run_is_gone(line: Timeline) -> None:
    line.create(overlap_policy="skip")
    usual = line.tick()
    line.wait(90)
    line.finish(usual)
    hung = line.tick()
    line.wait(120)
    line.send(c.PruneRuns, items=(c.PruneItem(job_id="A", version=1, run_ids=(usual,)),))
    assert usual.encode() not in line.driver.table("runs")
    line.tick()
    assert line.health() == "healthy"
    line.wait(62)
    line.tick()
    assert line.cause() == ("late", "overlap", hung)


def test_a_first_run_that_hangs_makes_its_job_late(line: Timeline) -> None:
    line.create(overlap_policy="skip")
    hung, *_ = (line.tick() for _ in range(3))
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


@pytest.mark.parametrize("fields", [{"run_on": {"gpu": "a100"}}, {"overlap_policy": "skip"}])
def test_a_backfill_does_not_make_its_job_late(line: Timeline, fields: dict[str, Any]) -> None:
    line.create(**fields)
    line.send(c.StartBackfill, backfill_id="b", job_id="A", from_ms=0, to_ms=3000)
    step = {"node": "n1", "epoch": 1, "job_version": 1, "expected_ms": 0, "due_ms": (0, 1000, 2000)}
    line.send(c.StepBackfill, backfill_id="b", **step)
    line.wait(90)
    if "overlap_policy" in fields:
        assert line.driver.run(line.tick()).state is RunState.SKIPPED
    assert line.health() == "new"


def test_one_node_decides_the_health_of_an_all_nodes_job(line: Timeline) -> None:
    open_node(line.driver, "n2")
    line.nodes.append("n2")
    line.create(all_nodes=True, overlap_policy="skip", max_retries=0)
    hung = node_run_id(parent := line.tick(), "n2")
    line.finish(node_run_id(parent, "n1"))
    for _ in range(3):
        line.finish(node_run_id(line.tick(), "n1"))
    assert line.cause() == ("late", "overlap", hung)
    line.finish(hung, FAILED, detail="exit code 2")
    health, error = line.status()
    assert (health, error and error.detail) == ("failing", "on 1 of 2 nodes (n2: exit code 2)")
