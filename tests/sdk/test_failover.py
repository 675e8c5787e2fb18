"""The blocking client with its default settings, while the leader of a real cluster dies."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path

import pytest

from horae_sdk import Client
from node.launcher.cluster import LocalCluster


@pytest.mark.cluster
async def test_every_write_is_applied_once(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, size=3) as cluster:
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
