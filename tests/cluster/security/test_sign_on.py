"""`horae login` on three real nodes, through a failover and an outage of the provider."""

import asyncio
import json
import re
from pathlib import Path
from subprocess import PIPE

import aiohttp
import pytest

from horae.cli.support.contexts import contexts_path, read_contexts
from horae_sdk import AsyncClient, Refused
from node.launcher.cluster import LocalCluster
from node.launcher.process import HORAE
from tests.support.cluster.cli import horae
from tests.support.sso.provider import RunningProvider, running_provider


async def login(provider: RunningProvider, servers: str) -> None:
    command = await asyncio.create_subprocess_exec(*HORAE, "login", "--server", servers, stdin=PIPE, stderr=PIPE)
    [url] = re.findall(r"http\S+", (await command.stderr.readuntil(b"Code from")).decode())
    async with aiohttp.request("GET", await provider.sign_in(url, "root")) as page:
        [code] = re.findall(r'id="code">(.*?)<', await page.text())
    _, output = await command.communicate(f"{code}\n".encode())
    assert command.returncode == 0, output


@pytest.mark.long
@pytest.mark.cluster
async def test_session_and_jobs_outlast_the_leader_and_the_provider(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    with running_provider(tmp_path) as provider:
        async with LocalCluster(tmp_path / "nodes", flags=("--sso-config", str(provider.config))) as cluster:
            servers = ",".join(cluster.urls.values())
            await login(provider, servers)
            [context] = read_contexts(contexts_path()).known.values()
            assert contexts_path().stat().st_mode & 0o077 == 0
            cookie = {"horae-session": context.session}
            url, undrain = cluster.urls["n1"], {"node": "n2", "undo": True}
            async with aiohttp.ClientSession(url, cookies=cookie, headers={"Origin": url}) as browser:
                forwarded = await (await browser.post("/v1/cluster:drain", json=undrain)).json()
                assert forwarded.get("node") == "n2", forwarded
                leader = (await (await browser.get("/v1/cluster")).json())["leader"]

            provider.configure(down=True)
            await cluster.kill(leader)
            cluster.start(leader)
            await cluster.wait_ready(*cluster.urls)
            async with AsyncClient(cluster.urls[leader], token=context.session) as client:
                await client.create_job({"name": "a", "schedule": "@yearly", "tz": "UTC", "target": {"type": "noop"}})
                assert (await horae("job", "run", "a", "--wait", "--server", cluster.urls[leader]))[0] == 0
                checks = json.JSONDecoder().raw_decode((await horae("doctor", "-o", "json"))[1])[0]
                assert f"{leader} cannot use the provider {provider.issuer}" in str(checks)

                assert (await horae("logout"))[0] == 0
                assert read_contexts(contexts_path()).named(context.name).session is None
                with pytest.raises(Refused) as refusal:
                    await client.jobs()  # This read makes the node catch up, if it has not applied the logout yet.
                    await client.whoami()
                assert refusal.value.status == 401
