"""`horae job run --wait` on a real cluster that loses a node."""

import asyncio
from pathlib import Path

import pytest

from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from node.launcher.process import HORAE
from tests.support.cluster.conditions import RARE_SCHEDULE


@pytest.mark.long
async def test_wait_survives_the_loss_of_the_node_that_runs_the_job_and_serves_the_log(tmp_path: Path) -> None:
    script = f"if mkdir {tmp_path}/started 2>/dev/null; then echo first; sleep 600; fi; echo second"
    job = {"name": "a", "schedule": RARE_SCHEDULE, "tz": "UTC", "lease_s": 15}
    async with LocalCluster(tmp_path / "cluster", flags=["--allow-commands"]) as cluster:
        async with AsyncClient(",".join(cluster.urls.values()), retry_s=0) as client:
            created = await client.create_job(job | {"target": {"type": "command", "argv": ["sh", "-c", script]}})
            run = await client.run_job(created["job_id"], idempotency_key="once")
            node = (await anext(client.follow_log(run["run_id"]))).data["node"]
        servers = ",".join([cluster.urls[node], *(url for name, url in cluster.urls.items() if name != node)])
        command = ("job", "run", "a", "--wait-timeout", "2m", "--idempotency-key", "once", "--server", servers)
        process = await asyncio.create_subprocess_exec(*HORAE, *command, stdout=asyncio.subprocess.PIPE)
        assert process.stdout is not None
        assert await process.stdout.readline() == b"first\n"
        await cluster.kill(node)
        assert (await process.stdout.read(), await process.wait()) == (b"second\n", 0)
