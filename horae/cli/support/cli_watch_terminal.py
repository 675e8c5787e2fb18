"""A terminal that is redrawn: the answer, and beneath it what keeps a newer one away."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from horae.cli.support.output import Json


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
