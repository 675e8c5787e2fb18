"""A node that is overbooked returns the claims for which it has no slot."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from node.base.clock import rfc3339
from statemachine.model.groups import GroupSpec
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import PutGroup
from tests.support.marks import long_cases
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster

pytestmark = pytest.mark.slow

GROUPS = {"lock": GroupSpec(max_concurrent=1), "wide": GroupSpec(max_concurrent=8), "rate": GroupSpec(max_per_s=10)}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path, slots=1)) as started:
        started.run(3)
        for name, spec in GROUPS.items():
            put_group(started, name, spec)
        yield started


def put_group(cluster: MemoryCluster, name: str, spec: GroupSpec) -> None:
    command = PutGroup(now_ms=cluster.now_ms, team="default", name=name, spec=spec)
    cluster.apply(cluster.serving[0], encode_command(command))


def create(cluster: MemoryCluster, count: int, *, due_s: int, takes_ms: int = 10, **fields: Any) -> list[str]:
    fields |= {"run_at": rfc3339(EPOCH_MS + due_s * 1000), "target": HttpTarget(url=f"http://target/{takes_ms}")}
    requests = (JobRequest(name=f"j{due_s}-{n}", max_retries=0, timeout_s=200, **fields) for n in range(count))
    return [cluster.call(lambda api, one=one: api.jobs.create(one)).job_id for one in requests]


@pytest.mark.parametrize("busy_nodes", [2, *long_cases(1)])
@pytest.mark.parametrize(
    "fields", [{}, {"run_timeout_s": 20}, {"start_deadline_s": 20}, *({"group": name} for name in GROUPS)], ids=str
)
def test_runs_move_to_a_free_node(cluster: MemoryCluster, busy_nodes: int, fields: dict[str, Any]) -> None:
    create(cluster, busy_nodes, due_s=10, takes_ms=60_000)
    create(cluster, 8, due_s=11, **fields)
    cluster.run(14)
    assert len(cluster.attempts) == busy_nodes + 8


@pytest.mark.parametrize(
    ("fields", "claims"),
    [
        ({}, 7),
        ({"all_nodes": True}, 1),
        ({"group": "lock"}, 17),
        *long_cases(({"run_timeout_s": 500}, 7), ({"group": "rate"}, 17)),
    ],
    ids=str,
)
def test_run_on_full_nodes_rarely_moves_and_is_late_in_time(
    cluster: MemoryCluster, fields: dict[str, Any], claims: int
) -> None:
    create(cluster, 3, due_s=10, takes_ms=80_000)
    [job_id] = create(cluster, 1, due_s=11, **fields)
    cluster.run(85)
    assert cluster.call(lambda api: api.jobs.get(job_id))[0].health == "late"
    cluster.run(5)
    assert claims <= cluster.attempts[-1].token <= claims * 1.2


def test_run_does_not_lose_its_place_to_a_lower_priority(cluster: MemoryCluster) -> None:
    create(cluster, 3, due_s=10, takes_ms=27_000)
    create(cluster, 3, due_s=11, priority=1)
    [urgent] = create(cluster, 1, due_s=34, priority=9)
    cluster.run(36)
    assert urgent in [attempt.job_id for attempt in cluster.attempts[3:6]]


@pytest.mark.parametrize("others", [2, *long_cases(0, 4)])
@pytest.mark.parametrize("group", ["lock", "rate"])
def test_group_run_on_full_nodes_is_late_until_it_starts(cluster: MemoryCluster, group: str, others: int) -> None:
    create(cluster, 3, due_s=10, takes_ms=90_000)
    [job_id] = create(cluster, 1, due_s=11, takes_ms=60_000, group=group)
    create(cluster, others, due_s=35)
    for seconds, health in ((65, "new"), (13, "late"), (30, "new")):
        cluster.run(seconds)
        assert cluster.call(lambda api: api.jobs.get(job_id))[0].health == health


def test_long_wait_in_a_group_does_not_keep_a_run_on_a_full_node(cluster: MemoryCluster) -> None:
    put_group(cluster, "wide", GroupSpec(paused=True))
    create(cluster, 8, due_s=5, group="wide")
    create(cluster, 1, due_s=50, takes_ms=60_000)
    cluster.run(48)
    put_group(cluster, "wide", GROUPS["wide"])
    cluster.run(7)
    assert len(cluster.attempts) == 9


@pytest.mark.parametrize("run_timeout_s", [3, 20])
def test_run_does_not_time_out_while_it_waits_for_a_slot(cluster: MemoryCluster, run_timeout_s: int) -> None:
    create(cluster, 3, due_s=10, takes_ms=70_000)
    create(cluster, 1, due_s=11, run_timeout_s=run_timeout_s)
    cluster.run(80)
    assert len(cluster.attempts) == 4


def test_a_trickle_of_commands_does_not_postpone_the_scan_for_late_runs(cluster: MemoryCluster) -> None:
    put_group(cluster, "lock", GroupSpec(paused=True))
    [job_id] = create(cluster, 1, due_s=11, group="lock")
    for number in range(13):
        create(cluster, 1, due_s=86_400 + number)
        cluster.run(6)
    assert cluster.call(lambda api: api.jobs.get(job_id))[0].health == "late"


def test_job_is_no_longer_late_once_its_group_has_started_the_run(cluster: MemoryCluster) -> None:
    create(cluster, 1, due_s=10, takes_ms=73_000, group="lock")
    [job_id] = create(cluster, 1, due_s=11, takes_ms=60_000, group="lock")
    for seconds, health in ((78, "late"), (7, "new")):
        cluster.run(seconds)
        assert cluster.call(lambda api: api.jobs.get(job_id))[0].health == health
