"""The client for S3 and compatible servers, used for run logs, the archive and backups. Requires the `s3` extra.

Credentials come from the standard AWS sources: environment variables, web identity, and container or instance metadata.
They never appear in logs or error messages.

The library is obstore, which does not pin aiohttp as aiobotocore does, and keeps its connections off the event loop.
"""

import asyncio
import io
import os
import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, BinaryIO, TypeVarTuple, cast

lazy from obstore.exceptions import PermissionDeniedError

from executor.base.thread_pool import ThreadPool
from node.base.config import ConfigError

CONNECT_S = 3
PART_BYTES = 16 * 1024 * 1024
"""Size of one request. An upload holds a few parts in memory, and S3's limit of 10,000 parts allows 156 GiB."""
PARTS_IN_FLIGHT_MAX = 2
PART_TIMEOUT_S = 120
RETRIES_MAX = 2
"""Retries within the client. Callers retry again after these fail."""
REGION_DEFAULT = "us-east-1"
"""Signing region for non-AWS servers if the environment sets none."""
ERROR_LENGTH_MAX = 1_000
"""Long enough for the cause, which follows the request's URL."""
_ADDRESS = re.compile(r"s3://(?P<bucket>[a-z0-9][a-z0-9.-]{1,61}[a-z0-9])(?:/(?P<prefix>[0-9A-Za-z!_.*'()/-]*))?\Z")
_ENDPOINT = re.compile(r"https?://[^/\s@?#]+/?\Z")
PROBE_EVERY_S, PROBE_RETRY_S, PROBE_TIMEOUT_S = 10.0, 1.0, 5.0
THREADS_MAX = 32
_THREADS = ThreadPool(THREADS_MAX, "store")

Arguments = TypeVarTuple("Arguments")


class StoreError(OSError):
    """A store operation failed or its outcome is unknown. The message is one line and contains no secrets."""


