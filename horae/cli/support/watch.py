"""`--watch`: an answer that is asked for again and again; redrawn on a terminal, a line for each change in a pipe."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING, Any, Protocol

import click
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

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
    from horae.cli.support.watch import Terminal

    return Terminal(as_text, clean)


class Terminal:
    """A context manager: the terminal is as it was when it ends, with the last answer below."""

    def __init__(
        self, as_text: Callable[[Any], str], clean: Callable[[str], str], console: Console | None = None
    ) -> None:
        self._as_text = as_text
        self._clean = clean
        self._console = console or Console()
        self._live = Live(console=self._console, screen=True, auto_refresh=False)
        self._answer = Text("")

    def __enter__(self) -> Terminal:
        self._live.__enter__()
        return self

    def __exit__(self, *failure: Any) -> None:
        self._live.__exit__(*failure)
        self._answer.overflow = "ignore"
        self._console.print(self._answer, soft_wrap=True)  # whole: an id that is cut cannot be pasted

    def show(self, value: Json) -> None:
        self._answer = Text.from_ansi(self._as_text(value), no_wrap=True, overflow="crop")
        self._live.update(self._answer, refresh=True)

    def troubled(self, message: str) -> bool:
        trouble = Text(f"\n{self._clean(message)}", style="red")
        self._live.update(Group(self._answer, trouble), refresh=True)
        return True
