"""Per-node wall clocks through libfaketime."""

from __future__ import annotations

import re
from pathlib import Path

FAKETIME = tuple(
    Path("/usr/lib") / place / "libfaketime.so.1"
    for place in ("x86_64-linux-gnu/faketime", "aarch64-linux-gnu/faketime", "faketime")
)
SHARED_MEMORY = Path("/dev/shm")
_FAKETIME_FILE = re.compile(r"(?:sem\.faketime_sem|faketime_shm)_(\d+)")


def libfaketime() -> Path | None:
    """Return the path of libfaketime, or None if it is not installed."""
    return next((path for path in FAKETIME if path.exists()), None)


def delete_stale_faketime_files(shared: Path = SHARED_MEMORY, processes: Path = Path("/proc")) -> None:
    """Delete the shared memory and semaphores that libfaketime left behind in killed processes."""
    for path in shared.iterdir():
        found = _FAKETIME_FILE.fullmatch(path.name)
        if found is not None and not (processes / found[1]).exists():
            path.unlink(missing_ok=True)
