"""Error isolation on whole nodes in virtual time: a bug that one job triggers does not affect other jobs."""

import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from pkgutil import resolve_name
from types import FrameType

import pytest

from node.base.isolation import error_counts
from statemachine.machine import Machine
from statemachine.model.cluster_version import as_of_version
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import encode, encode_command
from statemachine.protocol.commands import PauseJob
from tests.support.node.memory_cluster import MemoryCluster
from tests.support.planted_bugs import SECRET, plant_bug

pytestmark = [pytest.mark.plants_bug, pytest.mark.slow]

EXECUTION_PATH = (
    "node.runner.assignment.AttemptBuilder.build",
    "node.runner.assignment.ClaimedAttempt.assignment",
    "node.runner.runner.Runner.started",
    "node.runner.runner.Runner.ended",
    "node.runner.outcomes.report_of",
)


@contextmanager
def two_jobs(root: Path, **fields: object) -> Iterator[tuple[MemoryCluster, str]]:
    """Yield a cluster and the id of the job to break. Afterwards, check that the other job ran every tick."""

    def create(name: str, takes_ms: int, **fields: object) -> str:
        target = HttpTarget(url=f"http://t.example/{takes_ms}")
        request = JobRequest(name=name, schedule="@every 2s", target=target, backoff_base_s=0.1, **fields)
        return cluster.call(lambda service: service.jobs.create(request)).job_id

    with closing(MemoryCluster(root)) as cluster:
        cluster.run(2)
        healthy = create("healthy", 10)
        yield cluster, create("broken", 2500, **fields)
        history = cluster.read(lambda state: state.runs_of_job(healthy, to_ms=cluster.now_ms - 1500).items)
        assert len(history) >= (cluster.now_s - 4) // 2, root.name
        assert {run.state for run in history} == {RunState.SUCCEEDED}, root.name
        assert cluster.read(lambda state: state.job(healthy).quarantine) is None, root.name


def exercise(cluster: MemoryCluster, job_id: str) -> None:
    cluster.run(5)
    cluster.call(lambda service: service.jobs.run_now(job_id))
    cluster.crash(max(cluster.attempts, key=lambda attempt: attempt.ended_s).node, downtime_s=0.5)
    cluster.run(5)
    cluster.apply(cluster.nodes["n1"], encode_command(PauseJob(now_ms=cluster.now_ms, job_id=job_id)))
    cluster.run(4)


def functions_that_handle_the_job(root: Path, **fields: object) -> list[str]:
    """Return the state machine's functions that receive the job or one of its runs during apply."""
    names: set[str] = set()
    applying = False

    def record(frame: FrameType, event: str, _: object) -> None:
        nonlocal applying
        code, module = frame.f_code, frame.f_globals.get("__name__", "")
        if code is Machine.apply.__code__:
            applying = event != "return"
        elif applying and event == "call" and module.startswith("statemachine.") and "<" not in code.co_qualname:
            arguments = (frame.f_locals[name] for name in code.co_varnames[: code.co_argcount])
            if any(getattr(argument, "job_id", None) == job_id for argument in arguments):
                names.add(f"{module}.{code.co_qualname}")

    with two_jobs(root, **fields) as (cluster, job_id):
        sys.setprofile(record)
        try:
            exercise(cluster, job_id)
        finally:
            sys.setprofile(None)
    # Proposers encode too. The callers of these functions in apply are listed.
    names -= {f"{function.__module__}.{function.__name__}" for function in (encode, as_of_version)}
    return sorted(name for name in names if callable(resolve_name(name)))


@pytest.mark.parametrize("stride", [5, pytest.param(1, marks=pytest.mark.long)])
def test_a_bug_anywhere_in_apply_affects_only_its_job(tmp_path: Path, stride: int) -> None:
    policies = {
        name: policy
        for policy in ("queue_all", "allow")
        for name in functions_that_handle_the_job(tmp_path / policy, overlap_policy=policy)
    }
    assert len(policies) > 40
    for name, policy in list(policies.items())[::stride]:
        with pytest.MonkeyPatch.context() as patch, two_jobs(tmp_path / name, overlap_policy=policy) as (cluster, job):
            plant_bug(patch, name, job)
            exercise(cluster, job)
            assert cluster.read(lambda state: state.counters()).commands_failed > 0, name


@pytest.mark.parametrize("name", EXECUTION_PATH)
def test_a_bug_in_the_worker_fails_only_that_attempt(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    before = error_counts["attempt"]
    with two_jobs(tmp_path, max_retries=0) as (cluster, job_id):
        plant_bug(monkeypatch, name, job_id)
        cluster.run(10)
        assert cluster.read(lambda state: state.job_stats(job_id)).dead > 0
    assert error_counts["attempt"] > before
    assert SECRET not in caplog.text


@pytest.mark.parametrize(
    "name", ["statemachine.history.retention.find_expired", "node.leader.retention.RetentionScan.step"]
)
def test_a_bug_in_retention_does_not_stop_the_leader(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = error_counts["retention"]
    with two_jobs(tmp_path) as (cluster, _):
        plant_bug(monkeypatch, name, "")
        cluster.run(70)
    assert error_counts["retention"] > before
