"""The client's methods, and its failover when nodes fail, time out or are down."""

import asyncio
import socket

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from aiohttp.typedefs import Handler

from horae_sdk import AsyncClient, BadAddress, BadHeader, NoQuorum, Refused, Unreachable
from horae_sdk._requests import parse_addresses
from node.interface.errors import Unavailable
from statemachine.protocol.commands import DeleteJob
from tests.support.dying_server import dying_server
from tests.support.httpapi.backend import JOB, NOW_MS, Backend
from tests.support.httpapi.servers import foreign_server, node_server


@pytest.fixture
def closed_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


async def test_job_lifecycle(client: AsyncClient) -> None:
    created = await client.create_job(JOB)
    job = await client.job(created["job_id"])
    assert (job["name"], job["version"]) == ("beat", 1)
    assert [item["job_id"] async for item in client.all_jobs(team="default", q="beat")] == [created["job_id"]]
    run = await client.run_job(created["job_id"], args={"day": 1})
    assert (await client.run(run["run_id"]))["kind"] == "manual"
    assert [item["run_id"] async for item in client.all_runs(created["job_id"])] == [run["run_id"]]
    assert (await client.cancel_run(run["run_id"], reason="typo"))["reason"] == "cancelled: typo"
    changed = await client.update_job(created["job_id"], JOB | {"args": [1]}, version=1)
    assert (changed["args"], changed["version"], changed["effective"]) == ([1], 2, True)
    assert (await client.patch_job(created["job_id"], {"args": [2]}))["args"] == [2]
    assert (await client.pause_job(created["job_id"], reason="why", version=3))["pause_reason"] == "why"
    assert (await client.resume_job(created["job_id"], from_="paused_at"))["state"] == "active"
    assert await client.delete_job_by_id(created["job_id"], version=5) == {
        "job_id": created["job_id"],
        "effective": True,
    }
    with pytest.raises(Refused) as rejected:
        await client.job(created["job_id"])
    assert (rejected.value.status, rejected.value.definite) == (404, True)


async def test_cluster_status_and_preview(client: AsyncClient) -> None:
    cluster = await client.cluster(consistency="local")
    assert cluster["nodes"][0]["node"] == cluster["node"]
    preview = await client.preview(schedule=["0 2 * * *"], tz="UTC", from_="2026-12-01T00:00:00+01:00", n=1)
    assert preview["ticks"] == ["2026-12-01T02:00:00.000Z"]


async def test_ready_raises_with_the_nodes_reason(backend: Backend) -> None:
    async with node_server(backend) as address, AsyncClient(address, retry_s=0) as client:
        await client.ready()
        backend.not_ready = "scheduling has stalled"
        with pytest.raises(NoQuorum, match="scheduling has stalled"):
            await client.ready()


async def test_runs_are_filtered(backend: Backend, api: TestClient) -> None:
    async with AsyncClient(str(api.make_url("/"))) as client:
        job_id = (await client.create_job(JOB))["job_id"]
        runs = [backend.fire(job_id) for _ in range(3)]
        backend.finish(runs[1], b"done\n")
        page = await client.runs(job_id, states=["succeeded", "dead"], from_="2026-11-30T02:00:00+01:00", limit=5)
        assert [run["run_id"] for run in page["items"]] == [runs[1]]
        assert (await client.runs(job_id, to="2026-11-30T01:00:00Z"))["items"] == []
        assert await client.run_log(runs[1], attempt=1) == b"done\n"


