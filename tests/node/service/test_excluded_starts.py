"""No tick starts on an excluded day or after `ends_at`, however early it was fired and whatever its jitter."""

from contextlib import closing
from itertools import count

import pytest

from chaos.fuzz import invariants
from chaos.fuzz.api import Api
from node.base.clock import rfc3339, unix_ms
from node.cron.hashing import stable_jitter_ms
from node.policy.resources import CalendarRequest
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster

ZONE = "Etc/GMT+3"
TODAY, TOMORROW = "2026-11-29", "2026-11-30"
MIDNIGHT_S = 3600
"""The tests start at 23:00 on a Sunday in ZONE."""


class Cluster(MemoryCluster):
    def send(self, method, path, body=None):
        response = self.wait_for(Api(self.serving[0].node.service, "n1").request(method, path, body, {}))
        assert response.ok, response.body
        return response.body

    def exclude(self, *days):
        assert not self.send("PUT", "/v1/calendars/c", {"days": [*days, "2040-01-01"]}).get("warnings")

    def create(self, schedule, *, offset_s=0, **fields):
        target = {"type": "http", "url": "http://target/0"}
        body = {"name": "a", "schedule": schedule, "tz": ZONE, "target": target, "max_retries": 0}
        job_id = self.send("POST", "/v1/jobs", body | {"exclude_calendars": ["c"]} | fields)["job_id"]
        self.job = f"/v1/jobs/{job_id}"
        if offset_s:
            jitter_s = next(one for one in count(offset_s) if stable_jitter_ms(job_id, one) // 1000 == offset_s)
            self.send("PATCH", self.job, {"jitter_s": jitter_s})

    def run_until(self, at_s):
        self.run(at_s - self.now_s)

    def skip_to(self, at_s):
        """Pass the time in an outage, which is much faster."""
        self.crash("n1", at_s - 15 - self.now_s)
        self.run_until(at_s)

    def starts_s(self):
        return [int(attempt.begun_s) for attempt in self.attempts]

    def reasons(self):
        return [run.get("reason") for run in self.send("GET", f"{self.job}/runs")["items"]]


@pytest.fixture
def cluster(tmp_path):
    with closing(Cluster(tmp_path, size=1)) as cluster:
        cluster.run(2)
        cluster.exclude()
        yield cluster
        invariants.check(cluster)
        assert not cluster.send("GET", "/v1/verification")["unaccounted"]


@pytest.mark.parametrize("offset_s", [70, 190], ids=["claimed", "on a timer"])
@pytest.mark.parametrize("obstacle", ["holiday", "weekend", "end", "new holiday"])
def test_jitter_wraps(cluster, obstacle, offset_s):
    end = {"ends_at": rfc3339(EPOCH_MS + MIDNIGHT_S * 1000 - 1)}
    fields = {"weekend": {"move_ticks": "next", "work_week": ["sun"]}, "end": end}.get(obstacle, {})
    if obstacle == "holiday":
        cluster.exclude(TOMORROW)
    cluster.create("59 23 * * sun", offset_s=offset_s, **fields)
    cluster.skip_to(MIDNIGHT_S - 58)
    if obstacle == "new holiday":
        cluster.exclude(TOMORROW)
    cluster.run(2)
    assert (unix_ms(cluster.send("GET", cluster.job)["next_run_at"]) - EPOCH_MS) // 1000 == MIDNIGHT_S - 50
    cluster.run_until(MIDNIGHT_S - 40)
    cluster.skip_to(MIDNIGHT_S + 140)
    assert cluster.starts_s() == [MIDNIGHT_S - 50]


def test_a_holiday_that_is_added_after_midnight_skips_the_tick_that_waits_for_its_jitter(cluster):
    cluster.create("59 23 * * *", offset_s=80, misfire_policy="run_once")
    cluster.skip_to(MIDNIGHT_S - 30)
    cluster.run_until(MIDNIGHT_S + 5)
    cluster.exclude(TOMORROW)
    cluster.run(25)
    assert (cluster.starts_s(), cluster.reasons()) == ([], ["calendar"])


@pytest.mark.parametrize(
    "fields", [{}, {"overlap_policy": "skip"}, {"all_nodes": True}, {"max_runs": 1}, {"offset_s": 20}], ids=str
)
@pytest.mark.parametrize("is_added", [True, False], ids=["added", "removed"])
def test_a_changed_calendar_reaches_a_tick_that_was_fired_ahead(cluster, fields, is_added):
    cluster.exclude(*[TODAY] * (not is_added))
    cluster.create("1 23 * * *", **fields)
    cluster.run_until(58)
    assert cluster.reasons()
    cluster.exclude(*[TODAY] * is_added)
    cluster.run(25)
    assert cluster.starts_s() == ([] if is_added else [60 + fields.get("offset_s", 0)])
    assert ("calendar" in cluster.reasons()) == is_added


def test_the_leader_finds_a_job_that_the_request_has_left_out(cluster):
    cluster.create("1 23 * * *", offset_s=30)
    cluster.run_until(62)
    cluster.call(lambda service: service.calendars.put("c", CalendarRequest(days=[TODAY])))
    cluster.run(35)
    assert (cluster.starts_s(), cluster.reasons()) == ([], ["calendar"])


def test_a_calendar_change_that_concerns_no_fired_tick_leaves_the_job_alone(cluster):
    cluster.create("1 23 * * *")
    cluster.run_until(58)
    cluster.exclude(TOMORROW)
    cluster.run(15)
    assert (cluster.starts_s(), cluster.send("GET", cluster.job)["version"]) == ([60], 1)


@pytest.mark.parametrize(("obstacle", "is_fired"), [("holiday", False), ("end", False), ("end", True)])
def test_the_long_default_grace_ends_there_too(cluster, obstacle, is_fired):
    cluster.exclude(*[TOMORROW] * (obstacle == "holiday"))
    cluster.create("59 23 * * *", ends_at=rfc3339(EPOCH_MS + MIDNIGHT_S * 1000) if obstacle == "end" else None)
    if is_fired:
        cluster.skip_to(MIDNIGHT_S - 61)
    cluster.skip_to(MIDNIGHT_S + 120)
    cluster.run(10)
    assert (cluster.starts_s(), [reason.partition(":")[0] for reason in cluster.reasons()]) == ([], ["misfire"])
