"""Pages of lists, on a node at work."""

from __future__ import annotations

import pytest

from node.interface import CalendarRequest, Malformed, Page
from node.service.core.pages import page_of
from statemachine.model.records import Calendar
from statemachine.queries.read_view import ReadView
from tests.support.node.fixtures import LiveNode


async def calendars(idle: LiveNode, *, limit: int, cursor: str | None = None, listing: str = "x") -> Page[Calendar]:
    def place_of(calendar: Calendar) -> str:
        return calendar.name

    return await page_of(
        idle.service, listing, ReadView.calendars, place_of, limit=limit, cursor=cursor, consistency="linearizable"
    )


async def set_calendars(idle: LiveNode, *names: str) -> None:
    for name in names:
        await idle.service.put_calendar(name, CalendarRequest(days=["2026-12-25"]))


async def test_a_page_goes_on_behind_the_last_item_that_was_shown(idle: LiveNode) -> None:
    await set_calendars(idle, "a", "b", "c")
    first = await calendars(idle, limit=2)
    assert [one.name for one in first.items] == ["a", "b"]
    await set_calendars(idle, "aa")
    await idle.service.delete_calendar("b")
    second = await calendars(idle, limit=2, cursor=first.next_cursor)
    assert [one.name for one in second.items] == ["c"]
    assert second.next_cursor is None
    assert second.read.applied_index > first.read.applied_index


async def test_a_page_that_is_just_full_has_no_next(idle: LiveNode) -> None:
    await set_calendars(idle, "a", "b")
    page = await calendars(idle, limit=2)
    assert (len(page.items), page.next_cursor) == (2, None)


async def test_a_cursor_of_another_list_is_refused(idle: LiveNode) -> None:
    await set_calendars(idle, "a", "b")
    first = await calendars(idle, limit=1)
    with pytest.raises(Malformed):
        await calendars(idle, limit=1, cursor=first.next_cursor, listing="y")
