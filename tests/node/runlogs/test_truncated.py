"""The stored run log format and its truncation marker."""

import gzip

import pytest
from hypothesis import given
from hypothesis import strategies as st

from executor.base.output_limits import ATTEMPT_LOG_MIB_MAX, TAIL_BYTES_MAX, OutputLimits
from node.runlogs.truncated import (
    CorruptLog,
    TruncatedLog,
    decode_log,
    encode_log,
    truncation_marker,
)

HEAD_BYTES_MAX = OutputLimits(ATTEMPT_LOG_MIB_MAX).head_bytes_max
CUT = TruncatedLog(head=b"first\n", tail=b"\xff\x00last", cut_bytes=12)


@given(head=st.binary(max_size=300), tail=st.binary(max_size=300), cut_bytes=st.integers(0, 2**40))
def test_log_round_trips_and_is_valid_gzip(head: bytes, tail: bytes, cut_bytes: int) -> None:
    log = TruncatedLog(head=head, tail=tail, cut_bytes=cut_bytes)
    assert decode_log(encode_log(log)) == log
    assert gzip.decompress(encode_log(log)) == log.text()


def test_truncation_marker_shows_the_omitted_byte_count() -> None:
    assert CUT.text() == b"first\n\n[horae: 12 bytes were omitted]\n\xff\x00last"
    assert truncation_marker(0) == b""


@pytest.mark.slow
def test_largest_log_round_trips() -> None:
    longest = TruncatedLog(head=b"h" * HEAD_BYTES_MAX, tail=b"t" * TAIL_BYTES_MAX, cut_bytes=10**14)
    assert decode_log(encode_log(longest)) == longest


@pytest.mark.parametrize(
    ("offset", "read"),
    [
        (0, (0, b"first\n")),
        (4, (4, b"t\n")),
        (6, (18, b"\xff\x00last")),
        (17, (18, b"\xff\x00last")),
        (20, (20, b"last")),
        (24, (24, b"")),
        (999, (999, b"")),
    ],
)
def test_log_is_readable_from_any_offset(offset: int, read: tuple[int, bytes]) -> None:
    assert CUT.read(offset, 100) == read
    assert (CUT.total_bytes, CUT.retained_bytes) == (24, 12)


BOMB = encode_log(TruncatedLog(head=b"x" * (HEAD_BYTES_MAX + 2 * TAIL_BYTES_MAX)))


@pytest.mark.parametrize(
    "data",
    [b"", b"x", gzip.compress(b"not ours", mtime=0), encode_log(CUT)[:-3], encode_log(CUT)[:-8] + b"\0" * 8, BOMB],
    ids=["empty", "short", "foreign gzip", "incomplete", "bad checksum", "too large"],
)
def test_corrupt_or_oversized_data_is_rejected(data: bytes) -> None:
    with pytest.raises(CorruptLog):
        decode_log(data)


@pytest.mark.parametrize(
    ("log", "bytes_max", "shortened"),
    [
        (CUT, 12, CUT),
        (CUT, 8, TruncatedLog(head=b"fi", tail=CUT.tail, cut_bytes=16)),
        (CUT, 2, TruncatedLog(head=b"", tail=b"st", cut_bytes=22)),
        (TruncatedLog(head=b"abcd", tail=b"e"), 3, TruncatedLog(head=b"", tail=b"cde", cut_bytes=2)),
    ],
)
def test_shortened_log_keeps_its_end(log: TruncatedLog, bytes_max: int, shortened: TruncatedLog) -> None:
    assert log.shortened(bytes_max) == shortened
