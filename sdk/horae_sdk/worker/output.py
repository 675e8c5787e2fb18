"""Keep the worker running while nobody reads its output."""

import os
import select
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from threading import Thread

CHUNK_BYTES = 2**16
BUFFER_BYTES_MAX = 2**23
FLUSH_S = 2.0


@contextmanager
def never_blocking(descriptor: int) -> Iterator[None]:
    """Pass what is written to a descriptor through a buffer, and drop what does not fit.

    The descriptor is replaced with a pipe, because the log handlers belong to the application.
    """
    original, (source, sink) = os.dup(descriptor), os.pipe()
    relay = _Relay(source, os.dup(original))
    os.dup2(sink, descriptor)
    os.close(sink)
    Thread(target=relay.read, daemon=True).start()
    (writer := Thread(target=relay.write, daemon=True)).start()
    try:
        yield
    finally:
        with suppress(OSError, ValueError):
            sys.stdout.flush()
        os.dup2(original, descriptor)
        os.close(original)
        writer.join(FLUSH_S)


class _Relay:
    """Two loops that copy from `source` to `target`, and then close both."""

    def __init__(self, source: int, target: int) -> None:
        self._source, self._target = source, target
        self._chunks: SimpleQueue[bytes] = SimpleQueue()
        self._written_bytes = 0

    def read(self) -> None:
        queued_bytes = dropped = 0
        while chunk := os.read(self._source, CHUNK_BYTES):
            if queued_bytes - self._written_bytes > BUFFER_BYTES_MAX:
                dropped += chunk.count(b"\n")
                continue
            if dropped:
                chunk, dropped = b"\n[dropped %d lines, because the output was blocked]\n%b" % (dropped, chunk), 0
            queued_bytes += len(chunk)
            self._chunks.put(chunk)
        self._chunks.put(b"")
        os.close(self._source)

    def write(self) -> None:
        while chunk := self._chunks.get():
            self._written_bytes += len(chunk)
            with suppress(OSError):
                while chunk:
                    try:
                        chunk = chunk[os.write(self._target, chunk) :]
                    except BlockingIOError:
                        select.select([], [self._target], [])
        os.close(self._target)
