"""Tests for the standalone binary, run in an empty directory. Its only variable names the tests' cache."""

import asyncio
import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sysconfig
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.harness.stats import unix_s
from executor.supervisor.connection import MODULE as SUPERVISOR
from node.launcher.cluster import loopback_places
from node.launcher.ports import PortBlock
from node.launcher.process import ensure_secret
from tests.support.cluster.sink import Sink
from tests.support.horae.pid_namespace import check_node_and_worker_as_init
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.standalone import BINARY, pack_shell

NODES = ("n1", "n2", "n3")
WAIT_S = 40.0
TICKS = 6
RUN = "run"
LONG_COMMAND = f"/bin/sleep {random.randint(300, 900)}.{os.getpid()}"
LATE_MAX_S = 12.0
"""Maximum delay of a tick claimed by the killed leader, which other nodes must first detect as dead."""

pytestmark = pytest.mark.dist


class Binary:
    """A copy of the binary in `folder`, and the processes started from it."""

    def __init__(self, folder: Path, cache_dir: Path) -> None:
        self.folder = folder
        self.cache_dir = cache_dir
        self.environment = {"HORAE_CACHE_DIR": str(cache_dir)}
        self.program = folder / "horae"
        shutil.copy(BINARY, self.program)
        self.ports = PortBlock(2 * len(NODES))
        self.places = loopback_places(folder, NODES, self.ports.ports)
        self.urls = {node: place.url for node, place in self.places.items()}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, node: str, *more: str) -> None:
        arguments = self.places[node].serve_arguments(self.places.values(), ensure_secret(self.folder / "secret"))
        self._start(node, [str(self.program), *arguments, "--allow-commands", "--tag", f"is={node}", *more])

    def run(self, script: str) -> None:
        """Start a shell script as the process named RUN. `$0` is the binary."""
        self._start(RUN, ["/bin/sh", "-c", script, str(self.program)])

    def _start(self, name: str, command: list[str]) -> None:
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command, env=self.environment, cwd=self.folder, stdout=log, stderr=log, start_new_session=True
            )

    def kill(self, node: str) -> None:
        """Send SIGKILL to the node process only."""
        process = self.processes.pop(node)
        process.send_signal(signal.SIGKILL)
        process.wait()

    def horae(self, *arguments: str) -> Any:
        """Run a command and return its output."""
        done = subprocess.run(
            [str(self.program), *arguments],
            env=self.environment | {"HORAE_URL": ",".join(self.urls.values())},
            cwd=self.folder,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr + self.logs()
        return done.stdout

    def wait_until(self, what: str, holds: Callable[[], bool], wait_s: float = WAIT_S) -> None:
        """Poll until `holds` returns True, or fail after `wait_s`."""
        deadline = time.monotonic() + wait_s
        while not holds():
            assert time.monotonic() < deadline, f"not within {wait_s} s: {what}\n{self.processes_left()}\n{self.logs()}"
            time.sleep(0.1)

    def is_ready(self, node: str) -> bool:
        with contextlib.suppress(OSError), urllib.request.urlopen(f"{self.urls[node]}/readyz", timeout=2) as response:
            return bool(response.status == 200)
        return False

    def processes_left(self) -> dict[int, str]:
        """Return the command lines of all live processes that run this binary, by process ID."""
        return {pid: line for pid, program, line in processes() if program.is_relative_to(self.cache_dir)}

    def logs(self) -> str:
        return "".join(f"--- {file.name}\n{file.read_text()[-2000:]}" for file in sorted(self.folder.glob("*.log")))

    def stop(self) -> None:
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            assert process.wait(WAIT_S) == 0, self.logs()
        self.processes.clear()


@pytest.fixture
def binary(tmp_path: Path, cache_dir: Path) -> Iterator[Binary]:
    assert BINARY.exists(), "make dist"
    cluster = Binary(tmp_path, cache_dir)
    yield cluster
    for process in cluster.processes.values():
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    for pid in cluster.processes_left():  # supervisors have their own sessions
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    cluster.ports.release()


@pytest.mark.long
async def test_three_nodes_lose_no_tick_when_the_leader_is_killed(binary: Binary) -> None:
    sink = Sink()
    await sink.open()
    try:
        due_s = await asyncio.to_thread(ticks_through_a_leader_kill, binary, sink.url)
    finally:
        await sink.close()
    assert set(due_s) <= {unix_s(request.due_at) for request in sink.requests}


def ticks_through_a_leader_kill(binary: Binary, url: str) -> list[int]:
    """Call `url` every second while the leader is killed and restarted. Return the due times of the succeeded runs."""
    for node in NODES:
        binary.start(node, "--bootstrap")
    for node in NODES:
        binary.wait_until(f"{node} is ready", lambda node=node: binary.is_ready(node))
    binary.horae("job", "create", "--name", "beat", "--schedule", "@every 1s", "--url", url)
    binary.wait_until("the job has run", lambda: len(succeeded(binary)) >= TICKS)

    status = json.loads(binary.horae("cluster", "status"))
    leader = status["leader"]
    binary.horae(
        "job",
        "create",
        "--name",
        "lasting",
        "--schedule",
        "@every 365d",
        "--run-on",
        f"is={leader}",
        "--command",
        LONG_COMMAND,
        "--lease",
        "10",
    )
    run_id = json.loads(binary.horae("job", "run", "lasting"))["run_id"]
    binary.wait_until("the command is running", lambda: state_of(binary, run_id) == "running")
    binary.wait_until("its process exists", lambda: any(LONG_COMMAND in line for *_, line in processes()))
    binary.kill(leader)
    killed_at_s = time.time()
    binary.wait_until(f"the processes of {leader} have exited", lambda: not of_node(binary, leader))
    binary.wait_until(
        "its command's lease has expired", lambda: not any(LONG_COMMAND in line for *_, line in processes())
    )
    binary.wait_until("the failover window has passed", lambda: time.time() > killed_at_s + LATE_MAX_S)

    due_s = sorted(succeeded(binary))
    assert due_s[-1] > killed_at_s
    assert due_s == [due_s[0] + number for number in range(len(due_s))], "a tick is missing or duplicated"
    assert json.loads(binary.horae("cluster", "status"))["leader"] not in (None, leader)

    binary.start(leader)
    binary.wait_until("the old leader is ready", lambda: binary.is_ready(leader))
    binary.horae("run", "cancel", run_id)
    binary.stop()
    binary.wait_until("all processes have exited", lambda: binary.processes_left() == {})
    return due_s


@pytest.mark.parametrize("archived", [False, pytest.param(True, marks=pytest.mark.long)])  # archiving takes 30 s
def test_node_is_unaffected_by_the_users_python_and_by_a_new_binary(binary: Binary, archived: bool) -> None:
    def call(path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(binary.urls["n1"] + path, data, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=WAIT_S) as response:
            return json.load(response) if path.startswith("/v1/") else response.read()

    def run_job(name: str, **target: object) -> None:
        job = call("/v1/jobs", {"name": name, "schedule": "@every 365d", "target": target})["job_id"]
        call(f"/v1/jobs/{job}:run", {})
        binary.wait_until(f"{name} has succeeded", lambda: call(f"/v1/jobs/{job}/runs?state=succeeded")["items"])

    def pids(module: str) -> set[int]:
        return {pid for pid, line in binary.processes_left().items() if f"-m {module} " in line}

    def worker_sessions() -> int:
        return (binary.folder / "n1.log").read_text().count("connected to member")

    binary.environment |= plant_modules(binary.folder)
    address = f"127.0.0.1:{free_port()}"
    binary.places = {"n1": binary.places["n1"]}
    archiving = ("--archive-after-s", "30", "--archive-wait-s", "1")
    binary.start("n1", "--bootstrap", "--local-workers", "1", "--grpc-listen", address, *archiving)
    binary.wait_until("the node and its worker are ready", lambda: binary.is_ready("n1") and worker_sessions() == 1)

    assert json.loads(binary.horae("cluster", "status"))["leader"] == "n1"
    assert Path(f"/proc/{binary.processes['n1'].pid}/comm").read_text() == "horae\n"
    build = Path(f"/proc/{binary.processes['n1'].pid}/exe").readlink().parents[1]

    # Overwriting in place is worse than renaming. The new build then finds that the old one started long ago.
    shutil.copyfile(pack_shell(binary.folder / "new"), binary.program)
    os.utime(build, (0, 0))
    assert binary.horae("-c", "echo new") == "new\n"

    for module in (SUPERVISOR, "horae.server.local_workers"):
        assert pids(module)
        for pid in pids(module):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    binary.wait_until("the worker has restarted", lambda: worker_sessions() > 1)
    run_job("command", type="command", argv=["/bin/true"])
    run_job("grpc", type="grpc", address=address, rpc="grpc.health.v1.Health/Check", plaintext=True)
    if archived:
        binary.wait_until("a run is archived", lambda: call("/v1/cluster")["archive"]["runs"], 3 * WAIT_S)
    assert len(call("/v1/runs?state=succeeded")["items"]) == 2
    for page in ("/ui", "/docs", "/ui/assets/vendor/swagger-ui-dist/swagger-ui-bundle.js", "/openapi.json"):
        assert call(page)
    assert call("/ui/assets/routes.js") == (ROOT / "httpapi/ui/routes.js").read_bytes()
    check_editor_gets_the_users_environment(binary)

    # The supervisor of a running command outlives its node, and still needs the files.
    target = {"type": "command", "argv": LONG_COMMAND.split()}
    job = call("/v1/jobs", {"name": "lasting", "schedule": "@every 365d", "target": target})["job_id"]
    call(f"/v1/jobs/{job}:run", {})
    binary.wait_until("the command is running", lambda: any(LONG_COMMAND in line for *_, line in processes()))
    binary.stop()
    binary.wait_until("only supervisors are left", lambda: pids(SUPERVISOR) == binary.processes_left().keys())
    shutil.copyfile(binary.folder / "new", binary.program)
    os.utime(build, (0, 0))
    binary.horae("-c", "true")
    assert (build / "libexec/horae").exists()
    for pid, _, line in processes():
        if LONG_COMMAND in line:
            os.kill(pid, signal.SIGKILL)


def plant_modules(folder: Path) -> dict[str, str]:
    """Return variables with which an ordinary Python in `folder` would fail in each way that the binary must not."""
    user_packages = folder / f".local/lib/python{sysconfig.get_python_version()}/site-packages"
    user_packages.mkdir(parents=True)
    for file in (folder / "secrets.py", folder / "node.py", user_packages / "usercustomize.py"):
        file.write_text("import os; os._exit(9)")
    return {"HOME": str(folder), "PYTHONPATH": f":{folder}", "PYTHONHOME": "/missing", "PYTHONMALLOC": "unknown"}


def check_editor_gets_the_users_environment(binary: Binary) -> None:
    shutil.copyfile(BINARY, binary.program)
    editor = binary.folder / "editor"
    editor.write_text(f'#!/bin/sh\n/bin/cat /proc/$$/environ >"{editor}.environment"\n')
    editor.chmod(0o755)
    # In the C locale, Python would add LC_CTYPE.
    binary.environment |= {"EDITOR": str(editor), "LC_ALL": "C.UTF-8", "LD_LIBRARY_PATH": "/opt/lib"}
    binary.horae("job", "edit", "command")
    found = dict(line.split("=", 1) for line in editor.with_suffix(".environment").read_text().split("\0")[:-1])
    del found["HORAE_URL"]
    assert found == binary.environment


@pytest.mark.long
def test_demo_runs_without_python(binary: Binary) -> None:
    shown = binary.horae("demo", "--duration", "8")  # four ticks of `hello`
    assert re.search(r"hello +succeeded  on n[123]", shown)
    binary.wait_until("all processes have exited", lambda: binary.processes_left() == {})


@pytest.mark.long
async def test_binary_as_process_1(cache_dir: Path, tmp_path: Path) -> None:
    await check_node_and_worker_as_init(tmp_path, ["env", "-i", f"HORAE_CACHE_DIR={cache_dir}", str(BINARY)])


@pytest.mark.long
def test_simulation_runs_in_a_process_pool(binary: Binary) -> None:
    assert "passed: 2 of 2 seeds" in binary.horae(
        "chaos", "sim", "--seeds", "2", "--steps", "0", "--brief", "--jobs", "2"
    )


@pytest.mark.long
def test_supervisor_receives_readiness_and_watchdog_pings(binary: Binary) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(binary.folder / "notify"))
        receiver.settimeout(WAIT_S)
        watched = f"NOTIFY_SOCKET={binary.folder}/notify WATCHDOG_USEC=400000 WATCHDOG_PID=$$"
        binary.run(f'{watched} exec "$0" dev --data-dir data --http {binary.urls["n1"].removeprefix("http://")}')
        received = ""
        while "WATCHDOG=1" not in received:
            received += receiver.recv(4096).decode() + "\n"
        assert "READY=1" in received
        binary.stop()
        while "STOPPING=1" not in received:
            received += receiver.recv(4096).decode() + "\n"


@pytest.mark.long
@pytest.mark.parametrize("started", [1, 2], ids=["node", "raft-process"])
def test_killing_a_node_as_it_starts_leaves_no_process(binary: Binary, started: int) -> None:
    binary.run(f'exec "$0" dev --data-dir data --http {binary.urls["n1"].removeprefix("http://")}')
    binary.wait_until("the process has started", lambda: len(binary.processes_left()) >= started)
    binary.kill(RUN)
    binary.wait_until("all processes have exited", lambda: binary.processes_left() == {})


def processes() -> Iterator[tuple[int, Path, str]]:
    """Yield the ID, executable and command line of every live process."""
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            if entry.name.isdigit():
                line = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode()
                yield int(entry.name), (entry / "exe").readlink(), line


def succeeded(binary: Binary) -> list[int]:
    """Return the due times of the succeeded runs of `beat`, in Unix seconds."""
    runs = json.loads(binary.horae("run", "list", "beat", "--state", "succeeded", "--limit", "200"))["items"]
    return [int(unix_s(run["due_at"])) for run in runs]


def state_of(binary: Binary, run_id: str) -> str:
    return str(json.loads(binary.horae("run", "show", run_id))["state"])


def of_node(binary: Binary, node: str) -> list[str]:
    """Return the command lines of a node's processes, except its supervisor, which outlives it."""
    lines = binary.processes_left().values()
    return [line for line in lines if str(binary.folder / node) in line and SUPERVISOR not in line]
