"""Bounds for reads that go through many records."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import TypeVar

import msgspec

T = TypeVar("T")

TURN = 500
TURN_S = 0.005
"""A scan yields to the event loop after TURN items or this time, whichever comes first."""
SEARCH_S = 1.0
"""Time after which a search for runs returns a short page, which the client continues with the cursor."""
PAGE_BYTES_MAX = 512 * 1024
"""Stored size at which a page ends, even if it has fewer items than requested."""


async def in_turns(items: Iterable[T]) -> AsyncIterator[T]:
    """Iterate over `items`, yielding to the event loop regularly. The consumer's time counts too."""
    clock = asyncio.get_running_loop().time
    started_s = clock()
    for number, item in enumerate(items, 1):
        yield item
        if number % TURN == 0 or clock() - started_s >= TURN_S:
            await asyncio.sleep(0)
            started_s = clock()


def stored_bytes(item: object) -> int:
    """Return the approximate size of a record in the database."""
    return len(msgspec.msgpack.encode(item))


def take_page(items: Iterable[T], limit: int) -> tuple[list[T], bool]:
    """Return the first items, up to `limit` and PAGE_BYTES_MAX but at least one, and whether more follow."""
    page: list[T] = []
    size = 0
    for item in items:
        if len(page) == limit or size >= PAGE_BYTES_MAX:
            return page, True
        page.append(item)
        size += stored_bytes(item)
    return page, False
