"""The gateway against workers that break the protocol."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from node.base import worker_protocol as wire
from node.base.isolation import error_counts
from node.gateway.connection import URGENT_BURST
from node.interface.errors import LogLost
from node.service.tokens import TokenRequest
from raftlog.base.interface import Lane
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol import commands
from statemachine.protocol.codec import decode_command, decode_reply, encode_command
from tests.support.node.direct_log import DirectLog
from tests.support.node.remote_workers import Member, QueueChannel, eventually, open_member
from tests.support.statemachine.driver import open_session


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[Member]:
    errors = error_counts["gateway"]
    async with open_member(tmp_path) as opened:
        yield opened
    assert error_counts["gateway"] == errors


async def greet(channel: QueueChannel, node: str, protocol: int = wire.PROTOCOL_VERSION) -> object:
    await channel.send(wire.encode_frame(wire.Hello(protocol=protocol, node=node)))
    return wire.decode_greeting(await channel.receive())


async def ask(channel: QueueChannel, *messages: wire.WorkerMessage) -> list[str | None]:
    """Send the messages, and return the code of each request's reply in order of request ID."""
    await channel.send(wire.encode_frame(messages))
    replies: dict[int, bytes | None] = {}
    while len(replies) < sum(not isinstance(message, wire.Output) for message in messages):
        frame = wire.decode_gateway_frame(await channel.receive())
        replies |= {one.request_id: one.reply for one in frame if isinstance(one, wire.Response)}
    return [reply and decode_reply(reply).code for _, reply in sorted(replies.items())]


def renew(request_id: int, **fields: object) -> wire.Renew:
    usual = {"incarnation": 1, "renewal": 1, "wall_ms": 0, "draining": False, "running": 0, "down": ()}
    return wire.Renew(request_id=request_id, **usual | fields)


async def other_token(member: Member) -> str:
    return (await member.api.tokens.create(TokenRequest(name="other", role="worker"))).token.token_id


async def test_greeting_is_rejected(member: Member) -> None:
    await member.start_worker("w1")
    viewer = (await member.api.tokens.create(TokenRequest(name="viewer", role="viewer"))).token.token_id
    for token_id, node, protocol, final in [
        (member.token_id, "n1", wire.PROTOCOL_VERSION, True),
        (member.token_id, "w2", wire.PROTOCOL_VERSION + 1, False),
        (await other_token(member), "w1", wire.PROTOCOL_VERSION, False),
        (viewer, "w2", wire.PROTOCOL_VERSION, True),
    ]:
        greeting = await greet(member.connect(token_id), node, protocol)
        assert isinstance(greeting, wire.Rejected) and greeting.final is final
    assert not member.channels[0].is_closed


@pytest.mark.slow
@pytest.mark.parametrize(
    "frame",
    [
        b"",
        b"\xc1",
        b"\x91" * 100_000,
        wire.encode_frame([renew(1)] * (wire.WORKER_MESSAGES_MAX + 1)),
        wire.encode_frame([renew(1, running=2**40)]),  # it would make the whole batch of renewals malformed
        wire.encode_frame([wire.Propose(request_id=1, command=b"junk")]),
        wire.encode_frame(
            [wire.Propose(request_id=1, command=encode_command(commands.RevokeToken(now_ms=0, token_id="x")))]
        ),
    ],
    ids=["empty", "invalid", "nested", "too many", "out of range", "junk command", "forbidden command"],
)
async def test_a_bad_frame_closes_the_connection(member: Member, frame: bytes) -> None:
    await greet(channel := member.connect(), "w1")
    await channel.send(frame)
    await eventually(lambda: channel.is_closed)


async def test_a_worker_cannot_touch_the_run_of_another(member: Member) -> None:
    await member.start_worker("w1")
    run = await member.start_run()
    await greet(thief := member.connect(), "w2")
    details = {"now_ms": member.live.clock.wall_ms(), "http": "", "raft": "", "version": "0", "tzdata": ""}
    opening = commands.OpenSession(node="w2", incarnation=1, slots=0, ahead=0, version_max=99, **details)
    assert await ask(thief, wire.Propose(request_id=1, command=encode_command(opening))) == ["ok"]
    finish = commands.Finish(
        now_ms=0, run_id=run.run_id, token=run.token, outcome=AttemptOutcome.FAILED, started_ms=0, finished_ms=0
    )
    forged = wire.Output(run_id=run.run_id, attempt=1, offset=0, data=b"forged", is_last=True, is_repeat=True)
    assert await ask(thief, forged, wire.Propose(request_id=2, command=encode_command(finish))) == ["fenced"]
    member.target.done.set()
    await member.live.wait_for_run(run, RunState.SUCCEEDED)
    assert (await member.api.logs.read(run.run_id)).output == b"start end"
    assert run.job_id.encode() not in b"".join(thief.received)


async def test_a_member_does_not_claim_to_have_lost_a_workers_log(member: Member) -> None:
    await member.start_worker("w1")
    run = await member.start_run()
    claimed = (await member.api.runs.get(run.run_id))[0]
    finish = commands.Finish(
        now_ms=member.live.clock.wall_ms(),
        run_id=run.run_id,
        token=claimed.token,
        outcome=AttemptOutcome.SUCCEEDED,
        started_ms=0,
        finished_ms=0,
        log_bytes=9,
    )
    member.channels[0].close()
    await member.live.log.propose(encode_command(finish))
    with pytest.raises(LogLost, match="no longer on the member that worker w1 was connected to"):
        await member.api.logs.read(run.run_id, local=True)


