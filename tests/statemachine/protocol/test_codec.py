"""Encoding and decoding of commands, replies, events and records."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.protocol.codec import (
    Undecodable,
    decode_command,
    decode_event,
    decode_job,
    decode_reply,
    encode,
    encode_command,
    encode_event,
    encode_reply,
)
from tests.support.statemachine.driver import NOW_MS, VERSION, tick
from tests.support.statemachine.samples import COMMANDS, HTTP_JOB


def test_every_command_is_among_the_samples() -> None:
    assert (
        {type(command) for command in COMMANDS}
        == set(c.AnyCommand.__args__)
        == {*c.Command.__subclasses__(), c.FinishUnsent, c.FinishFailed}
    )


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: command.__struct_config__.tag)
def test_a_command_round_trips(command: c.Command) -> None:
    assert decode_command(encode_command(command)) == command


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: command.__struct_config__.tag)
def test_command_from_a_newer_version_decodes_without_its_new_field(command: c.Command) -> None:
    # A build that writes a new field also writes the defaults of the fields before it.
    fields = msgspec.msgpack.decode(msgspec.msgpack.encode(command))
    assert decode_command(VERSION + msgspec.msgpack.encode([*fields, {"new": [1]}])) == command


@pytest.mark.parametrize(
    "reply",
    [
        c.PlainReply(code="fenced"),
        c.JobReply(job_id="A", version=1, next_ms=None),
        c.RunReply(run_id="r"),
        c.FireReply(codes=("ok", "not_due")),
        c.SessionReply(remaining=True),
        c.AssignReply(codes=("ok",)),
        c.RescheduleReply(codes=("ok",)),
        c.RepairReply(codes=("healthy", "timer")),
    ],
)
def test_a_reply_round_trips(reply: c.Reply) -> None:
    assert decode_reply(encode_reply(reply)) == reply


@pytest.mark.parametrize(
    "event",
    [
        ev.RunClaimed(
            run_id="r",
            job_id="A",
            job_version=1,
            session=1,
            token=1,
            attempt=1,
            attempts_max=2,
            priority=5,
            due_ms=1,
            release_ms=2,
        ),
        ev.JobDeleted(job_id="A"),
        ev.JobUpdated(job_id="A", version=2),
        ev.SessionEnded(node="n1", incarnation=1),
        ev.SessionRenewed(node="n1", incarnation=1, renewal=2),
        ev.BucketsMoved(),
        ev.DueChanged(at_ms=1),
        ev.RunsPruned(runs=(("r", 1),)),
    ],
)
def test_an_event_round_trips(event: c.AnyEvent) -> None:
    assert decode_event(encode_event(event)) == event


def test_a_record_round_trips_with_its_map_order() -> None:
    assert encode(decode_job(encode(HTTP_JOB))) == encode(HTTP_JOB)
    assert list(decode_job(encode(HTTP_JOB)).labels) == ["z", "a"]


@pytest.mark.parametrize(
    "data", [b"", VERSION, b"\x63" + encode_command(COMMANDS[0])[1:], VERSION + b"\xc1", VERSION + b"\x90"]
)
def test_invalid_bytes_are_undecodable(data: bytes) -> None:
    with pytest.raises(Undecodable):
        decode_command(data)


def test_deep_nesting_is_rejected_without_recursion() -> None:
    """Replicas could hit the recursion limit at different depths."""
    nested = b"\x91" * 100_000 + b"\xc0"
    for start in (
        VERSION,
        VERSION + b"\x95\xa5start\x01",
        VERSION + b"\x92\xa8put_job\x01",
        VERSION + b"\x95\xa7put_job\x01",
    ):
        with pytest.raises(Undecodable):
            decode_command(start + nested)


@given(st.binary(max_size=200))
def test_any_bytes_decode_or_are_undecodable(data: bytes) -> None:
    for text in (data, VERSION + data):
        try:
            command = decode_command(text)
        except Undecodable:
            continue
        assert isinstance(command, c.Command)


def test_limits_are_checked_while_decoding() -> None:
    for command in (
        c.Release(now_ms=-1, run_id="r", token=0),
        c.Release(now_ms=2**47, run_id="r", token=0),
        c.Release(now_ms=NOW_MS, run_id="", token=0),
        c.Release(now_ms=NOW_MS, run_id="r" * 200, token=0),
        c.Release(now_ms=NOW_MS, run_id="r", token=2**53 + 1),
        c.ExpireSession(now_ms=NOW_MS, node="n\n", incarnation=1, renewal=1),
        c.ExpireSession(now_ms=NOW_MS, node="n" * 65, incarnation=1, renewal=1),
        c.Fire(now_ms=NOW_MS, node="n", items=(tick(1),) * (c.FIRE_ITEMS_MAX + 1)),
        c.RunNow(now_ms=NOW_MS, job_id="A", nonce="x", args=b"1" * (64 * 1024 + 1)),
        c.Withdraw(now_ms=NOW_MS, run_id="r", token=1, reason="x" * 1001),
    ):
        with pytest.raises(Undecodable):
            decode_command(encode_command(command))
