"""The `--watch` option: poll a request and show each result."""

import sys
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from typing import Any, Protocol
lazy import asyncio

import click
lazy from rich.console import Console, Group
lazy from rich.live import Live
lazy from rich.text import Text

from horae.cli.support.api import call
from horae.cli.support.output import Json, json_line, sanitize, show, wants_table
lazy from horae_sdk import AsyncClient, NoQuorum, Unreachable

WATCH_EVERY_S = 2.0

watch_option = click.option(
    "-w",
    "--watch",
    is_flag=True,
    help="Keep the output up to date until Ctrl-C. If output is piped, print one JSON line per change.",
)


class Screen(Protocol):
    """A destination for polled results and errors."""

    def show(self, value: Json) -> None: ...

    def show_error(self, message: str) -> bool:
        """Handle a failed poll. Return True to keep polling."""
        ...


def show_or_watch(
    server: str,
    work: Callable[[AsyncClient], Awaitable[Json]],
    output: str | None,
    as_text: Callable[[Any], str],
    *,
    watch: bool,
) -> Json | None:
    """Print the result of `work` once and return it or, with `watch`, print it repeatedly until interrupted."""
    if not watch:
        result = call(server, work)
        show(result, output, as_text)
        return result
    is_terminal = sys.stdout is not None and sys.stdout.isatty()
    if not is_terminal and (output == "yaml" or wants_table(output)):
        raise click.UsageError(f"--watch with -o {output} requires a terminal. Omit -o to stream JSON lines.")
    # Ctrl-C is the normal way to stop watching.
    with suppress(KeyboardInterrupt), Terminal(as_text) if wants_table(output) else nullcontext(_Lines()) as screen:
        call(server, lambda client: poll_forever(client, work, screen))
    return None


async def poll_forever(client: AsyncClient, work: Callable[[AsyncClient], Awaitable[Json]], screen: Screen) -> None:
    """Poll until interrupted. Connection and quorum errors are raised on the first poll, or if `screen` gives up."""
    has_result = False
    while True:
        try:
            screen.show(await work(client))
            has_result = True
        except (NoQuorum, Unreachable) as failure:
            if not has_result or not screen.show_error(failure.detail):
                raise
        await _pause()


async def _pause() -> None:
    await asyncio.sleep(WATCH_EVERY_S)


class _Lines:
    """A screen that prints each changed result as one line of JSON."""

    def __init__(self) -> None:
        self._last: str | None = None

    def show(self, value: Json) -> None:
        line = json_line(value)
        if line != self._last:
            click.echo(line)
            self._last = line

    def show_error(self, message: str) -> bool:
        return False


class Terminal:
    """A full-screen live view. On exit, it restores the terminal and prints the last result.

    rich is imported inside the methods to keep --help fast.
    """

    def __init__(self, as_text: Callable[[Any], str], console: Console | None = None) -> None:
        self._as_text = as_text
        self._console = console or Console()
        self._live = Live(console=self._console, screen=True, auto_refresh=False)
        self._result = Text("")

    def __enter__(self) -> Terminal:
        self._live.__enter__()
        return self

    def __exit__(self, *failure: Any) -> None:
        self._live.__exit__(*failure)
        self._result.overflow = "ignore"
        self._console.print(self._result, soft_wrap=True)  # do not crop: IDs must stay copyable

    def show(self, value: Json) -> None:
        self._result = Text.from_ansi(self._as_text(value), no_wrap=True, overflow="crop")
        self._live.update(self._result, refresh=True)

    def show_error(self, message: str) -> bool:
        error = Text(f"\n{sanitize(message)}", style="red")
        self._live.update(Group(self._result, error), refresh=True)
        return True
