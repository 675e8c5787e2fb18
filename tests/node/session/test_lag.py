"""The policy for lagging members, in the in-memory cluster. tests/chaos/sim has slow disks, processes and links."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from chaos.fuzz.cluster import MemoryNode
from node.runtime import STARTING_S
from node.session.lag import RECOVERY_S, STUCK_S
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Session
from statemachine.model.targets import HttpTarget
from statemachine.queries.read_view import ReadView
from tests.support.node.memory_cluster import NAMES, MemoryCluster


@pytest.fixture
def delays_s(monkeypatch: pytest.MonkeyPatch) -> dict[str, float]:
    """Return the time that each replica takes to reach a read index. A change also affects the waiting reads."""
    delays_s = dict.fromkeys(NAMES, 0.0)
    original = MemoryNode.read_index

    async def read_index(node: MemoryNode, *, timeout_s: float = 5.0) -> int:
        since_s = node.clock.monotonic()
        while node.clock.monotonic() < since_s + delays_s[node.name]:  # noqa: ASYNC110  (virtual time)
            await asyncio.sleep(0.25)
        return await original(node, timeout_s=timeout_s)

    monkeypatch.setattr(MemoryNode, "read_index", read_index)
    return delays_s


@pytest.fixture
def cluster(tmp_path: Path, delays_s: dict[str, float]) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path)) as started:
        started.run(3)
        yield started


def session(cluster: MemoryCluster) -> Session:
    return next(one for one in cluster.read(ReadView.sessions) if one.node == "n2")


def has_buckets(cluster: MemoryCluster) -> bool:
    return bool(cluster.read(lambda view: view.owned_buckets("n2")))


def test_member_takes_no_work_until_it_has_kept_up_and_waits_longer_after_a_relapse(
    cluster: MemoryCluster, delays_s: dict[str, float]
) -> None:
    for recovery_s in (RECOVERY_S, 2 * RECOVERY_S):
        delays_s["n2"] = 99
        cluster.run(13)
        assert not session(cluster).live
        delays_s["n2"] = 0
        cluster.run(recovery_s - 2)
        assert session(cluster).live
        assert ("http" in session(cluster).down, has_buckets(cluster)) == (True, False)
        cluster.run(5)
        assert (session(cluster).down, has_buckets(cluster)) == ((), True)


@pytest.mark.parametrize(
    "slow", [{"n1": 5, "n2": 7, "n3": 6}, {"n2": 99, "n3": 99}, {"n2": 2}], ids=["all", "a majority", "slightly"]
)
def test_member_keeps_its_work_unless_a_majority_is_much_faster(
    cluster: MemoryCluster, delays_s: dict[str, float], slow: dict[str, float]
) -> None:
    delays_s |= slow
    before = cluster.read(ReadView.buckets)
    cluster.run(20)
    assert cluster.read(ReadView.buckets) == before
    assert (session(cluster).incarnation, session(cluster).down) == (1, ())


def test_member_whose_checks_are_late_gives_up_its_work_in_time(
    cluster: MemoryCluster, delays_s: dict[str, float], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.session.lag.asyncio", SimpleNamespace(sleep=lambda _: asyncio.sleep(2.5)))
    delays_s["n2"] = 99
    cluster.run(14)
    assert not session(cluster).live


@pytest.mark.parametrize("relief", [{"n2": 0}, {"n2": 2}, {"n1": 99}], ids=["catches up", "less slow", "peer is slow"])
def test_member_that_gave_up_its_claims_does_not_renew_their_session_when_the_lag_varies(
    cluster: MemoryCluster, delays_s: dict[str, float], relief: dict[str, float], caplog: pytest.LogCaptureFixture
) -> None:
    delays_s["n2"] = 99
    while "giving up its buckets" not in caplog.text:
        cluster.run(0.1)
    delays_s |= relief
    cluster.run(8)
    assert session(cluster).incarnation == 2 or not session(cluster).live


def test_slow_member_keeps_its_work_if_the_majority_needs_it(
    cluster: MemoryCluster, delays_s: dict[str, float]
) -> None:
    cluster.crash("n3", 99)
    delays_s["n2"] = 6
    cluster.run(20)
    assert has_buckets(cluster)


@pytest.mark.slow
def test_long_attempt_survives_until_the_replica_is_stuck(cluster: MemoryCluster, delays_s: dict[str, float]) -> None:
    job = JobRequest(
        name="long",
        schedule="@every 2s",
        max_runs=1,
        run_on={"host": "n2"},
        timeout_s=900,
        lease_s=20,
        target=HttpTarget(url="http://target.example/800000"),
    )
    cluster.call(lambda api: api.jobs.create(job))
    cluster.run(8)
    delays_s["n2"] = 6
    cluster.run(35)
    assert (session(cluster).incarnation, session(cluster).live, has_buckets(cluster)) == (2, True, False)
    assert [attempt.ended_s for attempt in cluster.attempts] == [float("inf")]
    delays_s["n2"] = 999
    cluster.run(STUCK_S + 3)
    assert not session(cluster).live


def test_recovering_member_takes_the_runs_that_no_other_can(cluster: MemoryCluster, delays_s: dict[str, float]) -> None:
    target = HttpTarget(url="http://target.example/1")
    job = JobRequest(name="pinned", schedule="@every 2s", run_on={"host": "n2"}, target=target)
    cluster.call(lambda api: api.jobs.create(job))
    delays_s["n2"] = 99
    cluster.run(14)
    delays_s["n2"] = 0
    cluster.attempts.clear()
    cluster.run(5)
    assert cluster.attempts
    assert not has_buckets(cluster)


def test_survivor_is_not_behind_members_that_have_never_been_current(
    cluster: MemoryCluster, delays_s: dict[str, float], caplog: pytest.LogCaptureFixture
) -> None:
    delays_s |= dict.fromkeys(NAMES, 99)
    cluster.crash("n1", 0.1)
    cluster.crash("n3", 0.1)
    cluster.run(STARTING_S + 5)
    assert "lags behind" not in caplog.text
    verdict = cluster.wait_for(cluster.nodes["n2"].node.service.diagnosis.get())
    assert {one.code for one in verdict.findings} == {"no_quorum"}


def test_lag_without_a_measured_cause_is_not_blamed_on_the_network(
    cluster: MemoryCluster, delays_s: dict[str, float]
) -> None:
    delays_s["n2"] = 99
    cluster.run(14)
    verdict = cluster.wait_for(cluster.nodes["n1"].node.service.diagnosis.get())
    assert [(one.code, one.node) for one in verdict.findings if not one.caused_by] == [("member_lagging", "n2")]
