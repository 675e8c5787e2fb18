"""A real Docker Engine for tests, with one locally built image."""

import http.client
import io
import json
import os
import shutil
import signal
import socket
import subprocess
import tarfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from node.launcher.process import death_signal
from tests.support.ports import free_port

IMAGE = "horae-test:1"
START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 20.0
_PROGRAMS = ("cat", "dd", "echo", "env", "head", "id", "kill", "ls", "nc", "seq", "sh", "sleep", "true", "yes")


class SocketConnection(http.client.HTTPConnection):
    """HTTP over a Unix socket."""

    def __init__(self, path: str) -> None:
        super().__init__("engine", timeout=30)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def engine_request(path: str, method: str, url: str, body: bytes | None = None, auth: str = "") -> Any:
    """Send one request to the engine at the socket `path`. Return the JSON response, or None if it is not JSON."""
    connection = SocketConnection(path)
    try:
        headers = {"Content-Type": "application/json"} if body else {}
        connection.request(method, url, body, headers | ({"X-Registry-Auth": auth} if auth else {}))
        response = connection.getresponse()
        text = response.read()
    finally:
        connection.close()
    assert response.status < 400, text
    try:
        return json.loads(text)
    except ValueError:
        return None


@contextmanager
def running_engine(folder: Path) -> Iterator[str]:
    """Start an engine that is isolated from the host's networks and other engines, and yield its socket path."""
    path = folder / "docker.sock"
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(
            [
                *(_require("dockerd"), "--iptables=false", "--ip6tables=false", "--ip-forward=false"),
                "--bridge=none",
                *("-H", f"unix://{path}", "--data-root", str(folder / "data"), "--exec-root", str(folder / "exec")),
                *("--pidfile", str(folder / "pid")),
            ],
            # Go sends nothing for loopback to a proxy, so this closed port stops only pulls from other machines.
            env=os.environ | dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY"), f"http://127.0.0.1:{free_port()}"),
            stdout=log,
            stderr=log,
            preexec_fn=death_signal(),
        )
    try:
        _wait_ready(process, str(path), folder / "log")
        engine_request(str(path), "POST", "/images/create?fromSrc=-&repo=horae-test&tag=1", image_layer())
        _check_containers_run(str(path))
        yield str(path)
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        _unmount_below(folder)


def _unmount_below(folder: Path) -> None:
    """Unmount the network namespace that the engine leaves behind, so that pytest can delete the folder."""
    for line in Path("/proc/mounts").read_text().splitlines():
        place = line.split()[1]
        if Path(place).is_relative_to(folder):
            subprocess.run(["umount", "-l", place], check=False)


def _check_containers_run(path: str) -> None:
    """Skip the test if the engine lacks the privileges to run a container."""
    body = {"Image": IMAGE, "Cmd": ["true"], "HostConfig": {"NetworkMode": "none", "Memory": 64 * 2**20}}
    try:
        engine_request(path, "POST", "/containers/create?name=trial", json.dumps(body).encode())
        engine_request(path, "POST", "/containers/trial/start")
        assert engine_request(path, "POST", "/containers/trial/wait")["StatusCode"] == 0
    except AssertionError as error:
        pytest.skip(f"the engine cannot run containers: {error}")
    engine_request(path, "DELETE", "/containers/trial?force=1")


def image_layer() -> bytes:
    """Return the image's only layer: a static busybox with links for its applets."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        tar.add(_require("busybox"), "bin/busybox")
        for name in _PROGRAMS:
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(link)
    return packed.getvalue()


def _require(program: str) -> str:
    found = shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin:/sbin")
    if found is None or os.geteuid() != 0:
        pytest.skip(f"needs root and {program}: make test-tools installs docker.io and busybox-static")
    return found


def _wait_ready(process: subprocess.Popen[bytes], path: str, log: Path) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            engine_request(path, "GET", "/_ping")
            return
        except OSError:
            if process.poll() is not None or time.monotonic() > deadline:
                pytest.skip(f"dockerd cannot run here: {log.read_text(errors='replace')[-1000:]}")
            time.sleep(0.05)  # poll, because the engine is another process