def in_store_thread[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> asyncio.Future[T]:
    """Start a call that may block on S3. During an outage, such calls would use up the loop's default threads."""
    return asyncio.get_running_loop().run_in_executor(_THREADS, function, *arguments)


def check_s3_store(address: str | None, endpoint: str | None, setting: str) -> None:
    """Raise ConfigError for an invalid address or endpoint. The message omits both: they may contain a password."""
    if address is None and endpoint is not None:
        raise ConfigError(f"{setting}-endpoint: requires an s3:// address in --{setting}")
    if address is not None and _ADDRESS.match(address) is None:
        raise ConfigError(f"{setting}: must be like s3://bucket or s3://bucket/prefix, without credentials")
    if endpoint is not None and _ENDPOINT.match(endpoint) is None:
        raise ConfigError(f"{setting}-endpoint: must be like https://host or http://host:port, without credentials")


class S3Store:
    """A prefix in a bucket. Every request has a timeout. Methods raise StoreError, and block unless they are async."""

    def __init__(
        self, address: str, endpoint: str | None, setting: str, request_s: float = PART_TIMEOUT_S, label: str = ""
    ) -> None:
        """Create a client for 's3://bucket/prefix' without connecting. `endpoint` defaults to AWS.

        Raise ConfigError, which names the option `setting`. The message of each StoreError starts with `label`.
        """
        check_s3_store(address, endpoint, setting)
        found = _ADDRESS.match(address)
        assert found is not None, "check_s3_store validated the address"
        try:
            import obstore.store
        except ImportError:
            remedy = "run pip install '.[s3]' in the Horae source"
            raise ConfigError(f"{setting}: requires the 's3' extra; {remedy}") from None
        region = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION") or REGION_DEFAULT
        server: dict[str, Any] = {} if endpoint is None else {"endpoint": endpoint.rstrip("/"), "region": region}
        self._client = obstore.store.S3Store(
            found["bucket"],
            prefix=(found["prefix"] or "").strip("/") or None,
            client_options={
                "allow_http": endpoint is not None and endpoint.startswith("http:"),
                "connect_timeout": timedelta(seconds=CONNECT_S),
                "timeout": timedelta(seconds=request_s),
            },
            retry_config={"max_retries": RETRIES_MAX, "retry_timeout": timedelta(seconds=request_s)},
            **server,
        )
        self.address = address.rstrip("/")
        self.setting = setting
        self.is_down = False
        """True while the server fails the probes of `watch`. Reads then fail at once."""
        self.is_upload_failing = False
        """True while an uploader retries. A full bucket or an expired key passes the probes."""
        self._label = label
        self._options = endpoint, setting, request_s, label

    def child(self, name: str) -> S3Store:
        """Return the store for a folder within this one."""
        return S3Store(f"{self.address}/{name}", *self._options)

    async def watch(self) -> None:
        """Keep `is_down` current until cancelled. It takes two consecutive failures."""
        failures = 0
        while True:
            failures = 0 if await self._responds() else failures + 1
            self.is_down = failures > 1
            await asyncio.sleep(PROBE_RETRY_S if failures else PROBE_EVERY_S)

    async def _responds(self) -> bool:
        # S3 responds with 403 for a missing key, unless the client may list the bucket.
        with suppress(StoreError), self._errors():
            with suppress(FileNotFoundError, PermissionDeniedError):
                await asyncio.wait_for(self._client.head_async("probe"), PROBE_TIMEOUT_S)
            return True
        return False

    def _check_is_up(self) -> None:
        if self.is_down:
            raise StoreError(f"{self._label}the server is not responding")

    async def put(self, key: str, data: bytes | Path | AsyncIterator[bytes], content_type: str | None = None) -> None:
        """Store an object, replacing any existing one. After a failure, no incomplete object has this key."""
        attributes = None if content_type is None else {"Content-Type": content_type}
        with self._errors():
            await self._client.put_async(
                key, data, attributes=attributes, chunk_size=PART_BYTES, max_concurrency=PARTS_IN_FLIGHT_MAX
            )

    async def get(self, key: str) -> bytes | None:
        """Return an object, or None if it does not exist."""
        self._check_is_up()
        with self._errors(), suppress(FileNotFoundError):
            return bytes(await (await self._client.get_async(key)).bytes_async())
        return None

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects, ignoring keys that do not exist."""
        with self._errors(), suppress(FileNotFoundError):
            await self._client.delete_async(list(keys))

    async def names(self) -> list[str]:
        """Return the keys of the objects that are not in a folder."""
        with self._errors():
            return [item["path"] for item in (await self._client.list_with_delimiter_async())["objects"]]

    def sizes(self, folder: str) -> dict[str, int]:
        """Return the size of each object under `folder`, by the rest of its key."""
        with self._errors():
            found = (item for page in self._client.list(folder) for item in page)
            return {item["path"].removeprefix(f"{folder}/"): item["size"] for item in found}

    def size(self, key: str) -> int | None:
        """Return an object's size, or None if it does not exist."""
        self._check_is_up()
        with self._errors(), suppress(FileNotFoundError):
            return self._client.head(key)["size"]
        return None

    def read(self, key: str) -> Iterator[bytes]:
        """Yield an object in parts."""
        with self._errors():
            size = self._client.head(key)["size"]
        for start in range(0, size, PART_BYTES):
            yield self._read_range(key, start, min(start + PART_BYTES, size))

    def open(self, key: str, size: int) -> BinaryIO:
        """Return an object of a known size as a seekable file that sends one request per read."""
        return cast(BinaryIO, RangeReader(lambda start, end: self._read_range(key, start, end), size))

    def _read_range(self, key: str, start: int, end: int) -> bytes:
        self._check_is_up()
        with self._errors():
            return bytes(self._client.get_range(key, start=start, end=end))

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Raise StoreError without the XML response body, which can echo the signed request."""
        try:
            yield
        except Exception as error:  # obstore's exceptions have no common base class
            line = str(error).partition("\n")[0].partition("<")[0].strip().rstrip(":")
            raise StoreError(self._label + (line[:ERROR_LENGTH_MAX] or type(error).__name__)) from None


class RangeReader(io.RawIOBase):
    """A seekable, read-only file of `size` bytes. Each read is one call of `read_range(start, end)`."""

    def __init__(self, read_range: Callable[[int, int], bytes], size: int) -> None:
        self._read_range, self._size, self._position = read_range, size, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._position = offset + {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size}[whence]
        return self._position

    def read(self, size: int = -1) -> bytes:
        start = self._position
        end = self._size if size < 0 else min(start + size, self._size)
        data = self._read_range(start, end) if start < end else b""
        self._position += len(data)
        return data
