"""Copy the audit log to a file or to the node's log, as JSON lines (`--audit-log`).

The stream follows the replicated table by entry number instead of listening for events. It therefore needs no queue,
and continues in the same way after a failed write, a restart or a snapshot. The event loop only reads; a thread writes.
"""

import asyncio
import contextlib
import fcntl
import logging
import os
import stat
import sys
import termios
import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from itertools import islice
from pathlib import Path

import msgspec
from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from httpapi.formats import render
from node.base.config import ConfigError
from node.interface.explanations import warning
from node.session.conditions import Conditions
from raftlog.base.files import replace_file
from statemachine.model.records import AuditEntry
from statemachine.reader import StateReader

NODE_LOG = Path("-")
POSITION_NAME = "audit-position"
POLL_S = 0.5
BATCH_ENTRIES_MAX = 2_000
"""Entries read at once: about 15 ms."""
STALLED_S = 10.0
CLOSE_S = 1.0
"""Time allowed for the last entries at shutdown. The rest are written after the next start."""
LINE_BYTES_MAX = 16 * 1024
"""More than the longest line, since every field of an entry is bounded."""
PIPE_BACKLOG_BYTES_MAX = 16 * 1024
"""Unread bytes in the node's log above which the stream waits. With one more chunk, a 64 KiB pipe still has room."""
PIPE_CHUNK_BYTES_MAX = 32 * 1024
PIPE_POLL_S = 0.005
BEHIND_S = 60.0
"""Lag from which the stream is a finding."""

logger = logging.getLogger(__name__)


def check_destination(path: Path | None) -> None:
    """Raise ConfigError if the node could never write to `path`. A full disk is not an error here."""
    if path is None or path == NODE_LOG:
        return
    if not os.access(path if os.path.exists(path) else path.parent, os.W_OK):  # noqa: PTH110 - never raises
        raise ConfigError(f"audit-log: cannot write {path}; create its folder and give this user write access")


