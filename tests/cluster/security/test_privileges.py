"""Privilege escalation on real nodes: a member that requires tokens, and a loopback learner with `--auth none`."""

import json
import time
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from bench.harness.api import Api, Json
from node.base.access_keys import cluster_token
from node.base.keyring import read_keyring
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import api_time, create, final_runs_of, http_target, runs_of, until

NEW_ADMIN = {"name": "stolen", "role": "admin"}


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    nodes = LocalCluster(tmp_path, size=1, learners=1, flags=("--allow-commands",))
    try:
        nodes.start("n1", flags=("--auth", "tokens", "--deny-egress", "127.0.0.0/8", "--tag", "node=n1"))
        await nodes.wait_ready("n1")
        yield nodes
    finally:
        await nodes.close()


async def test_a_team_editor_cannot_become_admin(cluster: LocalCluster, api: Api, tmp_path: Path) -> None:
    await check_learner_never_serves_anonymously(cluster, api)
    bootstrap = cluster_token(read_keyring(tmp_path / "secret").cluster_secret.primary, int(time.time()) + 300)
    async with Api(cluster.urls, token=bootstrap) as admin:
        created = await admin.call("POST", "/v1/tokens", json={"name": "red", "role": "editor", "team": "red"})
        async with Api(cluster.urls, token=created["token"]) as editor:
            url = f"{cluster.urls['n2']}/v1/tokens"
            run = await run_once(editor, "steal", target=http_target(url), args=NEW_ADMIN, run_on={"node": "n2"})
            assert run["attempts"][0]["status"] == 401
            assert (await editor.call("POST", "/v1/runs:redrive", json={"job_id": run["job_id"]}))["redriven"] == 1
            await check_commands_are_rejected(cluster, editor, created["token"], run["job_id"])
            target = http_target(url.replace("127.0.0.1", "0.0.0.0"))
            run = await run_once(editor, "alias", target=target, run_on={"node": "n1"}, run_timeout_s=3)
            assert "--deny-egress" in run["attempts"][0]["detail"]
            await check_revocation(admin, editor)
        assert [token["name"] for token in await admin.pages("/v1/tokens")] == ["red"]


async def run_once(api: Api, name: str, **fields: object) -> Json:
    job = await create(api, name, team="red", run_at=api_time(time.time() + 3600), max_retries=0, **fields)
    await api.call("POST", f"/v1/jobs/{job['job_id']}:run")
    return (await final_runs_of(api, job["job_id"]))[0]


async def check_learner_never_serves_anonymously(cluster: LocalCluster, anonymous: Api) -> None:
    async def status() -> int | None:
        try:
            return (await anonymous.once("GET", "/v1/jobs?consistency=local", node="n2"))[0]
        except aiohttp.ClientError:
            return None

    cluster.pause("n1")  # the learner starts with an empty replica and cannot catch up
    cluster.start("n2", flags=("--auth", "none", "--tag", "node=n2"))
    assert await until("the learner responds", status, 30) == 503
    cluster.resume("n1")
    await cluster.wait_ready("n1", "n2")
    assert await status() == 401


async def check_commands_are_rejected(cluster: LocalCluster, editor: Api, token: str, job_id: str) -> None:
    target = {"type": "command", "argv": ["cat", "secret"]}
    job = {"name": "read", "team": "red", "schedule": "@every 1d", "target": target}
    for method, path, body in [
        ("POST", "/v1/jobs", job),
        ("PUT", f"/v1/jobs/{job_id}", job),
        ("PATCH", f"/v1/jobs/{job_id}", {"target": target}),
    ]:
        status, problem = await editor.once(method, path, json=body)
        assert (status, [error["path"] for error in problem["errors"]]) == (403, ["target.type"])
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/x-ndjson"}
    async with aiohttp.request(
        "POST", f"{cluster.urls['n2']}/v1/jobs:batch", data=json.dumps(job), headers=headers
    ) as response:
        assert "urn:horae:error:target-not-granted" in await response.text()
    assert (await editor.once("PUT", "/v1/teams/red", json={"target_types": ["command"]}))[0] == 403


async def check_revocation(admin: Api, editor: Api) -> None:
    await admin.call("PUT", "/v1/teams/red", json={"target_types": ["http", "command"]})
    target = {"type": "command", "argv": ["true"]}
    job_id = (await create(editor, "tick", team="red", schedule="@every 1s", max_retries=0, target=target))["job_id"]
    await until("a command succeeds", lambda: runs_of(editor, job_id, "&state=succeeded"), 20)
    await admin.call("DELETE", "/v1/teams/red")
    run, *_ = await until("a command is denied", lambda: runs_of(editor, job_id, "&state=dead"), 20)
    assert "--target-types" in run["attempts"][0]["detail"]
    for path in (f"/v1/jobs/{job_id}:run", f"/v1/runs/{run['run_id']}:redrive"):
        assert (await editor.once("POST", path))[0] == 403
