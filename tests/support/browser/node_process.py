"""A real `horae dev` node that browser tests can kill and restart."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bench.harness.local_cluster import ENTRY, death_signal
from tests.support.ports import free_port

START_TIMEOUT_S = 30.0
POLL_EVERY_S = 0.05


class NodeProcess:
    """A node that stores its data under `root` and allows command targets."""

    def __init__(self, root: Path, program: Sequence[str] = (sys.executable, "-c", ENTRY)) -> None:
        self._program = program
        self._root = root
        self._process: subprocess.Popen[bytes] | None = None
        self.url = f"http://127.0.0.1:{free_port()}"

    def start(self) -> None:
        """Start the node and wait until it is ready."""
        address = self.url.removeprefix("http://")
        flags = ["dev", "--data-dir", str(self._root / "data"), "--http", address, "--allow-commands"]
        with (self._root / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [*self._program, *flags],
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=death_signal(),
            )
        self.wait_until("the node is ready", lambda: self._responds("/readyz"), START_TIMEOUT_S)

    def kill(self) -> None:
        """Kill the node with SIGKILL."""
        if self._process is not None:
            self._process.send_signal(signal.SIGKILL)
            self._process.wait()
            self._process = None

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(timeout=START_TIMEOUT_S)
            self._process = None

    @contextmanager
    def worker(self, name: str) -> Iterator[None]:
        """Run a worker that takes only the runs with the tag pool=gpu."""
        self.wait_until("workers are supported", lambda: self.call("GET", "/v1/cluster")["cluster_version"] >= 2, 20)
        token = self.call("POST", "/v1/tokens", {"name": name, "role": "worker", "tags": {"pool": "gpu"}})["token"]
        token_file = self._root / f"{name}.token"
        token_file.write_text(token)
        flags = ["worker", "--join", self.url, "--node-id", name, "--token-file", str(token_file)]
        with (self._root / "log").open("ab") as log:
            process = subprocess.Popen([*self._program, *flags], stdout=log, stderr=log, preexec_fn=death_signal())
        try:
            self.wait_until(
                "the worker is live", lambda: self.call("GET", "/v1/cluster")["workers"]["live"], START_TIMEOUT_S
            )
            yield
        finally:
            process.kill()
            process.wait()

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Send an API request and return the JSON response."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, {"Content-Type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.loads(response.read() or "null")

    def create(self, name: str, **fields: Any) -> str:
        """Create a job and return its ID. By default it is a no-op for leap days; `fields` override that."""
        spec = {"name": name, "schedule": "0 0 29 2 *", "tz": "UTC", "target": {"type": "noop"}} | fields
        return str(self.call("POST", "/v1/jobs", spec)["job_id"])

    def run(self, job_id: str) -> str:
        return str(self.call("POST", f"/v1/jobs/{job_id}:run", {})["run_id"])

    def wait_for_state(self, run_id: str, state: str) -> None:
        def reached() -> bool:
            return bool(self.call("GET", f"/v1/runs/{run_id}")["state"] == state)

        self.wait_until(f"run {run_id} is {state}", reached, 20)

    def wait_until(self, what: str, condition: Any, timeout_s: float) -> None:
        wait_until(what, condition, timeout_s, self._log_tail)

    def _responds(self, path: str) -> bool:
        try:
            self.call("GET", path)
        except (urllib.error.URLError, OSError):
            return False
        return True

    def _log_tail(self) -> str:
        return (self._root / "log").read_text(errors="replace")[-3000:]


def wait_until(what: str, condition: Callable[[], Any], timeout_s: float, explain: Callable[[], str]) -> None:
    """Poll `condition` until it is true. On timeout, raise AssertionError with the output of `explain`."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {timeout_s} s: {what}\n{explain()}")
        time.sleep(POLL_EVERY_S)
