"""Whole nodes that are offered more runs than they can do, in virtual time."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from chaos.recording.replica_state import runs_of
from node.policy.health import current_health
from node.policy.resources import TeamRequest
from node.scheduling import ticker
from node.telemetry.metrics import OVERDUE_AFTER_MS
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Run, RunState
from statemachine.model.targets import HttpTarget, TaskTarget
from statemachine.runs.lifecycle import reason_code
from tests.support.node.memory_cluster import MemoryCluster

JOBS = 6


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryCluster]:
    """A cluster that does two runs per second for the team `busy`, and for which ten runs are a backlog."""
    monkeypatch.setattr(ticker, "BACKLOG_RUNS", 10)
    cluster = MemoryCluster(tmp_path)
    cluster.run(3)
    set_quota(cluster, 2)
    yield cluster
    cluster.close()


def set_quota(cluster: MemoryCluster, max_concurrent: int | None) -> None:
    assert cluster.call(lambda service: service.teams.put("busy", TeamRequest(max_concurrent=max_concurrent)))


def create(cluster: MemoryCluster, name: str, team: str, takes_ms: int, schedule: str, **fields: Any) -> str:
    target = HttpTarget(url=f"http://t.example/{takes_ms}")
    request = JobRequest(name=name, team=team, schedule=schedule, target=target, max_retries=0, **fields)
    created = cluster.call(lambda service: service.jobs.create(request))
    assert created is not None
    return created.job_id


def runs(cluster: MemoryCluster, job_id: str) -> list[Run]:
    return sorted(cluster.read(lambda view: list(runs_of(view, job_id))), key=lambda run: run.due_ms)


def assert_recent_ticks_are_on_time(cluster: MemoryCluster, job_id: str, seconds: int) -> None:
    recent = [run for run in runs(cluster, job_id) if 2000 < cluster.now_ms - run.due_ms <= 2000 + seconds * 1000]
    assert len(recent) == seconds
    assert all(run.started_ms is not None and run.started_ms - run.due_ms < 500 for run in recent)


@pytest.mark.slow
def test_the_backlog_is_bounded_and_the_cluster_recovers(cluster: MemoryCluster) -> None:
    busy = [create(cluster, f"busy-{n}", "busy", 1000, "@every 1s", misfire_grace_s=5) for n in range(JOBS)]
    other = create(cluster, "other", "other", 10, "@every 1s")
    for _ in range(12):  # Without backpressure, 480 runs would be waiting at the end.
        cluster.run(10)
        assert cluster.read(lambda view: view.outstanding_runs()) <= 20 * JOBS + 10
    assert_recent_ticks_are_on_time(cluster, other, 110)
    assert len([attempt for attempt in cluster.attempts if attempt.job_id in busy]) >= 200, "slots were left idle"

    set_quota(cluster, None)
    cluster.run(15)
    for job_id in busy:
        assert_recent_ticks_are_on_time(cluster, job_id, 5)
        records = runs(cluster, job_id)
        assert sum(run.count for run in records) == (records[-1].due_ms - records[0].due_ms) // 1000 + 1
        assert {reason_code(run.reason) for run in records if run.state is RunState.SKIPPED} == {"misfire"}
    assert cluster.read(lambda view: view.counters()).sessions_expired == 0


@pytest.mark.slow
def test_a_single_burst_loses_no_tick_however_long_it_takes(cluster: MemoryCluster) -> None:
    """The in-memory cluster starts at 02:00 UTC."""
    job_ids = [create(cluster, f"job-{n}", "busy", 2000, "1 * * * *", tz="UTC", misfire_grace_s=1) for n in range(30)]
    cluster.run(100)
    assert sorted(attempt.job_id for attempt in cluster.attempts) == sorted(job_ids)


@pytest.mark.slow
def test_a_teams_own_backlog_is_no_error_of_the_cluster(cluster: MemoryCluster) -> None:
    for n in range(JOBS):
        create(cluster, f"quota-{n}", "busy", 100_000, "@every 2s")
    create(cluster, "tags", "red", 10, "@every 2s", run_on={"gpu": "yes"})
    task = JobRequest(name="task", team="red", schedule="@every 2s", target=TaskTarget(application="a", task="b"))
    assert cluster.call(lambda service: service.jobs.create(task))
    cluster.run(32)
    assert cluster.read(lambda view: len(list(view.due_until(cluster.now_ms - OVERDUE_AFTER_MS)))) == JOBS + 2

    def codes(team: str | None) -> set[str]:
        verdict = cluster.wait_for(cluster.serving[0].node.service.diagnosis.get(teams=[team] if team else []))
        return {f"{one.severity} {one.team}" for one in verdict.findings if one.code == "tick_overdue"}

    assert codes(None) == {"warning busy", "warning red"}
    assert (codes("red"), codes("other")) == ({"warning red"}, set())


@pytest.mark.slow
def test_a_cluster_that_is_behind_is_one_finding_and_its_jobs_read_as_late(cluster, monkeypatch) -> None:
    monkeypatch.setattr("statemachine.store.behind.BEHIND_JOBS_MIN", JOBS)
    service = cluster.serving[0].node.service
    job_ids = [create(cluster, f"job-{n}", "red", 10, "1 * * * *", tz="UTC") for n in range(JOBS)]
    punctual = create(cluster, "not-due", "red", 10, "30 * * * *", tz="UTC")

    def shown(job_id: str) -> tuple[str, str | None]:
        health, error = cluster.read(lambda view: current_health(view, view.job(job_id)))
        return health, error and error.reason

    def codes() -> list[str]:
        return [one.code for one in cluster.wait_for(service.diagnosis.get()).findings]

    with monkeypatch.context() as stuck:
        stuck.setattr("statemachine.machine.dispatch", lambda _: None)
        cluster.run(90)
        assert (codes(), shown(job_ids[0])) == (["cluster_behind"], ("new", None))
        cluster.run(40)
        assert {shown(job_id) for job_id in job_ids} == {("late", "cluster_behind")}
        assert (codes(), shown(punctual)) == (["cluster_behind"], ("new", None))
    cluster.run(40)
    assert "cluster_behind" not in codes()
    assert "late" not in {shown(job_id)[0] for job_id in job_ids}
