"""deploy/compose.yaml on a real Docker Engine. It is here because it needs the private network of the test cluster."""

import json
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from horae_sdk import AsyncClient
from tests.support.cluster.conditions import RARE_SCHEDULE, until
from tests.support.kubectl import run
from tests.support.paths import ROOT

FILES = ("admin.token", "ca.pem")


def compose(*arguments: str) -> str:
    return run("docker-compose", "-f", str(ROOT / "deploy/compose.yaml"), *arguments, stdin="")


@pytest.fixture
def engine(docker_socket: str, image_archive: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{docker_socket}")
    run("docker", "load", "-i", str(image_archive))
    yield
    print(compose("logs", "--tail=30"))
    compose("down", "--volumes", "--rmi=all")


@pytest.mark.usefixtures("engine")
async def test_cluster_runs_a_command_on_its_worker_and_keeps_its_data() -> None:
    compose("up", "--wait")
    compose("run", "--rm", "cli", "team", "set", "default", "--target-types", "http,command")
    compose("run", "--rm", "cli", "job", "create", "--name", "hi", "--schedule", RARE_SCHEDULE, "--command", "echo hi")
    token, ca = (compose("run", "--rm", "--entrypoint=cat", "cli", f"/admin/cluster/{name}") for name in FILES)

    compose("down")
    compose("up", "--wait")
    status = json.loads(compose("run", "--rm", "cli", "cluster", "status", "-o", "json"))
    assert [node["node"] for node in status["nodes"] if node["live"]] == ["n1", "n2", "n3"]
    assert sorted(node["role"] for node in status["nodes"]) == ["follower", "follower", "leader"]
    async with AsyncClient(
        "https://127.0.0.1:8101", token=token.strip(), tls=ssl.create_default_context(cadata=ca), retry_s=0
    ) as client:
        [job] = (await client.jobs())["items"]
        started = await client.run_job(job["job_id"])

        async def has_succeeded() -> bool:
            return bool((await client.run(started["run_id"]))["state"] == "succeeded")

        await until("the run to succeed", has_succeeded, 120)
        assert len((await client.tokens())["items"]) == 2
