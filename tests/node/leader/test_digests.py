"""Digests: an outage of many jobs gives a few messages for each team and destination."""

from typing import Any

import pytest

from node.alerts.message import Message
from node.alerts.message import body_of as text_of
from node.alerts.sender import AlertSender
from node.interface.responses import MissedTicksResponse
from node.leader.delivery import body_of, digest_message_of, message_of
from node.leader.digests import DIGEST_MAX, GATHER_S, INTERVAL_MAX_S, SINGLES_MAX, Pacer, channel_of
from node.leader.notifier import Notifier
from raftlog.base.errors import NoQuorum
from statemachine.model.records import Notification
from statemachine.store.keys import run_id_of
from tests.support.node.fixtures import LiveNode
from tests.support.node.leader import create_dead_runs
from tests.support.node.notifier import Receiver, loop_of, outbox, run_step


def names(count: int, prefix: str = "J") -> list[str]:
    return [f"{prefix}{number}" for number in range(count)]


def notification(number: int = 0, **fields: Any) -> Notification:
    usual = {"event": "unhealthy", "url": "", "team": "t", "attempt": 1, "at_ms": 0, "may_digest": True}
    job = {"job_id": f"J{number}", "job_name": f"job {number}", "run_id": run_id_of(f"J{number}", 0)}
    return Notification(number=number, **(usual | job | fields))


async def gather(idle: LiveNode, loop: Notifier) -> None:
    await run_step(loop)
    idle.clock.ahead_s += GATHER_S
    await run_step(loop)


def events_of(body: Any) -> list[Any]:
    assert body["type"] == "digest"
    return list(body["data"]["events"])


async def test_an_outage_of_200_jobs_is_one_message_for_each_team(idle: LiveNode) -> None:
    receiver = Receiver()
    create_dead_runs(idle, *names(200), follows_health=True)
    create_dead_runs(idle, *names(10, "K"), team="other", follows_health=True)
    await gather(idle, loop_of(idle, receiver))
    digests = [events_of(body) for _, body, _ in receiver.messages]
    assert [{(event["type"], event["data"]["team"]) for event in events} for events in digests] == [
        {("run.dead", "t")},
        {("run.dead", "other")},
    ]
    assert [len({event["id"] for event in events}) for events in digests] == [200, 10]
    assert outbox(idle) == []


async def test_a_digest_survives_a_failed_delivery_and_a_failover(idle: LiveNode) -> None:
    receiver = Receiver()
    create_dead_runs(idle, *names(20), follows_health=True)
    await run_step(loop_of(idle, receiver))  # This leader dies while it gathers.
    idle.log.cut = NoQuorum()
    await gather(idle, loop_of(idle, receiver))  # This one dies before it records the delivery.
    idle.log.cut, receiver.error = None, "HTTP 503"
    await gather(idle, loop := loop_of(idle, receiver))
    receiver.error = None
    idle.clock.ahead_s += 60
    await gather(idle, loop)
    assert len(receiver.messages) == 3 and len(set(receiver.ids())) == 1
    assert len(events_of(receiver.messages[-1][1])) == 20 and outbox(idle) == []


class Alerts(AlertSender):
    def __init__(self) -> None:
        super().__init__()
        self.sent: list[tuple[str, Message]] = []

    async def send(self, destination: str, message: Message) -> str | None:
        self.sent.append((destination, message))
        return None


async def test_people_get_a_digest_and_a_webhook_that_lists_its_events_gets_each(idle: LiveNode) -> None:
    receiver, alerts = Receiver(), Alerts()
    create_dead_runs(idle, *names(30), to=("ops@example.com", "dev@example.com"))
    loop = loop_of(idle, receiver, alerts=alerts)
    while outbox(idle):
        await gather(idle, loop)
    assert [body["type"] for _, body, _ in receiver.messages] == ["run.dead"] * 30
    assert [destination for destination, _ in alerts.sent] == ["ops@example.com", "dev@example.com"]
    message = alerts.sent[0][1]
    assert message.title == "[Horae] t: 30 jobs failed"
    assert message.log.startswith("job J0 failed: failed\n") and message.log.endswith("\nand 10 more")


async def test_a_digest_resolves_the_incident_of_each_job_that_recovered(idle: LiveNode) -> None:
    alerts, to = Alerts(), "pagerduty://key@horae"
    events = ["recovered", "recovered", "unhealthy", "dead"]
    digest = [notification(number, event=event, to=to) for number, event in enumerate(events)]
    assert await loop_of(idle, Receiver(), alerts=alerts)._delivery.send_digest(digest) is None
    assert [(message.severity, message.incident[:12]) for _, message in alerts.sent] == [
        ("success", "horae-J0"),
        ("success", "horae-J1"),
        ("failure", "horae-digest"),
    ]


