"""Debian's docker-registry with a password, holding one image that the engine does not have."""

import base64
import json
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from node.launcher.process import death_signal
from tests.support.docker_engine import engine_request, image_layer
from tests.support.ports import free_port

USER, PASSWORD = "deploy", "s3cret:pass"
_BCRYPT = "$2b$04$U230QR.Lm6j740nQ.zKZ6uWi/oM/cniJ5lNVeYQMxXUD4okvaz4fu"


@contextmanager
def private_image(engine: str, folder: Path) -> Iterator[str]:
    """Start the registry, and yield the name of its image."""
    program = shutil.which("docker-registry", path=Path(sys.executable).parent) or shutil.which("docker-registry")
    if program is None:
        pytest.skip("needs docker-registry: run make test-tools")
    port = free_port()
    (folder / "htpasswd").write_text(f"{USER}:{_BCRYPT}\n")
    config = {
        "version": 0.1,
        "storage": {"inmemory": {}},
        "http": {"addr": f"127.0.0.1:{port}"},
        "auth": {"htpasswd": {"realm": "test", "path": str(folder / "htpasswd")}},
    }
    (folder / "registry.yaml").write_text(json.dumps(config))
    command = [program, "serve", str(folder / "registry.yaml")]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, preexec_fn=death_signal()) as registry:
        try:
            while not _is_listening(port):
                assert registry.poll() is None, "the registry has exited"
                time.sleep(0.02)
            name = f"127.0.0.1:{port}/report"
            auth = base64.urlsafe_b64encode(json.dumps({"username": USER, "password": PASSWORD}).encode()).decode()
            engine_request(engine, "POST", f"/images/create?fromSrc=-&repo={name}&tag=1", image_layer())
            engine_request(engine, "POST", f"/images/{name}/push?tag=1", auth=auth)
            engine_request(engine, "DELETE", f"/images/{name}:1")
            yield f"{name}:1"
        finally:
            registry.kill()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
