"""Verification of an in-memory cluster, through the HTTP API. Faults are planted in their real state."""

import asyncio
from base64 import urlsafe_b64decode
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import AsyncMock, Mock
from urllib.parse import urlencode

import pytest
from msgspec.structs import replace

from chaos.fuzz.api import Api, Response
from chaos.fuzz.cluster import MemoryCluster
from chaos.sim.hosts.node import ARCHIVE
from executor.base.interface import Outcome
from executor.noop import NoopExecutor
from node.base.clock import rfc3339, unix_ms
from node.service.core.paging import encode_cursor
from node.service.search import verification
from scripts.mutants.catalog import Mutant
from statemachine.model.records import Run, RunState
from statemachine.protocol.codec import encode
from statemachine.queries.read_view import ReadView
from statemachine.store.expired_ticks import UNTRACKED
from statemachine.store.job_rows import JobRows
from statemachine.store.keys import parse_run_id, run_id_of
from statemachine.store.shelves import job_key
from tests.support.node.explanations import SlowTarget
from tests.support.node.memory_cluster import three_nodes

pytestmark = pytest.mark.slow

EPOCH_MS = unix_ms("2027-10-31T00:59:00Z")
"""A minute before the clocks go back in Europe."""
DAY_S = 86_400


def at(seconds: float) -> str:
    return rfc3339(EPOCH_MS + round(seconds * 1000))


class Cluster(MemoryCluster):
    def __init__(self, root: Path, size: int) -> None:
        executors = {"http": SlowTarget(), "noop": NoopExecutor()}
        super().__init__(root, lambda _: executors, epoch_ms=EPOCH_MS, size=size, archive=ARCHIVE)
        self.until(2.5)
        self.api = Api(self.serving[0].node.service, "n1")
        self.problems: list[tuple[str, str, int]] = []

    def until(self, seconds: float) -> None:
        self.run(seconds - self.now_s)

    def request(self, method: str, path: str, body: Any = None) -> Response:
        return self.wait_for(self.api.request(method, f"/v1/{path}", body, {}))

    def send(self, method: str, path: str, body: Any = None) -> Any:
        response = self.request(method, path, body)
        assert response.ok, response
        return response.body

    def create(self, name: str = "a", **fields: Any) -> str:
        body = {"name": name, "schedule": "@every 5s", "target": {"type": "noop"}} | fields
        return str(self.send("POST", "jobs", body)["job_id"])

    def outage(self, seconds: float) -> None:
        for name in self.nodes:
            self.crash(name, seconds)
        self.run(seconds + 15)
        self.api = Api(self.serving[0].node.service, "n1")

    def verify(self, **query: str) -> dict[str, int]:
        """Return the counts that are not 0, and set `problems` to (reason, first tick, ticks)."""
        total, self.problems, query = Counter[str](), [], {"from": at(0)} | query
        while query.get("cursor", True):
            page = self.send("GET", f"verification?{urlencode(query)}")
            total.update({name: page[name] for name in ("due", "ran", "unaccounted")})
            for status in ("skipped", "pending", "unverifiable"):
                total.update({f"{status} {reason}": ticks for reason, ticks in page[status].items()})
            self.problems += [(item["reason"], item["first_at"], item["ticks"]) for item in page["unaccounted_ranges"]]
            query["cursor"] = page["next_cursor"]
        return dict(+total)

    def results(self, job_id: str) -> dict[str, int]:
        return dict(+Counter(self.send("GET", f"verification?job_id={job_id}")["results"]))

    def record(self, job_id: str, seconds: int) -> Run:
        with self.read_view() as view:
            return view.run(run_id_of(job_id, EPOCH_MS + seconds * 1000))

    def files(self) -> list[Any]:
        with self.read_view() as view:
            return list(view.history_files())

    def lose(self, job_id: str, seconds: int) -> None:
        run_id = self.record(job_id, seconds).run_id
        with self.machine.begin(write=True) as transaction:
            transaction.delete(run_id.encode(), db=transaction.tables.runs)

    def plant(self, run: Run, seconds: int, **fields: Any) -> None:
        due_ms = EPOCH_MS + seconds * 1000
        run = replace(run, run_id=run_id_of(run.job_id, due_ms), due_ms=due_ms, **fields)
        with self.machine.begin(write=True) as transaction:
            tables = transaction.tables
            transaction.put(run.run_id.encode(), encode(run), db=tables.runs)
            JobRows(transaction, tables, run.job_id).add(parse_run_id(run_id_of(run.job_id, due_ms)))


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path, size)) as cluster:
        yield cluster


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verification, "PAGE_TICKS_MAX", 4)
    monkeypatch.setattr(verification, "VERSION_TICKS", 1)
    monkeypatch.setattr(verification, "PAGE_FILES_MAX", 1)


