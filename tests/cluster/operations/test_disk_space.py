"""The disk space runbook, and the remedies for a full database."""

from itertools import count
from pathlib import Path

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support import manual
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import create, until
from tests.support.paths import ROOT

LARGE = {"schedule": "@every 365d", "target": {"type": "http", "url": "http://127.0.0.1:9/", "body": "x" * 30_000}}
MIB = 2**20


async def test_disk_space_runbook(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, size=1) as cluster, Api(cluster.urls) as api:
        page = (ROOT / "docs/runbooks/disk-space.md").read_text()
        page = page.replace("/var/lib/horae/data", str(cluster.places["n1"].data_dir))
        check, defrag = (text for _, text in manual.BLOCKS.findall(page))
        jobs = {(await create(api, f"job-{number}", **LARGE))["job_id"] for number in range(100)}
        assert "MiB of data" in await docs_shell.run(check, tmp_path, cluster.urls["n1"])
        before = await api.call("GET", "/v1/cluster")

        await restart(cluster, "--raft-log-mib", "1")  # Compacting the log frees pages.
        await until("live bytes fall", lambda: holds_less(api, before["database"]["live_bytes"] - MIB), 30)
        await cluster.stop("n1")
        await docs_shell.run(defrag, tmp_path, cluster.urls["n1"])
        cluster.start("n1")
        await cluster.wait_ready("n1")

        after = await api.call("GET", "/v1/cluster")
        assert after["database"]["file_bytes"] < before["database"]["file_bytes"] - MIB
        assert after["cluster_id"] == before["cluster_id"]
        assert {job["job_id"] for job in await api.pages("/v1/jobs?limit=500")} == jobs


@pytest.mark.long
async def test_full_database_accepts_writes_after_deleting_jobs_or_raising_the_limit(tmp_path: Path) -> None:
    flags = ("--db-max-mib", "32", "--raft-log-mib", "1")
    async with LocalCluster(tmp_path, size=1, flags=flags) as cluster, Api(cluster.urls) as api:
        names = (f"job-{number}" for number in count())

        async def add_job() -> str | None:
            status, body = await api.once("POST", "/v1/jobs", json={"name": next(names)} | LARGE)
            assert status in (201, 507), body
            return body.get("job_id")

        jobs = []
        while job_id := await add_job():
            jobs.append(job_id)
        full_bytes = (await api.call("GET", "/v1/cluster"))["database"]["live_bytes"]
        for job_id in jobs[:300]:
            await api.call("DELETE", f"/v1/jobs/{job_id}")
        await until("writes are accepted", add_job, 240)
        assert await holds_less(api, full_bytes)  # Pruning may stop as soon as there is room again.

        while await add_job():
            pass
        await restart(cluster, "--db-max-mib", "64")
        assert await add_job()


async def restart(cluster: LocalCluster, *flags: str) -> None:
    await cluster.stop("n1")
    cluster.start("n1", flags=flags)
    await cluster.wait_ready("n1")


async def holds_less(api: Api, size_bytes: int) -> bool:
    return bool((await api.call("GET", "/v1/cluster"))["database"]["live_bytes"] < size_bytes)
