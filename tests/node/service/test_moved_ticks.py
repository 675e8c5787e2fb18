"""Moved ticks on three in-memory nodes, through the HTTP API. Outages let the days pass, and `catch_up` runs them."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from datetime import date, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import AsyncMock

import pytest

from chaos.fuzz.api import Api, Response
from chaos.fuzz.cluster import MemoryCluster
from executor.base.interface import Assignment, Outcome, OutputSink
from executor.noop import NoopExecutor
from node.base.clock import rfc3339, unix_ms
from node.service.calendars import STILL_UPDATING
from tests.support.marks import long_cases
from tests.support.node.move_oracle import Payroll, Rules, instant_ms

pytestmark = pytest.mark.slow


def ms(day_and_time: str) -> int:
    """Parse a time in March 2027, such as "05T09:00". The 1st is a Monday, and Berlin's clocks change on the 28th."""
    return unix_ms(f"2027-03-{day_and_time}:00Z")


class Target(NoopExecutor):
    def __init__(self) -> None:
        self.due_ms: list[int] = []

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self.due_ms.append(unix_ms(assignment.due_at))
        return await super().run(assignment, output)


class Cluster(MemoryCluster):
    job = ""
    """The path of the job."""

    def __init__(self, root: Path) -> None:
        self.target = Target()
        super().__init__(root, lambda _: {"noop": self.target}, epoch_ms=ms("01T00:00"))
        self.run(2.5)

    def request(self, method: str, path: str, body: Any = None) -> Response:
        return self.wait_for(Api(self.serving[0].node.service, "n1").request(method, f"/v1/{path}", body, {}))

    def send(self, method: str, path: str, body: Any = None) -> Any:
        response = self.request(method, path, body)
        assert response.ok, response
        return response.body

    def exclude(self, *days: int) -> list[str]:
        """Set the calendar to these days of March, and return the warnings."""
        texts = [*(f"2027-03-{day:02}" for day in days), "2027-12-25"]
        return self.send("PUT", "calendars/off", {"days": texts}).get("warnings", [])

    def create(self, day: int | str, direction: str | None, **fields: Any) -> Any:
        body = {"name": "payroll", "schedule": f"0 9 {day} * *", "tz": "UTC", "target": {"type": "noop"}}
        body |= {"exclude_calendars": ["off"], "move_ticks": direction, "misfire_policy": "catch_up"}
        created = self.send("POST", "jobs", body | fields)
        self.job_id, self.job = created["job_id"], f"jobs/{created['job_id']}"
        return created

    def go_to(self, at_ms: int) -> None:
        seconds = (at_ms - self.now_ms) / 1000 - 20
        for name in self.nodes:
            self.crash(name, seconds)
        self.run(seconds + 20)

    def ran_ms(self) -> list[int]:
        return sorted(self.target.due_ms)

    def verified(self) -> tuple[int, dict[str, int]]:
        page = self.send("GET", f"verification?job_id={self.job_id}&from={rfc3339(self.epoch_ms)}")
        assert (page["unaccounted"], page["unverifiable"]) == (0, {}), page
        return page["ran"], page["skipped"]

    def findings(self, at: str | None = None) -> dict[str, str]:
        found = self.send("GET", f"{self.job}/explain" + ("" if at is None else f"?at={rfc3339(ms(at))}"))
        return {one["code"]: one["message"] for one in found["findings"]}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path)) as cluster:
        cluster.exclude()
        yield cluster


