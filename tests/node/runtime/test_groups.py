"""Concurrency groups on whole nodes in virtual time, checked against the calls that the target saw."""

import re
from collections.abc import Iterator
from contextlib import closing
from itertools import combinations, pairwise
from pathlib import Path
from typing import Any

import pytest

from chaos.fuzz.invariants import check
from node.base.clock import unix_ms
from node.interface.explanations import Finding
from node.policy.pending_reasons import with_pending_reason
from statemachine.model.groups import GroupSpec
from statemachine.model.job_spec import JobRequest
from statemachine.model.limits import GROUP_WINDOW_MS
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import PutGroup
from tests.support.node.memory_cluster import MemoryCluster, three_nodes
from tests.support.statemachine.driver import put_job
from tests.support.statemachine.runs import run_now


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path, size=size)) as started:
        started.run(3)
        yield started
        check(started)


def submit(cluster: MemoryCluster, count: int, spec: GroupSpec, **fields: Any) -> None:
    """Create the group, and `count` runs of ten jobs that take 10 ms."""
    now_ms = cluster.now_ms
    fields = {"group": "g", "target": HttpTarget(url="http://target/10"), "max_retries": 0} | fields
    for command in (
        PutGroup(now_ms=now_ms, team="t", name="g", spec=spec),
        *(put_job(f"J{number}", now_ms=now_ms, first_due_ms=None, **fields) for number in range(10)),
        *(run_now(f"J{number % 10}", str(number), now_ms) for number in range(count)),
    ):
        cluster.apply(cluster.serving[0], encode_command(command))


def check_rate(cluster: MemoryCluster, count: int, per_s: float) -> None:
    assert len({attempt.run_id for attempt in cluster.attempts}) == count
    for (first, from_s), (last, to_s) in combinations(enumerate(one.begun_s for one in cluster.attempts), 2):
        assert last - first <= per_s * (to_s - from_s + GROUP_WINDOW_MS / 1000)


@three_nodes
@pytest.mark.slow
@pytest.mark.parametrize(("per_s", "count"), [(0.1, 4), (50, 200), pytest.param(1000, 2500, marks=pytest.mark.long)])
def test_a_group_reaches_its_rate(cluster: MemoryCluster, per_s: float, count: int) -> None:
    submit(cluster, count, GroupSpec(max_per_s=per_s))
    cluster.run((count - 1) / per_s + 0.1)
    check_rate(cluster, count, per_s)


@three_nodes
def test_a_lock_is_handed_on_without_delay(cluster: MemoryCluster) -> None:
    submit(cluster, 30, GroupSpec(max_concurrent=1), max_retries=1, backoff_base_s=0)
    cluster.run(3)
    assert len(cluster.attempts) > 30
    for before, after in pairwise(cluster.attempts[:30]):
        assert 0 <= after.begun_s - before.ended_s <= 2 * cluster.latency_s + 0.005
        assert before.token < after.token


@three_nodes
@pytest.mark.slow
def test_redeliveries_keep_the_rate(cluster: MemoryCluster) -> None:
    submit(cluster, 150, GroupSpec(max_per_s=20))
    cluster.run(1)
    cluster.crash(cluster.leader, downtime_s=60)
    cluster.run(15)
    check_rate(cluster, 150, 20)


