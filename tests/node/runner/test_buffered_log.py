"""Output is buffered only while it is short."""

from pathlib import Path

import pytest

from node.runlogs.local import LogFolder
from node.runlogs.store import RunLogs
from node.runner.buffered_log import BUFFER_BYTES_MAX, TEAM_BYTES_MAX, BufferedLog
from tests.support.node.runner import RecordingSink, claim


@pytest.mark.parametrize(("size", "is_open"), [(BUFFER_BYTES_MAX - 1, False), (BUFFER_BYTES_MAX, True)])
async def test_all_output_is_stored_once_and_in_order(size: int, is_open: bool) -> None:
    logs = RecordingSink()
    log = BufferedLog(logs, claim("r"))
    log.write(b"a")
    log.write(b"b" * size)
    assert log.is_open == is_open
    assert [log.close(), log.close()] == [size + 1] * 2
    assert logs.outputs == [("r", b"a" + b"b" * size)]


def test_no_output_needs_no_log() -> None:
    logs = RecordingSink()
    assert (BufferedLog(logs, claim()).close(), logs.outputs) == (None, [])


async def test_output_beyond_the_limit_of_the_team_is_counted_as_cut(tmp_path: Path) -> None:
    logs, run = RunLogs(LogFolder(tmp_path, bytes_max=10**9), node="n1"), claim("0123456789ab-A")
    log = BufferedLog(logs, run, {run.team: TEAM_BYTES_MAX})
    log.write(bytes(5000))
    log.write(b"end")
    log.close()
    await logs.flush()
    stored = await logs.read(run.run_id, run.attempt)
    assert stored is not None and (stored.cut_bytes, stored.tail[-3:]) == (5003 - BUFFER_BYTES_MAX, b"end")
