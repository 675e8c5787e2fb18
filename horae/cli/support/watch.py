"""`--watch`: an answer that is asked for again and again; redrawn on a terminal, a line for each change in a pipe."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING, Any, Protocol

import click

from horae.cli.support.api import call
from horae.cli.support.output import Json, clean, show, wants_table

if TYPE_CHECKING:
    from httpapi.client.client import Client

WATCH_EVERY_S = 2.0

watch_option = click.option(
    "-w", "--watch", is_flag=True, help="Go on asking: redrawn on a terminal, a JSON line for each change in a pipe."
)


class Screen(Protocol):
    """Where answers are shown; `troubled` when there is none for now."""

    def show(self, value: Json) -> None: ...

    def troubled(self, message: str) -> bool:
        """Whether to go on asking."""
        ...


def answer_or_watch(
    server: str,
    work: Callable[[Client], Awaitable[Json]],
    output: str | None,
    as_text: Callable[[Any], str],
    *,
    watch: bool,
) -> None:
    """Print what `work` answers, once, or with `watch` again and again until it is interrupted."""
    if not watch:
        show(call(server, work), output, as_text)
        return
    is_terminal = sys.stdout is not None and sys.stdout.isatty()
    if not is_terminal and (output == "yaml" or wants_table(output)):
        raise click.UsageError(
            f"--watch redraws a terminal, and this is none; without -o {output} it streams JSON lines."
        )
    # Ctrl-C is how one leaves it.
    with suppress(KeyboardInterrupt), _terminal(as_text) if wants_table(output) else nullcontext(_Lines()) as screen:
        call(server, lambda client: keep_asking(client, work, screen))


async def keep_asking(
    client: Client,
    work: Callable[[Client], Awaitable[Json]],
    screen: Screen,
    pause: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Until interrupted. A failure ends it at the first try, and later when the screen says so."""
    from httpapi.client.client import NoQuorum, Unreachable

    has_answered = False
    while True:
        try:
            screen.show(await work(client))
            has_answered = True
        except (NoQuorum, Unreachable) as failure:
            if not has_answered or not screen.troubled(str(failure)):
                raise
        await (pause or _pause)()


async def _pause() -> None:
    import asyncio

    await asyncio.sleep(WATCH_EVERY_S)


class _Lines:
    """For programs: each answer that differs from the one before, as JSON on a line."""

    def __init__(self) -> None:
        self._last: bytes | None = None

    def show(self, value: Json) -> None:
        import msgspec

        line = msgspec.json.encode(value)
        if line != self._last:
            click.echo(line)
            self._last = line

    def troubled(self, message: str) -> bool:
        return False


def _terminal(as_text: Callable[[Any], str]) -> AbstractContextManager[Screen]:
    from horae.cli.support.cli_watch_terminal import Terminal

    return Terminal(as_text, clean)
