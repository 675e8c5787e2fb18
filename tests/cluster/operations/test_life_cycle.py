"""Follow the runbooks to grow a cluster from one node, lose a disk, move, and restore onto new machines."""

import asyncio
import json
import os
import shutil
import ssl
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import aiohttp
import pytest

from node.launcher.process import HORAE, NodePlace, NodeProcess
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import until
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, keys_in, s3_server
from tests.support.paths import ROOT

pytestmark = pytest.mark.long

NETWORK = f"127.{1 + os.getpid() % 250}."
"""The replacement for the runbooks' 10.0. Each machine is a folder, named after the rest of its address."""
WAIT_S = 60
SCP = (
    r"""scp() { to=$(echo "${@: -1}" | sed -E 's|.*[.]([0-9][.][0-9]):.*|\1|'); mkdir -p $to; cp "${@:1:$#-1}" $to; }"""
)
APPLICATION = """
import pathlib, time
from horae_sdk.tasks import Tasks
tasks = Tasks("shop")

@tasks.cron("@every 1s")
def beat():
    print("beat")
    pathlib.Path("beat").touch()

@tasks.task(lease_s=10)
def remind(name: str):
    pathlib.Path(f"{name}.started").touch()
    while name == "running" and not pathlib.Path("saved").exists():
        time.sleep(0.1)
    with open("reminded", "a") as file:
        print(name, file=file)
"""


def block(page: str, containing: str) -> str:
    blocks = docs_shell.BLOCKS.findall((ROOT / "docs/runbooks" / page).read_text())
    return str(next(text for _, text in blocks if containing in text)).replace("horae-backups", BUCKET)


