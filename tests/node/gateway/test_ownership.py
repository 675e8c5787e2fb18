"""A worker token of team a against the worker and the runs of team v."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from node.base import worker_protocol as wire
from node.gateway import gateway, requests
from node.service.tokens import TokenRequest
from statemachine.cluster import worker_sessions
from statemachine.model.records import Run, RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode, encode_command
from tests.support.node.jobs import job_request
from tests.support.node.remote_workers import TAGS, Member, eventually, open_member
from tests.support.node.rogue_worker import RogueWorker, every_report
from tests.support.statemachine.workers import open_worker

NAME = "payments-1"
NUMBERS = count()


@pytest.fixture
async def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Member]:
    monkeypatch.setattr(requests, "COMMAND_BATCH_S", 0)
    monkeypatch.setattr(requests, "RENEW_BATCH_S", 0)
    monkeypatch.setattr(gateway, "CHECK_EVERY_S", 0.05)
    async with open_member(tmp_path) as opened:
        yield opened


@contextmanager
def plain_ids() -> Iterator[None]:
    """Give the workers of teams plain IDs, which a converted state can have."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (gateway, worker_sessions):
            patch.setattr(module, "worker_id", lambda name, *_: name)
        yield


async def token_of(member: Member, team: str | None) -> str:
    request = TokenRequest(name=f"token {next(NUMBERS)}", role="worker", team=team, tags=TAGS)
    return (await member.api.tokens.create(request)).token.token_id


async def connect(member: Member, token_id: str, name: str = NAME) -> RogueWorker:
    return await RogueWorker(member.connect(token_id), name).greet()


async def detach(member: Member, worker: RogueWorker, run: Run) -> None:
    now_ms, lease = member.live.clock.wall_ms(), {"left_ms": 30_000, "heartbeat_ms": 30_000, "backoff_ms": 0}
    assert await worker.propose(c.Detach(now_ms=now_ms, run_id=run.run_id, token=1, started_ms=now_ms, **lease)) == "ok"


def stored(member: Member, run: Run) -> Run:
    with member.live.read_view() as view:
        return view.run(run.run_id)


@pytest.mark.slow
@pytest.mark.parametrize("owner", ["v", None])
@pytest.mark.parametrize("state", ["connected", "expired", "stopped", "forgotten"])
async def test_another_team_gains_nothing_from_the_name_of_a_worker(
    member: Member, owner: str | None, state: str
) -> None:
    own, other = await token_of(member, owner), await token_of(member, "a")
    await (victim := await connect(member, own)).open(7, slots=2)
    run = await member.api.jobs.run_now(await member.create_job(team="v"))
    await detach(member, victim, run)
    before, now_ms = stored(member, run), member.live.clock.wall_ms()
    if state != "connected":
        assert [await victim.renew(7, draining=state == "stopped"), await victim.expire(7)] == ["ok", "ok"]
    if state == "forgotten":
        await member.live.log.propose(encode_command(c.ForgetWorkers(now_ms=now_ms, sessions=((before.node, 7),))))

    thief, control = await connect(member, other), await connect(member, other, "unused")
    replies = [
        [await one.renew(7), await one.expire(7), await one.open(8, slots=2), *await one.forge(run_id)]
        for one, run_id in ((thief, run.run_id), (control, "no-such-run"))
    ]
    assert stored(member, run) == before
    assert await member.live.logs.read(run.run_id, 1) is None
    assert (replies[0], thief.updates) == (replies[1], control.updates)
    assert not victim.channel.is_closed
    assert await (await connect(member, own)).open(8) == "ok"


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("owner", ["v", None])
@pytest.mark.parametrize("name", [NAME, "n2-w1"])
async def test_a_team_that_uses_a_name_first_locks_nobody_out(member: Member, owner: str | None, name: str) -> None:
    squatter = await connect(member, await token_of(member, "a"), name)
    assert await squatter.open(slots=2) == "ok"
    member.token_id = await token_of(member, owner)
    await member.start_worker(name)
    run = await member.start_run(team="v")
    await squatter.forge(run.run_id)
    member.target.done.set()
    run = await member.live.wait_for_run(run, RunState.SUCCEEDED)
    assert run.node == (name if owner is None else f"v/{name}")
    assert (await member.api.logs.read(run.run_id)).output == b"start end"
    assert await squatter.renew() == "ok"
    assert not any(update.assigned for update in squatter.updates)


