"""Successful responses: JSON bodies, read and version headers, and stream chunks."""

import asyncio
import math
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from typing import Any

import msgspec
from aiohttp import web

from httpapi.formats import render
from httpapi.formats.operations import BINARY
from node.interface.errors import HoraeError
from node.interface.paging import Page, Read
from node.service.scheduler import Scheduler
from statemachine.model.records import Run

APPLIED_INDEX_HEADER = "Horae-Applied-Index"
STALE_HEADER = "Horae-Stale-Seconds"
READ_HEADERS = (APPLIED_INDEX_HEADER, STALE_HEADER)
WRITE_S = 30.0
"""A client that reads nothing of a response for this long is disconnected."""


def json_response(body: Any, *, status: int = 200, headers: Mapping[str, str] | None = None) -> web.Response:
    return web.Response(body=msgspec.json.encode(body), status=status, content_type="application/json", headers=headers)


def etag(version: int) -> dict[str, str]:
    """Return the ETag header for a resource version."""
    return {"ETag": f'"{version}"'}


def read_headers(read: Read) -> dict[str, str]:
    """Return a read's applied index and staleness. Staleness is 'unknown' until the node first reaches a quorum."""
    stale = f"{read.stale_s:.3f}" if math.isfinite(read.stale_s) else "unknown"
    return {APPLIED_INDEX_HEADER: str(read.applied_index), STALE_HEADER: stale}


def page_response[Item](page: Page[Item], render_item: Callable[[Item], dict[str, Any]], **more: Any) -> web.Response:
    """Return one page of a list, with the read headers. `more` has further fields of the body."""
    body = {"items": [render_item(item) for item in page.items], "next_cursor": page.next_cursor, **more}
    return json_response(body, headers=read_headers(page.read))


def run_response(api: Scheduler, run: Run, **options: Any) -> web.Response:
    """Return a run with its job's name. `options` are those of `json_response`."""
    return json_response(_run_body(api, run, api.runs.job_names([run])), **options)


def run_page_response(api: Scheduler, page: Page[Run]) -> web.Response:
    """Return one page of runs with their jobs' names."""
    names = api.runs.job_names(page.items)
    return page_response(page, lambda run: _run_body(api, run, names))


def _run_body(api: Scheduler, run: Run, names: Mapping[str, str]) -> dict[str, Any]:
    body = render.run(run, names.get(run.job_id))
    return body | {"dismissed": True} if api.dead_runs.is_dismissed(run) else body


async def write_chunk(request: web.Request, response: web.StreamResponse, data: bytes) -> None:
    """Write part of a stream, waiting while the socket is full. Raise ConnectionError if the client is gone or stalls.

    A stalled connection is aborted, so that the client cannot mistake a partial response for a complete one.
    """
    try:
        async with asyncio.timeout(WRITE_S):
            await response.write(data)
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()
        raise ConnectionResetError("the client stopped reading") from None


async def stream_bytes(request: web.Request, chunks: AsyncGenerator[bytes]) -> web.StreamResponse:
    """Send a binary response. A failure after the first chunk aborts the connection."""
    async with aclosing(chunks):
        first = await anext(chunks, b"")  # before the headers, so that an early failure is a normal error response
        # Without this header, nginx would copy the response to a temporary file.
        response = web.StreamResponse(headers={"Content-Type": BINARY, "X-Accel-Buffering": "no"})
        try:
            await response.prepare(request)
            await write_chunk(request, response, first)
            async for chunk in chunks:
                await write_chunk(request, response, chunk)
        except ConnectionError, TimeoutError, HoraeError:
            if request.transport is not None:
                request.transport.abort()
    return response
