"""The blocking client with its default settings, while the leader of a real cluster freezes or dies."""

import asyncio
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from horae_sdk import AsyncClient, Client
from node.launcher.cluster import LocalCluster


async def check_frozen_leader(cluster: LocalCluster) -> None:
    """The requests that wait in a frozen node's sockets do not undo later writes when it resumes."""

    def job(name: str) -> Any:
        return {"name": name, "run_at": "2099-01-01T00:00:00Z", "target": {"type": "noop"}}

    async def delete_then_put() -> None:
        async with AsyncClient(addresses, deadline_s=10) as own:
            await own.delete_job("kept")
            await own.put_job(job("kept"))

    async def put_then_delete() -> None:
        async with AsyncClient(addresses, deadline_s=10) as own:
            await own.put_job(job("deleted"))
            await own.delete_job("deleted")

    async with AsyncClient(",".join(cluster.urls.values())) as client:
        await client.put_jobs([job("kept"), job("deleted")])
        leader = (await client.cluster())["leader"]
    addresses = ",".join(dict.fromkeys([cluster.urls[leader], *cluster.urls.values()]))
    cluster.pause(leader)

    await asyncio.gather(delete_then_put(), put_then_delete())
    cluster.resume(leader)
    async with AsyncClient(cluster.urls[leader]) as client:
        for name in ("first", "second"):  # The abandoned requests are ahead of these.
            await client.put_job(job(name))
        assert {found["name"] async for found in client.all_jobs()} == {"kept", "first", "second"}


@pytest.mark.cluster
async def test_every_write_is_applied_once(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, size=3) as cluster:
        await check_frozen_leader(cluster)
        with Client(",".join(cluster.urls.values())) as client:
            leader = (await asyncio.to_thread(client.cluster))["leader"]
        with Client(",".join([cluster.urls[leader], *cluster.urls.values()])) as client:
            versions: dict[str, list[int]] = {name: [] for name in "abcd"}

            def move(name: str) -> None:
                for days in range(1, 31):
                    job = client.put_job({"name": name, "run_in": timedelta(days), "target": {"type": "noop"}})
                    versions[name].append(job["version"])

            writers = asyncio.gather(*(asyncio.to_thread(move, name) for name in versions))
            while len(versions["a"]) < 3 and not writers.done():  # noqa: ASYNC110
                await asyncio.sleep(0.005)
            await cluster.kill(leader)
            await writers
    assert versions == {name: list(range(1, 31)) for name in "abcd"}
