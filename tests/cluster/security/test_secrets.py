"""A secret reaches its targets and appears in no file or response of the node."""

import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from bench.harness.api import Api
from horae_sdk import AsyncClient, verify_signature
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, final_runs_of, http_target, until
from tests.support.cluster.rotation import rotate_keys
from tests.support.cluster.secret_search import CORE, VALUE, contents, find_leaks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

FLAGS = ("--allow-commands", "--access-log", "--log-level", "debug")


class Target:
    """A target that echoes each request. Under /bad/, it responds with a relative redirect instead."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, str | None, dict[str, str], str]] = []
        """Path, parameter k, headers and body of each request."""
        self.url = ""

    async def handle(self, request: web.Request) -> web.Response:
        self.requests.append((request.path, request.query.get("k"), dict(request.headers), await request.text()))
        if request.path.startswith("/bad/"):
            return web.Response(status=302, headers={"Location": "elsewhere"})
        return web.Response(status=200, text=f"echo {request.raw_path} {json.dumps(self.requests[-1])}")


@pytest.fixture
async def target() -> AsyncIterator[Target]:
    created = Target()
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", created.handle)
    async with TestServer(app) as server:
        created.url = str(server.make_url("/"))
        yield created


def targets(url: str) -> Iterator[tuple[str, dict[str, Any]]]:
    reference = "${secret:key}"
    full = {"headers": {"X-Key": f"Bearer {reference}"}, "body": reference, "signing_secret": reference}
    yield "good", http_target(f"{url}good/{reference}?k={reference}", **full)
    yield "bad", http_target(f"{url}bad/{reference}/x", **full)
    yield "refused", http_target(f"http://127.0.0.1:1/{reference}?k={reference}", **full)
    yield "missing", http_target(url, headers={"X-Key": "${secret:other}"})
    env = {"env": {"KEY": reference}}
    yield (
        "command",
        {
            "type": "command",
            "argv": ["/bin/sh", "-c", 'env; printf %s "$KEY" | base64; test "${#KEY}" -gt 30 && exit 7'],
            **env,
        },
    )
    yield "no command", {"type": "command", "argv": ["/nowhere/program"], **env}


async def test_secret_reaches_its_targets_and_does_not_leak(tmp_path: Path, target: Target) -> None:
    root = tmp_path / "cluster"
    async with LocalCluster(root, size=1, flags=FLAGS) as cluster, Api(cluster.urls) as api:
        [url] = cluster.urls.values()
        async with AsyncClient(url, retry_s=0) as client:
            responses = [await client.put_secret("key", VALUE, team="red")]
            runs = []
            for name, spec in targets(target.url):
                receiver = f"{target.url}bad/${{secret:key}}/n"
                notify = {"url": receiver, "on": ["dead"], "signing_secret": "${secret:key}"}
                job = {"name": name, "team": "red", "schedule": RARE_SCHEDULE, "target": spec, "notify": notify}
                job |= {"run_timeout_s": 2} if name == "refused" else {}  # It would wait for its destination.
                created = await client.create_job(job | {"max_retries": 1, "backoff_base_s": 0.1})
                await client.run_job(created["job_id"])
                runs += await final_runs_of(api, created["job_id"])
            responses += [await client.job(run["job_id"]) for run in runs] + runs
            responses += [await client.secret("key", team="red"), await client.secrets()]

        async def was_notified() -> bool:
            return f"/bad/{VALUE}/n" in [path for path, *_ in target.requests]

        await until("a notification is sent", was_notified, 30)
        texts = [json.dumps(responses), *[text async for text in other_responses(url, runs)]]
        await cluster.stop("n1")
    outcomes = [(run["state"], run["attempts"][-1]["status"], run["attempts"][-1].get("detail", "")) for run in runs]
    assert [(state, status) for state, status, _ in outcomes] == [
        ("succeeded", 200),
        ("dead", 302),
        ("dead", None),
        ("dead", None),
        ("dead", 7),
        ("dead", None),
    ]
    assert "bad/***/elsewhere" in outcomes[1][2]
    assert "horae secret set other" in outcomes[3][2]
    path, parameter, headers, body = target.requests[0]
    assert (path, parameter, headers["X-Key"], body) == (f"/good/{VALUE}", VALUE, f"Bearer {VALUE}", VALUE)
    assert find_leaks(root, texts) == []
    assert all(any(echo in text for text in texts) for echo in ("echo /good/***?k=***", "KEY=***\n"))
    assert any(b"Bearer ${secret:key}" in data for _, data in contents(root, texts)), "the search is ineffective"


async def test_literal_credentials_are_in_no_file_and_survive_a_rotation(tmp_path: Path, target: Target) -> None:
    root, key = tmp_path / "cluster", f"signs with {CORE}"
    http = http_target(target.url, headers={"Authorization": f"Bearer {CORE}"}, signing_secret=key)
    command = {"type": "command", "argv": ["/bin/sh", "-c", "env; exit 7"], "env": {"PGPASSWORD": CORE}}
    notify = {"url": f"{target.url}bad/{CORE}/n", "on": ["dead"], "signing_secret": key}
    async with LocalCluster(root, size=1, flags=FLAGS) as cluster, Api(cluster.urls) as api:
        [url] = cluster.urls.values()
        async with AsyncClient(url, retry_s=0) as client:
            job_ids = []
            for name, spec in (("http", http), ("command", command)):
                job = {"name": name, "schedule": RARE_SCHEDULE, "target": spec, "notify": notify, "max_retries": 0}
                job_ids.append((await client.create_job(job))["job_id"])
                await client.patch_job(job_ids[-1], {"priority": 1})
            await client.put_team("red", {"notify": notify})
            await rotate_keys(cluster, "--only", "encryption-key")
            runs = []
            for job_id in job_ids:
                await client.run_job(job_id)
                runs += await final_runs_of(api, job_id)
            await client.put_secret("key", "another value", team="red")

        async def was_notified() -> bool:
            return f"/bad/{CORE}/n" in [path for path, *_ in target.requests]

        await until("a notification is sent", was_notified, 30)
        texts = [text async for text in other_responses(url, runs)]
        await cluster.stop("n1")
    _, _, headers, body = target.requests[0]
    verify_signature(key, headers, body.encode())
    assert headers["Authorization"] == f"Bearer {CORE}"
    assert any("PGPASSWORD=***\n" in text for text in texts)
    assert find_leaks(root, texts) == []


async def other_responses(url: str, runs: list[Any]) -> AsyncIterator[str]:
    """Yield the node's other responses: lists, the audit log, metrics, run logs and a snapshot."""
    paths = ["/v1/jobs", "/v1/secrets/key?team=red", "/v1/audit", "/v1/runs?state=dead", "/v1/upcoming?within=2h"]
    paths += ["/v1/teams", "/v1/cluster", "/metrics", "/openapi.json", "/v1/cluster/snapshot"]
    paths += [f"/v1/runs/{run['run_id']}{part}" for run in runs for part in ("", "/log")]
    async with aiohttp.ClientSession() as session:
        for path in paths:
            async with session.get(url + path) as response:
                assert response.status == 200, (path, await response.text())
                yield (await response.read()).decode("latin-1")
