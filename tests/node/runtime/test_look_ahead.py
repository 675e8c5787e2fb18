"""Bursts that take a slow log longer to fire than the ordinary look-ahead and the grace period, in virtual time."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from chaos.recording.replica_state import runs_of
from node.base.clock import rfc3339
from node.base.config import COVER_MS
from node.scheduling import look_ahead, ticker
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Run, RunState
from statemachine.model.targets import HttpTarget
from statemachine.queries import due_index
from statemachine.store import due_keys
from tests.support.marks import long_cases
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster

pytestmark = pytest.mark.slow

TARGET = HttpTarget(url="http://target/10")
LATENCY_S = 0.5
"""Each node then fires one tick per second."""


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryCluster]:
    """A cluster with one tick in a Fire, for which ten ticks are a burst."""
    monkeypatch.setattr(ticker.Ticker, "_fire_records_max", lambda self: 1)
    monkeypatch.setattr(look_ahead, "BURST_TICKS_MIN", 10)
    for module in (due_keys, due_index):  # Every tick is then in the sample.
        monkeypatch.setattr(module, "STRIPE_WEIGHT", due_keys.SAMPLE_STRIPES)
    monkeypatch.setattr(look_ahead, "ASSUMED_TICKS_PER_S", 20)
    with closing(MemoryCluster(tmp_path)) as started:
        started.run(2)
        yield started


def create(cluster: MemoryCluster, name: str, **fields: Any) -> str:
    request = JobRequest(name=name, target=TARGET, max_retries=0, misfire_policy="skip", **fields)
    return cluster.call(lambda service: service.jobs.create(request)).job_id


def burst(cluster: MemoryCluster, count: int, due_s: int, **fields: Any) -> list[str]:
    return [create(cluster, f"{due_s}-{n}", run_at=rfc3339(EPOCH_MS + due_s * 1000), **fields) for n in range(count)]


def runs(cluster: MemoryCluster, job_ids: list[str]) -> list[Run]:
    return cluster.read(lambda view: [run for job_id in job_ids for run in runs_of(view, job_id)])


def delays_s(cluster: MemoryCluster, job_ids: list[str], due_s: int) -> list[float]:
    return [attempt.begun_s - due_s for attempt in cluster.attempts if attempt.job_id in job_ids]


def run_until(cluster: MemoryCluster, at_s: float) -> None:
    cluster.run(at_s - cluster.now_s)


def test_bursts_start_on_time_once_the_rate_is_measured_and_other_ticks_are_not_fired_early(
    cluster: MemoryCluster,
) -> None:
    first, second, third = burst(cluster, 45, 15), burst(cluster, 60, 100), burst(cluster, 60, 101)
    ordinary = create(cluster, "ordinary", schedule="@every 10s")
    cluster.latency_s = LATENCY_S
    run_until(cluster, 103)
    assert max(delays_s(cluster, first, 15)) > 2, "the assumed rate is too high for this log"
    delays = delays_s(cluster, second, 100) + delays_s(cluster, third, 101)
    assert len(delays) == 120 and 0 <= min(delays) <= max(delays) < 0.1
    later = [run for run in runs(cluster, [ordinary]) if EPOCH_MS + 30_000 <= run.due_ms < EPOCH_MS + 100_000]
    assert [run.started_ms - run.due_ms < 100 for run in later] == [True] * 7
    assert max(run.due_ms - run.created_ms for run in later) <= 5_500 + COVER_MS


def test_a_burst_that_was_fired_minutes_ahead_follows_changes_and_survives_a_crash(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(look_ahead, "MARGIN", 1000)
    paused, *others = burst(cluster, 30, 130, overlap_policy="skip")
    cluster.run(5)
    assert [run.state for run in runs(cluster, [paused, *others])] == [RunState.CLAIMED] * 30
    cluster.call(lambda service: service.jobs.pause(paused))
    cluster.crash("n2", downtime_s=1000)
    run_until(cluster, 131)
    assert sorted(attempt.job_id for attempt in cluster.attempts) == sorted(others)
    assert {attempt.number for attempt in cluster.attempts} == {1}
    assert all(0 <= delay_s < 0.1 for delay_s in delays_s(cluster, others, 130))


@pytest.mark.parametrize(("grace_s", "crashes"), [(0, False), (3, True), *long_cases((3, False))])
def test_a_backlog_of_ticks_is_no_misfire(cluster: MemoryCluster, grace_s: int, crashes: bool) -> None:
    job_ids = burst(cluster, 60, 9, misfire_grace_s=grace_s)
    cluster.latency_s = LATENCY_S
    run_until(cluster, 14)
    if crashes:
        cluster.crash("n2", downtime_s=5)
    run_until(cluster, 42)
    assert {attempt.job_id for attempt in cluster.attempts} == set(job_ids)
    assert max(delays_s(cluster, job_ids, 9)) > 10


def test_an_outage_during_a_backlog_is_a_misfire(cluster: MemoryCluster) -> None:
    job_ids = burst(cluster, 60, 9, misfire_grace_s=3)
    cluster.latency_s = LATENCY_S
    run_until(cluster, 14)
    unfired = [job_id for job_id in job_ids if not runs(cluster, [job_id])]
    for name in cluster.nodes:
        cluster.crash(name, downtime_s=20)
    cluster.latency_s = 0.002
    cluster.run(30)
    assert len(unfired) > 10
    assert [run.reason for run in runs(cluster, unfired)] == ["misfire"] * len(unfired)
