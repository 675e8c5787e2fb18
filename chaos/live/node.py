"""A supervised `horae serve` process. Like systemd, the supervisor restarts it whenever it exits."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from bench.harness.local_cluster import NodePlace, death_signal, stop_supervisors
from chaos.history.events import Outage, Sample
from chaos.live.disk import FILLER

RESTART_S = 0.3
"""Delay between an exit and the restart."""
STOP_S = 15.0
"""Time allowed for a graceful exit, which should take ten seconds at most. Exceeding it is a violation."""
Part = Literal["both", "node", "log"]


@dataclass(frozen=True, kw_only=True, slots=True)
class Exit:
    """The exit of a node process. `code` is negative if a signal killed it."""

    at_s: float
    node: str
    code: int


class LiveNode:
    """A node process and its supervisor.

    `argv(first)` returns the command line; `first` is True only for the first start. `enter` runs in the child before
    exec and moves it into its network namespace.
    """

    def __init__(
        self,
        place: NodePlace,
        argv: Callable[[bool], Sequence[str]],
        *,
        environment: Mapping[str, str],
        enter: Callable[[], None] | None,
        now: Callable[[], float],
    ) -> None:
        self.place = place
        self.exits: list[Exit] = []
        self.outages: list[Outage] = []
        self.wanted = asyncio.Event()
        """Set while the supervisor should keep the node running."""
        self.build: Mapping[str, str] = {}
        """Environment variables that select another build from the next start on."""
        self._argv = argv
        self._environment = environment
        self._enter = enter
        self._now = now
        self._process: asyncio.subprocess.Process | None = None
        self._supervisor: asyncio.Task[None] | None = None
        self._first = True
        self._paused: dict[Part, float] = {}

    @property
    def name(self) -> str:
        return self.place.name

    @property
    def pid(self) -> int | None:
        """The PID of the node process, or None if it is not running."""
        return None if self._process is None or self._process.returncode is not None else self._process.pid

    def log_pid(self) -> int | None:
        pid = self.pid
        return None if pid is None else next(iter(_children(pid)), None)

    def up(self) -> None:
        self.wanted.set()
        if self._supervisor is None:
            self._supervisor = asyncio.create_task(self._supervise())

    def kill(self, part: Part = "both") -> None:
        """Send SIGKILL to one or both processes."""
        self._signal(part, signal.SIGKILL)

    def terminate(self) -> None:
        """Send SIGTERM to the node process, which drains and exits."""
        if self.pid is not None:
            os.kill(self.pid, signal.SIGTERM)

    def pause(self, part: Part = "both") -> None:
        if self.pid is not None:
            self._signal(part, signal.SIGSTOP)
            self._paused.setdefault(part, self._now())

    def resume(self) -> None:
        self._signal("both", signal.SIGCONT)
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
        process = self._process
        if process is None:
            return True
        try:
            async with asyncio.timeout(timeout_s):
                await process.wait()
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
        self._signal("both", signal.SIGKILL)
        if self._process is not None:
            await self._process.wait()
        stop_supervisors(self.place.data_dir)

    def samples(self) -> list[Sample]:
        """Return the current resource usage of each process."""
        disk = sum(_size(path) for path in self.place.data_dir.rglob("*") if path.name != FILLER)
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
            self._process = await self._start()
            if down_s is not None:
                self.outages.append(Outage(node=self.name, from_s=down_s, until_s=self._now(), kind="down"))
            code = await self._process.wait()
            down_s = self._now()
            self._resumed()
            self.exits.append(Exit(at_s=down_s, node=self.name, code=code))
            self._signal("both", signal.SIGKILL)  # A paused Raft process may have been left behind.
            await asyncio.sleep(RESTART_S)

    async def _start(self) -> asyncio.subprocess.Process:
        argv, self._first = self._argv(self._first), False
        with self.place.log.open("ab") as log:
            return await asyncio.create_subprocess_exec(
                sys.executable,
                *argv,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={name: value for name, value in os.environ.items() if not name.startswith("HORAE_")}
                | {**self._environment, **self.build},
                start_new_session=True,
                preexec_fn=before_exec(self._enter),
            )

    def _resumed(self) -> None:
        for part, from_s in self._paused.items():
            until_s = self._now()
            self.outages.append(Outage(node=self.name, from_s=from_s, until_s=until_s, kind="paused", process=part))
        self._paused.clear()

    def _signal(self, part: Part, number: signal.Signals) -> None:
        """Signal one process, or the process group, whose ID is the node process's PID."""
        process = self._process
        if process is None:
            return
        try:
            if part == "both":
                os.killpg(process.pid, number)
            elif part == "node" and process.returncode is None:
                os.kill(process.pid, number)
            elif part == "log" and (log := self.log_pid()) is not None:
                os.kill(log, number)
        except ProcessLookupError:
            return


def before_exec(enter: Callable[[], None] | None) -> Callable[[], None]:
    """Return a preexec_fn that calls `enter` and makes the child die with this process."""
    die_with_parent = death_signal()

    def prepare() -> None:
        if enter is not None:
            enter()
        if die_with_parent is not None:
            die_with_parent()

    return prepare


def _children(pid: int) -> list[int]:
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                parent = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
            except OSError:
                continue
            if parent == pid:
                found.append(int(entry.name))
    return found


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
    except (OSError, KeyError):
        return None


def _size(path: Path) -> int:
    """Return a file's allocated bytes; the database file is sparse."""
    try:
        return path.stat(follow_symlinks=False).st_blocks * 512
    except OSError:
        return 0
