"""Results are held back during a burst, and requests are prepared before they are due."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink, PreparingExecutor
from executor.registry import REGISTRY
from node.base.clock import rfc3339
from node.worker import worker
from node.worker.assignment import MemberCallbacks
from node.worker.reporter import BURST_HOLD_S
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import HttpTarget
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster, Target

DUE_S = 10
RUN_AT = rfc3339(EPOCH_MS + DUE_S * 1000)


@pytest.fixture
def assignments() -> list[Assignment]:
    return []


@pytest.fixture
def prepared_s() -> list[float]:
    return []


@pytest.fixture
def cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, assignments: list[Assignment], prepared_s: list[float]
) -> Iterator[MemoryCluster]:
    """A cluster whose nodes run one call at a time, and on which two waiting calls are a burst. Every call succeeds."""
    run = Target.run

    async def succeed(target: Target, assignment: Assignment, output: OutputSink) -> Outcome:
        assignments.append(assignment)
        await run(target, assignment, output)
        return Outcome(kind=OutcomeKind.SUCCEEDED)

    def prepare(_: Target, target: dict[str, Any], args: bytes) -> object:
        prepared_s.append(started.now_s)
        return target["url"], args

    monkeypatch.setattr(Target, "run", succeed)
    monkeypatch.setattr(Target, "prepare", prepare, raising=False)
    monkeypatch.setattr(Target, "warm_up", lambda *_: None, raising=False)
    monkeypatch.setattr(worker, "BURST_CLAIMS_MIN", 2)
    monkeypatch.setitem(REGISTRY, "http", REGISTRY["http"]._replace(slots_max=1))
    with closing(MemoryCluster(tmp_path)) as started:
        started.run(2)
        yield started
    PreparingExecutor._abc_caches_clear()  # isinstance() would remember that Target has `prepare`


def create(cluster: MemoryCluster, count: int, url: str = "http://target/200", **fields: Any) -> list[str]:
    requests = (JobRequest(name=f"job-{n}", run_at=RUN_AT, target=HttpTarget(url=url), **fields) for n in range(count))
    return [cluster.call(lambda service, one=one: service.jobs.create(one)).job_id for one in requests]


def succeeded(cluster: MemoryCluster) -> int:
    run_ids = {attempt.run_id for attempt in cluster.attempts}
    return cluster.read(lambda view: sum(view.run(run_id).state is RunState.SUCCEEDED for run_id in run_ids))


def run_until(cluster: MemoryCluster, at_s: float) -> None:
    cluster.run(at_s - cluster.now_s)


def test_results_are_held_for_a_limited_time(cluster: MemoryCluster) -> None:
    create(cluster, 150)  # 10 s of calls for each node
    run_until(cluster, DUE_S + BURST_HOLD_S)
    assert len(cluster.attempts) > 60 and succeeded(cluster) == 0
    cluster.run(0.5)
    assert 0 < succeeded(cluster) < 10
    cluster.run(3)
    assert succeeded(cluster) == len(cluster.attempts) == 150


@pytest.mark.parametrize("fields", [{"delivery": "at_most_once"}, {"start_deadline_s": 60}, {"run_timeout_s": 3600}])
def test_results_are_not_held_if_a_delay_could_change_them(cluster: MemoryCluster, fields: dict[str, Any]) -> None:
    create(cluster, 30, **fields)
    run_until(cluster, DUE_S + 0.7)
    assert succeeded(cluster) == 9


def test_a_burst_does_not_make_a_frequent_job_overlap_itself(cluster: MemoryCluster) -> None:
    create(cluster, 105)
    target = HttpTarget(url="http://target/200")
    request = JobRequest(name="often", schedule="@every 2s", overlap_policy="skip", priority=9, target=target)
    job_id = cluster.call(lambda service: service.jobs.create(request)).job_id
    run_until(cluster, DUE_S + 7)
    due = [attempt.run_id for attempt in cluster.attempts if attempt.run_id.endswith(job_id)]
    assert len(due) == 7


def test_runs_that_were_not_claimed_ahead_do_not_wait_for_the_burst(cluster: MemoryCluster) -> None:
    create(cluster, 30)
    request = JobRequest(name="late", run_at=RUN_AT, target=HttpTarget(url="http://target/200"))
    run_until(cluster, DUE_S + 0.1)
    job_id = cluster.call(lambda service: service.jobs.create(request)).job_id
    cluster.run(0.8)
    [run] = cluster.read(lambda view: view.runs_of_job(job_id).items)
    assert (run.state, succeeded(cluster)) == (RunState.SUCCEEDED, 1)


def test_a_completion_token_is_signed_with_the_key_at_the_start(
    cluster: MemoryCluster, assignments: list[Assignment], prepared_s: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    create(cluster, 1)
    run_until(cluster, DUE_S - 1)
    assert prepared_s
    monkeypatch.setattr(MemberCallbacks, "completion_token", lambda *_: "rotated")
    cluster.run(2)
    assert [one.completion_token for one in assignments] == ["rotated"]


def test_a_graceful_stop_during_a_burst_repeats_no_call(cluster: MemoryCluster) -> None:
    create(cluster, 60)
    run_until(cluster, DUE_S + 1.1)
    cluster.stop("n2", downtime_s=60)
    cluster.run(10)
    assert succeeded(cluster) == 60
    assert set(Counter(attempt.run_id for attempt in cluster.attempts).values()) == {1}


def test_a_request_is_prepared_before_it_is_due_and_only_for_the_jobs_own_args(
    cluster: MemoryCluster, assignments: list[Assignment], prepared_s: list[float]
) -> None:
    [job_id] = create(cluster, 1, args=1)
    run_until(cluster, DUE_S + 1)
    assert len(prepared_s) == 1 and prepared_s[0] < DUE_S - 1
    cluster.call(lambda service: service.jobs.run_now(job_id, args=2))
    cluster.run(1)
    assert [(one.args, one.prepared) for one in assignments] == [(b"1", ("http://target/200", b"1")), (b"2", None)]


def test_a_target_with_a_secret_is_not_prepared(cluster: MemoryCluster, prepared_s: list[float]) -> None:
    [job_id] = create(cluster, 1, url="http://target/${secret:a}/200")
    run_until(cluster, DUE_S + 0.5)
    [run] = cluster.read(lambda view: view.runs_of_job(job_id).items)
    assert (prepared_s, len(run.attempts)) == ([], 1)
