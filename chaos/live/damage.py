"""Damage to an LMDB data file, as a failing disk would cause it."""

from __future__ import annotations

import os
import random
from pathlib import Path

PAGE_BYTES = 4096
HEADER_BYTES = 64
"""The start of a page: its header and first record offsets. A flip here breaks the tree instead of one record."""


def flip_bits(data: Path, rng: random.Random) -> None:
    """Flip 1 to 30 random bits in the pages that have been written. Half of them are in page headers."""
    pages = _written_pages(data)
    with data.open("r+b", buffering=0) as file:
        for _ in range(rng.choice([1, 3, 30]) if pages else 0):
            offset = rng.randrange(pages) * PAGE_BYTES + rng.randrange(rng.choice([HEADER_BYTES, PAGE_BYTES]))
            byte = os.pread(file.fileno(), 1, offset)[0]
            os.pwrite(file.fileno(), bytes([byte ^ 1 << rng.randrange(8)]), offset)


def truncate(data: Path, rng: random.Random) -> None:
    """Cut the file at a random byte within the pages that have been written."""
    os.truncate(data, rng.randrange(_written_pages(data) * PAGE_BYTES + 1))


def _written_pages(data: Path) -> int:
    """Count the pages before the first hole, where the padding starts."""
    with data.open("rb") as file:
        return os.lseek(file.fileno(), 0, os.SEEK_HOLE) // PAGE_BYTES if data.stat().st_size else 0
