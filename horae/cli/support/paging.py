"""Pagination for list commands."""

from collections.abc import Awaitable, Callable
from typing import Any

import click

from horae.cli.support.output import Json, combined, status_line
lazy from horae_sdk import AsyncClient

LIMIT_DEFAULT = 50
LIMIT_MAX = 500
"""Copy of `node.interface.paging.LIST_LIMIT_MAX`, which is too slow to import for --help."""


def page_options[Command: Callable[..., Any]](
    *, limit: int = LIMIT_DEFAULT, has_all: bool = True
) -> Callable[[Command], Command]:
    """Add the --limit and --cursor options. With `has_all`, also add --all, which the command receives as `every`."""
    limits, text = click.IntRange(1, LIMIT_MAX), "Maximum number of items per page."
    return combined(
        click.option("--limit", type=limits, default=limit, show_default=True, help=text),
        click.option("--cursor", help="Fetch the next page. Pass the next_cursor value from the previous page."),
        *([click.option("--all", "every", is_flag=True, help="Fetch all pages.")] if has_all else []),
    )


def page_fetcher(
    page_at: Callable[..., Awaitable[Json]], *, limit: int, cursor: str | None, every: bool, **filters: Any
) -> Callable[[AsyncClient], Awaitable[Json]]:
    """Return a function that fetches the first page with items or, with `every`, all pages merged into one.

    `page_at(client, limit=..., cursor=..., **filters)` must fetch a single page.
    """

    async def work(client: AsyncClient) -> Json:
        items: list[Json] = []
        after, searched = None if every else cursor, 0
        with status_line() as show_progress:
            while True:
                page = await page_at(client, limit=LIMIT_MAX if every else limit, cursor=after, **filters)
                items += page["items"]
                if page["next_cursor"] in (None, after) or (items and not every):
                    return {**page, "items": items}
                after, searched = page["next_cursor"], searched + page.get("scanned", 0)
                so_far = f"{len(items):,} found" + (f", {searched:,} did not match" if searched else "")
                show_progress(f"Searching: {so_far}. Press Ctrl-C to stop.")

    return work


def with_page_hint(text: str, page: Json, *, has_all: bool = True) -> str:
    """Append the options for fetching the next page, if there is one."""
    if page["next_cursor"] is None:
        return text
    return f"{text}\nnext page: --cursor {page['next_cursor']}" + (" (or --all)" if has_all else "")
