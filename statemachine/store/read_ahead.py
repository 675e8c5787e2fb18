"""Ask the kernel for the pages that a scan or a batch is about to read, so that the disk fetches them together.

A node opens LMDB without readahead, because most of its reads are single rows. The kernel would fetch a hundred
neighbouring pages for each of them, and evict the pages that are in use. Without help, a reader then waits for one page
at a time. Its pages are scattered over the file, and LMDB does not name them, so this module reads them off the branch
pages of the table's tree.

These are only hints. A damaged page can make them useless, but the reader itself verifies what it reads.
"""

import os
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple
lazy import resource  # The CLI imports this module on systems that lack it.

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
_UNREADABLE = (OSError, OverflowError, IndexError, struct.error)
"""The errors of a missing file or a damaged page."""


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
        self._disk_reads = disk_reads()

    def request(self, transaction: Any, after: bytes, size: int) -> None:
        """Start reading the pages that hold about `size` bytes of rows after a key. This does not wait for them."""
        is_covered = self._last_key < after < self._covered_until
        self._last_key = after
        if is_covered:
            return
        needed = 2 * size // self._page_bytes + 1  # Pages are at least half full, unless rows were deleted.
        with suppress(*_UNREADABLE), self._data_file.open("rb", buffering=0) as file:
            leaves = list(islice(self.leaves(file, transaction, after), WINDOW_PAGES + needed))
            is_last_window = len(leaves) <= WINDOW_PAGES
            self._covered_until = _AFTER_ALL if is_last_window else leaves[WINDOW_PAGES].first_key
            self._advise(file, (leaf.page for leaf in leaves))

    def request_rows(self, transaction: Any, keys: Iterable[bytes]) -> None:
        """Start reading the pages of these keys, unless the cache has served every read since the last call.

        Finding the pages costs more than reading cached rows. The tree is read one level at a time, so that the disk
        also gets the branch pages of a level together.
        """
        reads_before, self._disk_reads = self._disk_reads, disk_reads()
        if self._disk_reads == reads_before:
            return
        with suppress(*_UNREADABLE), self._data_file.open("rb", buffering=0) as file:
            depth, root = self._tree(transaction)
            level = {root: sorted(keys)}
            for _ in range(depth - 1):
                level = dict(part for page, own in level.items() for part in self._branch(file, page).split(own))
                self._advise(file, level)

    def leaves(self, file: BinaryIO, transaction: Any, key: bytes) -> Iterator[Page]:
        """Yield the leaf pages from the one for `key` on, as of the transaction's start."""
        depth, root = self._tree(transaction)
        if depth:
            yield from self._leaves_under(file, Page(b"", root), depth, key)

    def _leaves_under(self, file: BinaryIO, top: Page, depth: int, key: bytes) -> Iterator[Page]:
        if depth == 1:
            yield top
            return
        branch = self._branch(file, top.page)
        for child in branch.children[branch.position_of(key) :]:
            # The first child has no key of its own: it starts where its parent does.
            first_key = top.first_key if child == branch.children[0] else branch.first_key(child)
            yield from self._leaves_under(file, Page(first_key, branch.page(child)), depth - 1, key)

    def _tree(self, transaction: Any) -> tuple[int, int]:
        """Return the depth of the tree, or 0 if that is damaged, and its root page."""
        depth, root = _DATABASE.unpack(transaction.get(self._name, b""))
        return depth if depth <= DEPTH_MAX else 0, root

    def _branch(self, file: BinaryIO, page: int) -> _Branch:
        return _Branch(os.pread(file.fileno(), self._page_bytes, page * self._page_bytes))

    def _advise(self, file: BinaryIO, pages: Iterable[int]) -> None:
        for adjacent in _ranges(sorted(pages)):
            offset = adjacent.start * self._page_bytes
            os.posix_fadvise(file.fileno(), offset, len(adjacent) * self._page_bytes, os.POSIX_FADV_WILLNEED)


def disk_reads() -> int:
    """Return a number that grows whenever this process reads from a disk, or asks the kernel to."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_inblock + usage.ru_majflt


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


class _Branch:
    """A branch page. A *child* is the offset of one of its nodes, which is decoded only when it is needed."""

    def __init__(self, data: bytes) -> None:
        (offsets_end,) = _PAGE.unpack_from(data)
        self._data = data
        self.children: tuple[int, ...] = struct.unpack_from(f"={(offsets_end - _PAGE.size) // 2}H", data, _PAGE.size)

    def first_key(self, child: int) -> bytes:
        start = child + _BRANCH_NODE.size
        return self._data[start : start + _BRANCH_NODE.unpack_from(self._data, child)[2]]

    def page(self, child: int) -> int:
        low, high, _ = _BRANCH_NODE.unpack_from(self._data, child)
        return int(high << 32 | low)

    def position_of(self, key: bytes) -> int:
        """Return the position in `children` of the one that leads to a key."""
        return bisect_right(self.children, key, lo=1, key=self.first_key) - 1

    def split(self, keys: list[bytes]) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the page of each child that leads to some of the sorted keys, and those keys."""
        end = len(keys)
        while end:
            child = self.children[self.position_of(keys[end - 1])]
            start = bisect_left(keys, self.first_key(child), hi=end - 1)
            yield self.page(child), keys[start:end]
            end = start
