"""Pages of the lists that a snapshot goes through in their own order: calendars, teams, tokens, backfills."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeVar

from node.interface import Consistency, Page
from node.service.core.cursors import decode_cursor, encode_cursor
from node.service.core.reads import Reads
from node.service.core.scans import take_page
from statemachine.queries.read_view import ReadView

T = TypeVar("T")


async def page_of(
    reads: Reads,
    listing: str,
    items_after: Callable[[ReadView, str | None], Iterator[T]],
    place_of: Callable[[T], str],
    *,
    limit: int,
    cursor: str | None,
    consistency: Consistency,
) -> Page[T]:
    """The next `limit` items of the list of this name (cursors.py). `items_after` goes through them behind the place of
    an item; it may raise NotFound. Raises Malformed for a cursor of another list, Unavailable."""
    after = decode_cursor(listing, cursor)
    index = await reads.stand_at(consistency)
    with reads.open_at(index) as (snapshot, read):
        items, has_more = take_page(items_after(snapshot, after), limit)
    more = encode_cursor(listing, place_of(items[-1])) if has_more else None
    return Page(items=items, next_cursor=more, read=read)
