"""A progress bar on stderr."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

PROGRESS_MIN_ITEMS = 20
"""Bulk commands show no progress bar for fewer items than this."""


@contextmanager
def progress(label: str, total: int | None, *, min_total: int = 1) -> Iterator[Callable[..., None]]:
    """Yield a function `advance(steps=1)`. `total` is None if unknown.

    The bar is hidden if `total` is below `min_total` or stderr is not a terminal.
    """
    if (total is not None and total < min_total) or sys.stderr is None or not sys.stderr.isatty():
        yield lambda steps=1: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(label, total=total)
        yield lambda steps=1: bar.advance(task, steps)
