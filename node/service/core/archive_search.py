"""Run a search of the archive's files in a thread, so that it does not stall the event loop."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event
from typing import Any, BinaryIO

from node.archive.store import ArchiveStore
from node.base.clock import Clock
from node.history.selection import Newest, Selection
from node.interface import Unavailable
from node.service.core.scans import PAGE_BYTES_MAX
from statemachine.model.history_files import HistoryFile

SEARCH_S = 1.0
"""Time after which a search returns a short page, which the client continues with the cursor."""
EMPTY_SEARCH_S = 5.0
"""The same for a search that has found nothing yet."""
REPAIR_S = 5.0
"""Time to wait for a copy of a missing or damaged file. The copy continues after the request has failed."""

logger = logging.getLogger(__name__)


async def search(
    store: ArchiveStore, clock: Clock, files: list[HistoryFile], selection: Selection, limit: int
) -> Newest:
    """Return the newest selected runs in `files`. Raise Unavailable if a file that is needed cannot be read."""
    loop, is_abandoned, started_s = asyncio.get_running_loop(), Event(), clock.monotonic()

    def is_out_of_time(found: int) -> bool:
        if is_abandoned.is_set():
            raise Unavailable("The request was cancelled.")
        return clock.monotonic() - started_s > (SEARCH_S if found else EMPTY_SEARCH_S)

    def wait_for(work: Coroutine[Any, Any, object]) -> None:
        with suppress(TimeoutError):
            asyncio.run_coroutine_threadsafe(work, loop).result(REPAIR_S)

    @contextmanager
    def open_file(file: HistoryFile) -> Iterator[BinaryIO]:
        try:
            source = store.source(file)
        except Unavailable:
            wait_for(store.fetch([file]))
            source = store.source(file)
        try:
            with source.open("rb", buffering=0) if isinstance(source, Path) else source as opened:
                yield opened
        except (OSError, ValueError) as error:
            logger.warning("failed to read the history file %s: %s", file.path, error)
            if isinstance(source, Path):
                wait_for(store.verify(file))  # if it is damaged, the next request fetches another copy
            raise Unavailable(f"Cannot read the history file {file.path}. Retry, or use another node.") from None

    def run() -> Newest:
        from node.history.query import Query  # only nodes that have an archive load pyarrow

        return Query(files, open_file, bytes_max=PAGE_BYTES_MAX, is_out_of_time=is_out_of_time).newest(selection, limit)

    try:
        return await asyncio.to_thread(run)
    finally:
        is_abandoned.set()
