"""A secret of a team on a real node: its targets get it, and nothing that the node keeps or tells holds it."""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from bench.harness.api import Api
from bench.harness.local_cluster import LocalCluster
from httpapi.client.client import Client
from tests.support.cluster.conditions import final_runs_of, http_target

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

CORE = "Plugh0Xyzzy1Waldo2Fred3Garply4Thud5"
VALUE = f'{CORE} "&?/\u00fc'
FLAGS = ("--allow-commands", "--access-log", "--log-level", "debug")


class Target:
    """Takes what it is sent; under /bad/ it answers with a redirect that repeats where it was called."""

    def __init__(self) -> None:
        self.seen: list[tuple[str, str | None, dict[str, str], str]] = []
        """Path, parameter k, headers and body of each request."""
        self.url = ""

    async def handle(self, request: web.Request) -> web.Response:
        self.seen.append((request.path, request.query.get("k"), dict(request.headers), await request.text()))
        if request.path.startswith("/bad/"):
            return web.Response(status=302, headers={"Location": "elsewhere"})
        return web.Response(status=200, text=f"echo {request.raw_path} {json.dumps(self.seen[-1])}")


@pytest.fixture
async def target() -> AsyncIterator[Target]:
    made = Target()
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", made.handle)
    async with TestServer(app) as server:
        made.url = str(server.make_url("/"))
        yield made


def drafts(url: str) -> Iterator[tuple[str, dict[str, Any]]]:
    reference = "${secret:key}"
    full = {"headers": {"X-Key": f"Bearer {reference}"}, "body": reference, "signing_secret": reference}
    yield "good", http_target(f"{url}good/{reference}?k={reference}", **full)
    yield "bad", http_target(f"{url}bad/{reference}/x", **full)
    yield "refused", http_target(f"http://127.0.0.1:1/{reference}?k={reference}", **full)
    yield "missing", http_target(url, headers={"X-Key": "${secret:other}"})
    said = {"env": {"KEY": reference}}
    yield (
        "command",
        {
            "type": "command",
            "argv": ["/bin/sh", "-c", 'env; printf %s "$KEY" | base64; test "${#KEY}" -gt 30 && exit 7'],
            **said,
        },
    )
    yield "no command", {"type": "command", "argv": ["/nowhere/program"], **said}


async def test_its_value_reaches_its_targets_and_is_nowhere_else(tmp_path: Path, target: Target) -> None:
    root = tmp_path / "cluster"
    async with LocalCluster(root, size=1, flags=FLAGS) as cluster, Api(cluster.urls) as api:
        [url] = cluster.urls.values()
        async with Client(url) as client:
            answers = [await client.put_secret("key", VALUE, team="red")]
            runs = []
            for name, draft in drafts(target.url):
                receiver = f"{target.url}bad/${{secret:key}}/n"
                notify = {"url": receiver, "on": ["dead"], "signing_secret": "${secret:key}"}
                job = {"name": name, "team": "red", "schedule": "@every 1h", "target": draft, "notify": notify}
                made = await client.create_job(job | {"max_retries": 1, "backoff_base_s": 0.1})
                await client.run_job(made["job_id"])
                runs += await final_runs_of(api, made["job_id"])
            answers += [await client.job(run["job_id"]) for run in runs] + runs
            answers += [await client.secret("key", team="red"), await client.secrets()]
        texts = [json.dumps(answers), *[text async for text in told(url, runs)]]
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
    assert "has no secret other" in outcomes[3][2]
    path, parameter, headers, body = target.seen[0]
    assert (path, parameter, headers["X-Key"], body) == (f"/good/{VALUE}", VALUE, f"Bearer {VALUE}", VALUE)
    assert f"/bad/{VALUE}/n" in [path for path, *_ in target.seen], "a notification"
    where = [place for place, data in everything(root, texts) if holds(data)]
    assert where == []
    assert all(any(echo in text for text in texts) for echo in ("echo /good/***?k=***", "KEY=***\n"))
    assert any(b"Bearer ${secret:key}" in data for _, data in everything(root, texts)), "the search finds what is there"


async def told(url: str, runs: list[Any]) -> AsyncIterator[str]:
    """What else the node says: lists, records of changes, events, metrics, logs, a backup."""
    paths = ["/v1/jobs", "/v1/secrets/key?team=red", "/v1/audit", "/v1/runs?state=dead", "/v1/upcoming?within=2h"]
    paths += ["/v1/teams", "/v1/cluster", "/metrics", "/openapi.json", "/v1/cluster/snapshot"]
    paths += [f"/v1/runs/{run['run_id']}{part}" for run in runs for part in ("", "/log")]
    async with aiohttp.ClientSession() as session:
        for path in paths:
            async with session.get(url + path) as response:
                assert response.status == 200, (path, await response.text())
                yield (await response.read()).decode("latin-1")


def everything(root: Path, texts: list[str]) -> Iterator[tuple[str, bytes]]:
    yield from ((f"answer {number}", text.encode("latin-1", "replace")) for number, text in enumerate(texts))
    yield from ((str(path), path.read_bytes()) for path in sorted(root.rglob("*")) if path.is_file())


def holds(data: bytes) -> bool:
    """The longest part of the value that looks the same in every spelling; or that in base64, wherever it begins."""
    core = CORE.encode()
    spelt = [base64.b64encode(b"\0" * shift + core)[4:-4] for shift in range(3)]
    return any(form in data for form in (core, core[::-1], core.hex().encode(), *spelt))
