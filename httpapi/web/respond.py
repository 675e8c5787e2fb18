"""Successful answers: JSON bodies, the headers that say where a read stood, and the pieces of streams."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import msgspec
from aiohttp import web

from node.interface import Page, Read

Item = TypeVar("Item")

APPLIED_INDEX_HEADER = "Horae-Applied-Index"
STALE_HEADER = "Horae-Stale-Seconds"
READ_HEADERS = (APPLIED_INDEX_HEADER, STALE_HEADER)
"""Of answers that were read of the state: where that stood, and how old it may be."""
WRITE_S = 30.0
"""A reader that takes nothing of a stream for so long is cut off."""


def json_response(body: Any, *, status: int = 200, headers: Mapping[str, str] | None = None) -> web.Response:
    return web.Response(body=msgspec.json.encode(body), status=status, content_type="application/json", headers=headers)


def read_headers(read: Read) -> dict[str, str]:
    """The applied index that the read saw and how many seconds it may be behind ('unknown' when this node has not
    reached a majority since it started)."""
    stale = f"{read.stale_s:.3f}" if math.isfinite(read.stale_s) else "unknown"
    return {APPLIED_INDEX_HEADER: str(read.applied_index), STALE_HEADER: stale}


def page_response(page: Page[Item], render_item: Callable[[Item], dict[str, Any]]) -> web.Response:
    """A part of a list, with where the read stood."""
    body = {"items": [render_item(item) for item in page.items], "next_cursor": page.next_cursor}
    return json_response(body, headers=read_headers(page.read))


async def write_piece(request: web.Request, response: web.StreamResponse, data: bytes) -> None:
    """Write a piece of a stream; waits while the socket is full. Raises ConnectionError when the reader has gone, or is
    cut off: what it has then has no proper end, so that it is not taken for the whole."""
    try:
        async with asyncio.timeout(WRITE_S):
            await response.write(data)
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()
        raise ConnectionResetError("the reader takes nothing") from None