@pytest.mark.slow
async def test_iterators_follow_all_pages(client: AsyncClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae_sdk._async.client.PAGE_ITEMS_MAX", 2)
    for name in "abcde":
        await client.create_job(JOB | {"name": name})
    assert sorted([job["name"] async for job in client.all_jobs()]) == list("abcde")


async def test_error_carries_the_problem_document(client: AsyncClient) -> None:
    with pytest.raises(Refused) as rejected:
        await client.create_job(JOB | {"timeout": 3})
    assert rejected.value.status == 422
    assert rejected.value.errors[0]["path"] == "timeout"
    assert rejected.value.problem["outcome"] == "definite"


async def test_create_uses_the_callers_idempotency_key(client: AsyncClient) -> None:
    first = await client.create_job(JOB, idempotency_key="k")
    assert await client.create_job(JOB | {"idempotency_key": "k"}) == first


async def test_run_uses_the_callers_idempotency_key(backend: Backend) -> None:
    async with node_server(backend) as address, AsyncClient(address, retry_s=0) as client:
        job_id = (await client.create_job(JOB))["job_id"]
        run = await client.run_job(job_id, idempotency_key="r")
        assert (await client.run_job(job_id, idempotency_key="r"))["run_id"] == run["run_id"]


@pytest.mark.slow
async def test_client_fails_over_from_a_dead_address_and_stays(backend: Backend, closed_address: str) -> None:
    async with node_server(backend) as address, AsyncClient(f"{closed_address},{address}", retry_s=0) as client:
        await client.create_job(JOB)
        assert client.address == f"http://{address}"


async def test_client_fails_over_from_a_node_without_a_quorum(backend: Backend) -> None:
    cut_off = backend.add_peer("n2")
    cut_off.fail_with(Unavailable())
    async with (
        node_server(cut_off) as first,
        node_server(backend) as second,
        AsyncClient(f"{first},{second}") as client,
    ):
        assert (await client.create_job(JOB))["version"] == 1


async def test_no_quorum_on_any_node_raises_one_error(backend: Backend, closed_address: str) -> None:
    backend.fail_with(Unavailable())
    async with node_server(backend) as address, AsyncClient(f"{closed_address},{address}", retry_s=0) as client:
        with pytest.raises(NoQuorum) as rejected:
            await client.create_job(JOB)
        assert rejected.value.definite
        assert rejected.value.detail == Unavailable.__doc__


async def test_connection_failure_is_definite(closed_address: str) -> None:
    async with AsyncClient(closed_address, retry_s=0) as client:
        with pytest.raises(Unreachable) as failure:
            await client.create_job(JOB)
    assert failure.value.definite
    assert closed_address in str(failure.value)


async def test_lost_response_is_retried_with_the_same_key(backend: Backend) -> None:
    async with node_server(backend) as real:

        async def drop_response(request: web.Request) -> web.StreamResponse:
            async with AsyncClient(real) as inner:
                await inner.create_job(await request.json(), idempotency_key=request.headers["Idempotency-Key"])
            assert request.transport is not None
            request.transport.close()
            return web.Response()

        async with foreign_server(drop_response) as lossy, AsyncClient(f"{lossy},{real}") as client:
            created = await client.create_job(JOB)
    assert [job.job_id for job in backend.jobs()] == [created["job_id"]]


async def test_delete_with_a_lost_response_succeeds(backend: Backend) -> None:
    async with node_server(backend) as real:
        async with AsyncClient(real) as client:
            job_id = (await client.create_job(JOB))["job_id"]

        async def drop_response(request: web.Request) -> web.StreamResponse:
            if backend.jobs():  # The client repeats a DELETE whose connection broke.
                backend.apply(DeleteJob(now_ms=NOW_MS, job_id=job_id))
            assert request.transport is not None
            request.transport.close()
            return web.Response()

        async with foreign_server(drop_response) as lossy, AsyncClient(f"{lossy},{real}") as client:
            assert await client.delete_job_by_id(job_id) == {"job_id": job_id, "effective": False}
            with pytest.raises(Refused):
                await client.delete_job_by_id(job_id)


async def test_delete_retried_on_a_new_connection_succeeds(backend: Backend) -> None:
    job_id = await backend.create_job()

    @web.middleware
    async def drop_first_response(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        if request.method == "DELETE" and response.status == 200:
            assert request.transport is not None
            request.transport.close()
        return response

    app = backend.app()
    app.middlewares.insert(0, drop_first_response)
    async with TestServer(app) as server, AsyncClient(f"127.0.0.1:{server.port}") as client:
        await client.delete_job_by_id(job_id)
    assert backend.jobs() == []


async def test_write_whose_retry_cannot_connect_is_indefinite() -> None:
    """The first try may have been applied, whatever happens to the second."""
    async with dying_server() as address, AsyncClient(address, retry_s=0) as client:
        with pytest.raises(Unreachable) as failure:
            await client.update_job("a", JOB)
    assert not failure.value.definite


@pytest.mark.slow
async def test_earlier_try_is_replayed_or_makes_a_version_conflict_indefinite(backend: Backend) -> None:
    job_id = await backend.create_job()
    lost: set[str] = set()

    @web.middleware
    async def drop_first_response(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        if request.method not in lost:
            lost.add(request.method)
            assert request.transport is not None
            request.transport.close()
        return response

    app = backend.app()
    app.middlewares.insert(0, drop_first_response)
    async with TestServer(app) as server, AsyncClient(f"127.0.0.1:{server.port}") as client:
        assert (await client.update_job(job_id, dict(JOB) | {"priority": 9}, version=1))["version"] == 2
        assert (await client.patch_job(job_id, {"priority": 8}, version=2))["version"] == 3
        with pytest.raises(Refused) as moved:
            await client.delete_job_by_id(job_id, version=2)
        assert (moved.value.status, moved.value.definite, lost) == (412, False, {"PUT", "PATCH", "DELETE"})
        with pytest.raises(Refused) as moved:
            await client.update_job(job_id, dict(JOB) | {"priority": 9}, version=1)
        assert (moved.value.status, moved.value.definite) == (412, True)


@pytest.mark.parametrize(("method", "definite"), [("GET", True), ("POST", False)])
async def test_timeout_is_indefinite_only_for_writes(method: str, definite: bool) -> None:
    release = asyncio.Event()

    async def hang(request: web.Request) -> web.StreamResponse:
        await release.wait()
        return web.Response()

    async with foreign_server(hang) as address, AsyncClient(address, retry_s=0, timeout_s=0.05) as client:
        with pytest.raises(Unreachable, match=r"0\.05 s") as failure:
            await (client.cluster() if method == "GET" else client.create_job(JOB))
        release.set()
    assert failure.value.definite is definite


@pytest.mark.parametrize("status", [200, 302, 404, 502, 503, 599])
async def test_foreign_response_raises_a_short_client_error(status: int) -> None:
    async def page(request: web.Request) -> web.StreamResponse:
        return web.Response(text="<html>hello</html>" * 100, status=status, content_type="text/html")

    async with foreign_server(page) as address, AsyncClient(address, retry_s=0) as client:
        with pytest.raises((Refused, Unreachable)) as failure:
            await client.create_job(JOB)
    assert len(failure.value.detail) < 300
    assert not failure.value.definite


@pytest.mark.parametrize("text", ["", " , ", "ftp://a", "http://", "http://a:port", "http://a:99999", "http://[x"])
def test_invalid_address_is_rejected(text: str) -> None:
    with pytest.raises(BadAddress):
        parse_addresses(text)


@pytest.mark.parametrize("password", ["s3cret/x", "s3cret,x", "x@y:s3cret/z"])
def test_invalid_address_does_not_show_its_password(password: str) -> None:
    with pytest.raises(BadAddress, match="percent-encoded") as raised:
        parse_addresses(f"http://user:{password}@a:8101")
    assert "s3cret" not in str(raised.value)


async def test_control_characters_in_headers_are_rejected_before_sending() -> None:
    with pytest.raises(BadHeader, match="token"):
        AsyncClient("http://127.0.0.1:1", token="hor_a\r")
    async with AsyncClient("http://127.0.0.1:1") as client:
        with pytest.raises(BadHeader, match="Idempotency-Key"):
            await client.create_job(JOB, idempotency_key="a\nb")


def test_addresses_are_parsed_with_or_without_a_scheme() -> None:
    assert parse_addresses("a:8101, https://b/,http://[::1]:8101") == (
        "http://a:8101",
        "https://b",
        "http://[::1]:8101",
    )
