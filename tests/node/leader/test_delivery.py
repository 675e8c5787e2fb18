"""Delivery of what the outbox owes: at least once, by the leader's node, each receiver in its own places (M18)."""

from __future__ import annotations

import asyncio
import base64
import hmac
from collections.abc import Mapping
from random import Random

import msgspec
import pytest

from node.base.config import NodeConfig
from node.base.isolation import error_counts
from node.leader.notifier import DELIVERIES_MAX, RECEIVER_MAX, Notifier
from node.state_view import ReaderSource
from raftlog.base.errors import NoQuorum, OutcomeUnknown
from raftlog.base.interface import Role
from statemachine.model.records import AttemptOutcome, Job, NoopTarget, Notification, Notify
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from statemachine.store.keys import bucket_of, run_id_of
from tests.support.node.fixtures import CONFIG, LiveNode

URL = "http://alerts.example/hook"
SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"


class Receiver:
    """Takes messages, or answers them with `error`; holds them while it is `closed`."""

    def __init__(self) -> None:
        self.messages: list[tuple[str, dict[str, object], Mapping[str, str]]] = []
        self.raw: list[tuple[str, bytes]] = []
        self.error: str | None = None
        self.open = asyncio.Event()
        self.open.set()
        self.came = asyncio.Event()

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        self.messages.append((url, msgspec.json.decode(body), headers))
        self.raw.append((url, body))
        self.came.set()
        await self.open.wait()
        return self.error

    def ids(self) -> list[str]:
        return [headers["webhook-id"] for _, _, headers in self.messages]


def loop_of(idle: LiveNode, receiver: Receiver, config: NodeConfig = CONFIG) -> Notifier:
    source = ReaderSource(idle.reader)
    return Notifier(config=config, log=idle.log, source=source, clock=idle.clock, sender=receiver)


async def run_step(loop: Notifier) -> None:
    loop.step()
    await loop.wait_idle()


def die(idle: LiveNode, *job_ids: str, url: str = URL, secret: str | None = None, team: str = "t") -> None:
    """Jobs whose one run dies, and a renewal that settles it."""
    with idle.read_view() as snapshot:
        session = snapshot.session("n1")
    now_ms, renewal = idle.clock.wall_ms(), 0 if session is None else session.renewal
    room = {"http": "", "raft": "", "slots": 1000, "ahead": 0, "version": "0", "tzdata": "t"}
    moves = tuple(c.BucketMove(bucket=bucket_of(job_id), expected_epoch=0, node="n1") for job_id in job_ids)
    notify = Notify(on=("dead",), url=url, signing_secret=secret)
    commands: list[c.Command] = [c.AssignBuckets(now_ms=now_ms, moves=moves)]
    if session is None:
        commands.insert(0, c.OpenSession(now_ms=now_ms, node="n1", incarnation=1, **room))  # type: ignore[arg-type]
    for job_id in job_ids:
        job = Job(
            job_id=job_id,
            name=f"job {job_id}",
            team=team,
            target=NoopTarget(),
            max_retries=0,
            notify=notify,
            created_ms=now_ms,
            updated_ms=now_ms,
            first_due_ms=now_ms,
        )
        run = c.FireRun(due_ms=now_ms, release_ms=now_ms)
        item = c.FireItem(job_id=job_id, expected_ms=now_ms, version=1, epoch=1, runs=(run,), next_ms=None)
        commands += [c.PutJob(now_ms=now_ms, job=job), c.Fire(now_ms=now_ms, node="n1", items=(item,))]
    idle.log.apply([encode_command(command) for command in commands])
    fields = {"token": 1, "outcome": AttemptOutcome.FAILED, "started_ms": now_ms, "finished_ms": now_ms}
    ends = [c.Finish(now_ms=now_ms, run_id=run_id_of(job_id, now_ms), **fields) for job_id in job_ids]  # type: ignore[arg-type]
    idle.log.apply([encode_command(end) for end in ends])
    idle.log.apply([encode_command(c.RenewSession(now_ms=now_ms, node="n1", incarnation=1, renewal=renewal + 1))])


async def test_what_is_told_is_signed_when_there_is_a_secret(idle: LiveNode) -> None:
    """As Standard Webhooks say (test_http_signature.py has its own reading of that), at every try anew."""
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    die(idle, "A", secret=SECRET)
    receiver.error = "not now"
    await run_step(loop)
    idle.clock.ahead_s += 60
    await run_step(loop)
    (_, _, first), (_, _, second) = receiver.messages
    for (_, raw), headers in zip(receiver.raw, (first, second), strict=True):
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + raw
        expected = base64.b64encode(hmac.digest(base64.b64decode(SECRET[6:]), signed, "sha256")).decode()
        assert headers["webhook-signature"] == f"v1,{expected}"
    assert first["webhook-timestamp"] != second["webhook-timestamp"]
    assert first["webhook-id"] == second["webhook-id"]
    assert SECRET not in repr(owed(idle))


async def test_without_a_secret_nothing_is_signed(idle: LiveNode) -> None:
    receiver = Receiver()
    die(idle, "A")
    await run_step(loop_of(idle, receiver))
    assert "webhook-signature" not in receiver.messages[0][2]


def owed(idle: LiveNode) -> list[Notification]:
    with idle.read_view() as snapshot:
        return list(snapshot.notifications_until(2**47 - 1))


async def test_a_dead_run_is_told_once_and_leaves_the_outbox(idle: LiveNode) -> None:
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    die(idle, "A")
    await run_step(loop)
    await run_step(loop)
    [(url, body, headers)] = receiver.messages
    assert url == URL
    assert body["type"] == "run.dead"
    data = body["data"]
    assert isinstance(data, dict)
    assert (data["job_name"], data["team"], data["reason"], data["consecutive_failures"]) == ("job A", "t", "failed", 1)
    assert headers["webhook-id"].startswith(str(data["run_id"]))
    assert abs(int(headers["webhook-timestamp"]) - idle.clock.wall_ms() / 1000) < 60
    assert owed(idle) == []


