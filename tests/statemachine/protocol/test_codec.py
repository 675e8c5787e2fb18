"""Encoding and decoding of commands, replies, events and records."""

from typing import Annotated

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachine.model.cluster_version import OMIT_DEFAULT, VERSION_MAX, since
from statemachine.model.records import AttemptLease, DestinationWait, GroupTurn, Lease, Run, Wait
from statemachine.protocol import codec
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.protocol.codec import (
    Undecodable,
    array_encoder,
    decode_command,
    decode_event,
    decode_job,
    decode_reply,
    decode_run,
    encode,
    encode_command,
    encode_event,
    encode_reply,
    encode_run,
)
from tests.support.statemachine.driver import NOW_MS, VERSION, tick
from tests.support.statemachine.history import DEAD_RUN
from tests.support.statemachine.samples import COMMANDS, HTTP_JOB


def test_every_command_is_among_the_samples() -> None:
    assert (
        {type(command) for command in COMMANDS}
        == set(c.AnyCommand.__args__)
        == {*c.Command.__subclasses__(), c.FinishUnsent, c.FinishFailed}
    )


def test_a_command_round_trips() -> None:
    for command in COMMANDS:
        assert decode_command(encode_command(command)) == command


def test_command_from_a_newer_version_decodes_without_its_new_field() -> None:
    for command in COMMANDS:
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


LAST_FIELDS = [
    {"lease": Lease(until_ms=1, ends_ms=2, heartbeat_ms=1, backoff_ms=0)},
    {"attempt_lease": AttemptLease(length_ms=1)},
    {"waits": (Wait(cause="overlap", at_ms=1),)},
    {"previous_success_ms": 0},
    {"turn": GroupTurn(group="g", job_version=1, ready_ms=1)},
    {"destination_wait": DestinationWait(name="a", since_ms=1, connection=1)},
    {"backoffs": 1},
    {"jitter_until_ms": 256},
    {"inherited_ms": 0},
]


@given(st.lists(st.sampled_from(LAST_FIELDS), max_size=3))
def test_fast_encoder_of_runs_matches_the_general_one(changes: list[dict[str, object]]) -> None:
    run = msgspec.structs.replace(DEAD_RUN, **{name: value for one in changes for name, value in one.items()})
    assert encode_run(run) == encode(run) and decode_run(encode_run(run)) == run


@pytest.mark.parametrize("mark", [OMIT_DEFAULT, since(VERSION_MAX + 1), "no mark"])
@pytest.mark.parametrize("value", ["default", "other"])
def test_fast_encoder_needs_no_change_for_a_new_field(mark: object, value: str) -> None:
    newer = msgspec.defstruct("Run", [("added", Annotated[str, mark], "default")], bases=(Run,), kw_only=True)
    run = newer(**msgspec.structs.asdict(DEAD_RUN), added=value)
    assert array_encoder(newer)(run) == encode(run)


def test_run_with_jitter_does_not_need_the_general_encoder(monkeypatch: pytest.MonkeyPatch) -> None:
    run = msgspec.structs.replace(DEAD_RUN, jitter_until_ms=1)
    expected = encode(run)
    monkeypatch.setattr(codec, "as_of_version", None)
    assert encode_run(run) == expected
