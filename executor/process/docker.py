"""A minimal Docker Engine API client, and a decoder for its output stream.

It uses aiohttp directly, because aiodocker decodes output as text, treats a broken stream as a normal end and reads the
engine's address from the environment.
"""

import asyncio
import base64
import json
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import aiohttp

API_VERSIONS = ((1, 25), (1, 47))
"""The oldest and newest supported API versions. Engines reject versions that are too old or too new for them."""
CALL_TIMEOUT_S = 30.0
"""Timeout for API calls that do not wait for a container to exit. A busy engine needs 1-2 s to create one."""
CONNECT_TIMEOUT_S = 2.0
_HOST = "http://engine"

Query = Mapping[str, str]


class DockerError(Exception):
    """The engine rejected a request. The message is the engine's."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class DockerUnavailable(Exception):
    """The engine did not respond, so the request may or may not have taken effect."""


class DockerClient:
    """A client for one Docker Engine. It connects on first use. Methods raise DockerError or DockerUnavailable."""

    def __init__(self, socket: str) -> None:
        self.socket = socket
        self._session: aiohttp.ClientSession | None = None
        self._version: str | None = None

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    async def create(self, name: str, body: Mapping[str, Any]) -> None:
        await self._call("POST", "/containers/create", {"name": name}, body)

    async def start(self, name: str) -> None:
        await self._call("POST", f"/containers/{name}/start")

    async def wait(self, name: str) -> int:
        """Wait until the container exits and return its exit code."""
        response = await self._call("POST", f"/containers/{name}/wait", timeout_s=None)
        return int(response["StatusCode"])

    async def state(self, name: str) -> Mapping[str, Any]:
        state: Mapping[str, Any] = (await self._call("GET", f"/containers/{name}/json"))["State"]
        return state

    async def stop(self, name: str, *, grace_s: int) -> None:
        """Send the stop signal, then SIGKILL after `grace_s`. Returns when the container has exited."""
        await self._call("POST", f"/containers/{name}/stop", {"t": str(grace_s)}, timeout_s=None)

    async def remove(self, name: str) -> None:
        """Kill and remove the container and its anonymous volumes. A missing container is not an error."""
        with _ignoring(404):
            with _ignoring(409):
                await self._call("DELETE", f"/containers/{name}", {"force": "1", "v": "1"})
                return
            # Another process is removing it, but may not have killed it yet.
            await self._call("POST", f"/containers/{name}/wait")

    async def labelled(self, labels: Mapping[str, str]) -> dict[str, Mapping[str, str]]:
        """Return all labels of each container that has these labels, in any state, by container name."""
        found = await self._list(f"{name}={value}" for name, value in labels.items())
        return {str(item["Names"][0]).removeprefix("/"): item.get("Labels") or {} for item in found if item["Names"]}

    async def writable_paths(self, label: str) -> set[str]:
        """Return the host paths that containers with this label, in any state, have mounted for writing."""
        mounts = (mount for item in await self._list([label]) for mount in item.get("Mounts") or ())
        return {mount["Source"] for mount in mounts if mount.get("RW")}

    async def _list(self, labels: Iterable[str]) -> Sequence[Mapping[str, Any]]:
        query = {"all": "1", "filters": json.dumps({"label": list(labels)})}
        found: Sequence[Mapping[str, Any]] = await self._call("GET", "/containers/json", query)
        return found

    async def image_id(self, image: str) -> str | None:
        """Return the id of an image, or None if the engine does not have it."""
        with _ignoring(404):
            return str((await self._call("GET", f"/images/{image}/json"))["Id"])
        return None

    async def image_ids(self) -> set[str]:
        return {image["Id"] for image in await self._call("GET", "/images/json", {"all": "1"})}

    async def pull(self, image: str, auth: str | None = None) -> None:
        """Pull an image as USER:PASSWORD or anonymously, with no timeout. Raises DockerError if that is rejected."""
        name, tag = split_image(image)
        headers = {}
        if auth is not None:
            user, _, password = auth.partition(":")
            credentials = json.dumps({"username": user, "password": password})
            headers["X-Registry-Auth"] = base64.urlsafe_b64encode(credentials.encode()).decode()
        async with self._open("POST", "/images/create", {"fromImage": name, "tag": tag}, headers=headers) as response:
            async for line in response.content:
                event = json.loads(line)
                if "error" in event:
                    raise DockerError(response.status, str(event["error"]))

    @asynccontextmanager
    async def attached(self, name: str) -> AsyncIterator[aiohttp.StreamReader]:
        """Attach to the container's output (see FrameDecoder). Call this before starting it, or output is lost."""
        query = {"stream": "1", "stdout": "1", "stderr": "1"}
        async with self._open("POST", f"/containers/{name}/attach", query) as response:
            yield response.content

    async def _call(
        self,
        method: str,
        path: str,
        query: Query | None = None,
        body: Mapping[str, Any] | None = None,
        *,
        timeout_s: float | None = CALL_TIMEOUT_S,
    ) -> Any:
        """Send a request and return the response's JSON, or None if a write has no response body."""
        try:
            async with asyncio.timeout(timeout_s), self._open(method, path, query, body) as response:
                text = await response.read()
        except TimeoutError:
            raise self._unavailable(f"no response within {timeout_s:g} s") from None
        try:
            return json.loads(text) if text or method == "GET" else None
        except ValueError:
            raise self._unavailable("its response is not JSON") from None

    @asynccontextmanager
    async def _open(
        self,
        method: str,
        path: str,
        query: Query | None = None,
        body: Mapping[str, Any] | None = None,
        *,
        headers: Mapping[str, str] | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Open a successful response. Raises DockerError or DockerUnavailable, also while the body is being read."""
        try:
            async with await self._send(method, path, params=query, json=body, headers=headers) as response:
                if response.status >= 400:
                    raise DockerError(response.status, await _error_message(response))
                yield response
        except TimeoutError:
            raise self._unavailable("the connection timed out") from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            self._version = None  # the engine may have been upgraded
            raise self._unavailable(_reason(error)) from None

    async def _send(self, method: str, path: str, **options: Any) -> aiohttp.ClientResponse:
        """Send a request, and again if the engine was replaced by one that rejects the version with 400."""
        version = await self._api_version()
        response = await self._get_session().request(method, f"{_HOST}/v{version}{path}", **options)
        if response.status != 400:
            return response
        await response.read()
        self._version = None
        if await self._api_version() == version:
            return response
        return await self._get_session().request(method, f"{_HOST}/v{self._version}{path}", **options)

    async def _api_version(self) -> str:
        if self._version is None:
            async with asyncio.timeout(CALL_TIMEOUT_S), self._get_session().get(f"{_HOST}/_ping") as response:
                self._version = chosen_version(response.headers.get("Api-Version", ""))
        return self._version

    def _get_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            # No keep-alive: calls are not retried, so reusing a connection that is being closed would fail one.
            self._session = aiohttp.ClientSession(
                connector=aiohttp.UnixConnector(self.socket, limit=0, force_close=True),
                cookie_jar=aiohttp.DummyCookieJar(),
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S),
                trust_env=False,
            )
        return self._session

    def _unavailable(self, reason: str) -> DockerUnavailable:
        return DockerUnavailable(f"the container engine at {self.socket} is unavailable: {reason}")


def chosen_version(offered: str) -> str:
    """Return the API version to use with an engine whose newest is `offered`. Raises ValueError if it is too old."""
    least, most = API_VERSIONS
    major, _, minor = offered.partition(".")
    version = min((int(major), int(minor)), most)
    if version < least:
        raise ValueError(f"its API version is {offered}, but {least[0]}.{least[1]} or later is required")
    return f"{version[0]}.{version[1]}"


def split_image(image: str) -> tuple[str, str]:
    """Split an image reference into name and tag. The default is `latest`, because no tag would pull all tags."""
    if "@" in image:
        return image, ""
    name, colon, tag = image.rpartition(":")
    return (name, tag) if colon and "/" not in tag else (image, "latest")


@contextmanager
def _ignoring(status: int) -> Iterator[None]:
    try:
        yield
    except DockerError as error:
        if error.status != status:
            raise


async def _error_message(response: aiohttp.ClientResponse) -> str:
    try:
        return str(json.loads(await response.read())["message"])
    except ValueError, KeyError, TypeError:
        return f"HTTP {response.status}"


def _reason(error: Exception) -> str:
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error) or type(error).__name__


HEADER_BYTES = 8
"""Size of a frame header: the stream number, three zeros and a four-byte length."""
STREAMS = range(4)
"""Valid stream numbers: stdin (never sent), stdout, stderr and the engine's own errors."""


class InvalidFrame(ValueError):
    """The engine's output is not a valid multiplexed stream."""


class FrameDecoder:
    """An incremental decoder for the engine's multiplexed stream. It buffers at most one frame header."""

    def __init__(self) -> None:
        self._header = bytearray()
        self._left = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield the payload contained in `data`. Raises InvalidFrame."""
        view = memoryview(data)
        while view:
            if self._left:
                body = bytes(view[: self._left])
                self._left -= len(body)
                view = view[len(body) :]
                yield body
            else:
                view = view[self._read_header(view) :]

    def _read_header(self, view: memoryview) -> int:
        """Consume header bytes and return their number."""
        taken = min(HEADER_BYTES - len(self._header), len(view))
        self._header += view[:taken]
        if len(self._header) == HEADER_BYTES:
            if self._header[0] not in STREAMS or any(self._header[1:4]):
                raise InvalidFrame("the engine sent an invalid frame")
            self._left = int.from_bytes(self._header[4:])
            self._header.clear()
        return taken
