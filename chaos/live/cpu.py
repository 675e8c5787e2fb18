"""Starve a process of CPU time with a cgroup quota, as a container's CPU limit does. It needs root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
PERIOD_US = 100_000
"""The kernel's default period of a quota."""


def is_supported() -> bool:
    return _own_group() is not None


def _own_group() -> tuple[Path, bool] | None:
    """Return this process's cgroup and whether it is of version 1, or None if no quota can be set."""
    with suppress(OSError):
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            is_v1 = "cpu" in controllers.split(",")
            if is_v1 or (not controllers and "cpu" in (CGROUPS / "cgroup.subtree_control").read_text().split()):
                group = CGROUPS / controllers / path.lstrip("/")
                return (group, is_v1) if os.geteuid() == 0 and os.access(group, os.W_OK) else None
    return None


@contextmanager
def limited(pid: int, cores: float) -> Iterator[None]:
    """Limit a descendant of this process to `cores`, which is at least 0.01, during the block. Raises OSError."""
    if (found := _own_group()) is None:
        raise OSError("no cgroup with the cpu controller is writable")
    own, is_v1 = found
    # In version 2, a group that has processes cannot limit its subgroups.
    group = (own if is_v1 else CGROUPS) / f"horae-chaos-{pid}"
    quota = group / ("cpu.cfs_quota_us" if is_v1 else "cpu.max")
    group.mkdir()
    try:
        quota.write_text(str(round(cores * PERIOD_US)))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        quota.write_text("-1" if is_v1 else "max")
        for member in (group / "cgroup.procs").read_text().split():
            with suppress(ProcessLookupError):
                (own / "cgroup.procs").write_text(member)
        group.rmdir()