class AuditStream:
    """The stream of one node. `cluster_id` returns "" until the node has found its cluster."""

    def __init__(
        self,
        destination: Path,
        data_dir: Path,
        reader: StateReader,
        cluster_id: Callable[[], str],
        monotonic: Callable[[], float],
    ) -> None:
        self._destination = destination
        self._position_file = data_dir / POSITION_NAME
        self._reader = reader
        self._cluster_id = cluster_id
        self._monotonic = monotonic
        self._cluster, self._number = _load_position(self._position_file)
        """The last entry that is written or in `_unwritten`."""
        self._unwritten = b""
        """Whole lines. While `_writing` is set, only its thread uses them."""
        self._writing: asyncio.Future[None] | None = None
        self._problem: str | None = None
        self._current_s = monotonic()
        self._missed = 0

    async def run(self) -> None:
        """Write new entries until cancelled."""
        while True:
            await self.catch_up()
            await asyncio.sleep(POLL_S)

    async def close(self) -> None:
        """Write the remaining entries, if that takes at most CLOSE_S. Call this after `run` has ended."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_S):
                await self.catch_up()

    async def catch_up(self) -> None:
        """Write entries until none is left, or until a write fails or stalls. The next call continues from there."""
        if not await self._flush():
            return
        while cluster := self._cluster_id():
            if cluster != self._cluster:  # A restored cluster reuses the numbers that followed its backup.
                self._cluster, self._number = cluster, 0
            read_s = self._monotonic()
            with self._reader.read_view() as view:
                entries = list(islice(view.audit_entries_after(self._number), BATCH_ENTRIES_MAX))
            self._add(entries)
            if not await self._flush():
                return
            if len(entries) < BATCH_ENTRIES_MAX:
                self._current_s = read_s
                return

    def _add(self, entries: Sequence[AuditEntry]) -> None:
        """Encode entries, with a gap line wherever the audit log no longer has the numbers before one."""
        lines: list[render.Json] = []
        missed = 0
        for entry in entries:
            if entry.number > self._number + 1:
                gap = {"first": self._number + 1, "last": entry.number - 1}
                lines.append({"type": "audit_gap", "cluster": self._cluster, **gap})
                missed += entry.number - self._number - 1
            lines.append(line := {"type": "audit", "cluster": self._cluster, **render.audit_entry(entry)})
            del line["removed_after"]
            self._number = entry.number
        self._unwritten = msgspec.json.Encoder().encode_lines(lines)
        if missed:
            self._missed += missed
            logger.warning("audit stream: %d entries before number %d were already removed", missed, self._number)

    async def _flush(self) -> bool:
        """Write the pending lines. Return False if that failed, or is still in progress after STALLED_S."""
        if self._writing is None:
            if not self._unwritten:
                return True
            self._writing = _in_daemon_thread(self._write)
        await asyncio.wait([self._writing], timeout=STALLED_S)
        if not self._writing.done():
            self._report(f"a write to {self._destination} has taken over {STALLED_S:.0f} s")
            return False
        error, self._writing = self._writing.exception(), None
        if error is not None and not isinstance(error, OSError):
            raise error
        self._report(None if error is None else f"cannot write {error.filename or self._destination}: {error.strerror}")
        return not self._unwritten

    def _report(self, problem: str | None) -> None:
        if problem is None and self._problem is not None:
            logger.info("audit stream: writing again")
        elif problem != self._problem:
            logger.error("audit stream: %s; still trying", problem)
        self._problem = problem

    def _write(self) -> None:
        """Write the pending lines and then the position, so a crash can repeat entries but not skip them. Blocks."""
        if self._destination == NODE_LOG:
            self._write_to_node_log()
        else:
            self._write_to_file()
        replace_file(self._position_file, f"{self._cluster} {self._number}\n".encode(), is_durable=False)

    def _write_to_file(self) -> None:
        """Append to the file. Opening it each time follows any kind of rotation without a signal."""
        file = os.open(self._destination, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        data, written = self._unwritten, 0
        try:
            status = os.fstat(file)
            is_regular = stat.S_ISREG(status.st_mode)
            if is_regular and (torn := _torn_line(self._destination, status.st_size)):
                if data.startswith(torn):
                    written = len(torn)
                else:
                    os.write(file, b"\n")
            while written < len(data):
                written += os.write(file, data[written:])
            if is_regular:
                written = 0  # After a failed sync, none of the lines is known to be stored.
                os.fdatasync(file)
                written = len(data)
        finally:
            self._unwritten = data[data.rfind(b"\n", 0, written) + 1 :]
            os.close(file)

    def _write_to_node_log(self) -> None:
        """Write to standard error directly, because logging may drop lines. Leave room in a pipe for the node's log."""
        log = sys.stderr.fileno()
        while self._unwritten:
            while _backlog_bytes(log) > PIPE_BACKLOG_BYTES_MAX:
                threading.Event().wait(PIPE_POLL_S)
            end = self._unwritten.rindex(b"\n", 0, PIPE_CHUNK_BYTES_MAX) + 1
            self._unwritten = self._unwritten[os.write(log, self._unwritten[:end]) :]

    def report_to(self, conditions: Conditions, node: str) -> None:
        """Make a stall or a gap of this stream a finding."""
        message, remedy = f"Node {node} is not writing its audit stream.", "Fix the cause that its log names."
        stalled = warning("audit_stream_stalled", message, remedy, node)
        conditions.add(lambda: [stalled] if self._monotonic() - self._current_s > BEHIND_S else [])
        remedy = "Take the numbers in its `audit_gap` lines from another node's stream."
        gap = warning("audit_stream_gap", f"The audit stream of {node} has a gap.", remedy, node)
        conditions.add_counter(lambda: self._missed, gap)

    def metrics_text(self) -> bytes:
        """Return the metrics in Prometheus text format."""
        return generate_latest(self)

    def collect(self) -> Iterable[Metric]:
        """Yield the metrics. `generate_latest` calls this at each scrape."""
        text = "With --audit-log, the time since this node had last written all of its audit entries."
        yield GaugeMetricFamily("horae_audit_stream_lag_seconds", text, value=self._monotonic() - self._current_s)
        text = "With --audit-log, the audit entries that were removed before this node wrote them."
        yield CounterMetricFamily("horae_audit_stream_missed", text, value=self._missed)


def _load_position(path: Path) -> tuple[str, int]:
    """Return the cluster ID and the number of the last entry written. Without them, the stream starts over."""
    try:
        cluster, number = path.read_text().split()
        return cluster, int(number)
    except OSError, ValueError:
        return "", 0


def _torn_line(path: Path, size: int) -> bytes:
    """Return what follows the last newline of a file, as a full disk or a crash leaves it."""
    with contextlib.suppress(PermissionError), path.open("rb") as file:  # The file may be write-only.
        file.seek(max(size - LINE_BYTES_MAX, 0))
        return file.read(LINE_BYTES_MAX).rpartition(b"\n")[2]
    return b""


def _backlog_bytes(file: int) -> int:
    """Return the bytes that the reader of a pipe or socket has not taken yet, or 0 for any other file."""
    request = {stat.S_IFIFO: termios.FIONREAD, stat.S_IFSOCK: termios.TIOCOUTQ}.get(stat.S_IFMT(os.fstat(file).st_mode))
    return 0 if request is None else int.from_bytes(fcntl.ioctl(file, request, bytes(4)), sys.byteorder)


def _in_daemon_thread(work: Callable[[], None]) -> asyncio.Future[None]:
    """Start `work`. Unlike `asyncio.to_thread`, a hung disk neither takes a shared thread nor prevents exit."""
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            work()
        except Exception as error:
            future.set_exception(error)
        else:
            future.set_result(None)

    threading.Thread(target=run, name="audit-stream", daemon=True).start()
    return asyncio.wrap_future(future)
