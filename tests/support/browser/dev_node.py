"""A real `horae dev` node that browser tests can kill and restart."""

import json
import signal
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from node.launcher.cluster import START_TIMEOUT_S
from node.launcher.process import HORAE, NodePlace, NodeProcess
from tests.support.ports import free_port

WAIT_S = 60.0
POLL_EVERY_S = 0.05


class DevNode:
    """A node that stores its data under `root` and allows command targets."""

    def __init__(self, root: Path, program: Sequence[str] = HORAE) -> None:
        self._program = program
        self._root = root
        self._node = NodeProcess(NodePlace(root=root, name="dev", http=f"127.0.0.1:{free_port()}"))
        self.url = self._node.place.url

    def start(self) -> None:
        """Start the node and wait until it is ready."""
        place = self._node.place
        flags = ["--data-dir", str(place.data_dir), "--http", place.http, "--allow-commands"]
        self._node.start([*self._program, "dev", *flags])
        self.wait_until("the node is ready", lambda: self._responds("/readyz"), START_TIMEOUT_S)

    def kill(self) -> None:
        self._end(self._node, signal.SIGKILL)

    def stop(self) -> None:
        self._end(self._node, signal.SIGTERM)

    def _end(self, process: NodeProcess, number: signal.Signals) -> None:
        process.signal(number)
        self.wait_until(f"{process.name} has exited", lambda: process.pid is None, START_TIMEOUT_S)

    @contextmanager
    def worker(self, name: str) -> Iterator[None]:
        """Run a worker that takes only the runs with the tag pool=gpu."""
        token = self.call("POST", "/v1/tokens", {"name": name, "role": "worker", "tags": {"pool": "gpu"}})["token"]
        token_file = self._root / f"{name}.token"
        token_file.write_text(token)
        worker = NodeProcess(NodePlace(root=self._root, name=name))
        worker.start([*self._program, *worker.place.worker_arguments([self._node.place], token_file)])
        try:
            self.wait_until(
                "the worker is live", lambda: self.call("GET", "/v1/cluster")["workers"]["live"], START_TIMEOUT_S
            )
            yield
        finally:
            self._end(worker, signal.SIGKILL)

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

        self.wait_until(f"run {run_id} is {state}", reached)

    def wait_until(self, what: str, condition: Any, timeout_s: float = WAIT_S) -> None:
        wait_until(what, condition, timeout_s, self._node.log_tail)

    def _responds(self, path: str) -> bool:
        try:
            self.call("GET", path)
        except urllib.error.URLError, OSError:
            return False
        return True


def wait_until(what: str, condition: Callable[[], Any], timeout_s: float, explain: Callable[[], str]) -> None:
    """Poll `condition` until it is true. On timeout, raise AssertionError with the output of `explain`."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {timeout_s} s: {what}\n{explain()}")
        time.sleep(POLL_EVERY_S)
