"""The pytest fixture and a real node give an application the same behaviour."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest

from horae_sdk import Client, Conflict, Invalid, NotFound
from horae_sdk.tasks import DoNotRetry, Retry, Scheduled, Task, Tasks, current_run
from horae_sdk.testing import FakeCluster, horae  # noqa: F401
from tests.support.applications import Nodes, eventually, running_nodes, working

LATER = datetime(2035, 1, 1, 9, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass
class Line:
    price: Decimal
    day: date


class Customer(pydantic.BaseModel):
    id: UUID


@dataclass
class Fake:
    cluster: FakeCluster
    tasks: Tasks
    client: Client

    def application(self, name: str) -> Tasks:
        return Tasks(name)

    def run(self, task: Task[..., Any], key: str) -> str:
        try:
            self.cluster.run(task, key)
        except Exception as error:
            return repr(error).partition("(")[0]
        return "succeeded"


@dataclass
class Real:
    nodes: Nodes
    tasks: Tasks
    client: Client

    def application(self, name: str) -> Tasks:
        return self.nodes.tasks(name)

    def run(self, task: Task[..., Any], key: str) -> str:
        assert task.reschedule(key, "0s")
        with working(self.tasks):
            run = self.nodes.run_of(task.jobs.name(task.name, key), "succeeded", "dead")
        return (run["attempts"][-1].get("detail") or run["state"]).partition(":")[0].rpartition(".")[2]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with running_nodes(tmp_path_factory.mktemp("nodes"), size=1) as started:
        yield started


@pytest.fixture(params=["fake", pytest.param("real", marks=pytest.mark.cluster)])
def backend(request: pytest.FixtureRequest) -> Iterator[Fake | Real]:
    if request.param == "fake":
        cluster = request.getfixturevalue("horae")
        yield Fake(cluster, Tasks("app"), cluster.client)
    else:
        nodes = request.getfixturevalue("nodes")
        with closing(nodes.tasks()) as tasks:
            yield Real(nodes, tasks, nodes.client)


@pytest.fixture
def remind(backend: Fake | Real) -> Task[..., None]:
    @backend.tasks.task
    def remind(text: str = "") -> None: ...

    return remind


def stored(backend: Fake | Real, name: str) -> Any:
    try:
        return backend.client.get_job(name)
    except NotFound:
        return None


@pytest.mark.parametrize("key", [7, UUID(int=7), "a/b c?d#e%2F.ü:pause"])
def test_schedule_move_and_cancel_by_key(remind: Task[..., None], key: Any) -> None:
    assert (remind.get(key), remind.reschedule(key, LATER), remind.cancel(key)) == (None, False, False)
    remind.schedule("other", LATER)
    remind.schedule(key, "3d", "first")
    remind.schedule(key, LATER, text="second")
    assert remind.get(key) == Scheduled(key=str(key), at=LATER, arguments={"text": "second"})
    assert remind.reschedule(key, LATER + timedelta(days=1))
    assert remind.get(key) == Scheduled(key=str(key), at=LATER + timedelta(days=1), arguments={"text": "second"})
    assert (remind.cancel(key), remind.get(key), remind.cancel(key)) == (True, None, False)
    remind.schedule(key, LATER)
    assert remind.get(key) is not None
    assert remind.get("other") is not None


def test_async_methods(remind: Task[..., None]) -> None:
    async def use() -> tuple[object, ...]:
        await remind.aschedule("k", "3d", text="hello")
        return await remind.areschedule("k", LATER), await remind.aget("k"), await remind.acancel("k")

    assert asyncio.run(use()) == (True, Scheduled(key="k", at=LATER, arguments={"text": "hello"}), True)


def test_delays(remind: Task[..., None]) -> None:
    for delay in ("1.5d", "1d12h", "2160m", "129600", timedelta(hours=36)):
        before = datetime.now(UTC) - timedelta(milliseconds=1)
        remind.schedule("k", delay)
        assert before <= remind.get("k").at - timedelta(hours=36) <= datetime.now(UTC)
    for delay in ("", "3 days", "-1h", "1h30", "2035-01-01"):
        with pytest.raises(Invalid, match=r"\.remind\.k: .*\n  run_in"):
            remind.schedule("k", delay)
    with pytest.raises(TypeError, match="65536 bytes"):
        remind.schedule("k", "1h", "x" * 65_536)


def test_past_time_is_due_now_and_can_be_moved_while_it_waits(remind: Task[..., None]) -> None:
    for key, when in enumerate((datetime(2020, 1, 1, tzinfo=UTC), timedelta(hours=-1))):
        remind.schedule(key, when)
        eventually(lambda: remind.status(key).state == "waiting")  # noqa: B023
        assert (remind.reschedule(key, LATER), remind.status(key).state) == (True, "scheduled")
        assert (remind.schedule(key, when), remind.cancel(key), remind.status(key)) == (True, True, None)


def test_status_after_success(backend: Fake | Real) -> None:
    @backend.tasks.task(name="shop.tasks.bill")
    def bill(day: date) -> Line:
        assert (bill.status(7).state, bill.get(7), bill.reschedule(7, LATER)) == ("running", None, False)
        return Line(Decimal(1), day)

    bill.schedule(7, LATER, LATER.date())
    assert (bill.status(7).state, bill.status(7).attempts, bill.status(8)) == ("scheduled", 0, None)
    assert backend.run(bill, "7") == "succeeded"
    eventually(lambda: stored(backend, bill.jobs.name(bill.name, "7")) is None)
    status = bill.status(7)
    assert (status.state, status.attempts, status.error, status.output) == ("succeeded", 1, None, "")
    assert (status.arguments, status.result) == ({"day": LATER.date()}, Line(Decimal(1), LATER.date()))
    assert status.started_at <= status.finished_at
    assert (bill.get(7), bill.reschedule(7, LATER), bill.cancel(7)) == (None, False, False)


def test_arguments_arrive_unchanged_and_the_one_off_is_removed(backend: Fake | Real) -> None:
    calls = []

    @backend.tasks.task
    async def bill(customer: Customer, lines: list[Line], note, key: int = 0, when: bytes = b"") -> None:
        calls.append(((customer, lines, note, key, when), current_run()))

    note = {"text": "${secret:x} $${secret:x} ${run:id} ${run:due} \x00 ü", "big": 2**70, "small": 0.1}
    arguments = (Customer(id=UUID(int=1)), [Line(Decimal("0.10"), date(2030, 1, 1))], note, 5, b"\xff")
    bill.schedule("k", LATER, *arguments[:3], key=5, when=b"\xff")
    assert backend.run(bill, "k") == "succeeded"
    [(received, run)] = calls
    assert (received, run.attempt, run.due_at.utcoffset(), run.stop.is_set()) == (arguments, 1, timedelta(0), False)
    eventually(lambda: stored(backend, bill.jobs.name("bill", "k")) is None)


def test_task_can_schedule_its_own_key_again(backend: Fake | Real) -> None:
    @backend.tasks.task
    def poll(count: int) -> None:
        assert poll.schedule("k", LATER, count + 1) is False

    poll.schedule("k", "1h", 1)
    assert backend.run(poll, "k") == "succeeded"
    assert poll.get("k") == Scheduled(key="k", at=LATER, arguments={"count": 2})


def test_calls_without_keys_get_their_own(backend: Fake | Real) -> None:
    @backend.tasks.task(max_retries=4, queue="mail")
    def send(number: int) -> list[Any]:
        run = current_run()
        return [number, run.task, run.key, run.retries, run.max_retries]

    with pytest.raises(TypeError, match="number"):
        send.enqueue_many([{"number": 0}, {"number": "one"}])
    keys = [send.enqueue(0), *send.enqueue_many({"number": number} for number in (1, 2)), *send.enqueue_many([])]
    keys += [asyncio.run(send.aenqueue(3)), *asyncio.run(send.aenqueue_many([{"number": 4}]))]
    assert [send.get(key).arguments["number"] for key in keys] == [0, 1, 2, 3, 4]
    assert stored(backend, send.jobs.name("send", keys[1]))["target"]["queue"] == "mail"
    assert backend.run(send, keys[1]) == "succeeded"
    assert send.status(keys[1]).result == [1, "send", keys[1], 0, 4]


def test_a_key_runs_once_for_a_time(backend: Fake | Real, remind: Task[..., None]) -> None:
    at = datetime(2020, 1, 1, microsecond=999_999, tzinfo=UTC)
    remind.schedule("k", at)
    if isinstance(backend, Fake):
        backend.run(remind, "k")
    else:
        with working(backend.tasks):
            eventually(lambda: remind.status("k").state == "succeeded")
    for _ in range(2):
        remind.schedule("k", at.astimezone(LATER.tzinfo))
        assert remind.status("k").state == "succeeded"
        eventually(lambda: stored(backend, remind.jobs.name("remind", "k")) is None)


@pytest.mark.cluster
def test_a_task_chooses_when_it_is_retried(nodes: Nodes) -> None:
    with closing(nodes.tasks()) as tasks:

        @tasks.task(max_retries=1, backoff_base_s="1h")
        def poll() -> int:
            if not current_run().retries:
                raise Retry("not ready", after="0.1s")
            return current_run().attempt

        key = poll.enqueue()
        with working(tasks):
            eventually(lambda: poll.status(key).state == "succeeded")
        assert poll.status(key).result == 2


def test_failed_one_off_is_kept(backend: Fake | Real) -> None:
    @backend.tasks.task
    def fail() -> None:
        raise DoNotRetry("no")

    fail.schedule("k", LATER)
    assert backend.run(fail, "k") == "DoNotRetry"
    assert stored(backend, fail.jobs.name("fail", "k")) is not None
    assert (fail.status("k").state, fail.status("k").error.endswith("DoNotRetry: no")) == ("dead", True)
    assert (fail.schedule("k", "1h"), fail.status("k").state) == (True, "scheduled")


def test_sync_removes_only_its_own_stale_schedules(backend: Fake | Real) -> None:
    def deploy(application: str, **schedules: str) -> Task[..., None]:
        tasks = backend.application(application)
        for name, schedule in schedules.items():
            tasks.cron(schedule, name=name, tz="UTC", max_retries=7)(lambda: None)
        task = tasks.task(name="once")(lambda: None)
        try:
            tasks.sync(force=True)
        finally:
            tasks.close()
        return task

    def versions() -> dict[str, int]:
        names = ("a.kept", "a.changed", "a.stale", "a.stale.1", "a.once.1", "a.manual", "a.copy", "a-b.stale")
        return {name: job["version"] for name in names if (job := stored(backend, name))}

    once = deploy("a", kept="@yearly", changed="@yearly", stale="@yearly")
    deploy("a-b", stale="@yearly")
    backend.client.put_job(once.jobs.spec("once", "1", {}, {"run_at": LATER}))
    backend.client.put_job(once.jobs.spec("stale", "1", {}, {"run_at": LATER}))
    manual = {"name": "a.manual", "schedule": "@yearly", "tz": "UTC", "target": {"type": "noop"}}
    backend.client.put_job(manual)
    backend.client.put_job(manual | {"name": "a.copy"} | {f: stored(backend, "a.stale")[f] for f in ("labels", "args")})
    expected = versions() | {"a.changed": 2}
    del expected["a.stale"]
    assert len(expected) == 7
    for _ in range(2):
        deploy("a", kept="@yearly", changed="@monthly")
        assert versions() == expected
    assert stored(backend, "a.kept")["max_retries"] == 7
    if isinstance(backend, Real):
        with pytest.raises(Conflict, match=r"a\.manual"):
            deploy("a", manual="@daily")
    assert versions() == expected


@pytest.mark.cluster
def test_sync_names_the_invalid_schedule(nodes: Nodes) -> None:
    tasks = nodes.tasks("typo")
    tasks.cron("0 25 * * *", name="report", tz="UTC")(lambda: None)
    with closing(tasks), pytest.raises(Invalid, match=r"typo\.report: .*\n  schedule: hour"):
        tasks.sync()
