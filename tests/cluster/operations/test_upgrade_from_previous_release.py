"""The rolling upgrade from the previous release's real code, under load."""

import re
from collections.abc import AsyncIterator
from importlib.metadata import version
from pathlib import Path

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from scripts.old_data.builds import PREVIOUS_BUILD
from statemachine.model.cluster_version import VERSION_MAX
from tests.support.cluster.sink import Sink
from tests.support.cluster.upgrades import THIS_BUILD, restart_on, wait_cluster_version, wait_digests_match
from tests.support.manual import checked_out
from tests.support.paths import ROOT
from tests.support.upgrade.load import check_cluster, under_load, waiting_runs

GRACE_S = 60
"""The shortest default. Unlike a conversion, a rolling upgrade does not extend a job's grace."""


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    cluster = LocalCluster(tmp_path, environment={"HORAE_ALLOW_COMMANDS": "true"})
    cluster.node_environments = dict.fromkeys(cluster.places, checked_out(PREVIOUS_BUILD, tmp_path / "previous"))
    async with cluster:
        yield cluster


def test_previous_release_is_the_one_before_this_in_the_changelog() -> None:
    releases = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert releases[:2] == [version("horae"), PREVIOUS_BUILD.release]


async def test_rolling_upgrade_loses_nothing(cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path) -> None:
    async with waiting_runs(api), under_load(api, sink, tmp_path, grace_s=GRACE_S):
        await restart_on(cluster, "n3", THIS_BUILD)
        await lead(api, "n2")
        await wait_digests_match(api)
        assert await releases(api) == [PREVIOUS_BUILD.release, PREVIOUS_BUILD.release, version("horae")]

        await lead(api, "n3")  # The old members must also apply what the new build proposes as the leader.
        await wait_digests_match(api)
        await restart_on(cluster, "n2", THIS_BUILD)
        await restart_on(cluster, "n1", THIS_BUILD)
        await wait_cluster_version(api, VERSION_MAX)
    await check_cluster(cluster, api)


async def lead(api: Api, name: str) -> None:
    await api.call("POST", "/v1/cluster:transfer", node=name, json={"to": name})


async def releases(api: Api) -> list[str]:
    return sorted(node["version"] for node in (await api.call("GET", "/v1/cluster"))["nodes"])