@three_nodes
@pytest.mark.slow
def test_stalled_nodes_do_not_catch_up(cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    submit(cluster, 100, GroupSpec(max_per_s=20))
    with monkeypatch.context() as patch:
        patch.setattr("node.runner.backlog.Slots.room", lambda slots, attempt: 0)
        cluster.run(2)
    cluster.run(10)
    check_rate(cluster, 100, 20)


@three_nodes
@pytest.mark.slow
def test_a_log_slower_than_the_window_stops_no_group(cluster: MemoryCluster) -> None:
    cluster.latency_s = 0.6
    submit(cluster, 5, GroupSpec(max_per_s=20), delivery="at_most_once")
    cluster.run(30)
    check_rate(cluster, 5, 20)
    assert len(cluster.attempts) == 5


@pytest.mark.parametrize(
    ("spec", "code"),
    [
        (GroupSpec(paused=True), "group_paused"),
        (GroupSpec(max_concurrent=1), "group_concurrency"),
        (GroupSpec(max_concurrent=5, max_per_s=0.1), "group_rate"),
    ],
)
def test_a_waiting_run_names_its_group(cluster: MemoryCluster, spec: GroupSpec, code: str) -> None:
    submit(cluster, 2, spec, target=HttpTarget(url="http://target/50000"))
    cluster.run(3)
    run = cluster.read(lambda view: with_pending_reason(view, view.runs_of_job("J1").items[0]))
    assert "group g " in run.reason
    findings = cluster.call(lambda service: service.explanations.explain("J1"))[0].findings
    assert [one.code for one in findings if "Group g " in one.message] == [code]


def group_finding(cluster: MemoryCluster, job_id: str) -> Finding:
    findings = cluster.call(lambda service: service.explanations.explain(job_id))[0].findings
    return next(one for one in findings if one.code == "group_concurrency")


def test_a_waiting_run_names_only_the_holders_of_its_own_group(cluster: MemoryCluster) -> None:
    target, now_ms = HttpTarget(url="http://target/50000"), cluster.now_ms
    for job_id, team, name in (("A", "other", "g"), ("B", "t", "h")):
        for command in (
            PutGroup(now_ms=now_ms, team=team, name=name, spec=GroupSpec()),
            put_job(job_id, now_ms=now_ms, first_due_ms=None, team=team, group=name, target=target),
            run_now(job_id, "0", now_ms),
        ):
            cluster.apply(cluster.serving[0], encode_command(command))
    submit(cluster, 3, GroupSpec(max_concurrent=2), target=target)
    cluster.run(3)
    named = re.findall(r"run (\S+) of job .*? on node (\w+)", group_finding(cluster, "J2").message)
    holders = cluster.read(lambda view: [view.runs_of_job(job_id).items[0] for job_id in ("J0", "J1")])
    assert sorted(named) == [(run.run_id, run.node) for run in holders]


@three_nodes
@pytest.mark.slow
@pytest.mark.parametrize("timeout_s", [40, 200])
def test_a_waiting_run_says_when_the_lease_of_a_lost_holder_ends(cluster: MemoryCluster, timeout_s: int) -> None:
    submit(cluster, 2, GroupSpec(max_concurrent=1), target=HttpTarget(url="http://target/500000"), timeout_s=timeout_s)
    cluster.run(30)
    holder = cluster.read(lambda view: view.runs_of_job("J0").items[0])
    cluster.crash(holder.node, downtime_s=600)
    cluster.run(15)
    finding = group_finding(cluster, "J1")
    assert (finding.run_id, finding.commands[0]) == (holder.run_id, f"horae cluster purge {holder.node}")
    [end] = re.findall(r"is down.* at about (\S+Z)", finding.message)
    cluster.run((unix_ms(end) - cluster.now_ms) / 1000 - 7)
    assert len(cluster.attempts) == 1
    cluster.run(9)
    assert len(cluster.attempts) == 2


def test_a_tick_that_is_not_due_does_not_count_as_waiting(cluster: MemoryCluster) -> None:
    submit(cluster, 0, GroupSpec())
    request = JobRequest(name="a", team="t", group="g", schedule="@every 1s", target=HttpTarget(url="http://target/10"))
    cluster.call(lambda service: service.jobs.create(request))
    cluster.run(3.5)
    assert cluster.read(lambda view: view.group("t", "g")).waiting > 0
    assert cluster.call(lambda service: service.groups.get("g", team="t"))[0].waiting == 0
    assert cluster.call(lambda service: service.groups.list()).items[0].waiting == 0


@pytest.mark.slow
def test_the_queue_of_a_paused_group_is_bounded(cluster: MemoryCluster) -> None:
    submit(cluster, 0, GroupSpec(paused=True))
    target = HttpTarget(url="http://target/10")
    request = JobRequest(name="a", team="t", group="g", schedule="@every 1s", misfire_grace_s=4, target=target)
    job_id = cluster.call(lambda service: service.jobs.create(request)).job_id
    cluster.run(40)
    assert cluster.call(lambda service: service.groups.get("g", team="t"))[0].waiting <= 8
    explanation, _ = cluster.call(lambda service: service.explanations.explain(job_id, at_ms=cluster.now_ms - 15_000))
    assert any("a newer tick took its place" in one.message for one in explanation.findings)
    submit(cluster, 0, GroupSpec())
    cluster.run(10)
    ticks = cluster.call(lambda service: service.verification.page(job_id=job_id))[0]
    assert (ticks.due, ticks.skipped, ticks.unaccounted) == (50, {"misfire": 36}, 0)
