"""POST /v1/jobs:batch, which streams one result per line while it reads the request."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from aiohttp import ClientPayloadError, web
from aiohttp.test_utils import TestClient

import httpapi.framework.batch
import httpapi.framework.respond
from httpapi.formats import examples
from httpapi.formats.problem import TooSlow
from httpapi.framework.batch import LINE_BYTES_MAX, Batch, read_lines
from node.interface.errors import HoraeError, Malformed, Overloaded, TooLarge
from node.interface.jobs import JobCreated
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.problems import assert_field_error

NDJSON = {"Content-Type": "application/x-ndjson"}


def line(name: str, **changes: Any) -> str:
    return json.dumps({"name": name, "schedule": "@every 60s", "target": {"type": "noop"}} | changes)


async def send(api: TestClient, body: Any, **headers: str) -> list[dict[str, Any]]:
    response = await api.post("/v1/jobs:batch", data=body, headers=NDJSON | headers)
    assert response.status == 200, await response.text()
    assert response.content_type == "application/x-ndjson"
    return [json.loads(text) for text in (await response.text()).splitlines()]


async def test_each_line_gets_a_result_in_order(api: TestClient) -> None:
    body = "\n".join([line("a"), "", line("b", max_retires=3), "{", line("a"), line("c")])
    results = await send(api, body)
    assert [(result["line"], result["status"]) for result in results] == [
        (1, 201),
        (3, 422),
        (4, 400),
        (5, 409),
        (6, 201),
    ]
    assert list(results[0]) == ["line", "status", "job_id", "next_run_at", "version"]
    assert_field_error(results[1]["problem"], "max_retires", '"max_retries"')
    assert results[3]["problem"]["outcome"] == "definite"
    names = [job["name"] for job in (await (await api.get("/v1/jobs")).json())["items"]]
    assert sorted(names) == ["a", "c"]


async def test_documented_example_is_idempotent(api: TestClient) -> None:
    first = await send(api, examples.BATCH)
    again = await send(api, examples.BATCH)
    assert [item["status"] for item in first] == [201, 201]
    assert [item["status"] for item in again] == [200, 200]
    assert [item["job_id"] for item in first] == [item["job_id"] for item in again]


async def test_request_key_applies_to_lines_without_their_own(api: TestClient) -> None:
    body = "\n".join([line("a"), line("b", idempotency_key="mine")])
    first = await send(api, body, **{"Idempotency-Key": "whole"})
    again = await send(api, body, **{"Idempotency-Key": "whole"})
    assert [item["status"] for item in first + again] == [201, 201, 200, 200]
    alone = await api.post("/v1/jobs", json=json.loads(line("b")), headers={"Idempotency-Key": "mine"})
    assert alone.status == 200


async def test_invalid_key_fails_only_its_line(api: TestClient) -> None:
    results = await send(api, "\n".join([line("a", idempotency_key=" "), line("b")]))
    assert [result["status"] for result in results] == [422, 201]


async def test_results_are_sent_before_the_request_ends(api: TestClient) -> None:
    seen = asyncio.Event()

    async def lines() -> AsyncIterator[bytes]:
        yield line("a").encode() + b"\n"
        await seen.wait()
        yield line("b").encode()

    async with api.post("/v1/jobs:batch", data=lines(), headers=NDJSON) as response:
        first = json.loads(await response.content.readline())
        seen.set()
        second = json.loads(await response.content.readline())
    assert [(item["line"], item["status"]) for item in (first, second)] == [(1, 201), (2, 201)]


async def test_closing_the_result_stream_cancels_pending_lines(backend: Backend) -> None:
    """Regression test: a BaseException used to escape here and stop the node."""
    started, cancelled = asyncio.Event(), asyncio.Event()

    async def slow(*_: Any, **__: Any) -> JobCreated:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()
        raise AssertionError("unreachable")

    async def lines() -> AsyncIterator[bytes]:
        yield b"{"  # not JSON
        await asyncio.sleep(0)  # sends the first group
        yield line("a").encode()
        await asyncio.Event().wait()

    backend.intercept("jobs.create_many", slow)
    before = asyncio.all_tasks()
    results = Batch(backend.service, key=None).results(lines())
    assert (await anext(results))[0]["status"] == 400
    await started.wait()
    await results.aclose()
    assert cancelled.is_set()
    assert asyncio.all_tasks() == before


async def test_client_that_does_not_read_gets_an_incomplete_response(
    api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(httpapi.framework.respond, "WRITE_S", 0.1)
    closed = asyncio.Event()

    async def endless(*_: Any) -> AsyncIterator[list[dict[str, Any]]]:
        try:
            while True:
                yield [{"line": 1, "detail": "x" * 65_536}]
        finally:
            closed.set()

    monkeypatch.setattr(Batch, "results", endless)
    async with api.post("/v1/jobs:batch", data=line("a"), headers=NDJSON) as response:
        await closed.wait()
        with pytest.raises(ClientPayloadError):
            await response.read()


@pytest.mark.slow
async def test_request_is_read_even_if_results_are_not(api: TestClient) -> None:
    """A client that sends everything before it reads must not deadlock."""
    body = "\n".join(line(f"job-{number}") for number in range(2_000))
    results = await send(api, body)
    assert [result["line"] for result in results] == list(range(1, 2_001))


async def test_line_limit_ends_the_batch(api: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(httpapi.framework.batch, "BATCH_LINES_MAX", 2)
    results = await send(api, "\n".join(line(name) for name in "abcd"))
    assert [(result["line"], result["status"]) for result in results] == [(1, 201), (2, 201), (3, 413)]


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["BATCH_BYTES_MAX", "LINE_BYTES_MAX"])
async def test_byte_limits_end_the_batch(api: TestClient, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(httpapi.framework.batch, limit, 200)

    async def body() -> AsyncIterator[bytes]:
        yield line("a").encode() + b"\n"
        yield b" " * 300

    results = await send(api, body())
    assert results[-1]["status"] == 413
    assert [result["line"] for result in results] == list(range(1, len(results) + 1))


async def test_oversized_content_length_is_rejected_at_once(api: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("httpapi.routes.jobs.BATCH_BYTES_MAX", 10)
    response = await api.post("/v1/jobs:batch", data=line("a"), headers=NDJSON)
    assert response.status == 413


async def test_other_content_types_are_rejected(api: TestClient) -> None:
    response = await api.post("/v1/jobs:batch", data=line("a"), headers={"Content-Type": "application/json"})
    assert response.status == 415


async def test_line_is_retried_while_the_log_is_overloaded(
    backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(httpapi.framework.batch, "OVERLOADED_WAIT_S", 0)
    rejections = 3

    async def overloaded_at_first(create_many: Any, jobs: list[Any]) -> Any:
        nonlocal rejections
        rejections -= 1
        if rejections >= 0:
            return [*await create_many(jobs[:-1]), Overloaded()]
        return await create_many(jobs)

    backend.intercept("jobs.create_many", overloaded_at_first)
    assert [item["status"] for item in await send(api, "\n".join(map(line, "abc")))] == [201] * 3


async def test_internal_error_is_reported_in_its_lines_result(backend: Backend, api: TestClient) -> None:
    backend.intercept("jobs.create_many", AsyncMock(side_effect=RuntimeError("secret detail")))
    [result] = await send(api, line("a"))
    assert result["status"] == 500
    assert result["problem"]["outcome"] == "indefinite"
    assert "secret" not in json.dumps(result)


@pytest.mark.plants_bug
async def test_line_that_fails_in_the_state_machine_does_not_fail_its_group(
    api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_for_b(job: Any) -> None:
        assert job.name != "b"

    monkeypatch.setattr("statemachine.jobs.put.job_error", fail_for_b)
    assert [item["status"] for item in await send(api, "\n".join(map(line, "abc")))] == [201, 500, 201]


async def test_first_line_with_a_name_wins_across_groups(api: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(httpapi.framework.batch, "CREATED_JOBS_MAX", 3)
    results = await send(api, "\n".join(map(line, "abcdefg" * 3)))
    assert [item["status"] for item in results] == [201] * 7 + [409] * 14


async def lines_read(readany: Callable[[], Awaitable[bytes]]) -> tuple[list[bytes], HoraeError | None]:
    """Return the lines of a body whose chunks come from `readany`, and the error that ended it early, if any."""
    request: Any = SimpleNamespace(content=SimpleNamespace(readany=readany))
    lines: list[bytes] = []
    try:
        async for line in read_lines(request):
            lines.append(line)  # noqa: PERF401 - keep the lines read before an error
    except HoraeError as error:
        return lines, error
    return lines, None


async def pieces_read(*pieces: bytes) -> tuple[list[bytes], HoraeError | None]:
    left = [*pieces, b""]

    async def readany() -> bytes:
        return left.pop(0)

    return await lines_read(readany)


async def test_lines_may_be_split_across_chunks() -> None:
    assert await pieces_read(b"a", b"b\nc", b"\n", b"\nd\ne\nf", b"g") == (
        [b"ab", b"c", b"", b"d", b"e", b"fg"],
        None,
    )


async def test_long_line_in_one_chunk_is_rejected() -> None:
    lines, error = await pieces_read(b"a\n" + b"x" * (LINE_BYTES_MAX + 1) + b"\nb\n")
    assert lines == [b"a"]
    assert isinstance(error, TooLarge)


@pytest.mark.slow
async def test_reading_a_line_in_many_chunks_takes_linear_time() -> None:
    """A chunk's cost must not grow with the line's length so far, as it would if the line were copied."""
    pieces = [b"y"] * 2_000

    async def cpu_s(length: int) -> float:
        started_s = time.thread_time()
        [line_], error = await pieces_read(b"x" * (length - len(pieces)), *pieces)
        assert (len(line_), error) == (length, None)
        return time.thread_time() - started_s

    # Copying happens in C, where lines cannot be counted. The best of several ratios does not depend on machine load.
    assert min([await cpu_s(LINE_BYTES_MAX) / await cpu_s(len(pieces) + 1) for _ in range(5)]) < 2


@pytest.mark.parametrize("error", [ConnectionResetError(104, "gone"), web.RequestPayloadError("cut")])
async def test_client_disconnect_is_malformed_and_drops_the_partial_line(error: Exception) -> None:
    chunks: list[bytes | Exception] = [b"a\nb", error]

    async def readany() -> bytes:
        piece = chunks.pop(0)
        if isinstance(piece, Exception):
            raise piece
        return piece

    lines, error = await lines_read(readany)
    assert lines == [b"a"]
    assert isinstance(error, Malformed)


async def test_slow_body_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(httpapi.framework.batch, "BATCH_WAIT_S", 0.01)

    pieces = [b"a\n", b"b"]

    async def readany() -> bytes:
        if not pieces:
            await asyncio.Event().wait()
        return pieces.pop(0)

    lines, error = await lines_read(readany)
    assert lines == [b"a"]
    assert isinstance(error, TooSlow)
