"""One team's hostile requests expire no session and do not affect another team's requests or ticks."""

import asyncio
import gzip
import json
import re
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from node.base.access_keys import cluster_token
from node.launcher.cluster import LocalCluster

NOOP = {"type": "noop"}
LONG_PERIODS = ["0 0 * * *", "@every 316223999s", "@every 316223997s"]
SINCE_1970 = {"from": "1970-01-01T00:00:00Z", "to": "2026-01-01T00:00:00Z", "dry_run": True}


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path, flags=("--auth", "tokens")) as started:
        yield started


class Callers:
    """A client that sends requests to n1 as `admin`, or as an editor of team `red` or `blue`."""

    def __init__(self, session: aiohttp.ClientSession, admin_token: str) -> None:
        self.session = session
        self.tokens = {"admin": {"token": admin_token}}

    async def send(self, caller: str, call: str, headers: dict[str, str] | None = None, **body: Any) -> tuple[int, str]:
        headers = {"Authorization": f"Bearer {self.tokens[caller]['token']}"} | (headers or {})
        async with self.session.request(*call.split(), headers=headers, **body) as response:
            return response.status, await response.text()

    async def ok(self, caller: str, call: str, body: Any = None) -> Any:
        status, text = await self.send(caller, call, json=body)
        while status == 503 and caller == "red":  # On a slow machine, the flood's own requests can time out.
            await asyncio.sleep(1)
            status, text = await self.send(caller, call, json=body)
        assert status < 300, text
        return json.loads(text or "null")

    async def create(self, team: str, name: str, schedule: Any, **fields: Any) -> str:
        job = {"name": name, "team": team, "schedule": schedule, "tz": "UTC", "target": NOOP} | fields
        return str((await self.ok(team, "POST /v1/jobs", job))["job_id"])


@pytest.fixture
async def callers(cluster: LocalCluster, tmp_path: Path) -> AsyncIterator[Callers]:
    admin_token = cluster_token((tmp_path / "secret").read_bytes().strip(), int(time.time()) + 600)
    async with aiohttp.ClientSession(cluster.urls["n1"], connector=aiohttp.TCPConnector(limit=0)) as session:
        callers = Callers(session, admin_token)
        for team in ("red", "blue"):
            callers.tokens[team] = await callers.ok(
                "admin", "POST /v1/tokens", {"name": team, "role": "editor", "team": team}
            )
        yield callers


async def dry_runs(callers: Callers) -> None:
    job_id = await callers.create("red", "long-periods", LONG_PERIODS)
    plans = await asyncio.gather(*(callers.ok("red", f"POST /v1/jobs/{job_id}:backfill", SINCE_1970) for _ in range(5)))
    assert {plan["count"] for plan in plans} == {20_454 + 5 + 5}


async def compressed_bodies(callers: Callers) -> None:
    newlines = gzip.compress(b"\n" * 32_000_000)
    headers = {"Content-Type": "application/x-ndjson", "Content-Encoding": "gzip"}
    _, result = await callers.send("red", "POST /v1/jobs:batch", headers, data=newlines)
    assert json.loads(result)["status"] == 413
    unread = [callers.send("red", "POST /v1/tokens", headers, data=newlines * 8) for _ in range(50)]
    assert {status for status, _ in await asyncio.gather(*unread)} == {403}


async def dense_json(callers: Callers) -> None:
    headers = {"Content-Type": "application/json"}
    bodies = [b"[" + b"{}," * count + b"0]" for count in (30_000, 300_000)] * 15
    responses = await asyncio.gather(*(callers.send("red", "POST /v1/jobs", headers, data=body) for body in bodies))
    assert [status for status, _ in responses] == [422, 400] * 15


async def schedules_that_never_tick(callers: Callers) -> None:
    schedule = [*(f"{minute} 2 * 3 0L" for minute in range(15)), "@every 1s"]
    fields = {"tz": "Europe/Berlin", "dst_gap": "skip"}
    await asyncio.gather(*(callers.create("red", f"gap-{n}", schedule, jitter_s=1, **fields) for n in range(50)))


async def unfinished_posts(callers: Callers, address: str) -> None:
    red, (host, port) = callers.tokens["red"], address.split(":")
    head = f"POST /v1/jobs HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {red['token']}\r\n"
    connections = [await asyncio.open_connection(host, port) for _ in range(256)]
    try:
        for _, writer in connections:
            writer.write(f"{head}Content-Type: application/json\r\nContent-Length: 9\r\n\r\n{{".encode())
        async with asyncio.timeout(20):  # below the 30 s after which the bodies would time out anyway
            # An earlier probe could take one of the team's slots, which would then stay free for every later probe.
            status_lines = [asyncio.create_task(reader.readline()) for reader, _ in connections]
            await asyncio.wait(status_lines, return_when=asyncio.FIRST_COMPLETED)
            assert (await callers.send("red", "POST /v1/jobs", json={}))[0] == 429
            await callers.create("blue", "meanwhile", "@daily")
            await callers.ok("admin", f"DELETE /v1/tokens/{red['token_id']}")
            assert {(await line).split()[1] for line in status_lines} == {b"401", b"429"}
    finally:
        for _, writer in connections:
            writer.close()


async def test_hostile_requests_affect_only_their_own_team(cluster: LocalCluster, callers: Callers) -> None:
    job_id = await callers.create("blue", "ticking", "@every 1s")
    attacks = (dry_runs, compressed_bodies, dense_json, schedules_that_never_tick)
    await asyncio.gather(*(attack(callers) for attack in attacks))
    await unfinished_posts(callers, cluster.places["n1"].http)

    cluster.check_alive()
    _, metrics = await callers.send("admin", "GET /metrics")
    assert re.search(r"^horae_lease_expired_total 0", metrics, re.MULTILINE)
    assert not re.search("lapsed|Traceback", cluster.log_tail("n1", lines=10_000))
    states = {run["state"] for run in (await callers.ok("blue", f"GET /v1/jobs/{job_id}/runs"))["items"]}
    assert "succeeded" in states and not states & {"skipped", "dead"}
