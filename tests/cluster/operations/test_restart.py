"""The restart runbook, on real nodes with default settings."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from tests.support import manual
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import create, final_runs_of, runs_of, sleep_until, until
from tests.support.paths import ROOT

CREATE, RESTART, QUORUM, DRAIN, UNDO = (
    text for _, text in manual.BLOCKS.findall((ROOT / "docs/runbooks/restart.md").read_text())
)
SCRIPT = """#!/bin/sh
cd "$(dirname "$0")"
trap 'sleep 0.3; echo cleaned up; exit 1' TERM
echo $HORAE_ATTEMPT >> starts
for step in 1 2 3; do
  until [ -e step-$step ]; do sleep 0.05; done
  echo "step $step $KEY"
  touch done-$step
done
exit 7
"""
SECRET = "a-secret-value"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    (tmp_path / "export.sh").write_text(SCRIPT)
    (tmp_path / "export.sh").chmod(0o755)
    async with LocalCluster(tmp_path, flags=("--allow-commands",)) as started:
        yield started


async def running(api: Api, job_id: str, attempt: int = 1) -> Json:
    async def poll() -> Json | None:
        return next((run for run in await runs_of(api, job_id, "&state=running") if run["attempt"] == attempt), None)

    return await until(f"attempt {attempt} is running", poll, 30)


async def wait_created(file: Path) -> None:
    await until(f"the command creates {file.name}", lambda: asyncio.to_thread(file.exists), 30)


async def advance(folder: Path, step: int) -> None:
    """Let the command print its next line."""
    (folder / f"step-{step}").touch()
    await wait_created(folder / f"done-{step}")


async def log_of(api: Api, run: Json, attempt: int = 1) -> str:
    return (await api.text(f"/v1/runs/{run['run_id']}/log?attempt={attempt}", node=run["node"]))[1]


@pytest.mark.long
async def test_command_survives_restarts_and_a_quorum_loss(cluster: LocalCluster, api: Api, tmp_path: Path) -> None:
    """The three events share one command, which prints a secret while its node is down."""
    async with AsyncClient(",".join(cluster.urls.values()), retry_s=0) as client:
        await client.put_secret("key", SECRET, team="default")
        target = {"type": "command", "argv": [str(tmp_path / "export.sh")], "env": {"KEY": "${secret:key}"}}
        job = await create(api, "export", schedule="@every 30d", timeout_s=3600, max_retries=0, target=target)
        await client.run_job(job["job_id"])
    run = await running(api, job["job_id"])
    await wait_created(tmp_path / "starts")  # A run is `running` before its process exists.
    holder, url = run["node"], cluster.urls[run["node"]]

    async def has_lines(count: int) -> bool:
        return (await log_of(api, run)).count("***") == count

    for step, stop in enumerate((cluster.stop, cluster.kill), start=1):
        await stop(holder)
        await advance(tmp_path, step)
        cluster.start(holder)
        await cluster.wait_ready(holder)
        await until("the log continues", lambda: has_lines(step), 30)  # noqa: B023
    assert "running" in await docs_shell.run(f"systemctl() {{ :; }}; set -e\n{RESTART}", tmp_path, url)

    others = [name for name in cluster.places if name != holder]
    for name in others:
        cluster.pause(name)
    await sleep_until(time.time() + 20)
    await advance(tmp_path, 3)
    for name in others:
        cluster.resume(name)
    await cluster.wait_ready(*cluster.places)

    [run] = await final_runs_of(api, job["job_id"])
    assert [(one["outcome"], one["status"], one["node"]) for one in run["attempts"]] == [("failed", 7, holder)]
    assert ((tmp_path / "starts").read_text(), run["fence_token"]) == ("1\n", 1)
    assert await log_of(api, run) == "step 1 ***\nstep 2 ***\nstep 3 ***\n"
    assert "dead" in await docs_shell.run(f"set -e\n{QUORUM}", tmp_path, url)


@pytest.mark.long
async def test_drain_deadline_stops_a_command_gracefully(cluster: LocalCluster, api: Api, tmp_path: Path) -> None:
    url = cluster.urls["n1"]
    await docs_shell.run(f"set -e\n{CREATE}", tmp_path, url)
    [job] = await api.pages("/v1/jobs?limit=10")
    first = await running(api, job["job_id"])
    await wait_created(tmp_path / "starts")  # The command handles SIGTERM from now on.
    await docs_shell.run(DRAIN, tmp_path, url, NODE=first["node"], DEADLINE="1s")

    [run] = await runs_of(api, job["job_id"])
    [lost] = run["attempts"]
    assert (lost["outcome"], lost["detail"].partition(":")[0]) == ("lost", "node_drained")
    assert (await log_of(api, first)).endswith("cleaned up\n")
    assert (await running(api, job["job_id"], attempt=2))["node"] != first["node"]
    assert not json.loads(await docs_shell.run(UNDO, tmp_path, url, NODE=first["node"]))["draining"]
