"""Recovery of real nodes after a thousand busy workers have lost their sessions at once."""

import asyncio
import json
import time
from pathlib import Path

import pytest

from bench.harness.api import Api
from bench.harness.jobs import create_jobs, names
from bench.many_workers import TAGS, Workers, create_token
from node.base.clock import rfc3339
from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae

pytestmark = [pytest.mark.cluster, pytest.mark.long]

JOBS, TICKS = 1_000, 30
RECOVERY_S_MAX = 200
"""Two slow cores need about 30 s. Retries that sustain the overload make it many minutes."""


async def test_cluster_recovers_from_overload_and_accounts_for_every_tick(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path / "cluster") as cluster, Api(cluster.urls) as api:
        (token_file := tmp_path / "token").write_text(await create_token(api))
        await Workers().start_workers(cluster, api, token_file)
        first_ms = (int(time.time()) + 20) * 1000
        period = {"starts_at": rfc3339(first_ms), "ends_at": rfc3339(first_ms + TICKS * 1000 - 500)}
        await create_jobs(
            api, names("load", JOBS), schedule="@every 1s", target={"type": "noop"}, run_on=TAGS, **period
        )
        await asyncio.sleep(first_ms / 1000 + 10 - time.time())
        for member in cluster.urls:
            cluster.pause(member)
        await asyncio.sleep(8)
        for member in cluster.urls:
            cluster.resume(member)

        await asyncio.sleep(TICKS)
        idle = {"horae_runs_outstanding 0.0", "horae_due_not_queued 0.0", "horae_workers_live 1000.0"}
        async with asyncio.timeout(RECOVERY_S_MAX):
            while not idle <= set((await api.text("/metrics", node="n1"))[1].splitlines()):  # noqa: ASYNC110
                await asyncio.sleep(2)
        code, output = await horae("verify", "--server", cluster.urls["n1"], "-o", "json")
        assert (code, json.loads(output)["due"]) == (0, JOBS * TICKS), output
