"""Jumps of all members' wall clocks, judged by the true time at which the target is called."""

import asyncio
import time
from collections.abc import AsyncIterator
from itertools import pairwise
from pathlib import Path

import pytest

from bench.harness.api import Api
from chaos.live.clock import delete_stale_faketime_files, faketime_environment, libfaketime, write_offset
from node.base.clock import unix_ms
from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import api_time, create, http_target, leader_of, until
from tests.support.cluster.sink import Sink

HOUR_S, YEAR_S = 3600, 365 * 24 * 3600

pytestmark = pytest.mark.long


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    if (library := libfaketime()) is None:
        pytest.skip("libfaketime is not installed")
    write_offset(tmp_path / "clock", 0)
    environment = faketime_environment(library, tmp_path / "clock")
    flags = ("--archive-after-s", "30", "--archive-wait-s", "2")
    async with LocalCluster(tmp_path, environment=environment, flags=flags) as started:
        yield started
    delete_stale_faketime_files()


async def wait_for_alarm(api: Api, *, is_raised: bool) -> None:
    async def poll() -> bool:
        return bool((await api.call("GET", "/v1/cluster"))["clock_jump"]) == is_raised

    await until("the clock alarm to change", poll, 15)


async def archived_runs(api: Api) -> int:
    return int((await api.call("GET", "/v1/cluster"))["archive"]["runs"])


async def test_clock_jumps_move_no_run_and_expire_no_history(
    cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path
) -> None:
    offset_file, servers = tmp_path / "clock", ",".join(cluster.urls.values())
    await create(api, "beat", schedule="@every 2s", target=http_target(f"{sink.url}/beat"))
    await create(api, "later", run_at=api_time(time.time() + 50 * 60), target=http_target(f"{sink.url}/later"))
    await sink.wait_count(2, 15)

    for offset_s in (HOUR_S, -HOUR_S, YEAR_S):
        write_offset(offset_file, offset_s)
        await wait_for_alarm(api, is_raised=True)
        if offset_s == YEAR_S:
            leader = await leader_of(api)
            await cluster.kill(leader)
            cluster.start(leader)
            await cluster.wait_ready(leader)
        await create(api, f"created {offset_s}", schedule="@yearly", tz="UTC", target={"type": "noop"})
        await sink.wait_count(len(sink.requests) + 6, 30)
        code, output = await horae("doctor", "--server", servers)
        assert code != 0 and "accept-time" in output, output
        write_offset(offset_file, 0)
        await wait_for_alarm(api, is_raised=False)
    assert {request.path for request in sink.requests} == {"beat"}
    assert min(request.arrived_s - unix_ms(request.due_at) / 1000 for request in sink.requests) > -2
    dues_ms = sorted({unix_ms(request.due_at) for request in sink.requests})
    assert {later - earlier for earlier, later in pairwise(dues_ms)} == {2000}

    archived = await until("the first runs to be archived", lambda: archived_runs(api), 60)
    write_offset(offset_file, YEAR_S)
    await wait_for_alarm(api, is_raised=True)
    code, output = await horae("cluster", "accept-time", "--server", servers)
    assert code == 0, output
    await sink.wait_count(len(sink.requests) + 10, 30)
    await asyncio.sleep(6)  # The archive is checked for expired files every 2 s.
    assert unix_ms(sink.requests[-1].due_at) / 1000 > time.time() + YEAR_S - 60
    assert await archived_runs(api) >= archived

    write_offset(offset_file, 0)
    corrected_s = time.time()

    async def runs_on_time() -> bool:
        return sum(corrected_s < unix_ms(request.due_at) / 1000 <= time.time() for request in sink.requests) >= 3

    await until("the job to run on the true time again", runs_on_time, 45)
