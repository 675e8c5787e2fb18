"""Lists that come in pages: the options of the commands that show them, and how a page ends."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from horae.cli.support.output import Json

if TYPE_CHECKING:
    from httpapi.client.client import Client

LIMIT_DEFAULT = 50
LIMIT_MAX = 500
"""The API's own (LIST_LIMIT_MAX of node/interface/__init__.py), written here so that the command starts without it."""

Command = TypeVar("Command", bound=Callable[..., Any])


def page_options(*, limit: int = LIMIT_DEFAULT, has_all: bool = True) -> Callable[[Command], Command]:
    """`limit` and `cursor`, and with `has_all` also `every`: whether all pages are wanted."""

    def attach(command: Command) -> Command:
        if has_all:
            command = click.option("--all", "every", is_flag=True, help="All pages.")(command)
        command = click.option("--cursor", help="Go on from an earlier answer's next_cursor.")(command)
        limits = click.IntRange(1, LIMIT_MAX)
        return click.option("--limit", type=limits, default=limit, show_default=True, help="How many at most.")(command)

    return attach


def page_work(
    page_at: Callable[..., Awaitable[dict[str, Any]]], *, limit: int, cursor: str | None, every: bool
) -> Callable[[Client], Awaitable[Json]]:
    """What there is to do for a command with `page_options`: `page_at` asks the client that it is given for the page of
    a `limit` and a `cursor`. All pages are shown as one."""

    async def work(client: Client) -> Json:
        if not every:
            return await page_at(client, limit=limit, cursor=cursor)
        from httpapi.client.client import items_of

        items = items_of(lambda after: page_at(client, limit=LIMIT_MAX, cursor=after))
        return {"items": [one async for one in items], "next_cursor": None}

    return work


def with_more(text: str, page: Json, *, has_all: bool = True) -> str:
    """What is shown of a page, and how to come to the next one."""
    if page["next_cursor"] is None:
        return text
    return f"{text}\nmore: --cursor {page['next_cursor']}" + (" (or --all)" if has_all else "")
