"""Kubernetes targets on real nodes and workers, which are killed, paused and restarted while a pod runs."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from executor.registry import build_executors
from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import RARE_SCHEDULE, until
from tests.support.examples import run_example
from tests.support.kubectl import BUSYBOX_IMAGE, Json, job_template, kubectl, objects

SCRIPT = "echo up; until test -e /tmp/go; do sleep 0.2; done; echo done"


def kubernetes_flags() -> tuple[str, ...]:
    return "--kubeconfig", os.environ["KUBECONFIG"]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path, flags=kubernetes_flags()) as started:
        yield started


@pytest.fixture
async def client(cluster: LocalCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(",".join(cluster.urls.values()), retry_s=0) as opened:
        yield opened


async def start(client: AsyncClient, **fields: Any) -> Json:
    """Start a run that lasts until `finish`, and return it once its pod has written to the log."""
    target = {"type": "kubernetes", "namespace": "default", "job_template": job_template(SCRIPT)}
    spec = {"name": "held", "schedule": RARE_SCHEDULE, "tz": "UTC", "target": target, "timeout_s": 600} | fields
    run = await client.run_job((await client.create_job(spec))["job_id"])
    return await followed(client, run)


async def followed(client: AsyncClient, run: Json, *, other_than: str | None = None, token_above: int = 0) -> Json:
    async def poll() -> Json | None:
        now = await client.run(run["run_id"])
        is_moved = now["state"] == "running" and now["node"] != other_than and now["fence_token"] > token_above
        return now if is_moved and await client.run_log(run["run_id"]) == b"up\n" else None

    return await until("a node follows the pod", poll, 60)


async def pods_of(run: Json) -> list[str]:
    return [pod["metadata"]["name"] for pod in await objects("pods", f"horae/job-id={run['job_id']}")]


async def ended(client: AsyncClient, run: Json) -> Json:
    async def poll() -> Json | None:
        now = await client.run(run["run_id"])
        return now if now["finished_at"] and now["state"] != "retrying" else None

    return await until("the run has ended", poll, 60)


async def finish(client: AsyncClient, run: Json, pod: str) -> None:
    """Let the pod exit, and check that it was the run's only one."""
    await asyncio.to_thread(kubectl, "exec", pod, "--", "sh", "-c", "(sleep 0.5; touch /tmp/go) >/dev/null 2>&1 &")
    run = await ended(client, run)
    assert [(one["attempt"], one["outcome"]) for one in run["attempts"]] == [(1, "succeeded")]
    assert await client.run_log(run["run_id"]) == b"up\ndone\n"
    assert await pods_of(run) == [pod]


async def test_example(tmp_path: Path) -> None:
    executors = build_executors(kubeconfig=Path(os.environ["KUBECONFIG"]))
    result = await run_example("kubernetes", tmp_path, {"busybox:1.37": BUSYBOX_IMAGE}, executors=executors)
    result.assert_succeeded()
    assert "Z in eu" in result.log


async def test_pod_survives_a_crash_a_pause_and_a_shutdown(cluster: LocalCluster, client: AsyncClient) -> None:
    run = await start(client, delivery="at_most_once", overlap_policy="skip")
    (pod,) = await pods_of(run)

    follower = asyncio.create_task(
        horae("run", "logs", "-f", run["run_id"], "--server", ",".join(cluster.urls.values()))
    )
    await asyncio.sleep(2)  # Let it connect. The test also passes if it is later.
    await cluster.kill(crashed := run["node"])
    await client.patch_job(run["job_id"], {"priority": 1})
    second = await client.run_job(run["job_id"])
    assert (await client.run(second["run_id"]))["state"] == "skipped"
    run = await followed(client, run, other_than=crashed)
    cluster.start(crashed)
    await cluster.wait_ready(crashed)

    cluster.pause(paused := run["node"])
    async with AsyncClient(",".join(url for name, url in cluster.urls.items() if name != paused), retry_s=0) as others:
        run = await followed(others, run, other_than=paused)
    cluster.resume(paused)
    await cluster.wait_ready(paused)

    await cluster.stop(stopped := run["node"])
    run = await followed(client, run, other_than=stopped)
    cluster.start(stopped)
    await cluster.wait_ready(stopped)

    await finish(client, run, pod)
    code, printed = await asyncio.wait_for(follower, 60)
    assert (code, [line for line in printed.splitlines() if line in ("up", "done")]) == (0, ["up", "done"]), printed
    for url in cluster.urls.values():
        async with AsyncClient(url, retry_s=0) as one:
            assert await one.run_log(run["run_id"]) == b"up\ndone\n"
    (job,) = await objects("jobs", f"horae/job-id={run['job_id']}")
    assert job["spec"]["ttlSecondsAfterFinished"] == 300


async def test_replace_stops_the_pod_of_a_dead_node_first(cluster: LocalCluster, client: AsyncClient) -> None:
    run = await start(client, overlap_policy="replace")
    (pod,) = await pods_of(run)
    await cluster.kill(run["node"])
    second = await client.run_job(run["job_id"])

    async def is_replaced() -> bool:
        pods = await pods_of(run)
        assert len(pods) <= 1
        return pods not in ([], [pod])

    await until("the second run has a pod", is_replaced, 60)
    assert (await client.run(run["run_id"]))["state"] == "cancelled"
    await client.cancel_run(second["run_id"])
    assert (await ended(client, second))["state"] == "cancelled"
    assert await pods_of(run) == []


async def test_timeout_counts_from_the_first_start_and_a_retry_gets_a_new_job(tmp_path: Path) -> None:
    async with (
        LocalCluster(tmp_path, size=1, flags=kubernetes_flags()) as cluster,
        AsyncClient(cluster.urls["n1"], retry_s=0) as client,
    ):
        run = await start(client, timeout_s=20, max_retries=1, backoff_base_s=0)
        (pod,) = await pods_of(run)
        await cluster.kill("n1")
        cluster.start("n1")
        await cluster.wait_ready("n1")

        async def retried() -> Json | None:
            now = await client.run(run["run_id"])
            return now if now["attempt"] == 2 and await pods_of(run) else None

        (first,) = (await until("the retry has a pod", retried, 60))["attempts"]
        assert (first["outcome"], first["started_at"]) == ("timed_out", run["started_at"])
        assert await client.run_log(run["run_id"], attempt=1) == b"up\n"
        assert pod not in await pods_of(run)
        await client.cancel_run(run["run_id"])
        await ended(client, run)


async def test_a_new_worker_takes_over_from_a_dead_one(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, size=1) as cluster, AsyncClient(cluster.urls["n1"], retry_s=0) as client:
        (tmp_path / "token").write_text((await client.create_token("workers", role="worker"))["token"])
        cluster.start_worker("w1", tmp_path / "token", flags=kubernetes_flags())
        run = await start(client, max_retries=0)
        (pod,) = await pods_of(run)
        cluster.pause("w1")
        await asyncio.sleep(10)  # longer than its session
        cluster.resume("w1")
        run = await followed(client, run, token_above=run["fence_token"])
        await cluster.kill("w1")
        cluster.start_worker("w2", tmp_path / "token", flags=kubernetes_flags())
        run = await followed(client, run, other_than="w1")
        cluster.start_worker("w3", tmp_path / "token", flags=kubernetes_flags())
        await cluster.stop("w2")
        await finish(client, await followed(client, run, other_than="w2"), pod)
