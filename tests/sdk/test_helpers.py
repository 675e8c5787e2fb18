"""The client's helpers for pagination, query strings and headers."""

from typing import Any

from horae_sdk._async.client import items_of
from horae_sdk._requests import if_match, with_query

Json = dict[str, Any]

PAGES: dict[str | None, Json] = {
    None: {"items": [{"n": 1}, {"n": 2}], "next_cursor": "a"},
    "a": {"items": [], "next_cursor": "b"},
    "b": {"items": [{"n": 3}], "next_cursor": None},
}


async def test_iteration_continues_past_an_empty_page() -> None:
    requested: list[str | None] = []

    async def page_at(cursor: str | None) -> Json:
        requested.append(cursor)
        return PAGES[cursor]

    assert [item["n"] async for item in items_of(page_at)] == [1, 2, 3]
    assert requested == [None, "a", "b"]


async def test_pages_are_fetched_lazily() -> None:
    requested: list[str | None] = []

    async def page_at(cursor: str | None) -> Json:
        requested.append(cursor)
        return PAGES[cursor]

    items = items_of(page_at)
    assert await anext(items) == {"n": 1}
    assert requested == [None]


def test_query_omits_none_values() -> None:
    assert with_query("/p", {"limit": 2, "cursor": None, "team": "billing"}) == "/p?limit=2&team=billing"


def test_if_match_quotes_the_version() -> None:
    assert if_match(3) == {"If-Match": '"3"'}
    assert if_match(0) == {"If-Match": '"0"'}
    assert if_match(None) == {}
