"""A supervised `horae serve` process. Like systemd, the supervisor restarts it whenever it exits."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from chaos.history.events import Outage, Sample
from chaos.live.disk import FILLER
from chaos.live.plan import Part
from node.launcher.process import NodePlace, NodeProcess, running_processes

RESTART_S = 0.3
"""Delay between an exit and the restart."""
STOP_S = 15.0
"""Time allowed for a graceful exit, which should take ten seconds at most. Exceeding it is a violation."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Exit:
    """The exit of a node process. `code` is negative if a signal killed it."""

    at_s: float
    node: str
    code: int


class LiveNode(NodeProcess):
    """A node process and its supervisor."""

    def __init__(
        self,
        place: NodePlace,
        command: Sequence[str],
        *,
        environment: Mapping[str, str],
        enter: Callable[[], None] | None,
        now: Callable[[], float],
    ) -> None:
        super().__init__(place, enter=enter)
        self.exits: list[Exit] = []
        self.outages: list[Outage] = []
        self.wanted = asyncio.Event()
        """Set while the supervisor should keep the node running."""
        self.build: Mapping[str, str] = {}
        """Environment variables that select another build from the next start on."""
        self.next_flags: Sequence[str] = ()
        """Flags that only the next start adds to the command."""
        self._command = command
        self._environment = environment
        self._now = now
        self._supervisor: asyncio.Task[None] | None = None
        self._paused: dict[Part, float] = {}

    def log_pid(self) -> int | None:
        """Return the PID of the Raft process, which is the node's first child, or None if it is not running."""
        pid = self.pid
        return next((process.pid for process in running_processes() if process.parent == pid), None)

    def up(self) -> None:
        self.wanted.set()
        if self._supervisor is None:
            self._supervisor = asyncio.create_task(self._supervise())

    def kill(self, part: Part = "both") -> None:
        """Send SIGKILL to one or both processes."""
        self._signal_part(part, signal.SIGKILL)

    def terminate(self) -> None:
        """Send SIGTERM to the node process, which drains and exits."""
        self.signal(signal.SIGTERM)

    def pause(self, part: Part = "both") -> None:
        if self.pid is not None:
            self._signal_part(part, signal.SIGSTOP)
            self._paused.setdefault(part, self._now())

    def resume(self) -> None:
        self._signal_part("both", signal.SIGCONT)
        self._resumed()

    def paused_s(self, from_s: float, until_s: float) -> float:
        """Return for how long the node process was paused between two run times. Only finished pauses count."""
        return sum(
            max(min(outage.until_s or 0.0, until_s) - max(outage.from_s, from_s), 0.0)
            for outage in self.outages
            if outage.kind == "paused" and outage.process != "log"
        )

    async def wait_down(self, timeout_s: float = STOP_S) -> bool:
        """Wait for the process to exit. Returns False on timeout."""
        if self.popen is None:
            return True
        try:
            async with asyncio.timeout(timeout_s):
                await self.wait()
        except TimeoutError:
            return False
        return True

    async def stop(self) -> bool:
        """Stop the node permanently with SIGTERM. Returns False if it had to be killed."""
        self.wanted.clear()
        self.resume()
        self.terminate()
        left = await self.wait_down()
        await self.close()
        return left

    async def close(self) -> None:
        """Stop the supervisor, kill both processes, and wait for the exit."""
        self.wanted.clear()
        if self._supervisor is not None:
            self._supervisor.cancel()
            await asyncio.gather(self._supervisor, return_exceptions=True)
            self._supervisor = None
        await super().close()

    def samples(self) -> list[Sample]:
        """Return the current resource usage of each process."""
        tree = os.walk(self.place.data_dir)  # Unlike `rglob`, it skips a directory that the node has just deleted.
        disk = sum(_size(Path(root, name)) for root, folders, files in tree for name in {*folders, *files} - {FILLER})
        found: tuple[tuple[int | None, Literal["node", "log"]], ...] = ((self.pid, "node"), (self.log_pid(), "log"))
        return [
            Sample(at_s=self._now(), node=self.name, process=what, disk_bytes=disk, **usage)
            for pid, what in found
            if pid is not None and (usage := _resource_usage(pid)) is not None
        ]

    async def _supervise(self) -> None:
        down_s: float | None = None
        while True:
            await self.wanted.wait()
            flags, self.next_flags = self.next_flags, ()
            self.start([*self._command, *flags], {**self._environment, **self.build})
            if down_s is not None:
                self.outages.append(Outage(node=self.name, from_s=down_s, until_s=self._now(), kind="down"))
            code = await self.wait()
            down_s = self._now()
            self._resumed()
            self.exits.append(Exit(at_s=down_s, node=self.name, code=code))
            self._signal_part("both", signal.SIGKILL)  # A paused Raft process may have been left behind.
            await asyncio.sleep(RESTART_S)

    def _resumed(self) -> None:
        for part, from_s in self._paused.items():
            until_s = self._now()
            self.outages.append(Outage(node=self.name, from_s=from_s, until_s=until_s, kind="paused", process=part))
        self._paused.clear()

    def _signal_part(self, part: Part, number: signal.Signals) -> None:
        if part == "both":
            self.signal_group(number)
        elif part == "node":
            self.signal(number)
        elif (log := self.log_pid()) is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(log, number)


def _resource_usage(pid: int) -> dict[str, int] | None:
    """Return a process's descriptor count, thread count and memory, or None if it has exited."""
    root = Path("/proc") / str(pid)
    try:
        status = dict(line.split(":", 1) for line in (root / "status").read_text().splitlines() if ":" in line)
        return {
            "descriptors": sum(1 for _ in (root / "fd").iterdir()),
            "threads": int(status["Threads"]),
            "rss_bytes": int(status["VmRSS"].split()[0]) * 1024,
        }
    except OSError, KeyError:
        return None


def _size(path: Path) -> int:
    """Return a file's allocated bytes; the database file is sparse."""
    try:
        return path.stat(follow_symlinks=False).st_blocks * 512
    except OSError:
        return 0
