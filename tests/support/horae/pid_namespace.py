"""Run Horae as process 1 of a real PID namespace."""

import os
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, create, final_runs_of, until


def as_init(*command: str) -> list[str]:
    """Return a command whose only child runs `command` as process 1. Skips the test if that is not permitted."""
    unshare = ["unshare", *(["--map-root-user"] if os.geteuid() else []), "--pid", "--kill-child", "--mount-proc"]
    if subprocess.call([*unshare, "true"]) != 0:
        pytest.skip("needs permission to create a PID namespace")
    return [*unshare, *command]


def children(pid: int, name: str = ".") -> list[int]:
    """Return the children of a process that match `name`, including zombies."""
    return list(
        map(int, subprocess.run(["pgrep", "-P", str(pid), name], capture_output=True, check=False).stdout.split())
    )


async def check_node_and_worker_as_init(root: Path, program: Sequence[str]) -> None:
    """Check that each reaps the orphans of a command, reports the command's exit code, and stops on SIGTERM."""
    flags = "--allow-commands", "--tag", "is=n1"
    async with LocalCluster(root, size=1, program=as_init(*program), flags=flags) as cluster, Api(cluster.urls) as api:
        token = await api.call("POST", "/v1/tokens", json={"name": "w1", "role": "worker", "tags": {"is": "w1"}})
        (root / "token").write_text(token["token"])
        cluster.start_worker("w1", root / "token", flags=["--allow-commands"])
        await until("the worker has joined", lambda: api.pages("/v1/cluster/workers"), 30)
        for name in ("w1", "n1"):
            [init] = children(cluster.pid(name))
            await _check_reaping(api, name, init)
            os.kill(init, signal.SIGTERM)
            assert await cluster.wait_exit(name) == 0, cluster.log_tail(name)


async def _check_reaping(api: Api, name: str, init: int) -> None:
    async def orphans() -> list[int]:
        found = children(init, "sleep")
        return found if len(found) == 49 else []

    async def are_reaped() -> bool:
        return set(children(init)).isdisjoint(killed)

    script = "for _ in $(seq 49); do sleep 600 >/dev/null 2>&1 & done; exit 7"
    target = {"type": "command", "argv": ["sh", "-c", script], "allow_daemons": True}
    job = await create(api, name, schedule=RARE_SCHEDULE, target=target, run_on={"is": name}, max_retries=0)
    await api.call("POST", f"/v1/jobs/{job['job_id']}:run")
    [run] = await final_runs_of(api, job["job_id"])
    assert run["attempts"][0]["detail"] == "exit code 7"
    for pid in (killed := await until("process 1 has adopted the orphans", orphans, 10)):
        os.kill(pid, signal.SIGKILL)
    await until("no zombie is left", are_reaped, 10)
