"""Follow the runbooks through a cluster's life: lost disks and machines, a move, restores and expiring certificates."""

import asyncio
import json
import re
import shlex
import shutil
import ssl
import sys
from datetime import UTC, datetime

import pytest
from cryptography import x509

from scripts.old_data.builds import VERSION_6
from tests.support import manual
from tests.support.cluster.conditions import http_target
from tests.support.cluster.machines import FIRST, NETWORK, THREE, Site, block, eventually, site
from tests.support.cluster.sink import Sink
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, keys_in, s3_server
from tests.support.paths import ROOT

__all__ = ["site"]

pytestmark = pytest.mark.long

CREATE = "horae job create --name kept --schedule @yearly --tz UTC --noop"
SHOW = "for try in 1 2 3; do horae job show kept && break; done"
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


async def test_cluster_survives_a_wiped_founder_a_move_and_a_removal(site: Site) -> None:
    founded = {await site.install()}
    await site.run(CREATE)

    await site.kill("0.2", "0.3")  # To the founder, this is a network that comes up late.
    await site.wipe(FIRST)
    site.serve(FIRST, flags=("--bootstrap-wait-s", "0"))
    await site.logged(FIRST, "raftlog.replica.founding: this node has an empty data directory")
    site.serve("0.2", "0.3")
    assert await site.ready(*THREE) == founded

    await site.kill("0.3")
    await site.run("mv 0.3 0.5; sed -i s/10.0.0.3:/10.0.0.5:/g 0.5/horae.toml")
    site.serve("0.5")
    await site.run(block("members.md", "10.0.0.5:7101"))  # It waits for the node.
    assert await site.ready("0.5") == founded
    await site.kill(FIRST, "0.2")
    site.serve("0.2")
    await site.ready("0.2", "0.5")
    await site.run(SHOW)
    await site.run(block("members.md", "cluster remove").replace("n3", "n1"))
    [context] = json.loads(await site.run("horae context list"))["items"]
    assert site.url(FIRST) not in context["servers"] and site.url("0.5") in context["servers"]

    site.serve(FIRST)
    await site.ready(FIRST)
    assert await site.members() == {"n2": "0.2", "n3": "0.5"}, "a removed node does not add itself again"


async def test_join_line_replaces_a_lost_machine_at_its_address_or_elsewhere(site: Site) -> None:
    await site.install()
    await site.run(CREATE)
    line = await site.invite("0.2", "--nodes 2")

    async def lose(machine: str, node: str) -> None:
        await site.wipe(machine)
        shutil.rmtree(site.root / machine)
        await site.run(f"until horae cluster status -o table | grep -qE '^{node} +[a-z]+ +no'; do sleep 0.5; done")
        await site.run(f"horae cluster purge {node}")

    await lose(FIRST, "n1")
    assert "for node n1" in await site.join(line, FIRST)
    await lose("0.2", "n2")
    assert "horae cluster remove n2" in await site.join(line, "0.4")
    await site.run("horae cluster remove n2")
    assert await site.members() == {"n1": FIRST, "n3": "0.3", "n4": "0.4"}
    await site.kill("0.3")
    await site.ready(FIRST, "0.4")
    await site.run(SHOW)


async def test_restore_on_every_member_and_recovery_keep_all_members(site: Site) -> None:
    await site.install()
    await site.run(f"{CREATE}; horae cluster backup horae.backup")
    await site.wipe(*THREE)
    await site.run("for n in 1 2 3; do horae cluster restore horae.backup --data-dir 0.$n/data; done")
    site.serve(*THREE)
    await site.promoted(*THREE)
    await site.run(f"horae context accept-cluster; {SHOW}")
    assert list(await site.members()) == ["n1", "n2", "n3"]

    await site.wipe(FIRST, "0.2")
    await site.kill("0.3")
    await site.run("horae cluster recover --data-dir 0.3/data")
    site.serve("0.3")
    await site.run(block("recover.md", "accept-cluster"))
    [flags] = re.findall(r"`horae cluster invite (.*?)`", (ROOT / "docs/runbooks/recover.md").read_text())
    line = await site.invite("0.3", flags)
    for machine in (FIRST, "0.2"):
        await site.run(f"{line} --dir {machine}")
        site.serve(machine)
    await site.promoted(FIRST, "0.2")
    assert await site.members() == {"n1": FIRST, "n2": "0.2", "n3": "0.3"}
    await site.run(SHOW)


