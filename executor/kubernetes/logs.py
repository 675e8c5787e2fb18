"""Copy the logs of all containers of a Job's pods to the attempt's output."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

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
PREVIOUS_RETRIES_MAX = 2
"""Retries of the log from before a restart. They count towards `FAILURES_MAX`, and leave some for the current log."""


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
        container = f"container {status['name']} in pod {pod['name']}"
        is_running = "running" in status["state"]
        was_followed = cursor.followed_restart == status["restartCount"]  # Deleting the pod then loses nothing.
        try:
            async with self._in_order:
                if status["restartCount"] > cursor.restarts:
                    await self._copy_previous(path, status, cursor)
                if not is_running:
                    await self._copy(path, cursor, container=status["name"])
                    cursor.finished_id = _instance(status)
                    if cursor.take_gap() and not was_followed:
                        self.note(f"output may be missing: Kubernetes no longer has every log of {container}")
            if is_running:
                await self._copy(path, cursor, container=status["name"], follow="true")
                if not cursor.has_missed:
                    cursor.followed_restart = status["restartCount"]
                self._on_ended()
            cursor.failures = 0
        except (Rejected, Unavailable) as error:
            cursor.failures += 1
            if isinstance(error, Unavailable):
                cursor.followed_restart = None
            if not is_running and (cursor.failures >= FAILURES_MAX or isinstance(error, Rejected)):
                cursor.finished_id = _instance(status)
                if not was_followed:
                    self.note(f"cannot read the log of {container}: {error}")

    async def _copy_previous(self, path: str, status: Json, cursor: _Cursor) -> None:
        """Copy the log from before the last restart. The kubelet deletes it when the next instance exits."""
        cursor.has_missed |= status["restartCount"] > cursor.restarts + 1
        cursor.has_missed |= "waiting" in status["state"] and cursor.finished_id is None  # Only the last log is left.
        try:
            await self._copy(path, cursor, container=status["name"], previous="true")
        except (Rejected, Unavailable) as error:
            if isinstance(error, Unavailable) and cursor.failures < PREVIOUS_RETRIES_MAX:
                raise
            cursor.has_missed = True
        cursor.restarts = status["restartCount"]

    async def _copy(self, path: str, cursor: _Cursor, **query: str) -> None:
        query |= cursor.resume(from_start="previous" in query)
        async with self._api.stream(path, timestamps="true", **query) as chunks:
            async for chunk in chunks:
                await write_paced(chunk, cursor.write)
        cursor.end_stream()


@dataclass(slots=True)
class _Span:
    """The timestamps of the lines written from one instance of a container. They have a fixed width, so they sort."""

    first: bytes
    last: bytes
    is_complete: bool = False


class _Cursor:
    """The position in one container's logs. It removes the timestamps, and the lines that a new stream repeats.

    A pod's status lags behind the kubelet, so only its timestamps tell which instance a stream is from.
    """

    def __init__(self, output: OutputSink, prefix: bytes) -> None:
        self.restarts = 0
        self.failures = 0
        self.finished_id: str | None = None
        """The ID of the last container that was read to its end."""
        self.followed_restart: int | None = None
        """The restart count of the last instance that was followed until the kubelet ended the stream."""
        self.has_missed = False
        """Whether the log of an instance was unavailable. An earlier stream may have had it."""
        self._output = output
        self._prefix = prefix
        self._timestamp = b""
        """Of the newest line written."""
        self._gaps = 0
        """The number of instances without complete output at the last `take_gap`."""
        self._spans: list[_Span] = []
        self._span: _Span | None = None
        """Of the current stream."""
        self._pending = bytearray()
        self._is_repeating = False
        self._is_in_line = False

    def has_more(self, status: Json) -> bool:
        return "running" in status.get("state", {}) or _instance(status) not in (None, self.finished_id)

    def take_gap(self) -> bool:
        """Return whether a log was unavailable since the last call, and more instances lack complete output."""
        gaps, self._gaps = self._gaps, self.restarts + 1 - sum(span.is_complete for span in self._spans)
        has_missed, self.has_missed = self.has_missed, False
        return has_missed and self._gaps > max(gaps, 0)

    def resume(self, *, from_start: bool) -> dict[str, str]:
        """Prepare for a new stream and return its query. `sinceTime` has a resolution of one second."""
        self._pending.clear()
        self._span, self._is_in_line = None, False
        return {"sinceTime": self._timestamp.decode()} if self._timestamp and not from_start else {}

    def write(self, data: bytes) -> None:
        *lines, rest = data.split(b"\n")
        for line in lines:
            self._pending += line + b"\n"
            self._emit()
        self._pending += rest
        if len(self._pending) > LINE_BYTES_MAX:
            self._emit()

    def end_stream(self) -> None:
        """Mark the instance's output as complete, and end its last line so that no other container continues it."""
        if self._pending or self._is_in_line:
            self.write(b"\n")
        if self._span is not None:
            self._span.is_complete = True

    def _emit(self) -> None:
        text, prefix = bytes(self._pending), b""
        self._pending.clear()
        if not self._is_in_line:
            timestamp, _, text = text.partition(b" ")
            if not timestamp[:4].isdigit():  # The kubelet reports a missing log in a successful response.
                self.has_missed = True
                return
            span = self._advance(timestamp)
            prefix = self._prefix + (b"[previous] " if span.last < self._timestamp else b"")
        self._is_in_line = not text.endswith(b"\n")
        if not self._is_repeating:
            self._output.write(prefix + text)

    def _advance(self, timestamp: bytes) -> _Span:
        """Add a line to the span of the current stream, which its first line selects, and return that span."""
        if (span := self._span) is None:
            span = next((known for known in self._spans if known.first <= timestamp <= known.last), None)
            self._is_repeating = span is not None
        if span is None:
            self._spans.append(span := _Span(timestamp, timestamp))
        self._is_repeating &= timestamp <= span.last
        span.first, span.last = min(span.first, timestamp), max(span.last, timestamp)
        self._span, self._timestamp = span, max(timestamp, self._timestamp)
        return span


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