async def test_a_delayed_connection_does_not_replace_that_of_another_team(member: Member) -> None:
    early = await connect(member, await token_of(member, "a"))
    victim = await connect(member, await token_of(member, "v"))
    assert [await victim.open(), await early.renew(), await victim.renew()] == ["ok", "unknown_session", "ok"]


async def test_a_team_worker_with_the_name_of_a_member_does_not_affect_it(member: Member) -> None:
    session = member.live.node.runtime.runner.session
    rogue = await connect(member, await token_of(member, "a"), "n1")
    assert [await rogue.expire(session), await rogue.open(session + 1)] == ["unknown_session", "ok"]
    with member.live.read_view() as view:
        assert (view.session("n1").incarnation, view.session("n1").live) == (session, True)


async def test_more_tokens_do_not_give_a_team_more_requests_in_flight(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(requests.IN_FLIGHT_MAX, "session", 4)
    monkeypatch.setattr(requests, "COMMAND_BATCH_S", 0.2)
    teams = ["a"] * 6 + ["v"]
    workers = [await connect(member, await token_of(member, team), f"w{index}") for index, team in enumerate(teams)]
    assert (await asyncio.gather(*(worker.open() for worker in workers)))[-1] == "ok"


async def test_a_team_cannot_keep_the_id_of_a_local_worker(member: Member) -> None:
    token_id = await token_of(member, "a")
    with plain_ids():
        member.live.log.apply([encode_command(open_worker("n4-w12", token_id=token_id))])
    channel = member.connect(token_id)
    await channel.send(wire.encode_frame(wire.Hello(protocol=wire.PROTOCOL_VERSION, node="n4-w12")))
    greeting = wire.decode_greeting(await channel.receive())
    assert isinstance(greeting, wire.Rejected) and greeting.final
    await connect(member, member.token_id, "n4-w13")


@pytest.mark.slow
async def test_an_upgrade_keeps_attempts_and_ends_the_hold_of_a_squatter(member: Member) -> None:
    other, member.token_id = await token_of(member, "a"), await token_of(member, "v")
    with plain_ids():
        await member.start_worker("old")
        started = await member.start_run(team="v")
        # Team a takes over the ID under which a worker of team v has left an asynchronous run.
        await (victim := await connect(member, member.token_id)).open(slots=2, tags={"only": "this"})
        request = job_request("b", team="v", target=HttpTarget(url="http://a/"), run_on=TAGS | {"only": "this"})
        run = await member.api.jobs.run_now((await member.api.jobs.create(request)).job_id)
        await detach(member, victim, run)
        await victim.renew(draining=True)
        await victim.expire()
        squatter, lurker = await connect(member, other), await connect(member, other, "future")
        assert [await squatter.open(2), await lurker.renew()] == ["ok", "unknown_session"]

    before = stored(member, run)
    assert set(await squatter.forge(run.run_id)) == {"unknown_run"}
    assert stored(member, run) == before and await member.live.logs.read(run.run_id, 1) is None
    assert await (await connect(member, member.token_id)).open() == "ok"
    await eventually(lambda: lurker.channel.is_closed)
    member.target.done.set()
    finished = await member.live.wait_for_run(started, RunState.SUCCEEDED)
    assert [attempt.node for attempt in finished.attempts] == ["old"]
    assert [worker.node for worker in (await member.api.cluster.workers()).items] == ["old", NAME, f"v/{NAME}"]


async def test_a_worker_cannot_hide_the_version_of_a_command(member: Member, next_version: None) -> None:
    """An older release cannot decode a newer report, so only its version mark makes all replicas reject it."""
    await (rogue := await connect(member, await token_of(member, "a"))).open()
    [unsent] = [report for report in every_report("a-run", 1, 0) if isinstance(report, c.FinishUnsent)]
    assert await rogue.ask(wire.Propose(request_id=9, command=encode(unsent))) == "upgrade_required"