# A correct cluster


def test_ticks_that_wait_for_a_group_survive_changes_of_their_jobs(cluster: Cluster) -> None:
    cluster.send("PUT", "groups/g", {"paused": True})
    once, queue = {"schedule": None, "run_at": at(10)}, {"overlap_policy": "queue_all"}
    cases: list[tuple[dict[str, Any], list[Any], dict[str, int]]] = [
        (once, [{"jitter_s": 1}], {"ran": 1}),
        (once, [{"tz": "Asia/Tokyo"}], {"ran": 1}),
        (once, [{"run_at": at(900)}], {"skipped superseded": 1}),
        (once | {"after_completion": "delete"}, ["pause", {"timeout_s": 5}, "paused_at"], {"ran": 1}),
        (once | {"misfire_policy": "skip", "misfire_grace_s": 5}, ["pause", "paused_at"], {"ran": 1}),
        (once, ["pause", "now", "pause", "paused_at"], {"ran": 1}),
        ({}, [{"schedule": "@every 7s"}], {"ran": 3}),
        (queue, [{"description": "new"}], {"ran": 3}),
        (queue, [{"group": None}], {"ran": 3}),
    ]
    jobs = [cluster.create(str(number), group="g", **case[0]) for number, case in enumerate(cases)]
    cluster.until(17)
    for job_id, (_, changes, _) in zip(jobs, cases, strict=True):
        for change in changes:
            if isinstance(change, dict):
                cluster.send("PATCH", f"jobs/{job_id}", change)
            elif change == "pause":
                cluster.send("POST", f"jobs/{job_id}:pause")
            else:
                cluster.send("POST", f"jobs/{job_id}:resume", {"from": change})
    cluster.send("POST", "groups/g:resume")
    cluster.run(5)
    expected = [{"due": sum(counts.values()), **counts} for _, _, counts in cases]
    assert [cluster.verify(job_id=job_id, to=at(16)) for job_id in jobs] == expected


@three_nodes
def test_every_kind_of_schedule_has_the_same_result_before_and_after_archiving(cluster: Cluster) -> None:
    cluster.send("PUT", "calendars/off", {"days": ["2027-10-31"]})
    berlin = {"schedule": "0 2 * * *", "tz": "Europe/Berlin"}
    cases: list[tuple[dict[str, Any], dict[str, int]]] = [
        ({"jitter_s": 3}, {"ran": 12}),
        ({"all_nodes": True}, {"ran": 12}),
        ({"max_runs": 3}, {"ran": 3}),
        ({"max_runs": 3, "runs_used": 3}, {}),
        ({"max_runs": 2, "after_completion": "delete"}, {"ran": 2}),
        ({"schedule": "@every 7s", "starts_at": at(11), "ends_at": at(25)}, {"ran": 3}),
        ({"schedule": None, "run_at": at(1), "after_completion": "delete"}, {"ran": 1}),
        ({"exclude_calendars": ["off"]}, {"skipped calendar": 12}),
        (berlin | {"dst_fold": "both"}, {"ran": 1}),
        (berlin | {"dst_fold": "first"}, {}),
        ({"target": {"type": "http", "url": "http://t/7"}, "overlap_policy": "skip"}, {"ran": 6, "skipped overlap": 6}),
        (
            {"target": {"type": "http", "url": "http://t/7"}, "timeout_s": 1, "max_retries": 0, "all_nodes": True},
            {"ran": 12},
        ),
    ]
    jobs = [cluster.create(f"j{number}", **fields) for number, (fields, _) in enumerate(cases)]
    for seconds in (65, 110):
        cluster.until(seconds)
        for job_id, (fields, counts) in zip(jobs, cases, strict=True):
            assert cluster.verify(job_id=job_id, to=at(61)) == +Counter(counts, due=sum(counts.values())), fields
    assert cluster.record(jobs[0], 30) is None


