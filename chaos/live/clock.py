"""Per-node wall clocks through libfaketime."""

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


def faketime_environment(library: Path, offset_file: Path) -> dict[str, str]:
    """Return the variables that offset a process's wall clock by what `write_offset` puts into the file."""
    return {
        "LD_PRELOAD": str(library),
        "FAKETIME_TIMESTAMP_FILE": str(offset_file),
        "FAKETIME_CACHE_DURATION": "1",
        "DONT_FAKE_MONOTONIC": "1",
        # With this workaround on, a thread that waits for the GIL spins, and a busy node stalls for seconds.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        "NO_FAKE_STAT": "1",
    }


def write_offset(offset_file: Path, offset_s: float) -> None:
    """Set a wall clock offset atomically. It takes effect within a second."""
    fresh = offset_file.with_suffix(".fresh")
    fresh.write_text(f"{offset_s:+.3f}\n")
    fresh.replace(offset_file)


def delete_stale_faketime_files(shared: Path = SHARED_MEMORY, processes: Path = Path("/proc")) -> None:
    """Delete the shared memory and semaphores that libfaketime left behind in killed processes."""
    for path in shared.iterdir():
        found = _FAKETIME_FILE.fullmatch(path.name)
        if found is not None and not (processes / found[1]).exists():
            path.unlink(missing_ok=True)
