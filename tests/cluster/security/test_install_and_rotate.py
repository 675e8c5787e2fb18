"""Follow the install and key rotation runbooks on one cluster, while a job that uses a secret runs every second."""

import asyncio
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import time
from collections.abc import AsyncIterator
from datetime import datetime
from pathlib import Path

import aiohttp
import pytest

from horae_sdk import AsyncClient, Refused
from node.base.access_keys import cluster_token, completion_token
from node.base.keyring import read_keyring
from node.launcher.cluster import LocalCluster
from node.launcher.ports import PortBlock
from node.launcher.process import HORAE, death_signal
from tests.support.cluster.conditions import RARE_SCHEDULE, http_target, until
from tests.support.cluster.docs_shell import BLOCKS, run
from tests.support.cluster.rotation import rotate_keys
from tests.support.cluster.sink import RecordedRequest, Sink
from tests.support.paths import ROOT

VALUE = "value-of-the-secret"
WAIT_S = 60
SCP = r"""#!/bin/bash
# Each "machine" is a local folder.
to=$(echo "${@: -1}" | sed -E 's|root@10.0.0.(.):/etc/horae|machine\1|')
mkdir -p "${to%/secret}" && exec cp "${@:1:$#-1}" "$to"
"""


def blocks(page: str) -> list[str]:
    return [text for kind, text in BLOCKS.findall((ROOT / "docs" / "runbooks" / page).read_text()) if kind == "sh"]


class Site:
    """An administrator's machine and four node machines, as folders. Node 2 is reached by host name."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.ports = PortBlock(8)
        self.processes: list[subprocess.Popen[bytes]] = []
        (root / "bin").mkdir()
        (root / "bin" / "scp").write_text(SCP)
        (root / "bin" / "scp").chmod(0o755)

    def address(self, number: int, *, raft: bool = False) -> str:
        return f"{'localhost' if number == 2 else '127.0.0.1'}:{self.ports.ports[2 * number - 2 + raft]}"

    async def run(self, block: str) -> str:
        block = block.replace(" --data-dir /var/lib/horae/data", "")
        block = block.replace("10.0.0.4:7101", self.address(4, raft=True))
        for number in range(1, 5):
            block = block.replace(f"=10.0.0.{number}", f"={self.address(number)}:{self.ports.ports[2 * number - 1]}")
        script = f"set -euo pipefail; unset HORAE_URL; PATH=$PWD/bin:$PATH\n{block}"
        return await run(script, self.root, "", XDG_CONFIG_HOME=str(self.root / "config"))

    def serve(self, block: str, number: int) -> None:
        arguments = block.replace("/etc/horae", str(self.root / f"machine{number}")).split()[1:]
        with (self.root / f"n{number}.log").open("ab") as log:
            command = [*HORAE, *arguments]
            process = subprocess.Popen(command, stderr=log, start_new_session=True, preexec_fn=death_signal())
        self.processes.append(process)

    def tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.root / "horae-cluster" / "ca.pem")
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    def client(self, token: str | None = None, number: int = 1) -> AsyncClient:
        token = token or (self.root / "horae-cluster" / "admin.token").read_text().strip()
        return AsyncClient(f"https://{self.address(number)}", token=token, tls=self.tls(), retry_s=0)

    async def wait_ready(self, *numbers: int) -> None:
        async def all_ready() -> bool:
            try:
                async with aiohttp.ClientSession(raise_for_status=True) as session:
                    for number in numbers:
                        await (await session.get(f"https://{self.address(number)}/readyz", ssl=self.tls())).read()
            except aiohttp.ClientError:
                return False
            return True

        await until(f"nodes {numbers} are ready", all_ready, WAIT_S)

    async def wait_logged(self, number: int, text: str) -> None:
        log = self.root / f"n{number}.log"
        await until(f"n{number} logs {text!r}", lambda: asyncio.to_thread(lambda: text in log.read_text()), WAIT_S)

    async def wait_renewed(self, number: int) -> None:
        host, port = self.address(number).split(":")
        renewed = await asyncio.to_thread((self.root / "horae-cluster" / f"n{number}" / "node.pem").read_text)

        async def is_served() -> bool:
            return await asyncio.to_thread(ssl.get_server_certificate, (host, int(port))) == renewed

        await until("the renewed certificate is served", is_served, WAIT_S)


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    created = Site(tmp_path)
    yield created
    for process in created.processes:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    created.ports.release()


async def start_jobs(client: AsyncClient, sink: Sink) -> tuple[str, RecordedRequest]:
    """Create the job that runs every second, and start an asynchronous attempt. Return the job's ID and the attempt."""

    async def respond(request: RecordedRequest) -> int:
        return 202 if request.path == "async" else 200

    sink.respond, sink.headers = respond, {"Horae-Completion": "async"}
    await client.put_secret("key", VALUE)
    slow = {"name": "slow", "schedule": RARE_SCHEDULE, "target": http_target(f"{sink.url}/async")}
    await client.run_job((await client.create_job({**slow, "timeout_s": 600}))["job_id"])
    await sink.wait_count(1, WAIT_S)
    beat = {"name": "beat", "schedule": "@every 1s", "target": http_target(sink.url + "/${secret:key}")}
    job_id = (await client.create_job(beat))["job_id"]
    await sink.wait_count(2, WAIT_S)
    return job_id, sink.requests[0]


