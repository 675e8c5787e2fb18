"""Generate the client of examples/typescript from a real node, compile it, and run it and the worker."""

import asyncio
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from horae_sdk import Client
from node.launcher.cluster import LocalCluster
from tests.support.applications import eventually
from tests.support.examples import EXAMPLES
from tests.support.programs import program

EXAMPLE = EXAMPLES / "typescript"


def npm(folder: Path, script: str, server: str) -> str:
    environment = os.environ | {"HORAE_SERVER": server}
    command = [program("npm"), "run", "--silent", script]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check_worker(client: Client) -> None:
    def run(key: str, args: object) -> Any:
        target = {"type": "task", "application": "shop", "task": "remind"}
        client.put_job({"name": f"shop.remind.{key}", "run_in": 0, "target": target, "args": args, "max_retries": 0})
        eventually(lambda: (client.task_status("shop", "remind", key)["run"] or {}).get("finished_at"))
        return client.task_status("shop", "remind", key)["run"]

    failed, succeeded = run("1", {}), run("2", {"customer": 42})
    assert failed["state"] == "dead" and "customer" in failed["attempts"][0]["detail"]
    assert (succeeded["state"], succeeded["result"]) == ("succeeded", {"reminded": 42})


@pytest.mark.long
async def test_generated_client_compiles_and_manages_a_job(tmp_path: Path) -> None:
    if not (EXAMPLE / "node_modules").exists():
        pytest.skip("the example's packages are not installed (make test-tools)")
    folder = tmp_path / "example"
    shutil.copytree(EXAMPLE, folder, ignore=shutil.ignore_patterns("node_modules", "build", "horae.d.ts"))
    shutil.copy(Path(__file__).with_name("api_types.ts"), folder)
    (folder / "node_modules").symlink_to(EXAMPLE / "node_modules")
    async with LocalCluster(tmp_path / "cluster", size=1) as cluster:
        [server] = cluster.urls.values()
        await asyncio.to_thread(npm, folder, "generate", server)
        scheduled, read, cancelled = (await asyncio.to_thread(npm, folder, "start", server)).splitlines()
        cluster.node_environments["worker"] = {"HORAE_SERVER": server}
        cluster.start_process("worker", [str(program("node")), str(folder / "build" / "worker.js")])
        with Client(server) as client:
            await asyncio.to_thread(check_worker, client)
        await cluster.stop("worker")
        assert await cluster.wait_exit("worker") == 0
    assert scheduled.startswith("scheduled for 2") and cancelled.startswith("cancelled 0")
    assert read == "remind customer 42 calls https://shop.example/remind"
