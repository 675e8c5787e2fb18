"""What requests of the client's calls are made of."""

from __future__ import annotations

from httpapi.client.client import Json, if_match, items_of, query_of

PAGES: dict[str | None, Json] = {
    None: {"items": [{"n": 1}, {"n": 2}], "next_cursor": "a"},
    "a": {"items": [], "next_cursor": "b"},
    "b": {"items": [{"n": 3}], "next_cursor": None},
}


async def test_a_list_is_gone_through_page_after_page_past_an_empty_one() -> None:
    asked: list[str | None] = []

    async def page_at(cursor: str | None) -> Json:
        asked.append(cursor)
        return PAGES[cursor]

    assert [item["n"] async for item in items_of(page_at)] == [1, 2, 3]
    assert asked == [None, "a", "b"]


async def test_no_page_is_asked_for_before_the_one_before_it_is_used_up() -> None:
    asked: list[str | None] = []

    async def page_at(cursor: str | None) -> Json:
        asked.append(cursor)
        return PAGES[cursor]

    items = items_of(page_at)
    assert await anext(items) == {"n": 1}
    assert asked == [None]


def test_a_query_has_what_was_given() -> None:
    assert query_of(limit=2, cursor=None, team="billing") == [("limit", "2"), ("team", "billing")]


def test_a_change_names_the_version_that_it_is_of() -> None:
    assert if_match(3) == {"If-Match": '"3"'}
    assert if_match(0) == {"If-Match": '"0"'}
    assert if_match(None) == {}
