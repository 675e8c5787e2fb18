"""Log stores for tests: an in-memory fake and a real S3 server (MinIO)."""

import contextlib
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from obstore.store import S3Store

from node.base.s3 import StoreError
from tests.support.programs import wait_until_listening

BUCKET = "horae-logs"
ACCESS_KEY, SECRET_KEY = "horae-tests", "a-secret-that-no-message-repeats"
MINIO_SETTINGS = {
    "MINIO_ROOT_USER": ACCESS_KEY,
    "MINIO_ROOT_PASSWORD": SECRET_KEY,
    "MINIO_BROWSER": "off",
    "MINIO_UPDATE": "off",
}


@dataclass
class MemoryStore:
    """An in-memory S3Store. The next `failures` calls raise StoreError."""

    objects: dict[str, bytes] = field(default_factory=dict)
    failures: int = 0
    puts: list[str] = field(default_factory=list)

    async def put(self, key: str, data: bytes, content_type: str | None = None) -> None:
        self.puts.append(key)
        self._maybe_fail()
        self.objects[key] = data

    async def get(self, key: str) -> bytes | None:
        self._maybe_fail()
        return self.objects.get(key)

    async def delete(self, keys: Sequence[str]) -> None:
        self._maybe_fail()
        for key in keys:
            self.objects.pop(key, None)

    def _maybe_fail(self) -> None:
        if self.failures > 0:
            self.failures -= 1
            raise StoreError("store unavailable")


@contextlib.contextmanager
def s3_server(directory: Path) -> Iterator[str]:
    """Start an S3 server with an empty BUCKET and yield its URL. If it is not installed, skip the test (fail in CI)."""
    program = shutil.which("minio", path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    if program is None and "CI" in os.environ:
        pytest.fail("minio is missing: `make test-tools` installs it")
    if program is None:
        pytest.skip("minio is not installed: `make test-tools`")
    (directory / "drive" / BUCKET).mkdir(parents=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    process = subprocess.Popen(
        [program, "server", "--address", f"127.0.0.1:{port}", "--certs-dir", directory / "certs", directory / "drive"],
        env=MINIO_SETTINGS | {"HOME": str(directory)},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        wait_until_listening(process, port)
        endpoint = f"http://127.0.0.1:{port}"
        keys_in(endpoint, "")  # The client retries until the server has initialized.
        yield endpoint
    finally:
        process.kill()
        process.wait()


def bucket_at(endpoint: str) -> S3Store:
    """Return a client for BUCKET that is independent of Horae's."""
    keys = {"access_key_id": ACCESS_KEY, "secret_access_key": SECRET_KEY}
    return S3Store(BUCKET, endpoint=endpoint, client_options={"allow_http": True}, **keys)


def keys_in(endpoint: str, folder: str, suffix: str = "") -> list[str]:
    """Return the sorted keys below a folder of BUCKET that end with `suffix`."""
    return sorted(item["path"] for item in bucket_at(endpoint).list(folder).collect() if item["path"].endswith(suffix))
