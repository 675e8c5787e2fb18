"""Copy the logs of all containers of a Job's pods to the attempt's output."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from executor.base.interface import OutputSink, Unavailable
from executor.base.pacing import write_paced
from executor.base.text import printable_line
from executor.kubernetes.api import Json, KubernetesApi, Rejected
from executor.kubernetes.status import container_statuses

STREAMS_MAX = 16
"""Open log streams per attempt. Further containers wait for their turn."""
LINE_BYTES_MAX = 64 * 1024
"""A longer line is passed on in pieces."""
FAILURES_MAX = 5
"""Consecutive failed reads after which the rest of a finished container's log is given up."""


class JobLogs:
    """The log readers of one Job. `on_ended` is called when a stream ends, which usually means that a container has."""

    def __init__(self, api: KubernetesApi, output: OutputSink, on_ended: Callable[[], None]) -> None:
        self._api = api
        self._output = output
        self._on_ended = on_ended
        self._cursors: dict[tuple[str, str], _Cursor] = {}
        self._tasks: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._in_order = asyncio.Lock()
        """Held while a finished container is read, so that it comes before the later ones."""

    @property
    def is_streaming(self) -> bool:
        return any(not task.done() for task in self._tasks.values())

    def note(self, message: str) -> None:
        """Write a line of Horae's own."""
        self._output.write(f"horae: {printable_line(message)}\n".encode())

    def update(self, pods: Sequence[Json]) -> bool:
        """Start to read each container that may have new output. Return whether all logs are complete."""
        for key in [key for key, task in self._tasks.items() if task.done()]:
            self._tasks.pop(key).result()
        cursors, self._cursors = self._cursors, {}
        for pod in pods:
            for status in container_statuses(pod):
                key = pod["metadata"]["name"], status["name"]
                cursor = self._cursors[key] = cursors.get(key) or _Cursor(self._output, _prefix(pod, status, pods))
                if key not in self._tasks and len(self._tasks) < STREAMS_MAX and cursor.has_more(status):
                    self._tasks[key] = asyncio.create_task(self._read(pod["metadata"], status, cursor))
        return not self._tasks

    def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    async def _read(self, pod: Json, status: Json, cursor: _Cursor) -> None:
        path = f"/api/v1/namespaces/{pod['namespace']}/pods/{pod['name']}/log"
        is_running = "running" in status["state"]
        try:
            async with self._in_order:
                if "waiting" not in status["state"] and status["restartCount"] > cursor.restarts:
                    cursor.restarts = status["restartCount"]
                    await self._copy(path, cursor, container=status["name"], previous="true")
                if not is_running:
                    await self._copy(path, cursor, container=status["name"])
                    cursor.finished = _instance(status)
            if is_running:
                await self._copy(path, cursor, container=status["name"], follow="true")
                self._on_ended()
            cursor.failures = 0
        except (Rejected, Unavailable) as error:
            cursor.failures += 1
            if not is_running and (cursor.failures >= FAILURES_MAX or isinstance(error, Rejected)):
                cursor.finished = _instance(status)
                self.note(f"cannot read the log of container {status['name']} in pod {pod['name']}: {error}")

    async def _copy(self, path: str, cursor: _Cursor, **query: str) -> None:
        async with self._api.stream(path, timestamps="true", **cursor.resume(), **query) as chunks:
            async for chunk in chunks:
                await write_paced(chunk, cursor.write)
        cursor.flush()


class _Cursor:
    """The position in one container's log. It removes the timestamps, and the lines that a new stream repeats."""

    def __init__(self, output: OutputSink, prefix: bytes) -> None:
        self.restarts = 0
        self.failures = 0
        self.finished: str | None = None
        """The ID of the last container that was read to its end."""
        self._output = output
        self._prefix = prefix
        self._timestamp = b""
        """Of the last line written. The kubelet's timestamps have a fixed width, so they sort as text."""
        self._pending = bytearray()
        self._is_repeating = False
        self._is_in_line = False

    def has_more(self, status: Json) -> bool:
        return "running" in status.get("state", {}) or _instance(status) not in (None, self.finished)

    def resume(self) -> dict[str, str]:
        """Prepare for a new stream and return its query. `sinceTime` has a resolution of one second."""
        self._pending.clear()
        self._is_repeating, self._is_in_line = bool(self._timestamp), False
        return {"sinceTime": self._timestamp.decode()} if self._timestamp else {}

    def write(self, data: bytes) -> None:
        *lines, rest = data.split(b"\n")
        for line in lines:
            self._pending += line + b"\n"
            self._emit()
        self._pending += rest
        if len(self._pending) > LINE_BYTES_MAX:
            self._emit()

    def flush(self) -> None:
        """End the last line, so that another container does not continue it."""
        if self._pending or self._is_in_line:
            self.write(b"\n")

    def _emit(self) -> None:
        text, prefix = bytes(self._pending), b""
        self._pending.clear()
        if not self._is_in_line:
            timestamp, _, text = text.partition(b" ")
            if not timestamp[:4].isdigit():  # The kubelet reports a missing log in a successful response.
                return
            self._is_repeating &= timestamp <= self._timestamp
            self._timestamp, prefix = max(timestamp, self._timestamp), self._prefix
        self._is_in_line = not text.endswith(b"\n")
        if not self._is_repeating:
            self._output.write(prefix + text)


def _instance(status: Json) -> str | None:
    """Return the ID of the container's last run that has ended."""
    ended = status.get("state", {}).get("terminated") or status.get("lastState", {}).get("terminated") or {}
    found: str | None = ended.get("containerID")
    return found


def _prefix(pod: Json, status: Json, pods: Sequence[Json]) -> bytes:
    """Return the prefix of a container's lines. It names the pod and the container only if there are several."""
    names = [pod["metadata"]["name"].rpartition("-")[2]] if len(pods) > 1 else []
    names += [status["name"]] if len(container_statuses(pod)) > 1 else []
    return f"[{'/'.join(names)}] ".encode() if names else b""
