"""Damaged data directories on real nodes: the corruption runbook, and random damage."""

import asyncio
import os
import random
import shutil
from contextlib import closing
from pathlib import Path

import aiohttp
import pytest

from bench.harness.api import Api, Json
from chaos.live.disk import flip_bits, truncate
from node.launcher.cluster import LocalCluster
from raftlog.base.config import MIB
from statemachine.machine import Machine
from statemachine.store.tables import open_environment
from tests.support import manual
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import create, final_runs_of, http_target, until
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.cluster.sink import Sink
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.raftlog.small_disk import SmallDisk

RIGHT, WRONG = b"account-1111", b"account-9111"
PATIENCE_S = 90.0


def data_file(cluster: LocalCluster, name: str, database: str = "db") -> Path:
    return cluster.places[name].data_dir / database / "data.mdb"


def change_account(data: Path) -> None:
    content = data.read_bytes()
    assert RIGHT in content
    data.write_bytes(content.replace(RIGHT, WRONG))


async def get(api: Api, path: str, node: str) -> tuple[int, str]:
    """Return a node's status and body, or (0, "") while it is restarting."""
    try:
        return await api.text(path, node=node)
    except aiohttp.ClientError, OSError, TimeoutError:
        return 0, ""


async def wait_alarm(api: Api, node: str, *, rebuilt: bool) -> Json:
    async def poll() -> Json | None:
        alarms = (await api.call("GET", "/v1/cluster?consistency=local", node="n1"))["alarms"]
        return next((alarm for alarm in alarms if (alarm["node"], alarm["rebuilt"]) == (node, rebuilt)), None)

    return await until(f"an alarm for {node} with rebuilt={rebuilt}", poll, PATIENCE_S)


async def wait_logged(cluster: LocalCluster, name: str, text: str) -> None:
    async def poll() -> bool:
        cluster.check_alive(name)
        return text in cluster.places[name].log.read_text()

    await until(f"{text!r} in the log of {name}", poll, PATIENCE_S)


@pytest.mark.long
async def test_corruption_runbook(cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path) -> None:
    """Edit a value on a stopped node. It must wait for a healthy majority, even with --bootstrap and after a crash."""
    page = (ROOT / "docs/runbooks/corruption.md").read_text()
    list_alarms, clear = (text for language, text in manual.BLOCKS.findall(page) if language == "sh")
    job = await create(api, "pay", schedule="@every 1s", target=http_target(f"{sink.url}/{RIGHT.decode()}"))
    await api.call("GET", f"/v1/jobs/{job['job_id']}", node="n3")
    await cluster.kill("n2", "n3")
    change_account(data_file(cluster, "n3"))

    cluster.start("n3", flags=["--bootstrap"])
    assert "checksum" in (await wait_alarm(api, "n3", rebuilt=False))["reason"]
    for path in ("/readyz", f"/v1/jobs/{job['job_id']}?consistency=local", "/v1/cluster/snapshot"):
        status, body = await get(api, path, "n3")
        assert status == 503 and "urn:horae:error:rebuilding" in body
    assert (await get(api, "/healthz", "n3"))[0] == 200
    assert "horae_rebuilding 1" in (await get(api, "/metrics", "n3"))[1]
    await cluster.kill("n3")
    assert WRONG in data_file(cluster, "n3").read_bytes(), "nothing is moved without a healthy majority"

    cluster.start("n3", flags=["--bootstrap"])
    cluster.start("n2")
    await wait_alarm(api, "n3", rebuilt=True)
    await cluster.wait_ready("n3", timeout_s=PATIENCE_S)
    assert "corruption alarm" in cluster.places["n3"].log.read_text()
    assert 'horae_corruption_alarm{damaged_node="n3"} 1' in (await get(api, "/metrics", "n1"))[1]
    assert RIGHT.decode() in (await get(api, f"/v1/jobs/{job['job_id']}", "n3"))[1]
    assert WRONG in data_file(cluster, "n3", "db.damaged").read_bytes()

    output = await docs_shell.run(f"{list_alarms}\nhorae cluster status -o table", tmp_path, cluster.urls["n1"])
    assert " rebuilt " in output and "warning: corruption_alarm" in output
    await docs_shell.run(clear, tmp_path, cluster.urls["n1"], NODE="n3", DATA_DIR=str(cluster.places["n3"].data_dir))
    assert (await api.call("GET", "/v1/cluster"))["alarms"] == []
    await sink.wait_count(len(sink.requests) + 1, PATIENCE_S)
    assert {request.path for request in sink.requests} == {RIGHT.decode()}
    assert not [name for name in cluster.places if WRONG in data_file(cluster, name).read_bytes()]
    assert not data_file(cluster, "n3", "db.damaged").exists()
    assert "Traceback" not in cluster.places["n3"].log.read_text()


