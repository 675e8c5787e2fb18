"""Tests for pagination."""

import json
from typing import Any

import click
import pytest
from click.testing import CliRunner

from horae.cli.support.paging import LIMIT_DEFAULT, LIMIT_MAX, page_fetcher, page_options, with_page_hint
from horae_sdk import AsyncClient
from node.interface.paging import LIST_LIMIT_MAX
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server


@click.command()
@page_options()
def listing(limit: int, cursor: str | None, every: bool) -> None:
    """Print the parsed options."""
    click.echo(f"{limit} {cursor} {every}")


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ([], f"{LIMIT_DEFAULT} None False"),
        (["--limit", "2", "--cursor", "abc"], "2 abc False"),
        (["--all"], f"{LIMIT_DEFAULT} None True"),
    ],
)
def test_page_options_are_parsed(given: list[str], expected: str) -> None:
    assert CliRunner().invoke(listing, given).output.strip() == expected


def test_limit_matches_the_api_maximum() -> None:
    assert LIMIT_MAX == LIST_LIMIT_MAX
    assert CliRunner().invoke(listing, ["--limit", str(LIMIT_MAX + 1)]).exit_code == 2


@pytest.mark.parametrize("every", [False, True])
async def test_all_option_merges_pages(every: bool) -> None:
    pages: dict[str | None, dict[str, Any]] = {
        None: {"items": [{"n": 1}], "next_cursor": "a"},
        "a": {"items": [{"n": 2}], "next_cursor": None},
    }

    async def page_at(client: AsyncClient, *, limit: int, cursor: str | None) -> dict[str, Any]:
        assert limit == (LIMIT_MAX if every else 7)
        return pages[cursor]

    work = page_fetcher(page_at, limit=7, cursor=None, every=every)
    whole = {"items": [{"n": 1}, {"n": 2}], "next_cursor": None}
    assert await work(AsyncClient("http://127.0.0.1:1", retry_s=0)) == (whole if every else pages[None])


def test_page_hint_shows_the_next_cursor() -> None:
    assert with_page_hint("rows", {"next_cursor": None}) == "rows"
    assert with_page_hint("rows", {"next_cursor": "abc"}) == "rows\nnext page: --cursor abc (or --all)"
    assert with_page_hint("rows", {"next_cursor": "abc"}, has_all=False) == "rows\nnext page: --cursor abc"


def test_a_search_continues_until_it_has_a_result_or_ends(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.search.job_listing.JOBS_SCAN_MAX", 1)
    for name in (*(f"job-{number}" for number in range(14)), "the-needle", "last"):
        server.backend.create_job(name=name)
    assert [job["name"] for job in json.loads(horae("job", "list", "-q", "needle").stdout)["items"]] == ["the-needle"]
    assert json.loads(horae("job", "list", "-q", "absent").stdout) == {"items": [], "next_cursor": None}
