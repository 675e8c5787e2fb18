"""Mistakes in declarations and arguments are reported before anything is sent, and the fixture's own behaviour."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest

from horae_sdk import BadArgument
from horae_sdk.tasks import Tasks, current_run
from horae_sdk.testing import FakeCluster, horae  # noqa: F401

NOW = datetime(2035, 1, 1, tzinfo=UTC)
URL = "http://127.0.0.1:9/horae"
tasks = Tasks("app", url=URL)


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
        (lambda: tasks.task(name="a.b")(lambda: None), "name"),
        (lambda: tasks.task(name="a", retries=3)(lambda: None), "mean max_retries"),
        (lambda: tasks.task(name="a", timeout=3)(lambda: None), "mean timeout_s"),
        (lambda: tasks.task(name="a", bind=True)(lambda: None), "one of .*max_retries"),
        (lambda: tasks.task(name="a", target={})(lambda: None), "target"),
        (lambda: tasks.task(name="a")(lambda *values: None), "values"),
        (lambda: tasks.task(generator), "generator"),
        (lambda: tasks.cron("@daily", name="a")(lambda day: None), "day"),
        (lambda: tasks.cron(generator), "schedule"),
        (lambda: Tasks("a.b", url=URL), "name"),
        (lambda: Tasks("empty", url=URL).sync(), "no tasks"),
    ]:
        with pytest.raises((TypeError, ValueError, BadArgument), match=named):
            declare()


@pytest.mark.parametrize("secret", ["", "short", "long enough to be a secret,"])
def test_signing_secret_is_required(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, secret: str) -> None:
    monkeypatch.setenv("HORAE_SIGNING_SECRET", secret)
    with pytest.raises(BadArgument, match="HORAE_SIGNING_SECRET"):
        tasks.sync()
    assert (tasks.handle({}, b"{}").status, cluster.jobs) == (500, {})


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