@pytest.mark.long
async def test_older_directory_and_live_truncation_are_rebuilt(tmp_path: Path) -> None:
    """Put an old directory back. Then truncate the file under the running node, which has a command running."""
    async with LocalCluster(tmp_path, flags=["--allow-commands"]) as cluster, Api(cluster.urls) as api:
        directory, old = cluster.places["n3"].data_dir, tmp_path / "old"
        cluster.pause("n3")
        shutil.copytree(directory / "db", old)
        cluster.resume("n3")
        later = await create(api, "later", schedule="@every 1000h", target={"type": "noop"})
        await api.call("GET", f"/v1/jobs/{later['job_id']}", node="n3")
        await api.call("POST", f"/v1/jobs/{later['job_id']}:pause", node="n3")
        await cluster.kill("n3")
        shutil.rmtree(directory / "db")
        old.rename(directory / "db")
        cluster.start("n3", flags=["--tag", "place=n3"])
        assert "older copy" in (await wait_alarm(api, "n3", rebuilt=True))["reason"]
        await api.call("DELETE", "/v1/cluster/alarms?node=n3")

        started, proceed = tmp_path / "started", tmp_path / "proceed"
        script = f"echo once >> {started}; until [ -e {proceed} ]; do sleep 0.1; done"
        target = {"type": "command", "argv": ["sh", "-c", script]}
        job = await create(api, "long", schedule="@every 1000h", target=target, run_on={"place": "n3"}, timeout_s=600)
        await api.call("POST", f"/v1/jobs/{job['job_id']}:run")
        await until("the command to start", lambda: asyncio.to_thread(started.exists), PATIENCE_S)
        # Hold the write lock: a commit in progress would extend the file again, and reads would not fault.
        with open_environment(str(directory / "db")) as environment, environment.begin(write=True):
            os.truncate(data_file(cluster, "n3"), 2 * 4096)
        assert "SIGBUS" in (await wait_alarm(api, "n3", rebuilt=True))["reason"]
        proceed.touch()
        (run,) = await final_runs_of(api, job["job_id"], timeout_s=PATIENCE_S)
        assert (run["state"], started.read_text()) == ("succeeded", "once\n")
        cluster.check_alive()


async def test_single_node_keeps_its_damaged_database_and_says_what_to_do(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, size=1) as cluster, Api(cluster.urls) as api:
        await create(
            api, "pay", schedule="@every 1000h", target=http_target(f"http://127.0.0.1:{free_port()}/{RIGHT.decode()}")
        )
        await cluster.kill("n1")
        change_account(data_file(cluster, "n1"))
        cluster.start("n1", flags=["--bootstrap"])
        await wait_logged(cluster, "n1", "horae cluster restore")
        assert (await get(api, "/readyz", "n1"))[0] == 503
        await cluster.stop("n1")
        assert WRONG in data_file(cluster, "n1").read_bytes()


@pytest.mark.long
async def test_damaged_database_is_deleted_if_the_disk_cannot_hold_both_copies(tmp_path: Path) -> None:
    with closing(SmallDisk(tmp_path / "n3", 64 * MIB)) as disk:
        async with LocalCluster(tmp_path) as cluster, Api(cluster.urls) as api:
            await cluster.kill("n3")
            data_file(cluster, "n3").write_bytes(bytes(16 * MIB))
            disk.fill(leave_bytes=4 * MIB)
            cluster.start("n3")
            await wait_alarm(api, "n3", rebuilt=True)
            await cluster.wait_ready("n3", timeout_s=PATIENCE_S)
            assert not data_file(cluster, "n3", "db.damaged").exists()


@pytest.mark.long
async def test_diverged_replica_is_rebuilt(cluster: LocalCluster, api: Api) -> None:
    """The changed record has a valid checksum, so only the comparison with the other replicas can find it."""
    await cluster.kill("n3")
    environment = open_environment(str(data_file(cluster, "n3").parent))
    with closing(environment), Machine(environment).begin(write=True) as transaction:
        transaction.put(b"stray", b"", db=transaction.tables.quarantine)
    cluster.start("n3")
    assert "digest" in (await wait_alarm(api, "n3", rebuilt=True))["reason"]
    await cluster.wait_ready("n3", timeout_s=PATIENCE_S)
    assert len(set((await digests_at_one_index(cluster, api)).values())) == 1


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
async def test_random_damage_is_harmless_or_repaired(cluster: LocalCluster, api: Api, seed: int) -> None:
    """Damage a stopped or running node ten times. It must serve only the right values, and never exit."""
    rng = random.Random(seed)
    target = http_target(f"http://127.0.0.1:{free_port()}/{RIGHT.decode()}")
    for number in range(50):
        await create(api, f"job-{number}", schedule="@every 1000h", target=target)
    expected = await api.pages("/v1/jobs?limit=500")
    for _ in range(10):
        await cluster.wait_ready("n3", timeout_s=PATIENCE_S)
        if is_stopped := rng.random() < 0.5:
            await cluster.kill("n3")
        rng.choice([flip_bits, flip_bits, truncate])(data_file(cluster, "n3"), rng)
        if is_stopped:
            cluster.start("n3", flags=["--bootstrap"])
        await asyncio.sleep(1.0)

        async def served() -> Json | None:
            cluster.check_alive()
            try:
                status, body = await api.once("GET", "/v1/jobs?limit=500", node="n3")
            except aiohttp.ClientError, OSError, TimeoutError:
                return None
            return body if status == 200 else None

        assert (await until("n3 to serve", served, PATIENCE_S))["items"] == expected
    await cluster.wait_ready("n3", timeout_s=PATIENCE_S)
    before, found, after = cluster.places["n3"].log.read_text().partition("Traceback")
    assert not found, before[-500:] + found + after[:5000]
    assert len(set((await digests_at_one_index(cluster, api)).values())) == 1
