"""A cluster restored from a backup has the same jobs and runs, and keeps scheduling."""

from __future__ import annotations

from pathlib import Path

from bench.harness.api import Api
from bench.harness.local_cluster import LocalCluster
from httpapi.client.client import Client
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import until
from tests.support.cluster.replicas import digests_at_one_index

YEARLY = {"schedule": "@every 365d", "target": {"type": "noop"}}


async def test_restored_cluster_resumes_from_the_backup(cluster: LocalCluster, tmp_path: Path) -> None:
    """Back up while a job is ticking, and restore into three empty data directories."""
    urls = ",".join(cluster.urls.values())
    async with Client(urls) as client:
        jobs = [(await client.create_job({"name": f"job-{n}"} | YEARLY))["job_id"] for n in range(20)]
        await client.create_job({"name": "beat", "schedule": "@every 1s", "target": {"type": "noop"}})
        for job_id in jobs:
            await client.run_job(job_id)
        await until("all runs succeed", lambda: all_succeeded(client, jobs), 30)
        before = {job_id: await client.runs(job_id) for job_id in jobs}
        code, output = await horae("cluster", "backup", str(tmp_path / "backup"), "--server", urls, "-o", "json")
        assert code == 0, output
        assert (tmp_path / "backup").stat().st_mode & 0o077 == 0
        await client.create_job({"name": "later"} | YEARLY)
    await cluster.kill(*cluster.places)

    root = tmp_path / "new"
    restored = LocalCluster(root)
    for place in restored.places.values():
        code, output = await horae("cluster", "restore", str(tmp_path / "backup"), "--data-dir", str(place.data_dir))
        assert code == 0, output
    code, output = await horae("cluster", "restore", str(tmp_path / "backup"), "--data-dir", str(place.data_dir))
    assert (code, f"{place.data_dir} is not empty" in output) == (1, True), output
    async with restored, Client(",".join(restored.urls.values())) as client, Api(restored.urls) as api:
        names = {job["name"] async for job in client.all_jobs()}
        assert names == {"beat", *(f"job-{n}" for n in range(20))}
        assert {job_id: await client.runs(job_id) for job_id in jobs} == before
        await client.create_job({"name": "after"} | YEARLY)
        assert (await client.run_job(jobs[0]))["run_id"]
        [beat] = [job async for job in client.all_jobs(name="beat")]
        newest = (await client.runs(beat["job_id"], limit=1))["items"][0]["due_at"]
        assert (await client.preview_resume())["pause"]["restored"]
        await client.resume_cluster()
        await until("ticks continue", lambda: has_newer(client, beat["job_id"], newest), 30)
        assert len(set((await digests_at_one_index(restored, api)).values())) == 1


async def all_succeeded(client: Client, jobs: list[str]) -> bool:
    pages = [await client.runs(job_id) for job_id in jobs]
    return all(run["state"] == "succeeded" for page in pages for run in page["items"])


async def has_newer(client: Client, job_id: str, due_at: str) -> bool:
    page = await client.runs(job_id, limit=10)
    return any(run["due_at"] > due_at and run["state"] == "succeeded" for run in page["items"])
