"""Atomic replacement of files that hold keys."""

import os
import stat
import tempfile
from pathlib import Path

from raftlog.storage.disk import sync_path


def write_private(path: Path, data: bytes, *, like: Path | None = None) -> None:
    """Create or replace a file atomically and durably, following symbolic links. Raises OSError.

    The file gets the owner and mode of `like`, or of the file it replaces, so that a node can still read what root
    wrote. Otherwise its mode is 0600.
    """
    path = path.resolve()
    like = like or path
    with tempfile.NamedTemporaryFile(dir=path.parent, prefix=f".{path.name}.", delete=False) as file:
        try:
            if like.exists():
                before = like.stat()
                os.fchown(file.fileno(), before.st_uid, before.st_gid)
                os.fchmod(file.fileno(), stat.S_IMODE(before.st_mode) & ~stat.S_IRWXO)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
            Path(file.name).replace(path)
        finally:
            Path(file.name).unlink(missing_ok=True)
    sync_path(path.parent)
