"""Lists of the command that come in pages."""

from __future__ import annotations

from typing import Any

import click
import pytest
from click.testing import CliRunner

from horae.cli.support.paging import LIMIT_DEFAULT, LIMIT_MAX, page_fetcher, page_options, with_page_hint
from httpapi.client.client import Client
from node.interface import LIST_LIMIT_MAX


@click.command()
@page_options()
def listing(limit: int, cursor: str | None, every: bool) -> None:
    """Says what it was given."""
    click.echo(f"{limit} {cursor} {every}")


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ([], f"{LIMIT_DEFAULT} None False"),
        (["--limit", "2", "--cursor", "abc"], "2 abc False"),
        (["--all"], f"{LIMIT_DEFAULT} None True"),
    ],
)
def test_a_list_takes_a_limit_a_cursor_or_all(given: list[str], said: str) -> None:
    assert CliRunner().invoke(listing, given).output.strip() == said


def test_a_list_asks_for_no_more_than_the_api_gives() -> None:
    assert LIMIT_MAX == LIST_LIMIT_MAX
    assert CliRunner().invoke(listing, ["--limit", str(LIMIT_MAX + 1)]).exit_code == 2


@pytest.mark.parametrize("every", [False, True])
async def test_all_pages_are_shown_as_one_that_has_no_next(every: bool) -> None:
    pages: dict[str | None, dict[str, Any]] = {
        None: {"items": [{"n": 1}], "next_cursor": "a"},
        "a": {"items": [{"n": 2}], "next_cursor": None},
    }

    async def page_at(client: Client, *, limit: int, cursor: str | None) -> dict[str, Any]:
        assert limit == (LIMIT_MAX if every else 7)
        return pages[cursor]

    work = page_fetcher(page_at, limit=7, cursor=None, every=every)
    whole = {"items": [{"n": 1}, {"n": 2}], "next_cursor": None}
    assert await work(Client("http://127.0.0.1:1")) == (whole if every else pages[None])


def test_a_page_says_how_to_come_to_the_next_one() -> None:
    assert with_page_hint("rows", {"next_cursor": None}) == "rows"
    assert with_page_hint("rows", {"next_cursor": "abc"}) == "rows\nmore: --cursor abc (or --all)"
    assert with_page_hint("rows", {"next_cursor": "abc"}, has_all=False) == "rows\nmore: --cursor abc"
