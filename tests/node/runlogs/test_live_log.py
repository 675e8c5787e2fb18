"""Live logs: truncation, flushing to disk and following."""

import asyncio
import errno
from collections.abc import AsyncIterator, Callable
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from executor.base.output_limits import MIB, OWN_HEAD_BYTES, TAIL_BYTES_MAX, OutputLimits
from node.interface.runs import LogPiece
from node.runlogs import live_log
from node.runlogs.live_log import FLUSH_BYTES, LiveFiles, LiveLog
from node.runlogs.truncated import TruncatedLog

HEAD_BYTES_MAX = OutputLimits(1).head_bytes_max
RETAINED_BYTES_MAX = HEAD_BYTES_MAX + TAIL_BYTES_MAX
PIECE = bytes(range(256)) * 256


def expected(whole: bytes) -> TruncatedLog:
    """Truncate the output with a reference implementation."""
    rest = whole[HEAD_BYTES_MAX:]
    tail = rest[-TAIL_BYTES_MAX:]
    return TruncatedLog(head=whole[:HEAD_BYTES_MAX], tail=tail, cut_bytes=len(rest) - len(tail))


@pytest.fixture
def live(tmp_path: Path) -> LiveLog:
    return LiveLog("r", 1, LiveFiles(tmp_path / "live", "r.1"), OutputLimits(1))


async def followed(live: LiveLog, offset: int = 0) -> list[tuple[int, bytes]]:
    return [(piece.offset, piece.data) async for piece in live.follow(offset)]


def recovered_log(tmp_path: Path) -> TruncatedLog:
    return LiveFiles(tmp_path / "live", "r.1").recover()


async def wait_until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not holds():  # noqa: ASYNC110 - file writes in other threads have no event to await
            await asyncio.sleep(0)


async def test_short_output_creates_no_file(live: LiveLog, tmp_path: Path) -> None:
    for piece in (b"one\n", b"", b"two\n"):
        live.write(piece)
    live.end()
    assert live.contents_in_memory() == await live.contents() == TruncatedLog(head=b"one\ntwo\n")
    assert recovered_log(tmp_path) == TruncatedLog(head=b"") and not (tmp_path / "live").exists()