@pytest.mark.parametrize(("all_nodes", "size"), [(False, 1), (True, 2)])
def test_a_redriven_one_off_has_its_last_result_in_both_tiers(cluster: Cluster, all_nodes: bool) -> None:
    fails = {"target": {"type": "http", "url": "http://t/7"}, "timeout_s": 1, "max_retries": 0}
    job_id = cluster.create(schedule=None, run_at=at(5), all_nodes=all_nodes, **fails)
    cluster.until(10)
    run_id = cluster.record(job_id, 5).run_id
    assert cluster.results(job_id) == {"dead": 1}
    cluster.until(130)
    assert cluster.files() and cluster.results(job_id) == {"dead": 1}
    cluster.send("PATCH", f"jobs/{job_id}", {"timeout_s": 10})
    cluster.send("POST", f"runs/{run_id}:redrive")
    cluster.run(4)
    assert cluster.results(job_id) == {"running": 1}
    for _ in range(12):
        cluster.run(5)
        assert cluster.results(job_id) == {"succeeded": 1}
    assert cluster.record(job_id, 5) is None


def test_edits_near_a_tick_and_pauses(cluster: Cluster, small_pages: None) -> None:
    job = f"jobs/{cluster.create()}"
    cluster.until(14.9)
    cluster.send("PATCH", job, {"schedule": "@every 4s"})
    cluster.until(21)
    cluster.send("POST", f"{job}:pause")
    cluster.until(41)
    assert cluster.verify() == {"due": 9, "ran": 4, "skipped paused": 1, "pending paused": 4}
    cluster.send("PATCH", job, {"schedule": "@every 10s"})
    cluster.send("POST", f"{job}:resume")
    cluster.until(59.9)
    cluster.send("DELETE", job)
    cluster.until(75)
    assert cluster.verify() == {"due": 10, "ran": 5, "skipped paused": 5}


def test_no_tick_is_due_while_max_runs_is_used_up(cluster: Cluster) -> None:
    job = f"jobs/{cluster.create(max_runs=1)}"
    cluster.until(12)
    for request in (
        ("POST", f"{job}:pause"),
        ("POST", f"{job}:resume"),
        ("PATCH", job, {"description": "text"}),
        ("PATCH", job, {"schedule": None, "run_at": at(28)}),
        ("DELETE", job),
    ):
        cluster.send(*request)
        cluster.run(6)
        assert cluster.verify() == {"due": 1, "ran": 1}


def test_ticks_that_wait_are_pending(cluster: Cluster) -> None:
    fields = {"starts_at": at(20)}
    quarantined, deleted, other = (cluster.create(name, **fields) for name in "abc")
    waiting = cluster.create("d", schedule=None, run_at=at(3), run_on={"gpu": "yes"})
    cluster.report_stall("default", quarantined)
    cluster.until(5)
    cluster.send("POST", "cluster:pause")
    cluster.until(31)
    cluster.send("DELETE", f"jobs/{deleted}")
    assert cluster.verify(job_id=quarantined) == {"due": 3, "pending quarantined": 3}
    assert cluster.verify(job_id=deleted) == {"due": 3, "skipped deleted": 3}
    assert cluster.verify(job_id=other) == {"due": 3, "pending cluster_paused": 3}
    assert cluster.verify(job_id=waiting) == {"due": 1, "pending waiting": 1}


