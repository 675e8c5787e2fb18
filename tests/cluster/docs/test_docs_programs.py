"""Run the example programs in the documentation against a real node."""

import asyncio
import re
import sqlite3
import sys
from pathlib import Path

import aiohttp
import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from node.launcher.ports import PortBlock
from tests.support.cluster.conditions import until
from tests.support.cluster.docs_shell import run
from tests.support.manual import CURRENT, PROMISED, Manual
from tests.support.marks import long_cases


def block(manual: Manual, page: str, kind: str) -> str:
    [found] = manual.blocks(f"docs/{page}", kind)
    return found


@pytest.mark.parametrize("manual", [CURRENT, *long_cases(PROMISED)], ids=str)
async def test_idempotent_target_example_records_each_run_once(tmp_path: Path, manual: Manual) -> None:
    """Call the server from a real run, then simulate a repeat and a stale attempt."""
    ports = PortBlock(1)
    [port] = ports.ports
    (tmp_path / "ledger.py").write_text(block(manual, "how-to/idempotent-targets.md", "python"))
    server = await asyncio.create_subprocess_exec(
        sys.executable, "ledger.py", str(port), "ledger.db", cwd=tmp_path, stderr=asyncio.subprocess.DEVNULL
    )
    url = f"http://127.0.0.1:{port}/"
    try:
        async with LocalCluster(tmp_path / "cluster", size=1) as cluster, Api(cluster.urls) as api:
            commands = block(manual, "how-to/idempotent-targets.md", "sh").replace("http://127.0.0.1:9000/", url)
            await until("the server is listening", lambda: is_listening(url), 20)
            await run(f"set -eu\n{commands}", tmp_path, next(iter(cluster.urls.values())))
            [entry] = await until("the run is recorded", lambda: rows(tmp_path / "ledger.db"), 20)
            run_id, due_at, amount = entry
            assert amount == 7

            async def succeeded() -> bool:
                return bool((await api.call("GET", f"/v1/runs/{run_id}"))["state"] == "succeeded")

            await until("the run succeeds", succeeded, 20)
            assert await post(url, run_id, due_at, token=1) == (200, "already booked")
            assert await post(url, run_id, due_at, token=2) == (200, "already booked")
            assert (await post(url, run_id, due_at, token=1))[0] == 409
            assert await rows(tmp_path / "ledger.db") == [entry]
    finally:
        server.kill()
        await server.wait()
        ports.release()


async def is_listening(url: str) -> bool:
    try:
        async with aiohttp.ClientSession() as session, session.get(url) as response:
            return response.status == 501  # The server implements only POST.
    except aiohttp.ClientError:
        return False


async def rows(path: Path) -> list[tuple[str, str, int]]:
    database = sqlite3.connect(path)
    try:
        return database.execute("SELECT run_id, due_at, amount FROM ledger").fetchall()
    finally:
        database.close()


async def post(url: str, run_id: str, due_at: str, *, token: int) -> tuple[int, str]:
    headers = {"Idempotency-Key": run_id, "Horae-Fence-Token": str(token), "Horae-Due-At": due_at}
    async with (
        aiohttp.ClientSession() as session,
        session.post(url, headers=headers, json={"amount": 7}) as response,
    ):
        return response.status, await response.text()


@pytest.mark.long
@pytest.mark.parametrize("manual", [CURRENT, PROMISED], ids=str)
async def test_python_client_example_prints_the_documented_output(tmp_path: Path, manual: Manual) -> None:
    (tmp_path / "program.py").write_text(block(manual, "reference/python-client.md", "python"))
    async with LocalCluster(tmp_path / "cluster", size=1) as cluster:
        [url] = cluster.urls.values()
        printed = (await run("python program.py", tmp_path, url)).splitlines()
    shown = block(manual, "reference/python-client.md", "").splitlines()
    assert len(printed) == len(shown)
    for line, expected in zip(printed, shown, strict=True):
        assert re.fullmatch(".*".join(map(re.escape, expected.split("…"))), line), (line, expected)