def test_every_view_of_a_moved_tick_agrees(cluster: Cluster) -> None:
    cluster.exclude(8)
    moved = rfc3339(ms("09T09:00"))
    assert cluster.create(6, "next")["next_run_at"] == moved
    preview = cluster.send("GET", f"schedules:preview?job_id={cluster.job_id}&n=1")
    assert (preview["ticks"], preview["excluded"]) == ([moved], [rfc3339(ms("06T09:00"))])
    cluster.go_to(ms("09T08:30"))
    assert [one["due_at"] for one in cluster.send("GET", "upcoming?within=3600")["items"]] == [moved]
    assert sum(cluster.send("GET", "forecast")["runs"]) == 1
    cluster.go_to(ms("10T00:00"))
    assert cluster.ran_ms() == [ms("09T09:00")]
    assert cluster.verified() == (1, {"calendar": 1})
    assert "2027-03-09T09:00" in cluster.findings("06T09:00")["tick_moved"]
    span = {"from": rfc3339(ms("01T00:00")), "to": rfc3339(ms("10T00:00"))}
    assert cluster.send("POST", f"{cluster.job}:backfill", span | {"dry_run": True})["count"] == 1
    cluster.send("POST", f"{cluster.job}:backfill", span)
    cluster.run(3)
    assert cluster.ran_ms() == [ms("09T09:00")] * 2


@pytest.mark.parametrize(
    ("direction", "edited", "days", "patch", "ran"),
    [
        pytest.param("previous", "09T12:00", (), {}, "09T09:00", id="holiday removed after the early run"),
        pytest.param("previous", "09T12:00", (10,), {"move_ticks": "next"}, "09T09:00", id="turned after the run"),
        pytest.param("previous", "09T12:00", (), {"move_ticks": None}, "09T09:00", id="switched off after the run"),
        pytest.param("previous", "05T12:00", (9, 10), {}, "08T09:00", id="holiday added before the cursor"),
        pytest.param("next", "10T12:00", (), {}, "11T09:00", id="holiday removed while pending"),
        pytest.param("next", "10T12:00", (10, 11, 12), {}, "15T09:00", id="holiday added while pending"),
        pytest.param("next", "10T12:00", (10,), {"schedule": "0 7 1 * *"}, "11T09:00", id="new schedule while pending"),
    ],
)
def test_a_tick_runs_once_across_an_edit(
    cluster: Cluster, direction: str, edited: str, days: tuple[int, ...], patch: dict[str, Any], ran: str
) -> None:
    cluster.exclude(10)
    cluster.create(10, direction)
    cluster.go_to(ms(edited))
    cluster.send("PATCH", cluster.job, patch)
    assert cluster.exclude(*days) == []
    cluster.go_to(ms("16T00:00"))
    assert cluster.ran_ms() == [ms(ran)]
    assert cluster.verified()[0] == 1


@pytest.mark.parametrize(("before_s", "latency_s"), [(0.001, 0.002), (1.0, 2.0)])
def test_an_edit_just_before_the_early_run_does_not_repeat_it(
    cluster: Cluster, before_s: float, latency_s: float
) -> None:
    cluster.exclude(10)
    cluster.create(10, "previous")
    cluster.go_to(ms("09T09:00") - 10_000)
    cluster.has_instant_reads = True
    cluster.latency_s = cluster.latency_max_s = latency_s
    cluster.run(10 - before_s)
    cluster.send("PATCH", cluster.job, {"exclude_calendars": []})
    cluster.latency_s = cluster.latency_max_s = 0.002
    cluster.run(10)
    cluster.go_to(ms("11T00:00"))
    assert len(cluster.ran_ms()) == 1
    assert cluster.verified()[0] == 1


def test_a_move_into_the_past_is_announced_and_recorded(cluster: Cluster) -> None:
    cluster.create(10, "previous")
    cluster.go_to(ms("09T12:00"))
    [warning] = cluster.exclude(10)
    assert "2027-03-10T09:00" in warning
    assert "tick_not_moved" in cluster.findings()
    cluster.go_to(ms("11T00:00"))
    assert cluster.verified() == (0, {"calendar": 1})
    assert "tick_not_moved" in cluster.findings("10T09:00")


def test_a_job_cannot_become_a_one_off_in_the_middle_of_a_move(cluster: Cluster) -> None:
    cluster.create(6, "next")
    cluster.go_to(ms("07T00:00"))
    patch = {"schedule": None, "move_ticks": None, "run_at": rfc3339(ms("20T00:00"))}
    assert cluster.request("PATCH", cluster.job, patch).status == 409
    cluster.go_to(ms("09T00:00"))
    assert cluster.send("PATCH", cluster.job, patch)["next_run_at"] == patch["run_at"]


