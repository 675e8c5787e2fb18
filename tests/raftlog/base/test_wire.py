"""Frame parsing, size limits and safe decoding."""

import pickle
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.base.wire import (
    HANDSHAKE_FRAME_BYTES_MAX,
    FrameParser,
    FrameTooLarge,
    WireError,
    frame,
    pack,
    unpack,
)

LIMIT_BYTES = 1000
plain_values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False) | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=20,
)


def frames_of(parser: FrameParser) -> list[bytes]:
    return list(iter(parser.next_frame, None))


@pytest.mark.slow
@given(st.lists(st.binary(max_size=200)), st.data())
def test_frames_do_not_depend_on_how_the_stream_is_split(contents: list[bytes], data: st.DataObject) -> None:
    stream = b"".join(frame(content, LIMIT_BYTES) for content in contents)
    parser = FrameParser(LIMIT_BYTES)
    seen: list[bytes] = []
    while stream:
        cut = data.draw(st.integers(1, len(stream)))
        parser.feed(stream[:cut])
        stream = stream[cut:]
        seen += frames_of(parser)
    assert seen == contents
    assert len(parser._buffer) == 0


@given(st.binary(min_size=1, max_size=300), st.integers(1, 20))
def test_parser_memory_is_bounded_for_garbage(garbage: bytes, piece: int) -> None:
    parser = FrameParser(64)
    try:
        for start in range(0, len(garbage), piece):
            parser.feed(garbage[start : start + piece])
            assert all(len(content) <= 64 for content in frames_of(parser))
            assert len(parser._buffer) < 64 + 4 + piece
    except FrameTooLarge:
        pass


def test_oversized_frame_is_rejected_at_its_length_prefix() -> None:
    parser = FrameParser(HANDSHAKE_FRAME_BYTES_MAX)
    parser.feed((HANDSHAKE_FRAME_BYTES_MAX + 1).to_bytes(4, "big"))
    with pytest.raises(FrameTooLarge):
        parser.next_frame()


def test_limit_can_be_raised_between_frames() -> None:
    parser = FrameParser(4)
    parser.feed(frame(b"1234", 4) + frame(b"12345", 5))
    assert parser.next_frame() == b"1234"
    parser.limit_bytes = 5
    assert parser.next_frame() == b"12345"


def test_oversized_frame_is_not_encoded() -> None:
    with pytest.raises(FrameTooLarge):
        frame(b"12345", 4)


def test_consumed_bytes_are_released_while_a_frame_is_incomplete() -> None:
    parser = FrameParser(LIMIT_BYTES)
    parser.feed(frame(bytes(LIMIT_BYTES), LIMIT_BYTES) + b"\0")
    assert len(frames_of(parser)) == 1
    assert len(parser._buffer) == 1


@pytest.mark.slow
@given(plain_values)
def test_plain_values_round_trip(value: Any) -> None:
    assert unpack(pack(value)) == value


@given(st.binary(max_size=400))
def test_arbitrary_bytes_decode_to_a_plain_value_or_are_rejected(content: bytes) -> None:
    try:
        value = unpack(content)
    except WireError:
        return
    assert_plain(value)


def assert_plain(value: Any) -> None:
    if type(value) is list:
        for item in value:
            assert_plain(item)
    elif type(value) is dict:
        for key, item in value.items():
            assert type(key) in (str, bytes)
            assert_plain(item)
    else:
        assert type(value) in (type(None), bool, int, float, str, bytes)


@pytest.mark.parametrize(
    "content",
    [
        b"",
        pack([1])[:-1],
        pack(1) + pack(2),
        msgpack.packb(msgpack.ExtType(5, b"x")),
        msgpack.packb({1: 2}),
        msgpack.packb({"a": 1}).replace(b"\xa1a", b"\x91\x01"),
        b"\x91" * 5000 + b"\xc0",
        b"\xdd\xff\xff\xff\xff",
        b"\xa1\xff",
        pickle.dumps({"type": "x"}),
    ],
    ids=[
        "empty", "truncated", "trailing", "extension", "number as key", "list as key", "deep",
        "huge array", "bad text", "pickle",
    ],
)  # fmt: skip
def test_malformed_message_is_rejected(content: bytes) -> None:
    with pytest.raises(WireError):
        unpack(content)


def test_timestamp_decodes_as_a_number() -> None:
    assert unpack(msgpack.packb(msgpack.Timestamp(1))) == 1.0
