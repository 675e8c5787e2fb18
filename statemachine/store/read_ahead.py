"""Ask the kernel for the pages that a scan of a table will read next.

A node opens LMDB without readahead, because most of its reads are single rows. The kernel would fetch a hundred
neighbouring pages for each of them, and evict the pages that are in use. A scan without help then waits for one page at
a time. Its pages are scattered over the file, and LMDB does not name them, so this module reads them off the branch
pages of the table's tree.

These are only hints. A damaged page can make them useless, but the scan itself verifies what it reads.
"""

import os
import struct
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from operator import attrgetter
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

WINDOW_PAGES = 512
"""Pages that are requested together. Finding them means reading the tree from its root."""
REQUEST_PAGES_MAX = 32
"""Pages in one request. Linux ignores what exceeds the readahead size of the device, which is 128 KiB by default."""
DEPTH_MAX = 32
"""The greatest depth of a tree that LMDB supports."""

_DATABASE = struct.Struct("=6xH32xQ")
"""LMDB 0.9's `MDB_db`: the depth of the tree, and its root page."""
_PAGE = struct.Struct("=12xH2x")
"""The header of an `MDB_page`: the end of the 16-bit offsets of its nodes, which follow the header."""
_BRANCH_NODE = struct.Struct("=IHH")
"""The header of an `MDB_node` on a little-endian machine: its child page in two parts, and the length of its key."""
_AFTER_ALL = b"\xff" * 512
"""Longer than the longest key of LMDB."""


class Page(NamedTuple):
    """A page of the tree, and a key that is not above any of its own."""

    first_key: bytes
    page: int


class ReadAhead:
    """The hints for one named database."""

    def __init__(self, data_file: Path, page_bytes: int, name: bytes) -> None:
        self._data_file = data_file
        self._page_bytes = page_bytes
        self._name = name
        self._last_key = b""
        self._covered_until = b""
        """The key up to which a scan that continues from `_last_key` has enough requested pages ahead of it."""

    def request(self, transaction: Any, after: bytes, size: int) -> None:
        """Start reading the pages that hold about `size` bytes of rows after a key. This does not wait for them."""
        is_covered = self._last_key < after < self._covered_until
        self._last_key = after
        if is_covered:
            return
        needed = 2 * size // self._page_bytes + 1  # Pages are at least half full, unless rows were deleted.
        with suppress(OSError, OverflowError, struct.error), self._data_file.open("rb", buffering=0) as file:
            leaves = list(islice(self.leaves(file, transaction, after), WINDOW_PAGES + needed))
            is_last_window = len(leaves) <= WINDOW_PAGES
            self._covered_until = _AFTER_ALL if is_last_window else leaves[WINDOW_PAGES].first_key
            for pages in _ranges(sorted(leaf.page for leaf in leaves)):
                offset = pages.start * self._page_bytes
                os.posix_fadvise(file.fileno(), offset, len(pages) * self._page_bytes, os.POSIX_FADV_WILLNEED)

    def leaves(self, file: BinaryIO, transaction: Any, key: bytes) -> Iterator[Page]:
        """Yield the leaf pages from the one for `key` on, as of the transaction's start."""
        depth, root = _DATABASE.unpack(transaction.get(self._name, b""))
        if 0 < depth <= DEPTH_MAX:
            yield from self._leaves_under(file, Page(b"", root), depth, key)

    def _leaves_under(self, file: BinaryIO, top: Page, depth: int, key: bytes) -> Iterator[Page]:
        if depth == 1:
            yield top
            return
        children = _children(os.pread(file.fileno(), self._page_bytes, top.page * self._page_bytes))
        # The first child has no key of its own: it starts where its parent does.
        children[:1] = [child._replace(first_key=top.first_key) for child in children[:1]]
        start = bisect_right(children, key, lo=1, key=attrgetter("first_key")) - 1
        for child in children[start:]:
            yield from self._leaves_under(file, child, depth - 1, key)


def _ranges(pages: list[int]) -> list[range]:
    """Join sorted pages into ranges of consecutive ones."""
    ranges: list[range] = []
    for page in pages:
        follows_last = bool(ranges) and ranges[-1].stop == page
        if follows_last and len(ranges[-1]) < REQUEST_PAGES_MAX:
            ranges[-1] = range(ranges[-1].start, page + 1)
        else:
            ranges.append(range(page, page + 1))
    return ranges


def _children(page: bytes) -> list[Page]:
    """Return the children of a branch page."""
    (offsets_end,) = _PAGE.unpack_from(page)
    children = []
    for (offset,) in struct.iter_unpack("=H", page[_PAGE.size : offsets_end]):
        low, high, key_bytes = _BRANCH_NODE.unpack_from(page, offset)
        key_start = offset + _BRANCH_NODE.size
        children.append(Page(page[key_start : key_start + key_bytes], high << 32 | low))
    return children
