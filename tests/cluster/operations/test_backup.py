"""A cluster that is made of a backup of another has the same jobs and runs, and works."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from bench.harness.api import Api
from bench.harness.local_cluster import ENTRY, LocalCluster
from httpapi.client.client import Client
from tests.support.cluster.conditions import until
from tests.support.cluster.replicas import digests_at_one_index

NEVER_AGAIN = {"schedule": "@every 365d", "target": {"type": "noop"}}


async def horae(*arguments: str) -> tuple[int, str]:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", ENTRY, *arguments, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    output, _ = await process.communicate()
    return process.returncode or 0, output.decode()


async def test_a_new_cluster_begins_where_the_backup_was_taken(cluster: LocalCluster, tmp_path: Path) -> None:
    """(M14) Backed up while runs are made; restored into three empty directories; the digests agree at the end."""
    urls = ",".join(cluster.urls.values())
    async with Client(urls) as client:
        jobs = [(await client.create_job({"name": f"job-{n}"} | NEVER_AGAIN))["job_id"] for n in range(20)]
        await client.create_job({"name": "beat", "schedule": "@every 1s", "target": {"type": "noop"}})
        for job_id in jobs:
            await client.run_job(job_id)
        await until("runs are over", lambda: all_succeeded(client, jobs), 30)
        before = {job_id: await client.runs(job_id) for job_id in jobs}
        code, said = await horae("cluster", "backup", str(tmp_path / "backup"), "--server", urls, "-o", "json")
        assert code == 0, said
        assert (tmp_path / "backup").stat().st_mode & 0o077 == 0
        await client.create_job({"name": "later"} | NEVER_AGAIN)
    await cluster.kill(*cluster.places)

    root = tmp_path / "new"
    made = LocalCluster(root)
    for place in made.places.values():
        code, said = await horae("cluster", "restore", str(tmp_path / "backup"), "--data-dir", str(place.data_dir))
        assert code == 0, said
    code, said = await horae("cluster", "restore", str(tmp_path / "backup"), "--data-dir", str(place.data_dir))
    assert (code, "is not empty" in said) == (1, True), said
    async with made, Client(",".join(made.urls.values())) as client, Api(made.urls) as api:
        names = {job["name"] async for job in client.all_jobs()}
        assert names == {"beat", *(f"job-{n}" for n in range(20))}
        assert {job_id: await client.runs(job_id) for job_id in jobs} == before
        await client.create_job({"name": "after"} | NEVER_AGAIN)
        assert (await client.run_job(jobs[0]))["run_id"]
        [beat] = [job async for job in client.all_jobs(name="beat")]
        newest = (await client.runs(beat["job_id"], limit=1))["items"][0]["due_at"]
        await until("ticks go on", lambda: has_newer(client, beat["job_id"], newest), 30)
        assert len(set((await digests_at_one_index(made, api)).values())) == 1


async def all_succeeded(client: Client, jobs: list[str]) -> bool:
    pages = [await client.runs(job_id) for job_id in jobs]
    return all(run["state"] == "succeeded" for page in pages for run in page["items"])


async def has_newer(client: Client, job_id: str, due_at: str) -> bool:
    page = await client.runs(job_id, limit=10)
    return any(run["due_at"] > due_at and run["state"] == "succeeded" for run in page["items"])
