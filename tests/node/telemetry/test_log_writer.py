"""Logging never waits for its reader."""

import logging
import os
import socket
from itertools import takewhile

import pytest

from node.telemetry import log_writer
from node.telemetry.log_writer import LogWriter

LINES = 3000


@pytest.mark.parametrize("kind", ["pipe", "non-blocking pipe", "socket", "full disk"])
def test_lines_are_dropped_and_counted_until_the_output_works_again(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_writer, "RETRY_S", 0.01)
    source, sink = [end.detach() for end in socket.socketpair()] if kind == "socket" else os.pipe()
    os.set_blocking(sink, kind != "non-blocking pipe")
    output = os.open("/dev/full", os.O_WRONLY) if kind == "full disk" else os.dup(sink)
    writer = LogWriter(output)
    for number in range(LINES):
        writer.handle(logging.makeLogRecord({"msg": f"{number:1000}"}))
    assert writer.dropped and writer.is_behind
    os.dup2(sink, output)
    with os.fdopen(source) as reader:
        kept = takewhile(lambda line: not line.startswith(f"dropped {writer.dropped} "), reader)
        assert list(map(int, kept)) == list(range(LINES - writer.dropped))
        writer.handle(logging.makeLogRecord({"msg": "again"}))
        assert next(reader) == "again\n"
    assert not writer.is_behind
    writer.close()
    os.close(sink)
    os.close(output)