async def test_what_was_refused_is_sent_again_later_under_the_same_id(idle: LiveNode) -> None:
    receiver = Receiver()
    receiver.error = "HTTP 503"
    loop = loop_of(idle, receiver)
    die(idle, "A")
    await run_step(loop)
    await run_step(loop)
    assert len(receiver.messages) == 1
    [notification] = owed(idle)
    assert (notification.tries, notification.error) == (1, "HTTP 503")
    idle.clock.ahead_s = 6.0
    receiver.error = None
    await run_step(loop)
    assert len(receiver.messages) == 2 and len(set(receiver.ids())) == 1
    assert owed(idle) == []


async def test_a_delivery_whose_end_is_not_recorded_is_made_again(idle: LiveNode) -> None:
    """At least once: so it is when the leader dies between the two."""
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    die(idle, "A")
    idle.log.cut = NoQuorum()
    await run_step(loop)
    assert len(owed(idle)) == 1
    idle.log.cut = None
    await run_step(loop_of(idle, receiver))
    assert len(receiver.messages) == 2 and len(set(receiver.ids())) == 1
    assert owed(idle) == []


async def test_only_beside_the_leader_is_anything_sent(idle: LiveNode) -> None:
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    die(idle, "A")
    idle.log.role = Role.FOLLOWER
    await run_step(loop)
    assert receiver.messages == []


async def test_a_receiver_that_hangs_holds_only_its_own_places(idle: LiveNode) -> None:
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    die(idle, *(f"S{number}" for number in range(RECEIVER_MAX + 3)), url="http://slow.example/")
    die(idle, "Q")
    receiver.open.clear()
    loop.step()
    loop.step()
    await asyncio.sleep(0)
    urls = [url for url, _, _ in receiver.messages]
    assert (urls.count("http://slow.example/"), urls.count(URL)) == (RECEIVER_MAX, 1)
    receiver.open.set()
    await loop.wait_idle()
    await run_step(loop)
    assert len(receiver.messages) == RECEIVER_MAX + 4
    assert owed(idle) == []


async def test_the_places_are_bounded(idle: LiveNode) -> None:
    receiver = Receiver()
    receiver.open.clear()
    loop = loop_of(idle, receiver)
    for number in range(DELIVERIES_MAX + 2):
        die(idle, f"J{number}", url=f"http://{number}.example/", team=f"t{number}")
    loop.step()
    await asyncio.sleep(0)
    assert len(receiver.messages) == DELIVERIES_MAX
    receiver.open.set()
    await loop.wait_idle()
    await run_step(loop)
    assert owed(idle) == []


async def test_a_node_that_stops_drops_what_is_under_way_and_owes_it_still(idle: LiveNode) -> None:
    receiver = Receiver()
    receiver.open.clear()
    loop = loop_of(idle, receiver)
    die(idle, "A")
    work = asyncio.create_task(loop.run())
    await receiver.came.wait()
    work.cancel()
    await asyncio.wait([work])
    await loop.wait_idle()
    assert len(owed(idle)) == 1


@pytest.mark.parametrize("seed", range(5))
async def test_nothing_that_is_owed_is_lost_over_crashes_and_lost_answers(idle: LiveNode, seed: int) -> None:
    """Whatever breaks in between: in the end each was taken at least once, under one id, and nothing is owed."""
    dice, receiver = Random(seed), Receiver()
    names = [f"J{number}" for number in range(12)]
    die(idle, *names)
    loop = loop_of(idle, receiver)
    taken: set[str] = set()
    for _ in range(40):
        seen = len(receiver.messages)
        receiver.error = dice.choice((None, "HTTP 503"))
        idle.log.cut = dice.choice((None, None, NoQuorum()))
        idle.log.lose_answers = dice.choice((None, OutcomeUnknown()))
        idle.clock.ahead_s += dice.choice((0.0, 1.0, 3600.0))
        await run_step(loop)
        if receiver.error is None:
            taken.update(receiver.ids()[seen:])
        if dice.random() < 0.3:
            loop = loop_of(idle, receiver)  # the leader has died, and another one goes on
    idle.log.cut = idle.log.lose_answers = receiver.error = None
    idle.clock.ahead_s += 7200.0
    while owed(idle):
        seen = len(receiver.messages)
        await run_step(loop_of(idle, receiver))
        taken.update(receiver.ids()[seen:])
    assert {message_id.split("-")[1].split(".")[0] for message_id in taken} == set(names)
    assert len(taken) == len(names)


async def test_one_teams_hanging_receivers_leave_room_for_others(idle: LiveNode) -> None:
    receiver = Receiver()
    for number in range(DELIVERIES_MAX):
        die(idle, f"A{number}", url=f"http://hang{number}.example/")
    die(idle, "B", team="other")
    await run_step(loop_of(idle, receiver))
    assert (len(receiver.messages), receiver.messages[-1][0]) == (DELIVERIES_MAX // 2 + 1, URL)


async def test_an_error_in_one_notification_costs_only_that_one(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Buggy(Receiver):
        async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
            assert url == URL
            return None

    monkeypatch.setitem(error_counts, "notification", 0)
    die(idle, "A", url="http://u:p[@[::1]:9/")
    die(idle, "B")
    await run_step(loop_of(idle, Buggy()))
    assert [(one.job_id, one.tries) for one in owed(idle)] == [("A", 1)]
    assert error_counts["notification"] == 1
