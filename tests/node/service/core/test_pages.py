"""Cursor pagination."""

import pytest

from node.interface.errors import Malformed
from node.interface.paging import Page
from node.policy.resources import CalendarRequest
from statemachine.model.records import Calendar
from statemachine.queries.read_view import ReadView
from tests.support.node.fixtures import LiveNode


async def calendars(idle: LiveNode, *, limit: int, cursor: str | None = None, listing: str = "x") -> Page[Calendar]:
    reads = idle.service.calendars._reads
    return await reads.page(listing, ReadView.calendars, lambda one: one.name, {"limit": limit, "cursor": cursor})


async def set_calendars(idle: LiveNode, *names: str) -> None:
    for name in names:
        await idle.service.calendars.put(name, CalendarRequest(days=["2026-12-25"]))


async def test_next_page_starts_after_the_last_item_returned(idle: LiveNode) -> None:
    await set_calendars(idle, "a", "b", "c")
    first = await calendars(idle, limit=2)
    assert [item.name for item in first.items] == ["a", "b"]
    await set_calendars(idle, "aa")
    await idle.service.calendars.delete("b")
    second = await calendars(idle, limit=2, cursor=first.next_cursor)
    assert [item.name for item in second.items] == ["c"]
    assert second.next_cursor is None
    assert second.read.applied_index > first.read.applied_index


async def test_exactly_full_last_page_has_no_cursor(idle: LiveNode) -> None:
    await set_calendars(idle, "a", "b")
    page = await calendars(idle, limit=2)
    assert (len(page.items), page.next_cursor) == (2, None)


async def test_cursor_of_another_list_is_rejected(idle: LiveNode) -> None:
    await set_calendars(idle, "a", "b")
    first = await calendars(idle, limit=1)
    with pytest.raises(Malformed):
        await calendars(idle, limit=1, cursor=first.next_cursor, listing="y")