def test_the_leader_updates_a_job_that_missed_a_calendar_change(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.create(10, "previous")
    cluster.send("POST", f"{cluster.job}:pause")
    cluster.exclude()
    assert cluster.send("GET", cluster.job)["version"] == 2, "the same days change no job"
    monkeypatch.setattr("node.service.calendars.Calendars.update_jobs", AsyncMock(return_value=()))
    cluster.exclude(10)
    assert "calendar_outdated" in cluster.findings()
    cluster.run(12)
    assert cluster.send("GET", cluster.job)["state"] == "paused"
    assert cluster.send("POST", f"{cluster.job}:resume")["next_run_at"] == rfc3339(ms("09T09:00"))


def test_the_update_of_a_calendars_jobs_outlasts_the_request(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.create(10, "previous")
    monkeypatch.setattr("node.service.calendars.UPDATE_WAIT_S", 0)
    monkeypatch.setattr("node.leader.tick_check.has_outdated_calendars", lambda *_: False)
    assert cluster.exclude(10) == cluster.exclude(9, 10) == [STILL_UPDATING]
    cluster.run(1)
    assert cluster.send("GET", cluster.job)["next_run_at"] == rfc3339(ms("08T09:00"))


def test_a_calendar_that_has_run_out_is_reported_while_a_job_uses_it(cluster: Cluster) -> None:
    def diagnosis() -> list[str]:
        return [one["code"] for one in cluster.send("GET", "cluster/findings")["findings"]]

    assert "warnings" not in cluster.send("PUT", "calendars/off", {"days": ["2027-03-01"]})
    assert "2027-02-28" in cluster.send("PUT", "calendars/off", {"days": ["2027-02-28"]})["warnings"][0]
    assert "calendar_ended" not in diagnosis()
    assert "2027-02-28" in cluster.create(10, None)["warnings"][0]
    assert "2027-02-28" in cluster.send("PATCH", cluster.job, {"priority": 1})["warnings"][0]
    assert "calendar_ended" in cluster.findings()
    cluster.run(30)
    assert "calendar_ended" in diagnosis()
    cluster.exclude()
    assert cluster.findings() == {}


@pytest.mark.parametrize("seed", [0, *long_cases(*range(1, 30))])
def test_random_edits_run_the_ticks_of_the_model(cluster: Cluster, seed: int) -> None:
    random = Random(seed)
    days = sorted(random.sample(range(2, 32), random.choice((4, 10, 25))))
    rules = Rules(tz="Europe/Berlin", direction=random.choice(("next", "previous")))
    cluster.create(",".join(map(str, days)), rules.direction, tz=rules.tz, starts_at="2027-03-01T00:00:00",
                   ends_at="2027-04-01T00:00:00", jitter_s=random.choice((0, 600)), keep_days=100)  # fmt: skip
    model = Payroll([datetime.fromisoformat(f"2027-03-{day:02}T09:00") for day in days])
    edits = sorted(random.sample(range(1, 31 * 2), 12))
    for half_days in edits:
        at_ms = ms("01T00:00") + half_days * 12 * 3_600_000
        model.live(rules, cluster.now_ms, at_ms)
        cluster.go_to(at_ms)
        if random.random() < 0.3:
            rules = replace(rules, direction=random.choice(("next", "previous", None)))
            cluster.send("PATCH", cluster.job, {"move_ticks": rules.direction})
        else:
            near = [day for day in range(half_days // 2 - 2, half_days // 2 + 7) if 1 <= day <= 31]
            off = random.sample(near, random.randrange(len(near)))
            rules = replace(rules, holidays=frozenset(date(2027, 3, day) for day in off))
            cluster.exclude(*off)
    end_ms = instant_ms(datetime.fromisoformat("2027-04-01") + timedelta(days=10), "UTC")
    model.live(rules, cluster.now_ms, end_ms)
    cluster.go_to(end_ms)
    assert not model.open_ticks
    assert list(map(rfc3339, cluster.ran_ms())) == list(map(rfc3339, sorted(model.runs_ms)))
    assert cluster.verified()[0] == len(model.runs_ms)
