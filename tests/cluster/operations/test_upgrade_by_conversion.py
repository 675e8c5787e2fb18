"""The upgrade from the real code of 0.6.0: all members stop under load, and convert their data."""

import asyncio
import shutil
import time
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from scripts.old_data.builds import VERSION_6
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import RARE_SCHEDULE, create, http_target
from tests.support.cluster.sink import Sink
from tests.support.cluster.upgrades import THIS_BUILD, restart_on, wait_logged
from tests.support.manual import checked_out
from tests.support.upgrade.load import check_cluster, under_load, waiting_runs

pytestmark = pytest.mark.long

MEMBERS = ("n1", "n2", "n3")
GRACE_S = 3
"""Shorter than any upgrade."""
MILESTONES = ("converting it", "raftlog.transport.peers: connected", "upgraded the data directory")
"""The log messages of a conversion, after which a member is killed."""


@pytest.fixture
def old(tmp_path: Path) -> dict[str, str]:
    return checked_out(VERSION_6, tmp_path / "old")


@pytest.fixture
async def cluster(tmp_path: Path, old: dict[str, str]) -> AsyncIterator[LocalCluster]:
    cluster = LocalCluster(tmp_path, environment={"HORAE_ALLOW_COMMANDS": "true"})
    cluster.node_environments = dict.fromkeys(cluster.places, old)
    async with cluster:
        yield cluster


async def test_upgrade_under_load_loses_nothing(
    cluster: LocalCluster, api: Api, sink: Sink, old: dict[str, str], tmp_path: Path
) -> None:
    # An operator who upgrades one node at a time is told why that does not work, and can go back.
    await restart_on(cluster, "n3", THIS_BUILD, wait=False)
    await wait_logged(cluster, "n3", "all members must run this release")
    status, text = await api.text("/readyz", node="n3")
    assert status == 503 and "upgrade node n1" in text
    assert (await api.text("/healthz", node="n3"))[0] == 200
    await restart_on(cluster, "n3", old)

    async with waiting_runs(api), under_load(api, sink, tmp_path, grace_s=GRACE_S):
        await asyncio.gather(*map(cluster.stop, MEMBERS))
        await asyncio.sleep(2 * GRACE_S)
        await start_on_this_build(cluster, *MEMBERS)
    await check_cluster(cluster, api)


@pytest.mark.parametrize("seed", range(4))
async def test_members_killed_during_the_conversion(
    cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path, seed: int
) -> None:
    random = Random(seed)
    async with under_load(api, sink, tmp_path, grace_s=GRACE_S):
        first, *others = random.sample(MEMBERS, len(MEMBERS))
        await cluster.stop(first)
        await asyncio.sleep(1)
        await cluster.kill(*others)
        cluster.node_environments.clear()
        await asyncio.gather(*(kill_while_converting(cluster, name, random) for name in MEMBERS))
        await start_on_this_build(cluster, *MEMBERS)
    await check_cluster(cluster, api)


async def test_member_that_is_gone_is_removed_with_the_old_release(
    cluster: LocalCluster, api: Api, sink: Sink, old: dict[str, str]
) -> None:
    job = await create(api, "last", schedule=RARE_SCHEDULE, target=http_target(sink.url))
    await cluster.kill(*MEMBERS)
    shutil.rmtree(cluster.places["n3"].data_dir)
    for name in MEMBERS:
        await restart_on(cluster, name, THIS_BUILD, wait=False)
    await wait_logged(cluster, "n1", "the data directory of n3 is empty")
    await asyncio.gather(*map(cluster.stop, MEMBERS))

    for name in ("n1", "n2"):
        await restart_on(cluster, name, old, wait=False)
    await cluster.wait_ready("n1", "n2")
    code, output = await horae("cluster", "remove", "n3", "--server", cluster.urls["n1"])
    assert code == 0, output
    await cluster.kill("n1", "n2")
    await start_on_this_build(cluster, "n1", "n2")
    assert (await api.call("GET", "/v1/jobs/last", node="n2"))["job_id"] == job["job_id"]


async def start_on_this_build(cluster: LocalCluster, *names: str) -> None:
    cluster.node_environments.clear()
    cluster.start(*(name for name in names if name not in cluster.running))
    await cluster.wait_ready(*names)


async def kill_while_converting(cluster: LocalCluster, name: str, random: Random) -> None:
    """Start a member twice, and kill it each time shortly after one of the next steps of its conversion."""
    for _ in range(2):
        milestone, before = random.choice(MILESTONES), cluster.log_tail(name, 100_000)
        cluster.start(name)
        until_s = time.monotonic() + 8  # A member that has already upgraded, or waits for another, logs no such step.
        while time.monotonic() < until_s:
            if milestone in cluster.log_tail(name, 100_000)[len(before) :]:
                break
            await asyncio.sleep(0.002)
        await asyncio.sleep(random.uniform(0, 0.02))
        await cluster.kill(name)
