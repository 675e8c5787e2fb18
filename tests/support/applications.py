"""Real nodes that require tokens, and applications that run tasks for them."""

import asyncio
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
from anyio.from_thread import start_blocking_portal

from horae_sdk import Client
from horae_sdk.models import RunResponse
from horae_sdk.tasks import Tasks
from node.base.access_keys import cluster_token
from node.base.keyring import read_keyring
from node.launcher.cluster import LocalCluster
from tests.support.manual import CURRENT, Manual


def eventually[Value](poll: Callable[[], Value | None], timeout_s: float = 60) -> Value:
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
        defaults = {"environment": "production", "addresses": self.addresses}
        return Tasks(name or f"app-{uuid.uuid4().hex[:8]}", token=self.token, **defaults | options)

    def run_of(self, job_name: str, *states: str) -> RunResponse:
        """Wait for a run of the job, which may have been deleted, to be in one of the states."""
        return eventually(
            lambda: next((run for run in self.runs(*states) if run["job_name"] == job_name), None),
        )

    def runs(self, *states: str) -> list[RunResponse]:
        return self.client.search_runs(states=states, limit=100)["items"]

    def start_worker(self, name: str, command: Sequence[object], **environment: str) -> None:
        """Start an application's process, which the cluster object controls by name."""
        self.cluster.node_environments[name] = self.environment | environment
        self.cluster.start_process(name, list(map(str, command)))

    def start_server(self, name: str, command: Sequence[object], port: int, **environment: str) -> None:
        """Start a process as `start_worker` does, and wait until it serves."""
        self.start_worker(name, command, **environment)

        def is_serving() -> bool:
            self.cluster.check_alive(name)
            try:
                return bool(httpx.get(f"http://127.0.0.1:{port}/", verify=False).status_code)
            except httpx.TransportError:
                return False

        eventually(is_serving)

    @property
    def environment(self) -> dict[str, str]:
        return {
            "HORAE_URL": self.addresses,
            "HORAE_TOKEN": self.token,
            "HORAE_ENVIRONMENT": "production",
            "PYTHONUNBUFFERED": "1",
        }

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
def working(tasks: Tasks, concurrency: int = 4, grace_s: float = 0) -> Iterator[None]:
    """Run the application's lifespan, and so a worker, in threads of this process."""
    lifespan = tasks.lifespan(concurrency=concurrency, grace_s=grace_s)
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(lifespan):
        yield


def copy_example(name: str, parent: Path, manual: Manual = CURRENT) -> Path:
    """Copy an application from examples/."""
    return manual.copy(f"examples/{name}", parent / name)
