"""Ask the kernel for the pages that a scan of a table will read next.

A node opens LMDB without readahead, because most of its reads are single rows. The kernel would fetch a hundred
neighbouring pages for each of them, and evict the pages that are in use. A scan without help then waits for one page at
a time. Its pages are scattered over the file, and LMDB does not name them, so this module reads them off the branch
pages of the table's tree.

These are only hints. A damaged page can make them useless, but the scan itself verifies what it reads.
"""

from __future__ import annotations

import os
import struct
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO

DEPTH_MAX = 32
"""The greatest depth of a tree that LMDB supports."""

_DATABASE = struct.Struct("=6xH32xQ")
"""LMDB 0.9's `MDB_db`: the depth of the tree, and its root page."""
_PAGE = struct.Struct("=12xH2x")
"""The header of an `MDB_page`: the end of the 16-bit offsets of its nodes, which follow the header."""
_BRANCH_NODE = struct.Struct("=IHH")
"""The header of an `MDB_node` on a little-endian machine: its child page in two parts, and the length of its key."""


class ReadAhead:
    """The hints for one named database."""

    def __init__(self, data_file: Path, page_bytes: int, name: bytes) -> None:
        self._data_file = data_file
        self._page_bytes = page_bytes
        self._name = name

    def request(self, transaction: Any, after: bytes, size: int) -> None:
        """Start reading the pages that hold about `size` bytes of rows after a key. This does not wait for them."""
        count = 2 * size // self._page_bytes + 1  # Pages are at least half full, unless rows were deleted.
        with suppress(OSError, OverflowError, struct.error), self._data_file.open("rb", buffering=0) as file:
            for page in sorted(islice(self.leaves(file, transaction, after), count)):
                os.posix_fadvise(file.fileno(), page * self._page_bytes, self._page_bytes, os.POSIX_FADV_WILLNEED)

    def leaves(self, file: BinaryIO, transaction: Any, key: bytes) -> Iterator[int]:
        """Yield the numbers of the leaf pages from the one for `key` on, as of the transaction's start."""
        depth, root = _DATABASE.unpack(transaction.get(self._name, b""))
        if 0 < depth <= DEPTH_MAX:
            yield from self._leaves_under(file, root, depth, key)

    def _leaves_under(self, file: BinaryIO, page: int, depth: int, key: bytes) -> Iterator[int]:
        if depth == 1:
            yield page
            return
        first_keys, children = _branches(os.pread(file.fileno(), self._page_bytes, page * self._page_bytes))
        start = bisect_right(first_keys, key, lo=1) - 1  # The first child has no key: it takes all lower ones.
        for child in children[start:]:
            yield from self._leaves_under(file, child, depth - 1, key)


def _branches(page: bytes) -> tuple[list[bytes], list[int]]:
    """Return the first key and the page number of each child of a branch page."""
    (offsets_end,) = _PAGE.unpack_from(page)
    first_keys = []
    children = []
    for (offset,) in struct.iter_unpack("=H", page[_PAGE.size : offsets_end]):
        low, high, key_bytes = _BRANCH_NODE.unpack_from(page, offset)
        key_start = offset + _BRANCH_NODE.size
        first_keys.append(page[key_start : key_start + key_bytes])
        children.append(high << 32 | low)
    return first_keys, children
