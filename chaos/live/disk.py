"""A small ext4 image mounted on a node's data directory, for the disk-full nemesis. It needs root."""

from __future__ import annotations

import os
from pathlib import Path

from chaos.live.network import command

DISK_BYTES = 256 * 1024 * 1024
"""Size of the disk image. It is far more than a node needs, so only the nemesis fills it."""
FILLER = "filler"
PIECE_BYTES = 8 * 1024 * 1024
PIECE_BYTES_MIN = 4096


class SmallDisk:
    """A loop-mounted disk image. `close` unmounts it."""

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
        await command("mount", "-o", "loop", str(self._image), str(self._place))
        self._mounted = True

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