class Site:
    """An administrator's machine, and the processes on the others."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.processes: dict[str, NodeProcess] = {}
        self.environment = {"XDG_CONFIG_HOME": str(root / "config"), "no_proxy": "*"}

    async def run(self, script: str, **variables: str) -> str:
        script = script.replace("10.0.", NETWORK).replace("/var/lib/horae/data", "data")
        script = f"set -eo pipefail; unset HORAE_URL; {SCP}\n{script}"
        return await docs_shell.run(script, self.root, "", **self.environment, **variables)

    def start(self, name: str, *command: str, **variables: str) -> None:
        process = self.processes.setdefault(name, NodeProcess(NodePlace(root=self.root, name=name)))
        process.start(["env", "-C", str(self.root), *command], self.environment | variables)

    def serve(self, *machines: str, flags: tuple[str, ...] = ()) -> None:
        for machine in machines:
            self.start(machine, *HORAE, "serve", "--config", f"{machine}/horae.toml", *flags)

    async def kill(self, *names: str) -> None:
        await asyncio.gather(*(self.processes[name].close() for name in names))

    async def wipe(self, *machines: str) -> None:
        await self.kill(*machines)
        for machine in machines:
            shutil.rmtree(self.root / machine / "data")

    async def ready(self, *machines: str) -> set[str]:
        """Wait until the nodes are ready, and return their cluster IDs."""
        tls = ssl.create_default_context(cafile=self.root / "horae-cluster/ca.pem")

        async def cluster_ids() -> set[str] | None:
            found = set()
            try:
                async with aiohttp.ClientSession(raise_for_status=True) as session:
                    for machine in machines:
                        async with session.get(f"https://{NETWORK}{machine}:8101/readyz", ssl=tls) as response:
                            found.add(response.headers["Horae-Cluster-Id"])
            except aiohttp.ClientError:
                return None
            return found

        return await until(f"{machines} are ready", cluster_ids, WAIT_S)

    async def logged(self, name: str, text: str) -> None:
        await eventually(f"{name} logs {text}", lambda: text in (self.root / f"{name}.log").read_text())


async def eventually(what: str, holds: Callable[[], object]) -> None:
    await until(what, lambda: asyncio.to_thread(holds), WAIT_S)


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    yield (created := Site(tmp_path))
    await created.kill(*created.processes)


async def test_grown_cluster_survives_a_wiped_founder_a_move_and_a_removal(site: Site) -> None:
    await site.run("horae cluster init n1=10.0.0.1; cp -r horae-cluster/n1 0.1")
    await site.run("echo 'bootstrap = true' >> 0.1/horae.toml")  # as 0.5.0 wrote it; this copy never learns its peers
    site.serve("0.1", flags=("--bootstrap",))
    founded = await site.ready("0.1")
    for number in "23":
        await site.run(block("install.md", "init-node").replace("4", number))
        site.serve(f"0.{number}")
        await site.ready(f"0.{number}")
        await site.run(block("install.md", "cluster add").replace("4", number))
    await site.run("horae job create --name kept --schedule @yearly --tz UTC --noop")

    await site.wipe("0.1")
    site.serve("0.1", flags=("--bootstrap",))
    assert await site.ready("0.1") == founded

    await site.kill("0.2", "0.3")
    await site.wipe("0.1")
    (site.root / "0.1.log").write_text("")
    site.serve("0.1")
    await site.logged("0.1", "start the other members")
    site.serve("0.2", "0.3")
    assert await site.ready("0.1", "0.2", "0.3") == founded

    await site.kill("0.3")
    await site.run("mv 0.3 0.5\n" + block("members.md", "move-node"))
    site.serve("0.5")
    assert await site.ready("0.5") == founded
    await site.kill("0.1")
    await site.ready("0.2", "0.5")
    await site.run("for try in 1 2 3; do horae job show kept && break; done")
    await site.run(block("members.md", "cluster remove").replace("n3", "n1"))
    [context] = json.loads(await site.run("horae context list"))["items"]
    assert context["servers"] == [f"https://{NETWORK}{machine}:8101" for machine in ("0.2", "0.5")]


async def test_restore_onto_new_machines_keeps_settings_and_tasks(site: Site) -> None:
    root, old, new = site.root, ("0.1", "0.2", "0.3"), ("1.1", "1.2", "1.3")
    (root / "shop.py").write_text(APPLICATION)
    with s3_server(root / "s3") as endpoint:
        site.environment |= {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        settings = block("backup.md", "backup_store").replace("3600", "2") + f'log_store = "s3://{BUCKET}/logs"\n'
        settings += f'backup_store_endpoint = "{endpoint}"\nlog_store_endpoint = "{endpoint}"'
        await site.run(block("install.md", "cluster init "))
        await site.run('echo "$SETTINGS" | tee -a horae-cluster/*/horae.toml', SETTINGS=settings)
        await site.run(block("install.md", "scp -rp"))
        site.serve(*old)
        [old_id] = await site.ready(*old)
        token = json.loads(await site.run("horae token create shop --role editor --team default 2>/dev/null"))["token"]
        urls = ",".join(f"https://{NETWORK}{machine}:8101" for machine in old + new)
        shop = {"HORAE_TOKEN": token, "HORAE_CACERT": "0.1/ca.pem", "HORAE_ENVIRONMENT": "production"}
        worker = (sys.executable, "-m", "horae_sdk", "worker", "shop:tasks", "--concurrency", "2")

        async def call(code: str) -> str:
            return await site.run(f'HORAE_URL={urls} {sys.executable} -c "from shop import *; {code}"', **shop)

        site.start("worker", *worker, HORAE_URL=urls, **shop)
        await call("[remind.schedule(k, t, name=k) for k, t in dict(done='0s', running='2s', later='1d').items()]")
        await eventually("a task is running", (root / "running.started").exists)
        count = len(keys_in(endpoint, "/production", ".backup"))
        await eventually("a later backup", lambda: len(keys_in(endpoint, "/production", ".backup")) > count + 1)
        await site.kill("worker")
        site.start("outdated", *worker, HORAE_URL=urls, **shop)
        await site.logged("outdated", "of shop runs")
        await site.wipe(*old)

        assert "Warning" not in await site.run("mv horae-cluster saved\n" + block("backup.md", "--from saved"))
        await site.run(block("install.md", "scp -rp").replace("10.0.0.", "10.0.1."))
        restore = f"{block('backup.md', 'cluster restore').strip()} --endpoint {endpoint}"
        for machine in new:
            assert "log_store" in await site.run(f"cd {machine}; {restore}", BACKUP=f"s3://{BUCKET}/production")
        (root / "beat").unlink()
        logs = set(keys_in(endpoint, "/logs"))
        site.serve(*new)
        [new_id] = await site.ready(*new)
        await site.run(block("backup.md", "cluster resume"))
        await site.logged("outdated", f"expects '{old_id}'")
        assert not (root / "beat").exists()
        assert "remind" in await site.run("horae task list shop")

        site.start("worker", *worker, HORAE_URL=urls, **shop)
        assert "True succeeded" in await call("print(remind.reschedule('later', '0s'), remind.status('done').state)")
        expected = {"done", "later", "running"}
        await eventually("the one-offs run", lambda: set((root / "reminded").read_text().split()) == expected)
        assert (root / "reminded").read_text().count("done") == 1
        await eventually("the schedule runs", (root / "beat").exists)
        await eventually("backups continue", lambda: new_id in str(keys_in(endpoint, "/production", ".backup")))
        await eventually("logs reach S3", lambda: set(keys_in(endpoint, "/logs")) - logs)
