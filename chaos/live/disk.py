"""Failing disks: a small one that can be filled or lose power, and damage to an LMDB data file."""

import fcntl
import os
import random
import struct
from pathlib import Path

from chaos.live.network import command

DISK_BYTES = 256 * 1024 * 1024
"""Size of the disk image. It is far more than a node needs, so only the nemesis fills it."""
FILLER = "filler"
PIECE_BYTES = 8 * 1024 * 1024
PIECE_BYTES_MIN = 4096
PAGE_BYTES = 4096
HEADER_BYTES = 64
"""The start of a page: its header and first record offsets. A flip here breaks the tree instead of one record."""
# From linux/ext4.h.
_EXT4_IOC_SHUTDOWN, _NOLOGFLUSH = 0x8004587D, 2


class SmallDisk:
    """An ext4 image that is mounted on a node's data directory, which needs root. `close` unmounts it."""

    def __init__(self, image: Path, place: Path) -> None:
        self._image = image
        self._place = place
        self._mounted = False

    async def open(self) -> None:
        """Create and mount the image. Raises CommandFailed."""
        self._place.mkdir(parents=True, exist_ok=True)
        self._image.touch()
        os.truncate(self._image, DISK_BYTES)
        await command("mkfs.ext4", "-q", "-F", "-m", "0", str(self._image))
        await self._mount()

    async def _mount(self) -> None:
        # By default, ext4 flushes a file that is renamed over another, which would hide a missing sync.
        await command("mount", "-o", "loop,noauto_da_alloc", str(self._image), str(self._place))
        self._mounted = True

    def power_off(self) -> None:
        """Stop the file system without flushing its data or journal. Reading a mapped file then raises SIGBUS."""
        descriptor = os.open(self._place, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", _NOLOGFLUSH))
        finally:
            os.close(descriptor)

    async def power_on(self) -> None:
        """Mount what had reached the image before `power_off`. Raises CommandFailed."""
        # The other nodes' mount namespaces keep the stopped file system, and mounting the same file would reuse it.
        copy = self._image.with_suffix(".copy")
        await command("cp", "--sparse=always", str(self._image), str(copy))
        await command("umount", "--lazy", str(self._place))
        copy.replace(self._image)
        await self._mount()

    def fill(self) -> None:
        """Allocate all free space."""
        descriptor = os.open(self._place / FILLER, os.O_RDWR | os.O_CREAT)
        try:
            end, piece = 0, PIECE_BYTES
            while piece >= PIECE_BYTES_MIN:
                try:
                    os.posix_fallocate(descriptor, end, piece)
                    end += piece
                except OSError:
                    piece //= 2
        finally:
            os.close(descriptor)

    def free(self) -> None:
        (self._place / FILLER).unlink(missing_ok=True)

    async def close(self) -> None:
        if self._mounted:
            await command("umount", str(self._place), check=False)
            self._mounted = False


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
