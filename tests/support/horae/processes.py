"""Single-node `horae serve` and `horae dev` processes."""

import json
import os
import signal
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from node.launcher.process import HORAE, NodePlace, child_options, ensure_secret
from tests.support.ports import free_port

LISTENING = "API listening on http://"
WAIT_S = 30.0
POLL_S = 0.05
READY_S = 30
DRAIN_S = 15


@dataclass
class Node:
    """A restartable `horae serve` process with a fixed data directory. Tests read its stderr from a pipe."""

    directory: Path
    http: str
    raft: str
    started: list[subprocess.Popen[str]] = field(default_factory=list)

    def start(self, *more: str) -> subprocess.Popen[str]:
        place = NodePlace(root=self.directory, name="n1", http=self.http, raft=self.raft)
        command = [*HORAE, *place.serve_arguments([place], ensure_secret(self.directory / "secret")), "--bootstrap"]
        command += ["--bootstrap-wait-s", "0"]
        process = subprocess.Popen([*command, *more], stderr=subprocess.PIPE, text=True, **child_options())
        self.started.append(process)
        return process

    def start_up(self, *more: str) -> subprocess.Popen[str]:
        """Start the node and wait until it is ready."""
        process = self.start(*more)
        read_until(process, LISTENING)
        self.get_with_retry("/readyz")
        return process

    def get_with_retry(self, path: str) -> Any:
        """Repeat a request until it succeeds, for at most WAIT_S."""
        deadline_s = time.monotonic() + WAIT_S
        while True:
            try:
                return self.call("GET", path)
            except OSError as error:
                assert time.monotonic() < deadline_s, f"GET {path} keeps failing: {error}"
                time.sleep(POLL_S)

    def call(self, method: str, path: str, body: Any = None) -> Any:
        request = urllib.request.Request(f"http://{self.http}{path}", method=method)
        if body is not None:
            request.data = json.dumps(body).encode()
            request.add_header("Content-Type", "application/json")
        with urllib.request.urlopen(request, timeout=WAIT_S) as response:
            return json.load(response)


def read_until(process: subprocess.Popen[str], part: str) -> None:
    assert process.stderr is not None
    for line in process.stderr:
        if part in line:
            return
    raise AssertionError(f"the node exited with {process.wait()} without logging {part!r}")


def child_of(process: subprocess.Popen[str]) -> int:
    return children_of(process)[0]


def children_of(process: subprocess.Popen[str]) -> list[int]:
    return [int(text) for text in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    created = Node(tmp_path, free_address(), free_address())
    yield created
    for process in created.started:
        if process.poll() is None:
            process.kill()
        process.communicate(timeout=WAIT_S)


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


class Dev:
    """A running `horae dev`."""

    def __init__(self, directory: Path) -> None:
        self.process = subprocess.Popen(
            [*HORAE, "dev", "--data-dir", str(directory), "--http", free_address()],
            stdout=subprocess.PIPE,
            text=True,
            **child_options(),
        )
        assert self.process.stdout is not None
        self.address = self.process.stdout.readline().split()[1]

    def horae(self, *arguments: str) -> str:
        """Run a command, retrying until the node is ready, and return its output."""
        environment = os.environ | {"HORAE_URL": self.address}
        while True:
            done = subprocess.run(
                [*HORAE, *arguments], env=environment, capture_output=True, text=True, timeout=READY_S, check=False
            )
            if done.returncode != 3:
                assert done.returncode == 0, done.stderr
                return done.stdout
            assert self.process.poll() is None, "the node exited"

    def stop(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        with self.process:
            return self.process.wait(DRAIN_S)


@pytest.fixture
def dev(tmp_path: Path) -> Iterator[Dev]:
    dev = Dev(tmp_path)
    yield dev
    if dev.process.poll() is None:
        os.killpg(dev.process.pid, signal.SIGKILL)
    with dev.process:  # waits, and closes the pipe
        pass
