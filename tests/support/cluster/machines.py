"""Machines for the runbooks' commands: each is a folder and a loopback address.

The runbooks' 10.0.A.B is the machine "A.B". Its folder stands for /etc/horae, and the test starts its node.
"""

import asyncio
import json
import os
import re
import shutil
import ssl
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import aiohttp
import pytest

from horae_sdk import AsyncClient
from node.launcher.process import HORAE, NodePlace, NodeProcess
from tests.support import manual
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import until
from tests.support.paths import ROOT

NETWORK = f"127.{1 + os.getpid() % 250}."
WAIT_S = 60
FIRST = "0.1"
THREE = (FIRST, "0.2", "0.3")
REMOTE_PATH = re.compile(r"root@10\.0\.([0-9]\.(?:[0-9]|\$n)):/etc/horae")


def block(page: str, containing: str) -> str:
    """Return the first code block of a runbook that contains the text."""
    blocks = manual.BLOCKS.findall((ROOT / "docs/runbooks" / page).read_text())
    return str(next(text for _, text in blocks if containing in text))


async def eventually(what: str, holds: Callable[[], object], seconds: float = WAIT_S) -> None:
    await until(what, lambda: asyncio.to_thread(holds), seconds)


class Site:
    """An administrator's shell, and the processes on the machines."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.processes: dict[str, NodeProcess] = {}
        self.environment = {"HOME": str(root), "no_proxy": "*"}

    async def run(self, script: str, **variables: str) -> str:
        script = REMOTE_PATH.sub(rf"{self.root}/\1", script).replace("scp ", "cp ")
        script = re.sub(r"(?<![0-9.])10\.0\.", NETWORK, script)
        script = f"set -eo pipefail; unset HORAE_URL\n{script}"
        return await docs_shell.run(script, self.root, "", **self.environment, **variables)

    async def refused(self, command: str) -> str:
        """Run a command that must fail, and return its output."""
        output = await self.run(f"if {command}; then false; fi")
        assert "Traceback" not in output
        return output

    async def init(self, flags: str = "") -> str:
        """Found a cluster on the first machine, start its node, and return the line for the others."""
        command = block("install.md", "cluster init").strip().replace("--systemd", f"--dir {FIRST} {flags}")
        output = await self.run(command)
        self.serve(FIRST)
        return "".join(line for line in output.splitlines() if line.startswith("horae cluster join"))

    async def invite(self, machine: str = FIRST, flags: str = "") -> str:
        return (await self.run(f"{block('install.md', 'cluster invite').strip()} --dir {machine} {flags} 2>&-")).strip()

    def join_command(self, line: str, machine: str) -> str:
        """Name the address too: on loopback, every connection comes from 127.0.0.1."""
        return f"{line} --dir {machine} --node 10.0.{machine}"

    async def join(self, line: str, *machines: str) -> str:
        """Run the line on each machine, start their nodes and wait until they are members."""
        outputs = []
        for machine in machines:
            outputs.append(await self.run(self.join_command(line, machine)))
            self.serve(machine)
        await self.promoted(*machines)
        return "".join(outputs)

    async def promoted(self, *machines: str) -> None:
        requests = [self.root / machine / "data/joining" for machine in machines]
        await eventually(f"{machines} are members", lambda: not any(map(Path.exists, requests)))

    async def install(self, flags: str = "") -> str:
        """Install three nodes and sign in, as the install page describes. Return the cluster's ID."""
        await self.join(await self.init(flags), *THREE[1:])
        await self.run(block("install.md", "context set"))
        [cluster_id] = await self.ready(*THREE)
        return cluster_id

    def start(self, name: str, *command: str, **variables: str) -> None:
        process = self.processes.setdefault(name, NodeProcess(NodePlace(root=self.root / "logs", name=name)))
        process.start(["env", "-C", str(self.root), *command], self.environment | variables)

    def serve(self, *machines: str, flags: tuple[str, ...] = ()) -> None:
        for machine in machines:
            self.start(machine, *HORAE, "serve", "--config", f"{machine}/horae.toml", *flags)

    async def kill(self, *names: str) -> None:
        await asyncio.gather(*(self.processes[name].close() for name in names))

    async def wipe(self, *machines: str) -> None:
        """Kill the nodes, and delete their data and their logs."""
        await self.kill(*machines)
        for machine in machines:
            shutil.rmtree(self.root / machine / "data")
            self.log_file(machine).write_text("")

    def tls(self, machine: str = FIRST) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.root / machine / "ca.pem")

    def url(self, machine: str) -> str:
        return f"https://{NETWORK}{machine}:8101"

    def client(self, machine: str = FIRST, token: str | None = None) -> AsyncClient:
        token = token or (self.root / FIRST / "admin.token").read_text().strip()
        return AsyncClient(self.url(machine), token=token, tls=self.tls(machine), retry_s=0)

    async def ready(self, *machines: str) -> set[str]:
        """Wait until the nodes are ready, and return their cluster IDs."""

        async def cluster_ids() -> set[str] | None:
            found = set()
            try:
                async with aiohttp.ClientSession(raise_for_status=True) as session:
                    for machine in machines:
                        async with session.get(f"{self.url(machine)}/readyz", ssl=self.tls(machine)) as response:
                            found.add(response.headers["Horae-Cluster-Id"])
            except aiohttp.ClientError:
                return None
            return found

        return await until(f"{machines} are ready", cluster_ids, WAIT_S)

    async def members(self) -> dict[str, str]:
        """Return each member's machine."""
        nodes = json.loads(await self.run("horae cluster status"))["nodes"]
        voters = [node for node in nodes if node["role"] != "learner"]
        return {node["node"]: node["raft"].removeprefix(NETWORK).removesuffix(":7101") for node in voters}

    def log_file(self, name: str) -> Path:
        return self.root / "logs" / f"{name}.log"

    async def logged(self, name: str, text: str) -> None:
        await eventually(f"{name} logs {text}", lambda: text in self.log_file(name).read_text())


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    yield (created := Site(tmp_path))
    await created.kill(*created.processes)
    for name, process in created.processes.items():  # pytest shows this output if the test has failed.
        print(f"--- {name}\n{process.log_tail()}")
