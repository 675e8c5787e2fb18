"""Follow the install and key rotation runbooks on one cluster, while a job that uses a secret runs every second."""

import re
import shutil
import time
from datetime import datetime

import aiohttp
import pytest

from horae_sdk import AsyncClient, Refused
from node.base.access_keys import cluster_token, completion_token
from node.base.keyring import read_keyring
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, http_target, until
from tests.support.cluster.machines import FIRST, THREE, WAIT_S, Site, block, site
from tests.support.cluster.rotation import rotate_keys
from tests.support.cluster.sink import RecordedRequest, Sink

__all__ = ["site"]

VALUE = "value-of-the-secret"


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
    await site.install()
    assert await site.members() == {"n1": "0.1", "n2": "0.2", "n3": "0.3"}
    secret_file = site.root / "secret"
    old = read_keyring(site.root / FIRST / "secret")
    async with site.client() as client:
        job_id, attempt = await start_jobs(client, sink)
        line = await site.invite(flags="--nodes 2")
        await site.run(site.join_command(line, "0.4"))  # It gets the secret that is about to be replaced.

        (site.root / "0.2/secret").write_bytes(old.encode()[:90])
        await site.logged("0.2", "keeping the previous keys")
        await site.run(block("rotate-keys.md", "copy-secret.sh <<"))
        assert "from before a key rotation" in await site.refused(site.join_command(line, "0.5"))
        site.serve("0.4")
        await site.logged("0.4", "no cluster secret in common")

        async def readyz_names_the_cause() -> bool:
            async with aiohttp.ClientSession() as session:
                response = await session.get(f"{site.url('0.4')}/readyz", ssl=site.tls())
                return "no cluster secret in common" in await response.text()

        await until("/readyz names the cause", readyz_names_the_cause, WAIT_S)
        await site.run(block("rotate-keys.md", "--only encryption-key"))
        new = read_keyring(secret_file)
        [cluster_secret], [encryption_key] = new.cluster_secret.fingerprints, new.encryption_key.fingerprints
        assert not {cluster_secret, encryption_key} & {
            *old.cluster_secret.fingerprints,
            *old.encryption_key.fingerprints,
        }
        keys = await site.run(block("rotate-keys.md", "keys status"))
        assert len(re.findall(f"7 +{cluster_secret} +{encryption_key} +ok", keys)) == 3
        assert (await client.cluster())["keys"]["secrets_by_key"] == {encryption_key: 1}
        assert (await client.secret("key"))["version"] == 1

        async with site.client(token=cluster_token(old.cluster_secret.primary, int(time.time()) + 300)) as intruder:
            with pytest.raises(Refused, match="invalid"):
                await intruder.cluster()
        completion = completion_token(old.cluster_secret.primary, attempt.run_id, attempt.token)
        async with site.client(token=completion) as target:
            completed = await target.complete_run(attempt.run_id, fence_token=attempt.token, outcome="succeeded")
            assert completed["state"] == "succeeded"

        shutil.copy(secret_file, site.root / "0.4/secret")
        await site.promoted("0.4")
        assert list(await site.members()) == ["n1", "n2", "n3", "n4"]
        await check_every_tick_succeeded(client, sink, job_id)
    assert [process.exit_status for process in site.processes.values()] == [""] * 4

    await site.wipe(*THREE, "0.4")
    with (site.root / FIRST / "horae.toml").open("a") as config:
        config.write("bootstrap = true\nbootstrap_wait_s = 0\n")
    site.serve(*THREE)
    for machine in THREE:
        await site.logged(machine, "check that its disk is mounted")
    create = "horae job create --name lost --schedule @daily --tz UTC --noop"
    assert "nothing was changed" in await site.refused(create)
    assert not any("founding member" in site.log_file(machine).read_text() for machine in THREE)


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
