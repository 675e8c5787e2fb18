"""The wire format of peer messages. The tests of each feature cover its malformed messages."""

from contextlib import suppress
from pathlib import Path

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import fields

from raftlog.base.config import RaftConfig
from raftlog.base.errors import MessageRejected
from raftlog.base.messages import Message, decode_message, encode_message
from raftlog.consensus.guards import check_message

_LINES = Path(__file__).with_name("frames.txt").read_text().splitlines()[1:]
FRAMES = [(kind, bytes.fromhex(content)) for kind, content in map(str.split, _LINES)]
recorded = pytest.mark.parametrize(("kind", "frame"), FRAMES, ids=[kind for kind, _ in FRAMES])


def test_every_type_has_a_recorded_frame() -> None:
    assert {type(decode_message(frame)) for _, frame in FRAMES} == set(Message.__subclasses__())


@recorded
def test_recorded_frame_is_accepted_and_encoded_to_the_same_bytes(kind: str, frame: bytes) -> None:
    message = decode_message(frame)
    check_message(message, RaftConfig())
    assert message.kind == kind
    assert encode_message(message) == frame


@recorded
def test_required_field_must_be_present_and_have_its_type(kind: str, frame: bytes) -> None:
    content = msgpack.unpackb(frame)
    for field in fields(decode_message(frame)):
        name = field.encode_name
        values = (-1, "1", {1: 1}) if name == "silent_s" else (-1, 2**63, 1.0, {1: 1})
        wrong = [content | {name: value} for value in values]
        if field.required:
            wrong.append({key: value for key, value in content.items() if key != name})
        for message in wrong:
            with pytest.raises(MessageRejected):
                decode_message(msgpack.packb(message))


@pytest.mark.parametrize(
    "frame",
    [
        b"",
        FRAMES[0][1] + b"\x00",
        b"\x82\xa1x" + b"\x91" * 100_000,
        b"\x81\xa4type\xa2\xff\xfe",
        b"\x82\xa4type\xa6result\xa7replies\xdd\xff\xff\xff\xff",
    ],
    ids=["empty", "trailing bytes", "deep nesting", "invalid UTF-8", "an array longer than the frame"],
)
def test_malformed_frame_is_rejected(frame: bytes) -> None:
    with pytest.raises(MessageRejected):
        decode_message(frame)


@given(st.sampled_from(FRAMES), st.integers(min_value=0), st.binary(max_size=4))
def test_damaged_frame_raises_no_other_error(sample: tuple[str, bytes], offset: int, damage: bytes) -> None:
    frame = sample[1]
    offset %= len(frame)
    with suppress(MessageRejected):
        check_message(decode_message(frame[:offset] + damage + frame[offset + 1 :]), RaftConfig())
