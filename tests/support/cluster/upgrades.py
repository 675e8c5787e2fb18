"""Restart the nodes of a test cluster on another build. `make_next_build` returns the build to upgrade to."""

import shutil
from collections.abc import Mapping
from typing import Any

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from scripts.next_build import NEXT_RELEASE, NEXT_VERSION, make_next_build
from tests.support.cluster.conditions import until

__all__ = [
    "HOLD",
    "NEXT_RELEASE",
    "NEXT_VERSION",
    "THIS_BUILD",
    "make_next_build",
    "restart_on",
    "wait_cluster_version",
    "wait_digests_match",
    "wait_logged",
    "wipe_and_restart_on",
]

THIS_BUILD: Mapping[str, str] = {}
HOLD = {"HORAE_HOLD_CLUSTER_VERSION": "true"}
READY_TIMEOUT_S = 60.0


async def restart_on(cluster: LocalCluster, name: str, build: Mapping[str, str], *, wait: bool = True) -> None:
    """Stop a node gracefully and start it on `build`, which later restarts keep. Optionally wait until it is ready."""
    if name in cluster.running:
        await cluster.stop(name, timeout_s=READY_TIMEOUT_S)
    cluster.node_environments[name] = build
    cluster.start(name)
    if wait:
        await cluster.wait_ready(name, timeout_s=READY_TIMEOUT_S)


async def wait_cluster_version(api: Api, version: int, *, node: str = "n1") -> None:
    async def is_raised() -> bool:
        return (await api.call("GET", "/v1/cluster", node=node))["cluster_version"] == version

    await until(f"cluster version {version}", is_raised, 60)


async def wait_digests_match(api: Api) -> None:
    """Wait until n1 has compared its current state with the other members', and assert they agree."""
    index = (await api.call("GET", "/v1/cluster", node="n1"))["applied_index"]

    async def compared() -> list[dict[str, Any]] | None:
        nodes = (await api.call("GET", "/v1/cluster", node="n1"))["nodes"]
        others = [node for node in nodes if node["node"] in ("n2", "n3")]
        return others if all((node["digest_index"] or 0) >= index for node in others) else None

    assert all(node["digest_matches"] for node in await until("digests to be compared", compared, 60))


async def wait_logged(cluster: LocalCluster, name: str, text: str) -> None:
    async def is_logged() -> bool:
        return text in cluster.log_tail(name, 10_000)

    await until(f"{name} to log {text!r}", is_logged, 60)


async def wipe_and_restart_on(cluster: LocalCluster, name: str, build: Mapping[str, str]) -> None:
    await cluster.stop(name)
    shutil.rmtree(cluster.places[name].data_dir)
    await restart_on(cluster, name, build)
