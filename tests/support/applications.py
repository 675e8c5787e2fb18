"""Real nodes that require tokens, and applications that serve tasks for them."""

from __future__ import annotations

import asyncio
import shutil
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import flask
import httpx
from werkzeug.serving import make_server

from horae_sdk import Client
from horae_sdk.models import RunResponse
from horae_sdk.tasks import Tasks
from node.base.access_keys import cluster_token
from node.base.keyring import read_keyring
from node.launcher.cluster import LocalCluster
from tests.support.paths import ROOT
from tests.support.ports import free_port

SECRET = "a signing secret for tests"
Value = TypeVar("Value")


def eventually(poll: Callable[[], Value | None], timeout_s: float = 60) -> Value:
    """Return the first truthy result of `poll`."""
    deadline = time.monotonic() + timeout_s
    while not (value := poll()):
        assert time.monotonic() < deadline, f"timed out waiting for {poll.__code__}"
        time.sleep(0.05)
    return value


@dataclass
class Nodes:
    """A cluster, and a client with an editor's token of the team `shop`."""

    cluster: LocalCluster
    client: Client
    token: str

    @property
    def addresses(self) -> str:
        return ",".join(self.cluster.urls.values())

    def tasks(self, name: str | None = None, **options: Any) -> Tasks:
        defaults = {"url": "http://127.0.0.1:9/horae", "signing_secret": SECRET, "addresses": self.addresses}
        return Tasks(name or f"app-{uuid.uuid4().hex[:8]}", token=self.token, **defaults | options)

    def run_of(self, job_name: str, *states: str) -> RunResponse:
        """Wait for a run of the job, which may have been deleted, to be in one of the states."""
        return eventually(
            lambda: next((run for run in self.runs(*states) if run["job_name"] == job_name), None),
        )

    def runs(self, *states: str) -> list[RunResponse]:
        return self.client.search_runs(states=states, limit=100)["items"]

    def start_server(self, name: str, command: Sequence[object], port: int, **environment: str) -> None:
        """Start an application's process, which the cluster object controls by name, and wait until it serves."""
        self.cluster.node_environments[name] = self.environment | environment
        self.cluster.start_process(name, list(map(str, command)))

        def is_serving() -> bool:
            self.cluster.check_alive(name)
            try:
                return httpx.post(f"http://127.0.0.1:{port}/horae", verify=False).status_code == 401
            except httpx.TransportError:
                return False

        eventually(is_serving)

    @property
    def environment(self) -> dict[str, str]:
        return {"HORAE_URL": self.addresses, "HORAE_TOKEN": self.token, "PYTHONUNBUFFERED": "1"}

    def output(self, name: str) -> str:
        return self.cluster.log_tail(name, lines=10_000)

    def kill(self, name: str) -> None:
        asyncio.run(self.cluster.kill(name))

    def restart(self, name: str) -> None:
        self.cluster.start(name)
        asyncio.run(self.cluster.wait_ready(name))


@contextmanager
def running_nodes(root: Path, size: int) -> Iterator[Nodes]:
    cluster = LocalCluster(root, size=size, flags=("--auth", "tokens"))
    asyncio.run(cluster.__aenter__())
    try:
        addresses = ",".join(cluster.urls.values())
        bootstrap = cluster_token(read_keyring(cluster.secret_file).cluster_secret.primary, int(time.time()) + 300)
        with Client(addresses, token=bootstrap) as admin:
            token = admin.create_token("application", role="editor", team="shop")["token"]
        with Client(addresses, token=token) as client:
            yield Nodes(cluster, client, token)
    finally:
        asyncio.run(cluster.close())


@contextmanager
def flask_application(nodes: Nodes, **options: Any) -> Iterator[tuple[Tasks, flask.Flask]]:
    """Serve a new application from a thread of this process."""
    port, app = free_port(), flask.Flask("application")
    tasks = nodes.tasks(url=f"http://127.0.0.1:{port}/horae", **options)
    app.post("/horae")(tasks.flask_view)
    server = make_server("127.0.0.1", port, app)
    server.socket.listen(2048)
    threading.Thread(target=server.serve_forever, args=(0.02,)).start()
    try:
        yield tasks, app
    finally:
        server.shutdown()
        tasks.close(0)


def copy_example(name: str, parent: Path, port: int) -> Path:
    """Copy an application from examples/, and change the port in the URL of its endpoint."""
    folder = shutil.copytree(ROOT / "examples" / name, parent / name)
    for file in folder.rglob("*.py"):
        file.write_text(file.read_text().replace("127.0.0.1:8000", f"127.0.0.1:{port}"))
    return folder