@pytest.mark.slow
@given(sizes=st.lists(st.integers(0, RETAINED_BYTES_MAX), min_size=1, max_size=6))
def test_head_and_tail_are_retained_and_omitted_bytes_counted(
    tmp_path_factory: pytest.TempPathFactory, sizes: list[int]
) -> None:
    async def check() -> None:
        live, whole = LiveLog("r", 1, LiveFiles(tmp_path_factory.mktemp("x"), "r.1"), OutputLimits(1)), b""
        for number, size in enumerate(sizes):
            piece = (PIECE[number:] * (size // len(PIECE) + 2))[:size]
            live.write(piece)
            whole += piece
            await asyncio.sleep(0)
        live.end()
        assert live.total_bytes == len(whole)
        assert await live.contents() == expected(whole)
        assert live.retained_bytes == expected(whole).retained_bytes

    asyncio.run(check())


async def test_gigabyte_of_output_is_truncated_to_the_limit(live: LiveLog) -> None:
    live.write(b"the beginning")
    for _ in range(16):
        live.write(bytes(64 * 1024 * 1024))
    live.write(b"the end")
    live.end()
    retained = await live.contents()
    assert retained.head.startswith(b"the beginning") and retained.tail.endswith(b"the end")
    assert retained.retained_bytes == RETAINED_BYTES_MAX
    assert retained.total_bytes == 13 + 1024**3 + 7


async def one_more(reader: AsyncIterator[LogPiece]) -> LogPiece:
    return await anext(reader)


async def test_reader_receives_existing_and_then_new_output(live: LiveLog) -> None:
    live.write(b"before ")
    reader = live.follow(0)
    assert (await anext(reader)).data == b"before "
    waiting = asyncio.create_task(one_more(reader))
    late = asyncio.create_task(one_more(live.follow(7)))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert not waiting.done() and not late.done()
    live.write(b"after")
    assert await waiting == await late == LogPiece(offset=7, data=b"after")
    live.end()
    assert [piece async for piece in reader] == []


async def test_reader_resumes_from_any_offset_in_memory_or_on_disk(live: LiveLog) -> None:
    whole = PIECE * 3
    for start in range(0, len(whole), 10_000):
        live.write(whole[start : start + 10_000])
    await live.contents()
    live.write(b"more")
    live.end()
    assert b"".join(data for _, data in await followed(live)) == whole + b"more"
    for offset in (FLUSH_BYTES - 1, FLUSH_BYTES, 2 * FLUSH_BYTES + 7, len(whole), len(whole) + 4, 10**9):
        assert b"".join(data for _, data in await followed(live, offset)) == (whole + b"more")[offset:]


async def test_slow_reader_skips_truncated_bytes_with_correct_offsets(live: LiveLog) -> None:
    live.write(b"h" * HEAD_BYTES_MAX)
    live.write(b"lost" * TAIL_BYTES_MAX)
    live.write(b"t" * TAIL_BYTES_MAX)
    live.end()
    pieces = await followed(live)
    retained = await live.contents()
    jumps = [(start, end) for (start, data), (end, _) in pairwise(pieces) if start + len(data) != end]
    assert len(jumps) == 1
    assert b"".join(data for _, data in pieces) == retained.head + retained.tail
    assert pieces[-1][0] + len(pieces[-1][1]) == live.total_bytes == retained.total_bytes


async def test_flushed_output_is_recoverable_after_a_crash(
    live: LiveLog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(live_log, "FLUSH_AFTER_S", 0.0)
    live.write(b"h" * (HEAD_BYTES_MAX + 5))
    await wait_until(lambda: recovered_log(tmp_path).retained_bytes == HEAD_BYTES_MAX + 5)
    assert recovered_log(tmp_path) == TruncatedLog(head=b"h" * HEAD_BYTES_MAX, tail=b"h" * 5)
    live.write(b"t" * (TAIL_BYTES_MAX + 5))
    await wait_until(lambda: recovered_log(tmp_path).total_bytes == live.total_bytes)
    live.end()
    assert recovered_log(tmp_path) == await live.contents()


async def test_output_stays_in_memory_after_a_disk_error(
    live: LiveLog, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def disk_full(data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(live.files, "append_head", disk_full)
    live.write(PIECE * 2)
    await live.contents()
    live.write(PIECE)
    live.end()
    assert await live.contents() == TruncatedLog(head=PIECE * 3)
    assert [record.levelname for record in caplog.records if record.name == live_log.__name__] == ["ERROR"]


async def test_output_after_a_gap_is_not_joined_to_the_head(live: LiveLog) -> None:
    live.write(b"start")
    live.skip(100)
    reader = asyncio.create_task(followed(live))
    await asyncio.sleep(0)  # The reader must wait in the gap, not spin.
    live.write(b"end")
    live.end()
    assert await reader == [(0, b"start"), (105, b"end")]
    assert await live.contents() == TruncatedLog(head=b"start", tail=b"end", cut_bytes=100)


async def test_logs_share_a_memory_limit_while_the_disk_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.base.output_limits.SHARED_HEAD_BYTES", 3 * MIB)
    (tmp_path / "file").touch()
    limits = OutputLimits()
    logs = [LiveLog("r", number, LiveFiles(tmp_path / "file", "r"), limits) for number in range(4)]
    for _ in range(80):
        for log in logs:
            log.write(PIECE)
    for log in logs:
        log.end()
    assert sum(log.memory_bytes for log in logs) == 4 * (OWN_HEAD_BYTES + TAIL_BYTES_MAX) + 3 * MIB
    assert [(await log.contents()).total_bytes for log in logs] == [5 * MIB] * 4
