"""One slow member of a real cluster under load, measured at the receiver. tests/chaos/sim has the in-process twins."""

import asyncio
import time
from contextlib import ExitStack
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from chaos.checkers.single_faults import TICK_DELAY_S_MAX
from chaos.live import cpu, slow_syncs
from node.launcher.client import NodeClient
from node.launcher.cluster import LocalCluster
from node.launcher.process import HORAE, running_processes

pytestmark = [pytest.mark.cluster, pytest.mark.long]

JOBS = 300
MEASURED_S = 18


@pytest.mark.parametrize("role", ["follower", "leader"])
@pytest.mark.parametrize("part", ["disk", "node", "raft"])
async def test_every_tick_arrives_within_15_seconds(tmp_path: Path, part: str, role: str) -> None:
    if not (slow_syncs.is_supported() and cpu.is_supported()):
        pytest.skip("needs seccomp listeners and a writable cgroup")
    arrivals: dict[str, list[float]] = {}

    async def receive(request: web.BaseRequest) -> web.Response:
        arrivals.setdefault(request.headers["Horae-Run-Id"], []).append(time.time())
        return web.Response()

    cluster = LocalCluster(tmp_path, program=[*slow_syncs.WRAPPER, *HORAE])
    for name in cluster.places:
        cluster.node_environments[name] = {slow_syncs.DELAY_FILE_VARIABLE: str(tmp_path / f"{name}.delay")}
    async with RawTestServer(receive) as receiver, cluster, aiohttp.ClientSession(raise_for_status=True) as session:
        api = NodeClient(session, cluster.urls["n1"])
        job = {"schedule": "@every 1s", "target": {"type": "http", "url": str(receiver.make_url("/"))}}
        await asyncio.gather(*(api.send("POST", "/v1/jobs", json=job | {"name": f"j{n}"}) for n in range(JOBS)))
        await asyncio.sleep(4)
        nodes = (await api.send("GET", "/v1/cluster")).json()["nodes"]
        victim = next(node["node"] for node in nodes if node["role"] == role)
        pid, from_s = cluster.pid(victim), int(time.time())
        with ExitStack() as faults:
            if part == "disk":
                slow_syncs.set_delay(tmp_path / f"{victim}.delay", 3.0)
            else:
                raft_pid = next(process.pid for process in running_processes() if process.parent == pid)
                faults.enter_context(cpu.limited(pid if part == "node" else raft_pid, 0.01))
            await asyncio.sleep(MEASURED_S + TICK_DELAY_S_MAX)
            logs = {name: cluster.log_tail(name, 10_000) for name in cluster.places}
            ticks = [(int(run_id[:12], 16) / 1000, times_s[0]) for run_id, times_s in arrivals.items()]

    delays_s = [at_s - due_s for due_s, at_s in ticks if from_s <= due_s < from_s + MEASURED_S]
    repeats = sum(map(len, arrivals.values())) - len(arrivals)
    print(f"{victim}: {len(delays_s)} ticks, at most {max(delays_s):.1f} s late, {repeats} repeated calls")
    assert len(delays_s) == JOBS * MEASURED_S
    assert max(delays_s) <= TICK_DELAY_S_MAX
    assert [name for name, log in logs.items() if "giving up its buckets" in log] == [victim]
    assert f"cause: {'disk' if part == 'disk' else 'cpu'}" in logs[victim]
    assert (f"the disk of {victim} is slow" in logs[victim]) == (part == "disk")
