"""Atomic replacement of files, for every package.

The libraries for this neither sync the directory nor keep a file's owner, and a node's keys need both.
"""

import os
import stat
import tempfile
from pathlib import Path


def sync_path(path: Path) -> None:
    """Flush a file, or the names in a directory, to disk. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def replace_file(path: Path, data: bytes, *, is_durable: bool = True, like: Path | None = None) -> None:
    """Create or replace a file atomically. It gets the owner and mode of `like`, or else mode 0600. Raises OSError.

    Without `is_durable`, nothing waits for the disk, and a power cut can lose the content.
    """
    descriptor, partial = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            if like is not None:
                model = like.stat()
                os.fchown(descriptor, model.st_uid, model.st_gid)
                os.fchmod(descriptor, stat.S_IMODE(model.st_mode) & ~stat.S_IRWXO)
            file.write(data)
            file.flush()
            if is_durable:
                os.fsync(descriptor)
        Path(partial).replace(path)
    except BaseException:
        Path(partial).unlink(missing_ok=True)
        raise
    if is_durable:
        sync_path(path.parent)


def write_private(path: Path, data: bytes, *, like: Path | None = None) -> None:
    """Replace a file of keys or settings durably, following symbolic links. Raises OSError.

    The file gets the owner and mode of `like`, or of the file it replaces, so that a node can still read what root
    wrote. Otherwise its mode is 0600.
    """
    path = path.resolve()
    like = like or path
    replace_file(path, data, like=like if like.exists() else None)
