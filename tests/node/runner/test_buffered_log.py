"""Output is buffered only while it is short."""

import pytest

from node.runner.buffered_log import BUFFER_BYTES_MAX, BufferedLog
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