def test_a_refused_tick_is_not_retrying_while_its_job_is_paused(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SlowTarget, "run", AsyncMock(return_value=Outcome.failure("refused", is_unsent=True)))
    job_id = cluster.create(schedule=None, run_at=at(5), target={"type": "http", "url": "http://target/0"})
    cluster.until(10)
    assert cluster.verify() == {"due": 1, "pending destination_unavailable": 1}
    cluster.send("POST", f"jobs/{job_id}:pause")
    cluster.until(40)
    assert cluster.verify() == {"due": 1, "pending waiting": 1}


@three_nodes
def test_misfire_policies_after_an_outage_of_days(cluster: Cluster, small_pages: None) -> None:
    ran = {"skip": 0, "run_once": 1, "catch_up": 8}
    jobs = {one: cluster.create(one, schedule="@every 6h", misfire_policy=one, misfire_grace_s=60) for one in ran}
    cluster.outage(2 * DAY_S)
    for policy, job_id in jobs.items():
        assert cluster.verify(job_id=job_id) == +Counter(
            {"due": 8, "ran": ran[policy], "skipped misfire": 8 - ran[policy]}
        )
    assert cluster.verify(job_id=jobs["skip"], **{"from": at(DAY_S)}) == {"due": 4, "skipped misfire": 4}