def test_a_stop_without_a_run_links_to_the_job() -> None:
    quarantined = notification(attempt=0, reason="quarantined")
    assert message_of(quarantined, None, "http://h", "").link == "http://h/ui/jobs/J0"
    assert body_of(quarantined, None, "http://h").startswith(b'{"type":"job.unhealthy"')
    assert b'"run_id":null,"run_url":null' in body_of(quarantined, None, "http://h")


@pytest.mark.parametrize(("jobs", "over_s", "messages_max"), [(200, 1, 1), (200, 60, 8), (200, 3600, 25), (5, 60, 5)])
def test_a_gradual_outage_gives_few_messages_and_delays_none_for_long(
    jobs: int, over_s: int, messages_max: int
) -> None:
    pacer, channel = Pacer(), channel_of(notification())
    coming = [notification(number, at_ms=number * over_s // jobs * 1000) for number in range(jobs)]
    due: list[Notification] = []
    messages = 0
    for now_s in range(over_s + int(INTERVAL_MAX_S) + 1):
        due += [item for item in coming if item.at_ms == now_s * 1000]
        for message in pacer.messages(now_s, channel, due, is_crowded=False) if due else ():
            pacer.on_sent(now_s, channel, message)
            due, messages = [item for item in due if item not in message], messages + 1
            assert now_s - message[0].at_ms / 1000 <= (INTERVAL_MAX_S if jobs > SINGLES_MAX else 0)
    assert not due and messages <= messages_max


def test_a_crowded_outbox_is_not_held() -> None:
    due = [notification(number) for number in range(DIGEST_MAX + 1)]
    assert Pacer().messages(0, channel_of(due[0]), due, is_crowded=True) == [due[:DIGEST_MAX]]


async def test_a_failing_destination_is_in_the_overview_of_its_team_until_it_works(idle: LiveNode) -> None:
    receiver, overview = Receiver(), idle.service.overview
    create_dead_runs(idle, "A", "B")
    receiver.error = "HTTP 404"
    await run_step(loop_of(idle, receiver))
    [(job, failure)] = (await overview.get()).failing_destinations
    assert (job.job_id, failure.error) == ("A", "HTTP 404")
    assert (await overview.get(team="other")).failing_destinations == []
    receiver.error = None
    await gather(idle, loop_of(idle, receiver))
    assert (await overview.get()).failing_destinations == []


async def test_a_deleted_job_has_no_failing_destination(idle: LiveNode) -> None:
    receiver = Receiver()
    create_dead_runs(idle, "A")
    receiver.error = "HTTP 404"
    await run_step(loop_of(idle, receiver))
    assert (await idle.service.overview.get()).failing_destinations
    await idle.service.jobs.delete("A")
    assert not (await idle.service.overview.get()).failing_destinations


async def test_failures_of_one_team_hide_no_others(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.service.cluster.diagnosis.SWEEP_ROWS_MAX", 5)
    receiver = Receiver()
    receiver.error = "HTTP 404"
    for job_id in "ABCDEFGHJKMZ":
        create_dead_runs(idle, job_id, url=f"http://{job_id.lower()}.example", team="quiet" if job_id == "Z" else "t")
        await run_step(loop_of(idle, receiver))

    async def failing(*teams: str) -> set[str | None]:
        verdict = await idle.service.diagnosis.get(teams=teams)
        return {one.team for one in verdict.findings if one.code == "notification_failed"}

    assert [await failing() for _ in range(6)][2:] == [{"t", "quiet"}] * 4
    assert await failing("quiet") == {"quiet"}
    await idle.service.jobs.delete("Z")
    assert await failing() == {"t"}


@pytest.mark.parametrize(("name", "shown"), [("'two words'", "'two words'"), ("'to @all'", "J0"), ("a@b", "J0")])
def test_messages_have_the_command_for_missed_ticks_in_a_form_that_markup_leaves_intact(name: str, shown: str) -> None:
    command = "horae job backfill {} --team t --from 2026-11-30T02:00:00Z --to 2026-11-30T02:00:01Z"
    at = "2026-11-30T02:00:00.000Z"
    missed = MissedTicksResponse(count=1, first_at=at, last_at=at, commands=[command.format(name)])
    single = message_of(notification(), None, "http://horae", "", missed)
    digest = digest_message_of([notification(0), notification(1)], "http://horae", lambda _: missed)
    for message in (single, digest):
        assert command.format(shown) in text_of(message, "slack", 10_000)
