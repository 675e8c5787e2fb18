"""Mistakes in declarations and arguments are reported before anything is sent, and the fixture's own behaviour."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from horae_sdk import BadArgument
from horae_sdk.tasks import Retry, Tasks, current_run
from horae_sdk.testing import FakeCluster, horae  # noqa: F401

NOW = datetime(2035, 1, 1, tzinfo=UTC)
tasks = Tasks("app")


@tasks.task
def remind(customer: int, extra: Any = None, at: datetime | None = None) -> int:
    return customer


@tasks.cron("@daily", tz="UTC")
async def report() -> int:
    return current_run().attempt


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> FakeCluster:
    return request.getfixturevalue("horae")


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        ({}, "customer"),
        ({"customer": 1, "costumer": 1}, "costumer"),
        ({"customer": "1"}, "customer"),
        ({"customer": None}, "customer"),
        ({"customer": 1, "at": "soon"}, "at"),
        ({"customer": 1, "extra": object()}, "extra"),
        ({"customer": 1, "extra": NOW}, "extra"),
        ({"customer": 1, "extra": {"when": [NOW]}}, "extra"),
        ({"customer": 1, "extra": {1: 2}}, "extra"),
        ({"customer": 1, "extra": float("nan")}, "extra"),
        ({"customer": 1, "extra": "\ud800"}, "extra"),
    ],
)
def test_arguments_are_checked_when_scheduling(cluster: FakeCluster, arguments: dict[str, Any], named: str) -> None:
    with pytest.raises(TypeError, match=f"remind: .*{named}"):
        remind.schedule("k", "1h", **arguments)
    assert cluster.jobs == {}


@pytest.mark.parametrize(
    ("key", "when"),
    [(None, "1h"), ("", "1h"), ("a\n", "1h"), ("k" * 200, "1h"), ("k", 5), ("k", NOW.replace(tzinfo=None))],
)
def test_key_and_time_are_checked(cluster: FakeCluster, key: Any, when: Any) -> None:
    with pytest.raises((TypeError, ValueError), match=r"key|time"):
        remind.schedule(key, when, 1)
    assert cluster.jobs == {}


def test_invalid_declarations() -> None:
    def generator() -> Iterator[int]:
        yield 1

    for declare, named in [
        (lambda: tasks.task(remind.function), "Two tasks"),
        (lambda: tasks.task(name="a:b")(lambda: None), "name"),
        (lambda: tasks.task(name="a", retries=3)(lambda: None), "mean max_retries"),
        (lambda: tasks.task(name="a", timeout=3)(lambda: None), "mean timeout_s"),
        (lambda: tasks.task(name="a", bind=True)(lambda: None), "one of .*max_retries"),
        (lambda: tasks.task(name="a", target={})(lambda: None), "target"),
        (lambda: tasks.task(name="a")(lambda *values: None), "values"),
        (lambda: tasks.task(generator), "generator"),
        (lambda: tasks.cron("@daily", name="a")(lambda day: None), "day"),
        (lambda: tasks.cron(generator), "schedule"),
        (lambda: tasks.cron("0 2 * *", name="a")(lambda: None), "5 fields"),
        (lambda: tasks.cron("0 2 * * *", name="a")(lambda: None), "time zone"),
        (lambda: tasks.cron([], name="a")(lambda: None), "cron expression"),
        (lambda: tasks.cron("@daily", name="a", args={"days": 1})(lambda: None), "days"),
        (lambda: Retry(after="soon"), "30 days"),
        (lambda: Retry(after="31d"), "30 days"),
        (lambda: Tasks("a.b"), "name"),
        (lambda: Tasks("a", environment="Staging 2"), "environment"),
        (lambda: remind.using(max_concurrent=1), "decorator"),
        (lambda: Tasks("empty").sync(), "no tasks"),
    ]:
        with pytest.raises((TypeError, ValueError, BadArgument), match=named):
            declare()


@pytest.mark.parametrize(
    ("options", "requirement"),
    [
        ({"max_retries": -1}, "from 0 to 100"),
        ({"max_retries": "3"}, "of type int"),
        ({"max_retries": True}, "of type int"),
        ({"timeout_s": "10 minutes"}, "a duration"),
        ({"lease_s": timedelta(seconds=1)}, "from 10 to 86,400 s"),
        ({"keep_days": "401d"}, "400 days"),
        ({"priority": "urgent"}, "'high'"),
        ({"overlap_policy": "queue"}, "'queue_all'"),
        ({"runbook_url": "x"}, "URL"),
        ({"notify": {"bogus": 1}}, "keys from"),
        ({"queue": "e mail"}, "1 to 64"),
        ({"labels": ["a"]}, "of type Mapping"),
        ({"timeout_s": "1h30m", "keep_days": 400, "priority": "low", "backoff_jitter": 0, "tz": None}, None),
        ({"max_concurrent": 5000, "notify": {"on": ["dead"]}, "exclude_calendars": ("a",), "queue": "mail"}, None),
    ],
)
def test_options_are_checked_when_a_task_is_declared(options: dict[str, Any], requirement: str | None) -> None:
    declare = Tasks("options").task(name="a", **options)
    if requirement is None:
        assert declare(lambda: None).name == "a"
    else:
        with pytest.raises(ValueError, match=f"a: {next(iter(options))} must be .*{requirement}"):
            declare(lambda: None)


def test_a_schedule_passes_its_arguments(cluster: FakeCluster) -> None:
    own = Tasks("arguments")

    @own.cron("@daily", args={"since": NOW})
    def report(since: datetime) -> tuple[datetime, str, str | None]:
        return since, current_run().task, current_run().key

    own.sync()
    assert cluster.jobs["arguments.report"]["args"] == {"since": "2035-01-01T00:00:00Z"}
    assert cluster.run(report) == (NOW, "report", None)


@pytest.mark.parametrize("settings", [{"token": "t"}, {"addresses": "127.0.0.1:9,horae.invalid"}])
def test_environment_is_required_outside_development(settings: dict[str, Any]) -> None:
    unnamed = Tasks("app", **settings)
    task = unnamed.task(remind.function)
    for call in (unnamed.sync, lambda: task.schedule("k", "1h", 1), lambda: task.cancel("k")):
        with pytest.raises(BadArgument, match="HORAE_ENVIRONMENT"):
            call()


async def test_lifespan_runs_nothing_under_the_fixture(cluster: FakeCluster) -> None:
    async with tasks.lifespan():
        remind.schedule("k", "0s", 1)
    assert (list(cluster.jobs), remind.status("k").state) == (["app.report", "app.remind.k"], "waiting")


async def test_fixture_lists_and_runs_tasks(cluster: FakeCluster) -> None:
    await remind.aschedule("late", "2h", 1)
    remind.schedule("early", "1h", 2, at=NOW)
    assert [(one.key, one.arguments) for one in cluster.scheduled(remind)] == [
        ("early", {"customer": 2, "at": NOW}),
        ("late", {"customer": 1}),
    ]
    assert (await cluster.arun(remind, "early"), await cluster.arun(report, attempt=3), remind(4)) == (2, 3, 4)
    with pytest.raises(LookupError, match="late"):
        cluster.run(remind, "early")
    with pytest.raises(LookupError):
        current_run()
