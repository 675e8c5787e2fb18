"""CPU time, memory and disk traffic of a cluster's processes, read from /proc."""

import os
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from bench.harness.api import Api
from bench.harness.stats import Round
from node.launcher.cluster import LocalCluster
from node.launcher.process import running_processes


class CpuMeter:
    """Measures CPU time from its creation, by role. Processes with the same role are added up."""

    def __init__(self, cluster: LocalCluster, leader: str) -> None:
        self._owners = {cluster.pid(name): "leader" if name == leader else "followers" for name in cluster.running}
        self._owners |= {cluster.pid(name): "workers" for name in cluster.running if name not in cluster.places}
        self._latest = dict(_read_processes(self._owners))
        self._first = dict(self._latest)

    @classmethod
    async def start(cls, cluster: LocalCluster, api: Api) -> CpuMeter:
        """Start measuring. The roles are those of the nodes at this time."""
        return cls(cluster, (await api.call("GET", "/v1/cluster"))["leader"])

    def sample(self) -> None:
        """Record the current times. Call it before stopping a node, whose times are lost when it exits."""
        self._latest.update(_read_processes(self._owners))

    def figures(self, count: int, unit: str = "run") -> Round:
        """Return the CPU microseconds per `unit`, in total and by role, given that `count` were processed."""
        self.sample()
        used = Counter[str]()
        for (pid, role), ticks in self._latest.items():
            used[role] += ticks - self._first.get((pid, role), 0)
        us_per_tick = 1e6 / os.sysconf("SC_CLK_TCK") / max(count, 1)
        by_role = {f"CPU per {unit}, {role} (µs)": used[role] * us_per_tick for role in sorted(used)}
        return {f"CPU per {unit} (µs)": used.total() * us_per_tick, **by_role}


def _read_processes(owners: Mapping[int, str]) -> Iterator[tuple[tuple[int, str], int]]:
    """Yield the pid, role and clock ticks of each node process and of the processes that it started."""
    for process in running_processes():
        owner = owners.get(process.group) or owners.get(process.parent)
        if owner is not None and (command := _read(process.pid, "cmdline")):
            kind = "node" if process.pid in owners else "Raft" if b"raft_process" in command else "other"
            yield (process.pid, f"{owner}: {kind}"), process.cpu_ticks


def memory_bytes(cluster: LocalCluster, name: str) -> int:
    """Return the resident memory of a node's processes, without mapped files such as the database."""
    sizes = (_read(one.pid, "statm").split() for one in running_processes() if one.group == cluster.pid(name))
    return sum(int(pages[1]) - int(pages[2]) for pages in sizes if pages) * os.sysconf("SC_PAGE_SIZE")


class DiskBytes(NamedTuple):
    read: int
    written: int


def disk_bytes(cluster: LocalCluster) -> DiskBytes:
    """Return what the running nodes have read from the disk since their start, and written to their databases.

    The kernel's `write_bytes` would be several times too high: it counts a whole folio of up to 2 MB for each page that
    is written. `wchar` is exact for a Raft process, whose socket calls it does not count.
    """
    groups = {cluster.pid(name) for name in cluster.running}
    read = written = 0
    for process in running_processes():
        if process.group in groups:
            counts = _io_counts(process.pid)
            read += int(counts.get(b"read_bytes:", 0))
            if b"raft_process" in _read(process.pid, "cmdline"):
                written += int(counts.get(b"wchar:", 0))
    return DiskBytes(read, written)


def bytes_written() -> int:
    """Return what this process has written to files since its start."""
    return int(_io_counts(os.getpid())[b"wchar:"])


def _io_counts(pid: int) -> dict[bytes, bytes]:
    return dict(line.split() for line in _read(pid, "io").splitlines())


def _read(pid: int, name: str) -> bytes:
    """Return a file in /proc/PID, or nothing if the process has exited."""
    try:
        return Path(f"/proc/{pid}/{name}").read_bytes()
    except OSError:
        return b""
