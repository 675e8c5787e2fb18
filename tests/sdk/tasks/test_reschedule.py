"""A move that races with a worker, against the API of an in-memory cluster."""

import json
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from chaos.fuzz.api import Api
from chaos.fuzz.cluster import MemoryCluster
from horae_sdk import Client
from horae_sdk.tasks import Tasks
from horae_sdk.tasks.jobs import Jobs
from statemachine.model.cluster_version import VERSION_MAX
from tests.support.node.memory_cluster import EPOCH_MS
from tests.support.statemachine.driver import set_version


@pytest.mark.slow
@pytest.mark.parametrize("starts", [False, True])
def test_a_task_that_starts_meanwhile_is_not_moved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, starts: bool
) -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        if starts and request.method == "PATCH":
            poll = {"worker": "w", "tasks": ["remind"], "concurrency": 1, "capacity": 1, "sequence": 1}
            assert cluster.wait_for(api.request("POST", "/v1/applications/shop:poll", poll, {})).body["runs"]
        body = json.loads(request.content or "null")
        reply = cluster.wait_for(api.request(request.method, request.url.raw_path.decode(), body, {}))
        kind = "application/json" if reply.ok else "application/problem+json"
        return httpx.Response(reply.status, json=reply.body, headers={"Content-Type": kind})

    with closing(MemoryCluster(tmp_path, lambda _: {}, epoch_ms=EPOCH_MS)) as cluster:
        set_version(cluster.machine, VERSION_MAX)
        cluster.run(4.3)
        api, client = Api(cluster.serving[0].node.service, "n1"), Client(transport=httpx.MockTransport(respond))
        monkeypatch.setattr(Jobs, "test_client", client)

        @Tasks("shop").task(name="remind")
        def remind() -> None: ...

        remind.schedule("k", "0s")
        cluster.run(1)
        is_moved = remind.reschedule("k", "3d")
        assert (is_moved, client.get_job("shop.remind.k")["version"]) == ((False, 1) if starts else (True, 2))
