"""The parts of a response that decide an outcome besides its status: `success_text` and Retry-After."""

import asyncio
from email.utils import formatdate
from typing import Any

import pytest
from aiohttp import web

from executor.base.interface import Outcome, OutcomeKind
from executor.http.executor import HttpExecutor
from executor.registry import check_target
from tests.support.executor.servers import STARTED_MS, Collected, assignment, outcome_of, run, serving, serving_raw

TEXT = '"état":"ok"'


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        (f"{{{TEXT}}}", OutcomeKind.SUCCEEDED),
        ("x" * 300_000 + TEXT + "x" * 300_000, OutcomeKind.SUCCEEDED),
        ('{"état":"error"}', OutcomeKind.FAILED),
        (TEXT.upper(), OutcomeKind.FAILED),
        ("", OutcomeKind.FAILED),
    ],
    ids=["found", "long", "other", "case", "empty"],
)
async def test_a_success_needs_its_text(http: HttpExecutor, body: str, kind: OutcomeKind) -> None:
    log = Collected()
    outcome = await outcome_of(http, web.Response(text=body), log, success_text=TEXT)
    assert (outcome.kind, outcome.status, outcome.is_unconfirmed) == (kind, 200, False)
    assert ("success_text" in str(outcome.detail)) == (kind is OutcomeKind.FAILED)
    assert log.data == body.encode()


async def test_the_text_may_arrive_in_pieces(http: HttpExecutor) -> None:
    log = Collected()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for byte in f'"état"{TEXT}.'.encode():
            log.received.clear()
            writer.write(b"1\r\n%c\r\n" % byte)
            await log.received.wait()
        writer.write(b"0\r\n\r\n")

    async with serving_raw(handle) as url:
        outcome = await run(http, assignment(url, method="GET", success_text=TEXT), log)
    assert outcome == Outcome(kind=OutcomeKind.SUCCEEDED, status=200)


@pytest.mark.parametrize(
    ("response", "kind", "refuses_retry"),
    [
        ({"status": 500, "text": TEXT}, OutcomeKind.FAILED, False),
        ({"status": 202}, OutcomeKind.FAILED, False),
        ({"status": 202, "headers": {"Horae-Completion": "async"}}, OutcomeKind.ACCEPTED, False),
        ({"headers": {"Horae-Retry": "never"}}, OutcomeKind.FAILED, True),
    ],
)
async def test_the_status_and_headers_still_count(
    http: HttpExecutor, response: dict[str, Any], kind: OutcomeKind, refuses_retry: bool
) -> None:
    outcome = await outcome_of(http, web.Response(**response), success_text=TEXT)
    assert (outcome.kind, outcome.refuses_retry) == (kind, refuses_retry)


@pytest.mark.parametrize(("final", "kind"), [(TEXT, OutcomeKind.SUCCEEDED), ("Sign in", OutcomeKind.FAILED)])
async def test_only_the_final_response_is_searched(http: HttpExecutor, final: str, kind: OutcomeKind) -> None:
    async def handle(request: web.Request) -> web.StreamResponse:
        if request.path == "/":
            return web.Response(status=302, headers={"Location": "/final"}, text=TEXT)
        return web.Response(text=final)

    async with serving(handle) as url:
        outcome = await run(http, assignment(url, follow_redirects=True, success_text=TEXT))
    assert outcome.kind is kind
    assert (f"{url}/final" in str(outcome.detail)) == (kind is OutcomeKind.FAILED)


@pytest.mark.parametrize("fields", [{"method": "head", "success_text": "ok"}, {"success_text": "${secret:key}"}])
def test_a_text_that_could_never_be_found_is_rejected(fields: dict[str, Any]) -> None:
    errors = check_target({"type": "http", "url": "https://a.example"} | fields)
    assert [path for path, _ in errors] == ["target.success_text"]


async def test_a_retry_after_date_needs_no_date_header(http: HttpExecutor) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        date = formatdate(STARTED_MS / 1000 + 600, usegmt=True)
        writer.write(f"HTTP/1.1 429 Slow down\r\nRetry-After: {date}\r\nContent-Length: 0\r\n\r\n".encode())

    async with serving_raw(handle) as url:
        outcome = await run(http, assignment(url, method="GET"))
    # uvloop's clock counts whole milliseconds, so a quick request can take no time at all.
    assert outcome.retry_after_s is not None and 570 < outcome.retry_after_s <= 600
