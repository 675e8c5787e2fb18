"""The time that threads spend waiting for a CPU, because other processes use it or a cgroup's quota has run out."""

import os
from contextlib import suppress
from pathlib import Path


class CpuWait:
    """A reader of the kernel's scheduler statistics. It reads 0 on a kernel that keeps none."""

    def __init__(self) -> None:
        self._waited_ns: dict[int, int] = {}
        """The last reading of each thread, by file descriptor."""

    def watch(self, pid: int, *, main_only: bool = False) -> None:
        """Add the threads that a process has now."""
        with suppress(OSError):
            for path in Path(f"/proc/{pid}/task").glob(f"{pid if main_only else '*'}/schedstat"):
                self._waited_ns[os.open(path, os.O_RDONLY | os.O_CLOEXEC)] = 0

    def seconds(self) -> float:
        """Return the total wait of the threads since they started."""
        with suppress(OSError):  # The process has exited.
            for descriptor in self._waited_ns:
                self._waited_ns[descriptor] = int(os.pread(descriptor, 128, 0).split()[1])
        return sum(self._waited_ns.values()) / 1e9

    def close(self) -> None:
        while self._waited_ns:
            os.close(self._waited_ns.popitem()[0])
