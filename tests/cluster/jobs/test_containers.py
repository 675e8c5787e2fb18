"""Container targets on a real cluster."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from bench.harness.api import Api
from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, create, final_runs_of, until
from tests.support.cluster.secret_search import VALUE, find_leaks
from tests.support.docker_engine import IMAGE, engine_request


@pytest.fixture
async def cluster(tmp_path: Path, docker_socket: str) -> AsyncIterator[LocalCluster]:
    """Three nodes that share one Docker Engine, as nodes on one machine do."""
    flags = ("--docker-socket", f"unix://{docker_socket}")
    async with LocalCluster(tmp_path, flags=flags) as started:
        yield started


@pytest.mark.long
async def test_killed_nodes_run_is_redelivered_after_its_container_is_killed(
    cluster: LocalCluster, api: Api, docker_socket: str
) -> None:
    """Cover the failures reported in dkron#316 and dkron#349.

    kill -9 leaves the container running, until the supervisor kills it at the end of its lease.
    """
    line = "[ $HORAE_FENCE_TOKEN -gt 1 ] && exit 0; echo up; exec sleep 600"
    target = {"type": "container", "image": IMAGE, "command": ["sh", "-c", line], "network": "none"}
    job = await create(api, "held", schedule=RARE_SCHEDULE, target=target, lease_s=10)
    await api.call("POST", f"/v1/jobs/{job['job_id']}:run", json={})

    async def poll() -> dict[str, Any] | None:
        found = await asyncio.to_thread(engine_request, docker_socket, "GET", "/containers/json")
        return found[0] if found else None

    held = await until("the container is running", poll, 30)
    killed = held["Labels"]["horae.node"]
    await cluster.kill(killed)
    (run,) = await final_runs_of(api, job["job_id"])
    assert run["state"] == "succeeded"
    assert run["node"] != killed
    assert [one["outcome"] for one in run["attempts"]] == ["lost", "succeeded"]
    assert await poll() is None, "the container outlived its lease"


@pytest.mark.long
async def test_container_survives_a_restart_and_a_crash_of_its_node(
    cluster: LocalCluster, api: Api, docker_socket: str
) -> None:
    line = "trap 'echo away' USR1; trap 'echo back; exit 3' USR2; echo up; while :; do sleep 600 & wait; done"
    target = {"type": "container", "image": IMAGE, "command": ["sh", "-c", line], "network": "none"}
    job = await create(api, "long", schedule=RARE_SCHEDULE, target=target, timeout_s=3600, max_retries=0)

    async def send(signal: str) -> None:
        await asyncio.to_thread(engine_request, docker_socket, "POST", f"/containers/{held['Id']}/kill?signal={signal}")

    async with AsyncClient(",".join(cluster.urls.values()), retry_s=0) as client:
        run_id = (await client.run_job(job["job_id"]))["run_id"]

        async def has_output() -> bytes | None:
            with contextlib.suppress(Exception):  # the run has no attempt yet
                return await client.run_log(run_id) or None
            return None

        await until("the container has printed a line", has_output, 30)
        [held] = await asyncio.to_thread(engine_request, docker_socket, "GET", "/containers/json")
        node = held["Labels"]["horae.node"]
        for stop, signal in ((cluster.stop, "USR1"), (cluster.kill, "USR2")):
            await stop(node)
            await send(signal)
            cluster.start(node)
            await cluster.wait_ready(node)
        [run] = await final_runs_of(api, job["job_id"])
        assert [(one["outcome"], one["status"]) for one in run["attempts"]] == [("failed", 3)]
        assert await client.run_log(run_id) == b"up\naway\nback\n"


@pytest.mark.long
async def test_secret_reaches_its_container_and_does_not_leak(
    cluster: LocalCluster, api: Api, docker_socket: str, tmp_path: Path
) -> None:
    """The container prints only a digest of the value, so its output is not a leak."""
    command = ["sh", "-c", 'echo -n "$KEY" | busybox sha256sum']
    target = {"type": "container", "image": IMAGE, "command": command, "env": {"KEY": "${secret:key}"}}
    async with AsyncClient(",".join(cluster.urls.values()), retry_s=0) as client:
        responses: list[Any] = [await client.put_secret("key", VALUE, team="red")]
        job = await create(api, "digest", team="red", schedule=RARE_SCHEDULE, target=target | {"network": "none"})
        await client.run_job(job["job_id"])
        [run] = await final_runs_of(api, job["job_id"])
        output = await client.run_log(run["run_id"])
        responses += [run, await client.job(job["job_id"])]
    assert (run["state"], output.split()[0]) == ("succeeded", sha256(VALUE.encode()).hexdigest().encode()), run
    assert await asyncio.to_thread(engine_request, docker_socket, "GET", "/containers/json?all=1") == [], (
        "a container is left"
    )
    assert find_leaks(tmp_path, [json.dumps(responses)]) == []
