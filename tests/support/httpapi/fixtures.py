"""Fixtures and helpers that serve a Backend over HTTP in the test's event loop."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient, TestServer

from horae_sdk import AsyncClient
from tests.support.httpapi.backend import JOB, Backend, open_backend
from tests.support.httpapi.openapi_check import with_openapi_check
from tests.support.httpapi.threaded import Server, serve_in_thread

EXAMPLE_JOB: dict[str, Any] = {
    "name": "nightly-report",
    "team": "billing",
    "schedule": "0 2 * * *",
    "tz": "Europe/Berlin",
    "target": {"type": "http", "url": "https://billing.example/report", "headers": {"X-Env": "prod"}},
    "args": {"kind": "daily"},
    "timeout_s": 600,
    "max_retries": 3,
    "priority": 5,
    "overlap_policy": "skip",
    "misfire_policy": "run_once",
    "idempotency_key": "c0ffee",
}


@asynccontextmanager
async def serve(backend: Backend, **options: Any) -> AsyncIterator[TestClient]:
    """Serve the backend and yield a client. Every response is checked against the OpenAPI document."""
    async with TestClient(TestServer(with_openapi_check(backend.app(**options)))) as client:
        backend.open_session(f"127.0.0.1:{client.port}")
        yield client


@pytest.fixture
def backend() -> Iterator[Backend]:
    with open_backend() as backend:
        yield backend


@pytest.fixture
async def api(backend: Backend) -> AsyncIterator[TestClient]:
    """An HTTP client of the `backend` fixture."""
    async with serve(backend) as client:
        yield client


@pytest.fixture(scope="module")
def empty_node() -> Iterator[Server]:
    with serve_in_thread(lambda backend: with_openapi_check(backend.app(requests_per_s=0))) as server:
        yield server


@pytest.fixture
async def empty_api(empty_node: Server) -> AsyncIterator[ClientSession]:
    """A cheaper `api` for reads and refused requests. A module shares its node, so the test fails if it writes."""
    index = empty_node.backend.log.shared.index
    async with ClientSession(empty_node.address) as client:
        yield client
    assert empty_node.backend.log.shared.index == index, "the test wrote to the log"


@pytest.fixture
async def client(api: TestClient) -> AsyncIterator[AsyncClient]:
    """Horae's Python client, connected to the `backend` fixture."""
    async with AsyncClient(str(api.make_url("/")), retry_s=0) as client:
        yield client


@dataclass
class Pair:
    """Two nodes with the same replicated state and separate run logs. Node n1 is the leader."""

    n1: Backend
    n2: Backend
    clients: dict[str, TestClient]

    async def queued_run(self) -> str:
        """Create a job and return the ID of its first run."""
        return self.n1.fire(await self.n1.create_job())


@pytest.fixture
async def pair(backend: Backend, api: TestClient) -> AsyncIterator[Pair]:
    peer = backend.add_peer()
    async with serve(peer) as client:
        yield Pair(backend, peer, {"n1": api, "n2": client})


async def send(api: TestClient, verb: str, path: str, body: Any = None, *, status: int = 200) -> Any:
    """Send a JSON request, check the status of the response, and return its body."""
    response = await api.request(verb, path, json=body)
    assert response.status == status, await response.text()
    return await response.json()


async def create_job(api: TestClient, **fields: Any) -> dict[str, Any]:
    """Create JOB over HTTP with the given fields replaced, and return the response body."""
    response = await api.post("/v1/jobs", json=JOB | fields)
    assert response.status == 201, await response.text()
    return await response.json()