async def test_starts_take_turns_with_a_workers_other_commands_and_not_with_the_members(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def record(self: DirectLog, data: Sequence[bytes], *, lane: Lane, flow: str, timeout_s: float) -> object:
        queues[lane, flow] += [type(decode_command(decode_command(one).command)) for one in data]
        return await propose_many(self, data, lane=lane, flow=flow, timeout_s=timeout_s)

    queues, propose_many = defaultdict[tuple[Lane, str], list[type]](list), DirectLog.propose_many
    await greet(channel := member.connect(), "w1")
    monkeypatch.setattr(DirectLog, "propose_many", record)
    sent = [
        commands.Withdraw(now_ms=1, run_id="a", token=1, reason=None),
        commands.Start(now_ms=1, run_id="b", token=1, started_ms=1, intent=True),
        commands.ExpireSession(now_ms=1, node="w1", incarnation=1, renewal=1),
    ]
    await ask(channel, *(wire.Propose(request_id=n, command=encode_command(one)) for n, one in enumerate(sent)))
    assert list(queues.values()) == [[commands.Withdraw, commands.ExpireSession], [commands.Start]]
    assert {lane for lane, _ in queues} == {Lane.RELAYED}


async def test_renewals_are_rate_limited_and_batched(member: Member) -> None:
    await greet(channel := member.connect(), "w1")
    before = len(member.live.log.commands)
    codes = await ask(channel, *(renew(number, down=("x" * 60,) * 8) for number in range(500)))
    assert URGENT_BURST <= codes.count("unknown_session") < 100 and set(codes) == {"unknown_session", None}
    [batch] = [command for command in member.live.log.commands[before:] if b"renew_workers" in command]
    assert b"xxx" not in batch


async def open_idle_worker(member: Member) -> tuple[QueueChannel, dict[str, int]]:
    """Open the session of w1, and return its channel and the fields of a renewal that changes nothing."""
    channel = member.connect()
    await greet(channel, "w1")
    now_ms = member.live.clock.wall_ms()
    command = replace(open_session("w1", 1, now_ms=now_ms, slots=1, ahead=0), version_max=VERSION_MAX)
    assert await ask(channel, wire.Propose(request_id=1, command=encode_command(command))) == ["ok"]
    return channel, {"wall_ms": now_ms}


def logged_renewal(member: Member) -> int:
    with member.live.read_view() as view:
        session = view.session("w1")
    assert session is not None
    return session.renewal


@pytest.mark.slow
@pytest.mark.parametrize("change", [{"draining": True}, {"running": 1}, {"down": ("http",)}, {"wall_ms": 0}])
async def test_a_renewal_is_logged_only_if_it_changes_the_session(member: Member, change: dict[str, object]) -> None:
    channel, idle = await open_idle_worker(member)
    assert await ask(channel, renew(2, **idle)) == ["ok"]
    assert logged_renewal(member) == 0
    assert await ask(channel, renew(3, renewal=2, **idle | change)) == ["ok"]
    await eventually(lambda: logged_renewal(member) == 2)


async def test_a_heartbeat_needs_the_current_session_and_its_token(member: Member) -> None:
    intruder = member.connect(await other_token(member))
    await greet(intruder, "w1")
    channel, idle = await open_idle_worker(member)
    assert await ask(channel, renew(2, incarnation=2, **idle)) == ["unknown_session"]
    assert await ask(intruder, renew(1, **idle)) == ["unknown_session"]


async def test_an_idle_worker_is_listed_with_the_time_of_its_last_heartbeat(member: Member) -> None:
    channel, idle = await open_idle_worker(member)
    [opened] = (await member.api.cluster.workers()).items
    assert await ask(channel, renew(2, **idle)) == ["ok"]
    [renewed] = (await member.api.cluster.workers()).items
    assert logged_renewal(member) == 0
    assert opened.renewed_ms < renewed.renewed_ms <= member.live.clock.wall_ms()


async def test_a_worker_expands_run_values(member: Member) -> None:
    await member.start_worker("w1")
    member.target.done.set()
    first = await member.start_run(url="http://example.com/${run:id}/${run:previous_success_due_at}")
    await member.live.wait_for_run(first, RunState.SUCCEEDED)
    second = await member.api.jobs.run_now(first.job_id)
    await member.live.wait_for_run(second, RunState.SUCCEEDED)
    assert [one.target["url"] for one in member.target.assignments] == [
        f"http://example.com/{first.run_id}/1970-01-01T00:00:00.000Z",
        f"http://example.com/{second.run_id}/{member.target.assignments[0].due_at}",
    ]


async def test_renewal_does_not_wait_for_the_new_member_to_catch_up(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    await greet(old := member.connect(), "w1")
    opening = replace(
        open_session("w1", 1, now_ms=member.live.clock.wall_ms(), slots=0, ahead=0), version_max=VERSION_MAX
    )
    assert await ask(old, wire.Propose(request_id=1, command=encode_command(opening))) == ["ok"]
    await greet(channel := member.connect(), "w1")
    caught_up = asyncio.Event()
    monkeypatch.setattr(member.live.log, "read_index", lambda **_: caught_up.wait())
    async with asyncio.timeout(20):
        assert await ask(channel, renew(1, wall_ms=member.live.clock.wall_ms())) == ["ok"]

    def has_update() -> bool:
        frames = map(wire.decode_gateway_frame, channel.received[1:])
        return any(isinstance(message, wire.Update) for frame in frames for message in frame)

    assert not has_update(), "a finished claim could return"
    caught_up.set()
    while not has_update():
        await channel.receive()
