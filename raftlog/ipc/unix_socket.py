"""A workaround for the 107-byte limit on Unix socket addresses."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ADDRESS_BYTES_MAX = 107


@contextmanager
def short_address(path: Path) -> Iterator[str]:
    """Yield an address for binding or connecting to `path`, valid within the context.

    A long path is reached through a file descriptor of its directory. Raises OSError if the directory is missing.
    """
    if len(os.fsencode(path)) <= ADDRESS_BYTES_MAX:
        yield str(path)
        return
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)
