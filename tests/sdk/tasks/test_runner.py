"""The runner's decisions, against a scripted cluster. tests/cluster/applications uses real nodes."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from datetime import UTC, datetime

import httpx
import pytest

from horae_sdk.tasks import Run, jobs, runner
from horae_sdk.tasks.context import CURRENT_RUN
from horae_sdk.tasks.runner import Attempt, Runner
from tests.support.applications import eventually


class Cluster:
    """Answers heartbeats with `status` and `lease`, and records them and the completions by run ID."""

    def __init__(self) -> None:
        self.status, self.lease = 200, "2035-01-01T00:00:00Z"
        self.is_stopping = False
        self.heartbeats: list[str] = []
        self.completed: dict[str, str] = {}
        self.runner = Runner(threads=1, tls=None)

    def respond(self, request: httpx.Request) -> httpx.Response:
        run_id, verb = request.url.path.removeprefix("/v1/runs/").split(":")
        response = httpx.Response(self.status, json={"lease_until": self.lease})
        if verb == "heartbeat":
            self.heartbeats.append(run_id)
            if self.is_stopping:
                return httpx.Response(409, json={})
        elif response.is_success:
            self.completed[run_id] = json.loads(request.content)["outcome"]
        return response

    def call(self, run_id: str, function: Callable[[], object]) -> bool:
        run = Run(run_id=run_id, attempt=1, due_at=datetime.now(UTC), fence_token=1)
        fields = {"loop": None, "scope": nullcontext, "addresses": ["http://n1"], "completion_token": ""}
        return self.runner.accept(Attempt(task="task", run=run, call=function, **fields))


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    scripted = Cluster()
    monkeypatch.setattr(httpx, "HTTPTransport", lambda **_: httpx.MockTransport(scripted.respond))
    monkeypatch.setattr(runner, "IDLE_S", 0.01)
    monkeypatch.setattr(runner, "RETRY_S_MAX", 0.01)
    yield scripted
    scripted.runner.drain(0)


def test_function_starts_once_and_only_with_a_lease(cluster: Cluster) -> None:
    calls, lease, cluster.lease = [], cluster.lease, None
    assert [cluster.call("a", lambda: calls.append(cluster.lease)) for _ in range(2)] == [True, True]
    eventually(lambda: len(cluster.heartbeats) > 3)
    cluster.lease = lease
    eventually(lambda: cluster.completed == {"a": "succeeded"})
    assert calls == [lease]


def test_stop_is_confirmed_only_after_the_function_returns(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "HEARTBEATS_PER_LEASE", 1000)
    started, stopped, release = threading.Event(), threading.Event(), threading.Event()
    cluster.call("running", lambda: (started.set(), CURRENT_RUN.get().stop.wait(60), stopped.set(), release.wait(60)))
    assert started.wait(60)
    cluster.call("waiting", lambda: None)
    eventually(lambda: cluster.heartbeats.count("waiting") > 1)
    cluster.is_stopping = True
    assert stopped.wait(60)
    eventually(lambda: cluster.completed == {"waiting": "failed"})
    release.set()
    eventually(lambda: cluster.completed.get("running") == "failed")


@pytest.mark.slow
def test_full_process_refuses_attempts(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "ATTEMPTS_MAX", 2)
    cluster.lease = None
    assert [cluster.call(run_id, lambda: None) for run_id in "abc"] == [True, True, False]


@pytest.mark.slow
def test_waiting_function_does_not_start_on_a_lapsed_lease(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jobs, "HEARTBEAT_S", 0.4)
    started, release, statuses = threading.Event(), threading.Event(), []
    cluster.call("running", lambda: (started.set(), release.wait(60)))
    assert started.wait(60)
    cluster.call("waiting", lambda: statuses.append(cluster.status))
    eventually(lambda: "waiting" in cluster.heartbeats)
    for step in (lambda: setattr(cluster, "status", 503), release.set):
        step()
        cluster.heartbeats.clear()
        eventually(lambda: cluster.heartbeats.count("waiting") > 30)  # They are at least 10 ms apart.
    cluster.status = 200
    eventually(lambda: len(cluster.completed) == 2)
    assert statuses == [200]