async def test_cluster_runs_through_two_certificate_lifetimes_with_a_node_off_for_one(site: Site, sink: Sink) -> None:
    def expiry(machine: str) -> datetime:
        served = ssl.get_server_certificate((f"{NETWORK}{machine}", 8101))
        return x509.load_pem_x509_certificate(served.encode()).not_valid_after_utc

    async def outlive(*machines: str) -> None:
        last = max([await asyncio.to_thread(expiry, machine) for machine in machines])
        await site.kill(*machines[2:])
        await eventually("the certificates expire", lambda: datetime.now(UTC) > last, 90)

    await site.install("--days 1m")
    async with site.client() as client:
        await client.create_job({"name": "beat", "schedule": "@every 1s", "target": http_target(sink.url)})
    await outlive(*THREE)
    site.serve("0.3")
    await site.ready(*THREE)
    await outlive(FIRST, "0.3")
    await site.kill("0.2")  # Only new connections verify certificates.
    site.serve("0.2")
    await site.ready(*THREE)
    assert "certificate_expir" not in await site.run("horae doctor || true")

    end_s = int(datetime.now(UTC).timestamp())

    def has_every_tick() -> bool:
        ticks = {int(datetime.fromisoformat(request.due_at).timestamp()) for request in sink.requests}
        return ticks >= set(range(min(ticks), end_s))

    await eventually("every tick is delivered", has_every_tick)


async def test_cluster_without_a_ca_key_changes_over_with_the_changelogs_step(site: Site) -> None:
    old = shlex.join(map("=".join, manual.checked_out(VERSION_6, site.root / "previous").items()))
    await site.run(f"env {old} python -m horae cluster init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --san horae.test")
    await site.run("for n in 1 2 3; do cp -r horae-cluster/n$n 0.$n; done")
    site.serve(*THREE, flags=("--bootstrap",))
    founded = await site.ready(*THREE)
    assert "no tls_ca_key" in await site.refused(f"horae cluster invite --dir {FIRST}")

    blocks = manual.BLOCKS.findall((ROOT / "CHANGELOG.md").read_text())
    step = next(text for _, text in blocks if "tls_ca_key" in text).replace("names=\n", "names=horae.test\n")
    remote = 'ssh() { bash -c "$2"; }; systemctl() { :; }; export -f systemctl\n'
    for machine in THREE:
        await site.run(remote + step.replace("/etc/horae", machine))
        await site.kill(machine)
        site.serve(machine)
        assert await site.ready(*THREE) == founded
    assert "tls_names" in await site.join(await site.invite(), "0.4")
    assert list(await site.members()) == ["n1", "n2", "n3", "n4"]


async def test_restore_onto_new_machines_keeps_settings_and_tasks(site: Site) -> None:
    root, old, new = site.root, ("0.1", "0.2", "0.3"), ("1.1", "1.2", "1.3")
    (root / "shop.py").write_text(APPLICATION)
    with s3_server(root / "s3") as endpoint:
        site.environment |= {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        settings = block("backup.md", "backup_store").replace("3600", "2").replace("horae-backups", BUCKET)
        settings += f'log_store = "s3://{BUCKET}/logs"\n'
        settings += f'backup_store_endpoint = "{endpoint}"\nlog_store_endpoint = "{endpoint}"'
        await site.run(f'mkdir {FIRST}; echo "$SETTINGS" > {FIRST}/horae.toml', SETTINGS=settings)
        old_id = await site.install()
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

        restore = block("backup.md", "--from saved").replace("--systemd", "--dir 1.1")
        restore = restore.replace("/var/lib/horae/data", f"1.1/data --endpoint {endpoint}")
        output = await site.run(f"cp -r {FIRST} saved\n{restore}", BACKUP=f"s3://{BUCKET}/production")
        assert "log_store" in output and "Warning" not in output
        (root / "beat").unlink()
        logs = set(keys_in(endpoint, "/logs"))
        site.serve("1.1")
        assert "backup_store" in await site.join(await site.invite("1.1", "--nodes 2"), "1.2", "1.3")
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