def test_runs_that_are_archived_during_a_page_count_once(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    job_id, stored = cluster.create(), verification._stored

    async def slowly(*arguments: Any) -> Any:
        await asyncio.sleep(25)
        return await stored(*arguments)

    monkeypatch.setattr(verification, "_stored", slowly)
    cluster.until(31)
    assert cluster.verify() == {"due": 6, "ran": 6}
    assert cluster.record(job_id, 5) is None


@three_nodes
@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(6), 28])
def test_random_changes_raise_no_false_alarm(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """Change schedules far more often than the API fuzzer does. The result must not depend on the size of a page."""
    pick = Random(seed).choice
    cluster.send("PUT", "calendars/off", {"days": ["2027-10-31"]})
    jobs = [cluster.create(f"j{number}") for number in range(16)]
    cluster.latency_s = pick([0.002, 0.1])
    for step in range(400):
        edits = [
            {"schedule": f"@every {pick([2, 3, 5])}s", "run_at": None},
            {"schedule": f"@every {pick([2, 3, 5])}s", "run_at": None, "jitter_s": pick([0, 3, 20])},
            {"schedule": None, "run_at": at(int(cluster.now_s) + pick([-8, -1, 0, 2, 6]))},
            {"max_runs": pick([None, 1, 3, 6])},
            {"exclude_calendars": pick([[], [], ["off"]]), "overlap_policy": pick(["allow", "skip"])},
            {"misfire_policy": pick(["skip", "run_once", "catch_up"]), "misfire_grace_s": pick([1, 10])},
        ]
        job = f"jobs/{pick(jobs)}"
        resumes = [("POST", f"{job}:resume", {"from": since}) for since in ("now", "paused_at")]
        cluster.request(*pick([("POST", f"{job}:pause"), *resumes, *(("PATCH", job, edit) for edit in edits)]))
        cluster.run(pick([0, 0.1, 0.6]))
        if step % 100 == 30:
            cluster.send("POST", "cluster:pause")
        elif step % 100 == 70:
            cluster.request("DELETE", job)
            cluster.send("POST", "cluster:resume", {"skip_missed": pick([True, False])})
        elif step % 100 == 99:
            assert "unaccounted" not in cluster.verify(), cluster.problems
    cluster.send("POST", "cluster:pause")
    end = at(cluster.now_s)
    cluster.run(25)
    whole = cluster.verify(to=end)
    monkeypatch.setattr(verification, "PAGE_TICKS_MAX", 20)
    assert cluster.verify(to=end) == whole and not cluster.problems


def test_one_off_times_behind_older_ticks_are_accounted_for(cluster: Cluster) -> None:
    """Both jobs get a past `run_at` while their older ticks are unfired. Then one moves, and one recurs again."""
    moved, recurring = cluster.create("moved"), cluster.create("recurring")
    cluster.until(4)
    cluster.send("POST", "cluster:pause")
    cluster.until(18)
    for job_id, edit in ((moved, {"run_at": at(22)}), (recurring, {"schedule": "@every 1h", "run_at": None})):
        cluster.send("PATCH", f"jobs/{job_id}", {"schedule": None, "run_at": at(17)})
        cluster.send("PATCH", f"jobs/{job_id}", edit)
    cluster.send("POST", "cluster:resume")
    cluster.until(26)
    assert cluster.verify() == {"due": 9, "ran": 8, "skipped superseded": 1}
    assert (cluster.record(moved, 17).reason, cluster.record(recurring, 17).state) == ("superseded", "succeeded")


# Planted faults


def test_a_past_run_at_among_the_ticks_of_a_schedule_hides_no_lost_tick(cluster: Cluster) -> None:
    """A past `run_at` and the tick at 20 s run late. Between them, one tick ran and `max_runs` stopped one."""
    job_id = cluster.create(max_runs=2)
    cluster.until(17)
    cluster.send("POST", "cluster:pause")
    cluster.send("PATCH", f"jobs/{job_id}", {"max_runs": None})
    cluster.until(22)
    cluster.send("POST", f"jobs/{job_id}:pause")
    cluster.send("PATCH", f"jobs/{job_id}", {"schedule": None, "run_at": at(7)})
    cluster.send("POST", f"jobs/{job_id}:resume", {"from": "paused_at"})
    cluster.send("POST", "cluster:resume")
    cluster.until(26)
    assert cluster.verify() == {"due": 4, "ran": 4}
    cluster.lose(job_id, 10)
    assert cluster.verify()["unaccounted"] == 1 and cluster.problems == [("lost", at(10), 1)]


def test_lost_ticks_are_found_in_every_kind_of_job(cluster: Cluster, small_pages: None) -> None:
    once = {"schedule": None, "run_at": at(15), "after_completion": "delete"}
    kinds = [{}, {}, {}, {}, {"max_runs": 3}, {"keep_runs": 100}, once]
    jobs = [cluster.create(f"j{number}", **fields) for number, fields in enumerate(kinds)]
    cluster.until(16)
    cluster.send("DELETE", f"jobs/{jobs[1]}")
    cluster.send("POST", f"jobs/{jobs[2]}:pause")
    cluster.send("PATCH", f"jobs/{jobs[3]}", {"schedule": "@every 1h"})
    cluster.send("POST", f"jobs/{jobs[0]}:run")
    cluster.send("POST", f"jobs/{jobs[0]}:backfill", {"from": at(14), "to": at(16)})
    cluster.until(22)
    assert "unaccounted" not in cluster.verify()
    for job_id in jobs:
        cluster.lose(job_id, 15)
    for seconds in (23, 130):
        cluster.until(seconds)
        assert cluster.verify()["unaccounted"] == len(jobs)
        assert cluster.problems == [("lost", at(15), 1)] * len(jobs)


def test_jobs_without_ticks_are_counted_but_need_no_timeline(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.create("yearly", schedule="0 0 1 1 *", tz="UTC")
    for seconds in (9, 10, 19.999, 20):
        cluster.create(f"at-{seconds}", schedule=None, run_at=at(seconds))
    cluster.until(22)
    monkeypatch.setattr(verification, "Timeline", timeline := Mock(wraps=verification.Timeline))
    page = cluster.send("GET", f"verification?from={at(10)}&to={at(20)}")
    assert (page["jobs"], page["due"], page["ran"], timeline.call_count) == (5, 2, 2, 2)


def test_a_run_of_a_job_without_ticks_is_unexpected_in_both_tiers(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_id = cluster.create(max_runs=4)
    cluster.until(22)
    with cluster.read_view() as view:
        yearly = replace(view.job(job_id), expressions=("0 0 1 1 *",), version=1)
    monkeypatch.setattr(ReadView, "job", lambda *_: yearly)
    for seconds in (23, 130):
        cluster.until(seconds)
        assert cluster.verify(to=at(6)) == {"unaccounted": 1}
        assert cluster.problems == [("unexpected", at(5), 1)]
    assert cluster.record(job_id, 5) is None


def test_a_tick_that_runs_again_after_archiving_is_doubled(cluster: Cluster) -> None:
    job_id = cluster.create()
    cluster.until(11)
    run = cluster.record(job_id, 10)
    cluster.until(60)
    cluster.plant(run, 10)  # A copy, as after a redrive or while it is being archived.
    assert cluster.verify(to=at(21)) == {"due": 4, "ran": 4}
    cluster.plant(run, 10, created_ms=cluster.now_ms)
    for seconds in (61, 200):  # Merging the files keeps both records.
        cluster.until(seconds)
        assert cluster.verify(to=at(21)) == {"due": 4, "ran": 4, "unaccounted": 1}
        assert cluster.problems == [("doubled", at(10), 1)]
    assert sum(file.from_ms <= run.due_ms for file in cluster.files()) == 1
    page = cluster.send("GET", f"jobs/{job_id}/runs?limit=1&to={at(11)}")
    assert len(page["items"]) == 1 and page["next_cursor"]


def test_a_skipped_range_must_count_its_ticks(cluster: Cluster, small_pages: None) -> None:
    job_id = cluster.create(starts_at=at(20))
    cluster.send("POST", f"jobs/{job_id}:pause")
    cluster.until(66)
    cluster.send("POST", f"jobs/{job_id}:resume")
    cluster.until(71)
    skip, run = cluster.record(job_id, 20), cluster.record(job_id, 70)
    assert (skip.count, run.state) == (10, RunState.SUCCEEDED)
    for count, problems in ((8, [("wrong_count", at(20), 2)]), (11, [("wrong_count", at(20), 1)]), (10, [])):
        cluster.plant(skip, 20, count=count)
        cluster.verify()
        assert cluster.problems == problems
    cluster.plant(run, 60)
    cluster.plant(run, 68)
    for seconds in (75, 130):
        cluster.until(seconds)
        cluster.verify()
        assert sorted(cluster.problems) == [("doubled", at(60), 1), ("unexpected", at(68), 1)]


def test_a_ticker_that_passes_over_ticks_is_caught(cluster: Cluster) -> None:
    mutant = Mutant(
        "node.policy.accounts:account_ticks", "next_ms=tick_ms", "next_ms=tick_ms and timeline.ticks.next(tick_ms)"
    )
    with mutant.planted():
        cluster.create(schedule="@every 1s")
        cluster.until(30.5)
    result = cluster.verify()
    assert result["ran"] + result["unaccounted"] == result["due"] == 28


def test_a_stuck_ticker_is_not_pending_for_ever(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.scheduling.ticker.Ticker._fires", lambda *_: [])
    cluster.create()
    cluster.until(31)
    assert cluster.verify() == {"due": 6, "pending not_fired": 6}
    monkeypatch.setattr("node.verify.timeline.REPAIR_UNFIRED_AFTER_MS", 2_000)
    cluster.verify()
    assert cluster.problems == [("overdue", at(5), 5)]


# Missing history


def test_retention_excuses_only_the_runs_that_it_deleted(cluster: Cluster) -> None:
    job_id = cluster.create(keep_runs=3, ends_at=at(40))
    cluster.until(135)
    assert cluster.verify() == {"due": 8, "ran": 3, "unverifiable keep_runs": 5}
    cluster.lose(job_id, 30)
    cluster.send("PATCH", f"jobs/{job_id}", {"keep_runs": None})
    assert cluster.verify() == {"due": 8, "ran": 2, "unverifiable earlier_retention": 5, "unaccounted": 1}


@three_nodes
def test_expired_files_stay_excused_after_the_retention_is_raised(cluster: Cluster) -> None:
    cluster.send("PUT", "teams/short", {"keep_days": 1 / 24})
    own, _, other = (
        cluster.create(ends_at=at(10), **fields)
        for fields in ({"keep_days": 1 / 24}, {"team": "short"}, {"team": "long"})
    )
    cluster.until(12)
    cluster.lose(other, 5)
    cluster.until(60)
    with Mutant("statemachine.model.timekeeping:age_cutoff_ms", "cutoff_ms < until_ms", "False").planted():
        cluster.outage(2 * DAY_S)  # The change lets runs age meanwhile.
        cluster.run(60)
        assert cluster.verify() == {"due": 6, "ran": 1, "unverifiable keep_days": 4, "unaccounted": 1}
        cluster.send("PATCH", f"jobs/{own}", {"keep_days": 30})
        cluster.send("DELETE", "teams/short")
        assert cluster.verify() == {"due": 6, "ran": 1, "unverifiable earlier_retention": 4, "unaccounted": 1}


@three_nodes
def test_an_unreadable_file_fails_the_check_until_it_is_forgotten(cluster: Cluster) -> None:
    cluster.create(ends_at=at(5))
    cluster.until(60)
    (file,) = cluster.files()
    for path in cluster.root.rglob(file.name):
        path.unlink()
    status, problem = cluster.request("GET", "verification")
    assert status == 503 and file.path in problem["detail"]
    cluster.wait_for(cluster.serving[0].node.service.archive.forget_lost())
    assert cluster.verify() == {"due": 1, "unverifiable file_removed": 1}


def test_jobs_from_the_untracked_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.jobs.versions._within_limits", lambda _: [])  # It kept only recent definitions.
    with closing(Cluster(tmp_path, size=1)) as cluster:
        plain, edited, limited = cluster.create("a"), cluster.create("b"), cluster.create("c", max_runs=2)
        cluster.until(16)
        cluster.lose(plain, 10)
        for number in range(18):
            cluster.send("PATCH", f"jobs/{edited}", {"timeout_s": number + 1})
        cluster.until(21)
        monkeypatch.undo()
        with cluster.read_view() as view:
            stopped = replace(view.job(limited), stopped_ms=None)
        with cluster.machine.begin(write=True) as state:  # The rows of a converted state.
            state.put(job_key(state, state.tables, limited), encode(stopped), db=state.tables.jobs)
            state.put(UNTRACKED.encode(), encode([(0, EPOCH_MS + 21_000)]), db=state.tables.expired_ticks)
        cluster.until(41)
        cluster.send("PATCH", f"jobs/{limited}", {"max_runs": 3})
        cluster.until(51)
        assert cluster.verify(job_id=plain) == {"due": 10, "ran": 9, "unaccounted": 1}
        assert cluster.verify(job_id=limited) == {"due": 5, "ran": 3, "unverifiable before_upgrade": 2}
        page = cluster.send("GET", f"verification?job_id={edited}")
        assert (page["due"], page["ran"]) == (7, 7)
        assert [(item["reason"], item["ticks"]) for item in page["unverifiable_ranges"]] == [("definition", None)]


# Requests


def test_a_team_filter_includes_only_that_teams_deleted_jobs(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verification, "PAGE_SCAN_MAX", 1)
    jobs = [cluster.create(name, team=team) for team in ("red", "blue") for name in "ab"]
    cluster.until(6)
    for job_id in jobs[::2]:
        cluster.send("DELETE", f"jobs/{job_id}")
    assert cluster.verify(team="blue") == {"due": 2, "ran": 2}
    assert cluster.request("GET", f"verification?team=blue&job_id={jobs[0]}").status == 404


def test_forged_cursors_are_rejected(cluster: Cluster, small_pages: None) -> None:
    for number in range(12):
        cluster.create(f"j{number}")
    for text in ("x", "[5,4,5]", f"[0,{2 * EPOCH_MS},0]", '[0,1,0,"","~"]'):
        cursor = encode_cursor("verification None None", text)
        assert cluster.request("GET", f"verification?cursor={cursor}").status == 400


def test_a_cursor_does_not_reveal_another_teams_job(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verification, "PAGE_SCAN_MAX", 1)
    other, _ = cluster.create(team="red"), cluster.create(team="blue")
    cluster.until(12)
    cluster.send("DELETE", f"jobs/{other}")
    cursor = cluster.send("GET", f"verification?team=blue&from={at(0)}")["next_cursor"]
    assert other.encode() not in urlsafe_b64decode(cursor + "==")
    assert cluster.verify(team="blue") == {"due": 2, "ran": 2}
