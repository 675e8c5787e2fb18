"""Containers on a cluster: a killed node's container goes when the node is back, its run at once."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from bench.harness.api import Api
from bench.harness.local_cluster import LocalCluster
from httpapi.client.client import Client
from tests.cluster.security.test_secrets import VALUE, everything, holds
from tests.support.cluster.conditions import create, final_runs_of, until
from tests.support.docker_engine import IMAGE, ask


@pytest.fixture
async def cluster(tmp_path: Path, docker_socket: str) -> AsyncIterator[LocalCluster]:
    """Three nodes that share one engine, as nodes on one machine do."""
    flags = ("--docker-socket", f"unix://{docker_socket}")
    async with LocalCluster(tmp_path, flags=flags) as started:
        yield started


async def test_a_killed_nodes_container_is_reaped_and_its_run_ends_elsewhere(
    cluster: LocalCluster, api: Api, docker_socket: str
) -> None:
    """(M8, dkron#316, dkron#349) kill -9 leaves the container running: nobody else may touch it. The run's next claim
    has a higher token; the node that comes back removes what it left, and only that."""
    line = "[ $HORAE_FENCE_TOKEN -gt 1 ] && exit 0; echo up; exec sleep 600"
    target = {"type": "container", "image": IMAGE, "command": ["sh", "-c", line], "network": "none"}
    job = await create(api, "held", schedule="@every 1h", target=target)
    await api.call("POST", f"/v1/jobs/{job['job_id']}:run", json={})

    async def look() -> dict[str, Any] | None:
        found = await asyncio.to_thread(ask, docker_socket, "GET", "/containers/json")
        return found[0] if found else None

    held = await until("its container runs", look, 30)
    killed = held["Labels"]["horae.node"]
    await cluster.kill(killed)
    (run,) = await final_runs_of(api, job["job_id"])
    assert run["state"] == "succeeded"
    assert run["node"] != killed
    assert [one["outcome"] for one in run["attempts"]] == ["lost", "succeeded"]
    left = await look()
    assert left is not None
    assert left["Id"] == held["Id"]

    cluster.start(killed)
    await cluster.wait_ready(killed)
    assert await look() is None, "it is ready only after it has reaped"


async def test_a_secret_reaches_its_container_and_is_nowhere_else(
    cluster: LocalCluster, api: Api, docker_socket: str, tmp_path: Path
) -> None:
    """The container tells a digest of what it was given, so that its log holds no value either."""
    command = ["sh", "-c", 'echo -n "$KEY" | busybox sha256sum']
    target = {"type": "container", "image": IMAGE, "command": command, "env": {"KEY": "${secret:key}"}}
    async with Client(",".join(cluster.urls.values())) as client:
        answers: list[Any] = [await client.put_secret("key", VALUE, team="red")]
        job = await create(api, "told", team="red", schedule="@every 1h", target=target | {"network": "none"})
        await client.run_job(job["job_id"])
        [run] = await final_runs_of(api, job["job_id"])
        output = await client.run_log(run["run_id"])
        answers += [run, await client.job(job["job_id"])]
    assert (run["state"], output.split()[0]) == ("succeeded", sha256(VALUE.encode()).hexdigest().encode()), run
    assert await asyncio.to_thread(ask, docker_socket, "GET", "/containers/json?all=1") == [], "its engine forgets it"
    assert [place for place, data in everything(tmp_path, [json.dumps(answers)]) if holds(data)] == []