async def check_every_tick_succeeded(client: AsyncClient, sink: Sink, job_id: str) -> None:
    await sink.wait_count(len(sink.requests) + 2, WAIT_S)
    last = max(request.due_at for request in sink.requests[1:])

    async def finished() -> list[dict[str, str]] | None:
        runs = [run async for run in client.all_runs(job_id) if run["due_at"] <= last]
        return runs if all(run["finished_at"] for run in runs) else None

    runs = await until("the runs are finished", finished, WAIT_S)
    assert {(run["state"], run["attempt"]) for run in runs} == {("succeeded", 1)}
    due_s = sorted(round(datetime.fromisoformat(run["due_at"]).timestamp()) for run in runs)
    assert due_s == list(range(due_s[0], due_s[-1] + 1))
    assert {request.path for request in sink.requests[1:]} == {VALUE}


async def test_install_and_rotation_runbooks(site: Site, sink: Sink) -> None:
    init, copy, serve, status, init_node, add, renew = blocks("install.md")
    rotate, rotate_encryption_key, verify = blocks("rotate-keys.md")
    await site.run(init + copy)
    for number in (1, 2, 3):
        site.serve(serve, number)
    await site.wait_ready(1, 2, 3)
    assert json.loads(await site.run(status))["quorum"]
    secret_file = site.root / "horae-cluster" / "secret"
    old = read_keyring(secret_file)
    async with site.client() as client:
        job_id, attempt = await start_jobs(client, sink)
        await site.run(renew + init_node)  # Node 4 gets the secret that is about to be replaced.

        (site.root / "machine2" / "secret").write_bytes(old.encode()[:90])
        await site.wait_logged(2, "keeping the previous keys")
        await site.run(rotate)
        site.serve(serve, 4)
        await site.wait_logged(4, "no cluster secret in common")

        async def readyz_names_the_cause() -> bool:
            async with aiohttp.ClientSession() as session:
                response = await session.get(f"https://{site.address(4)}/readyz", ssl=site.tls())
                return "no cluster secret in common" in await response.text()

        await until("/readyz names the cause", readyz_names_the_cause, WAIT_S)
        await site.run(rotate_encryption_key)
        new = read_keyring(secret_file)
        [cluster_secret], [encryption_key] = new.cluster_secret.fingerprints, new.encryption_key.fingerprints
        assert not {cluster_secret, encryption_key} & {
            *old.cluster_secret.fingerprints,
            *old.encryption_key.fingerprints,
        }
        assert len(re.findall(f"7 +{cluster_secret} +{encryption_key} +ok", await site.run(verify))) == 3
        assert (await client.cluster())["keys"]["secrets_by_key"] == {encryption_key: 1}
        assert (await client.secret("key"))["version"] == 1

        async with site.client(cluster_token(old.cluster_secret.primary, int(time.time()) + 300)) as intruder:
            with pytest.raises(Refused, match="invalid"):
                await intruder.cluster()
        async with site.client(completion_token(old.cluster_secret.primary, attempt.run_id, attempt.token)) as target:
            assert (await target.complete_run(attempt.run_id, fence_token=attempt.token, outcome="succeeded"))[
                "state"
            ] == "succeeded"

        shutil.copy(secret_file, site.root / "machine4" / "secret")
        await site.wait_ready(4)
        assert json.loads(await site.run(add))["members"] == ["n1", "n2", "n3", "n4"]
        await site.wait_renewed(2)
        await check_every_tick_succeeded(client, sink, job_id)
    assert [process.poll() for process in site.processes] == [None] * 4


@pytest.mark.long
async def test_plain_secret_is_rotated_while_a_member_is_down(cluster: LocalCluster) -> None:
    async with AsyncClient(cluster.urls["n1"], retry_s=0) as client:
        await client.put_secret("key", VALUE)
        before = await client.cluster()
        await cluster.stop("n3")
        with pytest.raises(AssertionError, match="n3 is down"):
            await rotate_keys(cluster)
        await rotate_keys(cluster, "--nodes", "n1,n2")
        cluster.start("n3")
        await cluster.wait_ready("n3")
        after = await client.cluster()
    assert after["cluster_id"] == before["cluster_id"]
    assert [node["keys"]["version"] for node in after["nodes"]] == [4, 4, 4]
    assert after["keys"]["secrets_by_key"].keys().isdisjoint(before["keys"]["secrets_by_key"])
