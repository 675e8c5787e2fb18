"""Tests for token authentication on a node process."""

import json
import os
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from chaos.live.http import LoginFailed, log_in, open_session
from node.launcher.process import HORAE
from tests.support.horae.processes import Node

pytestmark = pytest.mark.cluster


def status(url: str, token: str | None = None) -> int:
    request = urllib.request.Request(url)
    if token is not None:
        request.add_header("Authorization", f"Bearer {token}")
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return int(response.status)
    except urllib.error.HTTPError as refusal:
        return refusal.code


def horae(*arguments: str, **environment: str) -> str:
    return subprocess.run(
        [*HORAE, *arguments],
        env=os.environ | environment,
        check=True,
        capture_output=True,
        text=True,
        timeout=60,
    ).stdout.strip()


@pytest.fixture
def secured_node(node: Node) -> Node:
    node.start_up("--auth", "tokens")
    return node


def test_first_token_requires_the_cluster_secret(secured_node: Node, tmp_path: Path) -> None:
    url = f"http://{secured_node.http}"
    assert [status(f"{url}{path}") for path in ("/healthz", "/v1/jobs", "/metrics")] == [200, 401, 401]
    assert status(f"{url}/v1/jobs", "hor_cluster_9999999999_" + "0" * 64) == 401
    first = horae("token", "bootstrap", "--cluster-secret-file", str(secured_node.directory / "secret"))
    created = json.loads(horae("token", "create", "root", "--role", "admin", HORAE_TOKEN=first, HORAE_URL=url))
    assert status(f"{url}/v1/jobs", created["token"]) == 200
    assert status(f"{url}/metrics", created["token"]) == 200
    horae("token", "revoke", created["token_id"], HORAE_TOKEN=created["token"], HORAE_URL=url)
    assert status(f"{url}/v1/jobs", created["token"]) == 401


@pytest.mark.long
async def test_live_chaos_obtains_a_token_with_the_cluster_secret(secured_node: Node) -> None:
    """Live chaos nodes listen on non-loopback addresses, so they require tokens."""
    url = f"http://{secured_node.http}"
    async with open_session() as session:
        await log_in(session, url, secured_node.directory / "secret")
        async with session.get(f"{url}/v1/jobs") as response:
            assert response.status == 200
        with pytest.raises(LoginFailed, match="409"):
            await log_in(session, url, secured_node.directory / "secret")


async def test_live_chaos_reports_a_missing_secret_file(tmp_path: Path) -> None:
    async with open_session() as session:
        with pytest.raises(LoginFailed, match="nowhere"):
            await log_in(session, "http://127.0.0.1:1", tmp_path / "nowhere")
