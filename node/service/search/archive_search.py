"""Search the archive's files in a thread, so that the search does not stall the event loop."""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import BinaryIO

from node.archive.store import ArchiveStore
from node.base.clock import Clock
from node.base.s3 import in_store_thread
from node.interface.errors import Unavailable
from node.service.core.paging import PAGE_BYTES_MAX, SEARCH_S
from statemachine.model.history_files import HistoryFile
lazy from node.archive.parquet.query import Query

SEARCHES_MAX = 4
"""Concurrent searches on one node. One team gets up to half."""
EMPTY_SEARCH_S = 5.0
"""SEARCH_S for a search that has found nothing yet."""

logger = logging.getLogger(__name__)


class _Unreadable(Exception):
    def __init__(self, file: HistoryFile) -> None:
        self.file = file


async def search[T](store: ArchiveStore, clock: Clock, files: list[HistoryFile], ask: Callable[[Query], T]) -> T:
    """Return what `ask` finds in `files`. Raise Unavailable if a file that is needed cannot be read.

    If the local copy of such a file is missing or damaged, another member's is fetched first.
    """
    is_abandoned, started_s = Event(), clock.monotonic()

    def is_out_of_time(found: int) -> bool:
        if is_abandoned.is_set():
            raise Unavailable("The request was cancelled.")
        return clock.monotonic() - started_s > (SEARCH_S if found else EMPTY_SEARCH_S)

    def run() -> T:
        query = Query(files, lambda file: _open(store, file), bytes_max=PAGE_BYTES_MAX, is_out_of_time=is_out_of_time)
        return ask(query)

    repaired: set[HistoryFile] = set()
    try:
        while True:
            try:
                return await in_store_thread(run)
            except _Unreadable as error:
                file = error.file
            if file in repaired:
                if file.store is not None and store.bucket is not None and store.bucket.is_down:
                    raise Unavailable("The archived runs are in S3, which is not responding. Retry later.")
                raise Unavailable(f"Cannot read the history file {file.path}. Retry, or use another node.")
            repaired.add(file)
            await store.fetch_intact([file])
    finally:
        is_abandoned.set()


@contextmanager
def _open(store: ArchiveStore, file: HistoryFile) -> Iterator[BinaryIO]:
    try:
        source = store.source(file)
    except Unavailable:
        raise _Unreadable(file) from None
    try:
        with source.open("rb", buffering=0) if isinstance(source, Path) else source as opened:
            yield opened
    except (OSError, ValueError) as error:
        logger.warning("failed to read the history file %s: %s", file.path, error)
        raise _Unreadable(file) from None
