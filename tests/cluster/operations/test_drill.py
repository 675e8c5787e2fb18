"""The operations drill: upgrade, rotate keys, corrupt a node and replace a node, all under load with default settings.

The drill for recovering from one survivor is the test of docs/runbooks/recover.md.
"""

import asyncio
import itertools
import shutil
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bench.harness.api import Api, Json, spread
from bench.harness.stats import unix_s
from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import api_time, create, final_runs_of, http_target, runs_of, until
from tests.support.cluster.rotation import rotate_keys
from tests.support.cluster.sink import Sink
from tests.support.cluster.upgrades import NEXT_VERSION, make_next_build, restart_on, wait_cluster_version

MEMBERS = ("n1", "n2", "n3")
JOBS = 30
RIGHT, WRONG = "account-1111", "account-9111"
PATIENCE_S = 90.0


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    """Three running members, and a place for their replacement n4."""
    cluster = LocalCluster(tmp_path, learners=1, flags=("--allow-commands",))
    try:
        cluster.start(*MEMBERS)
        await cluster.wait_ready(*MEMBERS)
        yield cluster
    finally:
        await cluster.close()


@pytest.mark.long
async def test_drill_loses_no_tick_and_starts_the_long_job_once(
    cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path
) -> None:
    build = make_next_build(tmp_path / "next")
    async with AsyncClient(cluster.urls["n1"], retry_s=0) as client:
        await client.put_secret("key", "s3cret-value", team="default")
    target = http_target(f"{sink.url}/{RIGHT}/${{secret:key}}")
    jobs = await spread(range(JOBS), lambda i: create(api, f"tick-{i}", schedule="@every 1s", target=target))
    long_run = await start_long_job(api, tmp_path)
    holder, created = long_run["node"], []
    writer = asyncio.create_task(create_jobs_forever(api, created))

    try:
        for name in MEMBERS:
            await restart_on(cluster, name, build)
        await wait_cluster_version(api, NEXT_VERSION)
        await rotate_keys(cluster)
        await corrupt(cluster, api, holder)
        cluster.node_environments["n4"] = build
        await replace_member(cluster, next(name for name in MEMBERS if name != holder), "n4")
        assert not writer.done(), writer.exception()
    finally:
        writer.cancel()

    end_s = int(time.time())
    (tmp_path / "finish").touch()
    [run] = await final_runs_of(api, long_run["job_id"], timeout_s=PATIENCE_S)
    assert [(one["outcome"], one["node"]) for one in run["attempts"]] == [("succeeded", holder)]
    assert (tmp_path / "starts").read_text() == "started\n"
    assert (await api.text(f"/v1/runs/{run['run_id']}/log", node=holder))[1] == "first line\nlast line\n"
    await asyncio.gather(*(check_every_tick(api, sink, job, end_s) for job in jobs))
    assert {request.path for request in sink.requests} == {f"{RIGHT}/s3cret-value"}
    assert created and set(created) <= {job["job_id"] for job in await api.pages("/v1/jobs?limit=500")}
    status = await api.call("GET", "/v1/cluster")
    assert [alarm["node"] for alarm in status["alarms"]] == [holder], "only the corrupted node raised an alarm"
    assert not [name for name, place in cluster.places.items() if "Traceback" in place.log.read_text()]


async def start_long_job(api: Api, folder: Path) -> Json:
    """Start a command that runs until the file `finish` exists, and return its run."""
    wait = "until [ -e finish ]; do sleep 0.2; done"
    script = f"cd {folder}; echo started >> starts; echo first line; {wait}; echo last line"
    target = {"type": "command", "argv": ["sh", "-c", script]}
    job = await create(api, "long", schedule="@every 1000h", timeout_s=3600, target=target)
    await api.call("POST", f"/v1/jobs/{job['job_id']}:run")
    [run] = await until("the long job runs", lambda: runs_of(api, job["job_id"], "&state=running"), PATIENCE_S)
    return run


async def create_jobs_forever(api: Api, created: list[str]) -> None:
    for number in itertools.count():
        job = await create(api, f"written-{number}", schedule="@every 1000h", target={"type": "noop"})
        created.append(job["job_id"])
        await asyncio.sleep(0.1)


async def corrupt(cluster: LocalCluster, api: Api, name: str) -> None:
    """Change a value in a stopped node's data file, and wait until the node has rebuilt itself."""
    await cluster.kill(name)
    data = cluster.places[name].data_dir / "db" / "data.mdb"
    data.write_bytes(data.read_bytes().replace(RIGHT.encode(), WRONG.encode()))
    cluster.start(name)

    async def is_rebuilt() -> bool:
        return any(alarm["rebuilt"] for alarm in (await api.call("GET", "/v1/cluster"))["alarms"])

    await until(f"{name} is rebuilt", is_rebuilt, PATIENCE_S)
    await cluster.wait_ready(name, timeout_s=PATIENCE_S)


async def replace_member(cluster: LocalCluster, old: str, new: str) -> None:
    """Destroy a member and replace it, as in docs/runbooks/members.md."""
    await cluster.kill(old)
    shutil.rmtree(cluster.places[old].data_dir)
    cluster.start(new)
    await cluster.wait_ready(new, timeout_s=PATIENCE_S)
    for arguments in (("remove", old), ("add", new, "--raft", cluster.places[new].raft)):
        code, output = await horae("cluster", *arguments, "--server", cluster.urls[new])
        assert code == 0, output


async def check_every_tick(api: Api, sink: Sink, job: Json, end_s: int) -> None:
    """Check that each tick before `end_s` has exactly one run, which reached the target and succeeded."""
    await until("the last tick fires", lambda: runs_of(api, job["job_id"], f"&from={api_time(end_s - 1)}"), PATIENCE_S)
    runs = await final_runs_of(api, job["job_id"], f"&to={api_time(end_s)}", timeout_s=PATIENCE_S)
    expected = [api_time(second) for second in range(round(unix_s(job["next_run_at"])), end_s)]
    assert [(run["due_at"], run["state"]) for run in runs] == [(due_at, "succeeded") for due_at in expected]
    assert {request.due_at for request in sink.requests if request.job_id == job["job_id"]} >= set(expected)
