"""One `horae` process: its command line, log and signals.

Each process leads its own process group, so that a signal can reach a node and its Raft process together, and the
terminal's Ctrl-C reaches neither. The kernel kills it when its launcher dies, so that none is left behind.
"""

import asyncio
import contextlib
import functools
import os
import secrets
import signal
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from executor.base.helper_process import die_with_parent, module_command

HORAE = tuple(module_command("horae"))
SECRET_BYTES = 32
EXIT_POLL_S = 0.01
"""Poll interval for an exit. It is short because a chaos run records the time of each exit."""


@dataclass(frozen=True, kw_only=True, slots=True)
class NodePlace:
    """The addresses (HOST:PORT) of a node or a worker, and its files, which are in `root`."""

    root: Path
    name: str
    http: str = ""
    raft: str = ""
    scheme: str = "http"

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.http}"

    @property
    def data_dir(self) -> Path:
        return self.root / self.name

    @property
    def log(self) -> Path:
        return self.root / f"{self.name}.log"

    def serve_arguments(self, peers: Iterable[NodePlace], secret_file: Path) -> list[str]:
        """Return the arguments of `horae` that run a member here. `peers` includes this node."""
        return [
            *("serve", "--data-dir", str(self.data_dir), "--node-id", self.name, "--http", self.http),
            *("--raft", self.raft, "--peers", ",".join(f"{peer.name}={peer.raft}" for peer in peers)),
            *("--cluster-secret-file", str(secret_file)),
        ]

    def worker_arguments(self, members: Iterable[NodePlace], token_file: Path) -> list[str]:
        """Return the arguments of `horae` that run a stateless worker here. It may call targets on loopback."""
        return [
            *("worker", "--node-id", self.name, "--join", ",".join(member.url for member in members)),
            *("--token-file", str(token_file), "--allow-egress", "127.0.0.0/8"),
            *(("--http", self.http) if self.http else ()),
        ]


class NodeProcess:
    """A process that can be started again after it exits. Its output is appended to `place.log`.

    `enter` runs in the child before its program, for example to move it into a network namespace.
    """

    def __init__(self, place: NodePlace, *, enter: Callable[[], None] | None = None) -> None:
        self.place = place
        self.popen: subprocess.Popen[bytes] | None = None
        """The process of the latest start, or None before the first."""
        self._enter = enter

    @property
    def name(self) -> str:
        return self.place.name

    @property
    def pid(self) -> int | None:
        """The process ID, or None if the process is not running."""
        return None if self.popen is None or self.popen.poll() is not None else self.popen.pid

    @property
    def exit_status(self) -> str:
        """How the process ended, such as "killed by SIGKILL". It is empty unless the process has exited."""
        if self.popen is None or (code := self.popen.poll()) is None:
            return ""
        return f"killed by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"

    def start(self, command: Sequence[str], environment: Mapping[str, str] | None = None) -> None:
        """Start `command`, without waiting until it is ready. See `child_options` for its environment."""
        self.place.root.mkdir(parents=True, exist_ok=True)
        with self.place.log.open("ab") as log:
            self.popen = subprocess.Popen(command, stdout=log, stderr=log, **child_options(environment, self._enter))

    def signal(self, number: int) -> None:
        """Send a signal to this process alone, if it is running."""
        if self.popen is not None:
            self.popen.send_signal(number)

    def signal_group(self, number: int) -> None:
        """Send a signal to this process and its Raft process, which may have outlived it."""
        if self.popen is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.popen.pid, number)

    async def wait(self, *, group: bool = False) -> int:
        """Wait until the started process, or its whole `group`, has exited. Return its code (-N for signal N)."""
        popen = self.popen
        assert popen is not None
        while popen.poll() is None or (group and any(one.group == popen.pid for one in running_processes())):  # noqa: ASYNC110
            await asyncio.sleep(EXIT_POLL_S)
        return popen.returncode

    async def close(self) -> None:
        """Kill the process group and the node's running commands, and wait for the group to exit."""
        if self.popen is not None:
            self.signal_group(signal.SIGKILL)
            await self.wait(group=True)
        # A supervisor outlives its node. Without its socket, it kills its attempts and exits.
        for socket in self.place.data_dir.glob("supervisor/*.sock"):
            socket.unlink(missing_ok=True)

    def log_tail(self, lines: int = 30) -> str:
        """Return the last lines of the log, or "" before the first start."""
        text = self.place.log.read_text(errors="replace") if self.place.log.exists() else ""
        return "\n".join(text.splitlines()[-lines:])


async def run_horae(*arguments: str, environment: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a `horae` subcommand to its end, and capture its output. Cancellation kills it and its children."""
    process = await asyncio.create_subprocess_exec(
        *HORAE, *arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **child_options(environment)
    )
    try:
        stdout, stderr = (output.decode(errors="replace") for output in await process.communicate())
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        code = await process.wait()
    return subprocess.CompletedProcess(arguments, code, stdout, stderr)


def child_options(
    environment: Mapping[str, str] | None = None, enter: Callable[[], None] | None = None
) -> dict[str, Any]:
    """Return the options of `subprocess.Popen` for a child that leads a process group and dies with this process.

    The child gets `environment` and this process's variables, except the settings (HORAE_*).
    """
    die_with_launcher = death_signal()

    def prepare() -> None:
        if enter is not None:
            enter()
        die_with_launcher()

    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HORAE_")}
    return {
        "stdin": subprocess.DEVNULL,
        "env": {**inherited, **(environment or {})},
        "start_new_session": True,
        "preexec_fn": prepare,
    }


def death_signal() -> Callable[[], None]:
    """Return a preexec_fn that makes the kernel kill the child when this process dies."""
    return functools.partial(die_with_parent, os.getpid())


def ensure_secret(path: Path) -> Path:
    """Create a random cluster secret with mode 0600 unless the file exists, and return its path."""
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        return path
    with os.fdopen(descriptor, "w") as file:
        file.write(secrets.token_hex(SECRET_BYTES))
    return path


class ProcessStat(NamedTuple):
    """A process, as /proc/PID/stat describes it. `cpu_ticks` is its user and system time in clock ticks."""

    pid: int
    parent: int
    group: int
    cpu_ticks: int


def running_processes() -> Iterator[ProcessStat]:
    """Yield the processes of this machine. Zombies hold no resources and do not count."""
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            fields = (entry / "stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue  # The process has exited.
        # A process shows as a zombie once its main thread has exited, but its other threads keep its sockets open.
        if fields[0] not in "ZX" or int(fields[17]) > 1:
            yield ProcessStat(int(entry.name), int(fields[1]), int(fields[2]), int(fields[11]) + int(fields[12]))
