"""Cluster-wide pause and resume on three nodes, in virtual time."""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import node.service.cluster.pause
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Run, RunState
from statemachine.model.targets import HttpTarget
from tests.support.node.memory_cluster import MemoryCluster, three_nodes


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path, size=size)) as started:
        started.run(3)
        yield started


def create(cluster: MemoryCluster, name: str, *, takes_ms: int = 1, schedule: str = "@every 5s", **fields: Any) -> str:
    target = HttpTarget(url=f"http://target/{takes_ms}")
    request = JobRequest(name=name, schedule=schedule, target=target, max_retries=0, **fields)
    return cluster.call(lambda api: api.jobs.create(request)).job_id


def history(cluster: MemoryCluster, job_id: str) -> list[Run]:
    return cluster.read(lambda view: view.runs_of_job(job_id, limit=500).items)


def paused_with_each_policy(cluster: MemoryCluster) -> dict[str, str]:
    """Pause for 100 s, with one job per misfire policy. Return the job IDs by policy."""
    jobs = {
        policy: create(cluster, policy, misfire_policy=policy, misfire_grace_s=10)
        for policy in ("skip", "run_once", "catch_up")
    }
    cluster.run(12)
    assert cluster.call(lambda api: api.pause.pause()) is True
    started = len(cluster.attempts)
    cluster.run(100)
    assert len(cluster.attempts) == started
    return jobs


@three_nodes
@pytest.mark.slow
def test_preview_matches_the_resume(cluster: MemoryCluster) -> None:
    jobs = paused_with_each_policy(cluster)
    preview = cluster.call(lambda api: api.pause.preview(limit=3))
    assert [job.name for job in preview.jobs] == ["catch_up", "run_once", "skip"]
    cluster.call(lambda api: api.pause.resume())
    cluster.run(20)
    for predicted in preview.jobs:
        runs = history(cluster, jobs[predicted.name])
        skipped = sum(run.count for run in runs if run.state is RunState.SKIPPED)
        # The ticker judges misfires by the cluster clock, which lags by up to one tick.
        assert predicted.missed_to_skip - skipped in (0, 1)
        due = sorted(run.due_ms for run in runs)
        assert skipped + sum(run.state is not RunState.SKIPPED for run in runs) == (due[-1] - due[0]) // 5000 + 1
    assert set(Counter(attempt.run_id for attempt in cluster.attempts).values()) == {1}


@pytest.mark.slow
def test_skip_missed_runs_no_tick_from_the_pause(cluster: MemoryCluster) -> None:
    jobs = paused_with_each_policy(cluster)
    before, resumed_ms = len(cluster.attempts), cluster.read(lambda view: view.clock_ms())
    cluster.call(lambda api: api.pause.resume(skip_missed=True))
    cluster.run(12)
    after = cluster.attempts[before:]
    assert {attempt.job_id for attempt in after} == set(jobs.values())
    assert all(cluster.read(lambda view, a=attempt: view.run(a.run_id)).due_ms > resumed_ms for attempt in after)
    assert {run.reason for run in history(cluster, jobs["catch_up"]) if run.state is RunState.SKIPPED} == {"paused"}


@pytest.mark.slow
@three_nodes
def test_running_attempt_finishes_and_a_manual_run_waits_through_a_crash(cluster: MemoryCluster) -> None:
    job_id = create(cluster, "long", takes_ms=8000, schedule="@every 365d")
    running = cluster.call(lambda api: api.jobs.run_now(job_id))
    cluster.run(2)
    assert cluster.call(lambda api: api.pause.pause()) is True
    waiting = cluster.call(lambda api: api.jobs.run_now(job_id))
    cluster.run(10)
    cluster.crash("n1", 3)
    cluster.run(20)
    assert [attempt.run_id for attempt in cluster.attempts] == [running.run_id]
    assert cluster.read(lambda view: view.run(running.run_id)).finished_ms is not None
    assert "paused" in cluster.call(lambda api: api.runs.get(waiting.run_id))[0].reason


@three_nodes
def test_preview_counts_a_run_whose_node_is_gone(cluster: MemoryCluster) -> None:
    job_id = create(cluster, "long", takes_ms=600_000, schedule="@every 365d")
    cluster.call(lambda api: api.jobs.run_now(job_id))
    cluster.run(2)
    cluster.call(lambda api: api.pause.pause())
    assert cluster.call(lambda api: api.pause.preview(limit=1)).waiting_runs == 0
    cluster.crash(cluster.attempts[0].node, 600)
    cluster.run(15)
    assert cluster.call(lambda api: api.pause.preview(limit=1)).waiting_runs == 1


@pytest.mark.slow
def test_preview_of_a_large_backlog_is_marked_incomplete(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    paused_with_each_policy(cluster)
    assert cluster.call(lambda api: api.pause.preview(limit=1)).complete
    monkeypatch.setattr(node.service.cluster.pause, "JOBS_MAX", 2)
    preview = cluster.call(lambda api: api.pause.preview(limit=1))
    assert (preview.complete, len(preview.jobs)) == (False, 1)
