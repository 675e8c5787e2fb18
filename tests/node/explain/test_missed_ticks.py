"""Missed ticks are reported with the commands that run them, until something has. In virtual time."""

import json
import shlex
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from chaos.fuzz.api import Api
from chaos.fuzz.cluster import MemoryCluster
from chaos.sim.hosts.node import ARCHIVE
from executor.noop import NoopExecutor
from node.base.clock import instant, rfc3339
from node.interface.errors import Overloaded
from node.service.core.reads import Reads
from tests.support.node.explanations import SlowTarget
from tests.support.node.memory_cluster import EPOCH_MS, three_nodes

pytestmark = pytest.mark.slow

HOOK = {"url": "http://alerts.test/hook"}


def at(second: int) -> str:
    return instant(EPOCH_MS + 1000 * second)


NIGHTLY = {"schedule": "@every 1d", "interval_mode": "anchored", "starts_at": at(20)}
THRICE = {"schedule": "@every 10s", "ends_at": at(40)}
ONCE = {"schedule": None, "interval_mode": None, "starts_at": None, "run_at": at(20)}


def backfill(first: int, last: int, name: str = "a") -> str:
    return f"horae job backfill {name} --team default --from {at(first)} --to {at(last + 1)}"


class Cluster(MemoryCluster):
    def __init__(self, root: Path, **options: Any) -> None:
        super().__init__(root, lambda _: {"http": SlowTarget(), "noop": NoopExecutor()}, epoch_ms=EPOCH_MS, **options)
        self.until(3)

    def until(self, second: float) -> None:
        self.run(second - self.now_s)

    def send(self, method: str, path: str, body: Any = None) -> Any:
        response = self.wait_for(Api(self.serving[0].node.service, "n1").request(method, f"/v1/{path}", body, {}))
        assert response.ok, response
        return response.body

    def create(self, name: str = "a", *, takes_s: int = 0, **fields: Any) -> str:
        """Create a job, and return its path in the API."""
        usual = {"name": name, **NIGHTLY, "misfire_grace_s": 2, "notify": HOOK, "max_retries": 0}
        body = usual | {"target": {"type": "http", "url": f"http://target/{takes_s}"}} | fields
        return f"jobs/{self.send('POST', 'jobs', body)['job_id']}"

    def pause(self, start: float, end: float, **resume: Any) -> Any:
        """Pause the cluster between two times, and return the report of the resume."""
        self.until(start)
        self.send("POST", "cluster:pause")
        self.until(end)
        report = self.send("POST", "cluster:resume", resume)
        self.run(8)
        return report

    def follow(self, job: str, command: str) -> Any:
        """Do what a backfill command says."""
        *_, first, _, end = shlex.split(command)
        return self.send("POST", f"{job}:backfill", {"from": first, "to": end})

    def health(self, job: str) -> tuple[str, list[str] | None]:
        found = self.send("GET", job)
        missed = (found["last_error"] or {}).get("missed")
        return found["health"], missed and missed["commands"]

    def told(self, job: str) -> list[tuple[str, list[str] | None]]:
        """Return the type and the commands of each webhook event of a job."""
        payloads = [json.loads(one.body) for one in self.notifications if one.headers is not None]
        events = [event for payload in payloads for event in payload["data"].get("events", [payload])]
        own = [event for event in events if job.endswith(event["data"]["job_id"])]
        return [(event["type"], event["data"]["missed"] and event["data"]["missed"]["commands"]) for event in own]

    def advice(self, job: str, query: str = "") -> tuple[list[str], str | None]:
        """Return the commands of an explanation that start work, and the run that it says has made up for it."""
        findings = self.send("GET", f"{job}/explain{query}")["findings"]
        commands = [command for one in findings for command in one["commands"]]
        made_up = next((one["run_id"] or one["message"] for one in findings if one["code"] == "made_up"), None)
        return [one for one in commands if one.startswith(("horae job backfill", "horae job run"))], made_up

    def runs(self, job: str, kind: str) -> list[Any]:
        """Return a job's runs of one kind, oldest first."""
        return [run for run in self.send("GET", f"{job}/runs")["items"][::-1] if run["kind"] == kind]


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path, size=size)) as started:
        yield started


def commands_in(report: Any) -> dict[str, list[str]]:
    return {job["name"]: job["missed"]["commands"] for job in report["jobs"]}


@three_nodes
@pytest.mark.parametrize("paused_at", [4, 19], ids=["unfired", "fired ahead"])
def test_a_cluster_pause_is_reported_by_the_resume_the_health_and_a_notification(
    cluster: Cluster, paused_at: int
) -> None:
    reported = {
        "a": ({}, backfill(20, 20)),
        "two words": (THRICE, backfill(20, 40, "'two words'")),
        "everywhere": ({"all_nodes": True}, backfill(20, 20, "everywhere")),
        "once": ({**ONCE, "misfire_policy": "skip"}, "horae job run once --team default"),
    }
    jobs = {name: cluster.create(name, **fields) for name, (fields, _) in reported.items()}
    quiet = [cluster.create("runs", **ONCE), cluster.create("catches up", misfire_policy="catch_up")]
    quiet += [cluster.create("patient", misfire_grace_s=60), cluster.create("paused")]
    cluster.send("POST", f"{quiet[-1]}:pause")
    report = cluster.pause(paused_at, 50)
    assert commands_in(report) == {name: [command] for name, (_, command) in reported.items()}
    assert (report["complete"], report["skipped_ticks"], report["jobs_affected"]) == (True, 6, 4)
    for name, (_, command) in reported.items():
        assert cluster.health(jobs[name]) == ("late", [command])
        assert cluster.told(jobs[name]) == [("job.unhealthy", [command])]
        assert set(cluster.advice(jobs[name])[0]) == {command}
    assert [cluster.health(job)[0] for job in quiet] == ["healthy", "healthy", "healthy", "paused"]
    assert not any(map(cluster.told, quiet))
    assert cluster.send("POST", "cluster:resume")["jobs"] == []


def test_a_job_that_runs_again_at_once_still_reports_its_missed_ticks(cluster: Cluster) -> None:
    job = cluster.create(**THRICE, misfire_policy="run_once")
    assert commands_in(cluster.pause(4, 50)) == {"a": [backfill(20, 30)]}
    assert cluster.told(job) == [("job.unhealthy", [backfill(20, 30)]), ("run.recovered", None)]


def test_a_resume_advises_no_tick_that_then_runs(cluster: Cluster) -> None:
    job = cluster.create(**THRICE, misfire_policy="run_once")
    [command] = commands_in(cluster.pause(19, 50))["a"]
    cluster.follow(job, command)
    cluster.run(5)
    ran = {run["due_at"] for run in cluster.runs(job, "scheduled") if run["state"] != "skipped"}
    backfilled = {run["due_at"] for run in cluster.runs(job, "backfill")}
    assert backfilled and ran and backfilled.isdisjoint(ran)


@pytest.mark.parametrize("paused_at", [4, 19], ids=["unfired", "fired ahead"])
def test_skip_missed_is_reported_only_to_the_operator(cluster: Cluster, paused_at: int) -> None:
    job = cluster.create(**THRICE)
    assert commands_in(cluster.pause(paused_at, 50, skip_missed=True)) == {"a": [backfill(20, 40)]}
    assert (cluster.health(job), cluster.told(job)) == (("new", None), [])


def test_the_report_of_a_resume_is_bounded(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    jobs = [
        cluster.create("often", **THRICE),
        cluster.create("rare"),
        cluster.create("z", starts_at=at(30)),
    ]
    monkeypatch.setattr("node.service.cluster.pause.JOBS_MAX", 2)
    report = cluster.pause(4, 50, limit=1)
    assert (report["complete"], report["jobs_affected"], list(commands_in(report))) == (False, 2, ["rare"])
    assert all(map(cluster.told, jobs))


def test_a_node_that_is_too_busy_for_the_report_still_resumes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise Overloaded("too many scans")

    cluster.send("POST", "cluster:pause")
    with monkeypatch.context() as busy:
        busy.setattr(Reads, "scan_at", refuse)
        assert not cluster.send("POST", "cluster:resume")["complete"]
    assert cluster.send("GET", "cluster")["pause"] is None


def test_a_name_cannot_change_the_command(cluster: Cluster) -> None:
    hostile = cluster.create("a; $(b) 'c'")
    assert commands_in(cluster.pause(4, 30)) == {"a; $(b) 'c'": [backfill(20, 20, hostile.removeprefix("jobs/"))]}


@three_nodes
def test_an_outage_is_reported(cluster: Cluster) -> None:
    job = cluster.create(**THRICE)
    for node in cluster.nodes:
        cluster.crash(node, 50)
    cluster.until(75)
    assert cluster.health(job) == ("late", [backfill(20, 40)])
    assert cluster.told(job) == [("job.unhealthy", [backfill(20, 40)])]


def test_an_overdue_job_is_late_with_its_obstacle_and_reports_the_ticks_that_gave_way(cluster: Cluster) -> None:
    cluster.send("PUT", "teams/default", {"max_concurrent": 0})
    job = cluster.create(**THRICE, notify=HOOK | {"late_s": 4})
    patient = cluster.create("patient", **THRICE)

    def error(path: str) -> tuple[str, bool]:
        found = cluster.send("GET", path)["last_error"]
        return found["reason"], "max_concurrent" in found["detail"]

    def results() -> dict[str, int]:
        page = cluster.send("GET", f"verification?job_id={job.removeprefix('jobs/')}")
        return {name: ticks for name, ticks in page["results"].items() if ticks}

    cluster.until(29)
    assert (cluster.health(job), error(job), results()) == (("late", None), ("waiting", True), {"waiting": 1})
    cluster.until(52)
    assert cluster.health(job) == ("late", [backfill(20, 30)])
    assert (error(job), results()) == (("waiting", True), {"waiting": 1, "skipped": 2})
    assert cluster.health(patient) == ("late", [backfill(20, 30, "patient")])
    assert error(patient) == ("misfire", True)
    cluster.send("PUT", "teams/default", {"max_concurrent": 5})
    cluster.run(10)
    assert cluster.told(job) == [("job.unhealthy", None), ("run.recovered", [backfill(20, 30)])]
    assert cluster.told(patient) == [
        ("job.unhealthy", [backfill(20, 20, "patient")]),
        ("run.recovered", [backfill(30, 30, "patient")]),
    ]


def test_a_backfill_ends_the_advice_from_its_start(cluster: Cluster) -> None:
    job = cluster.create(takes_s=10)
    [command] = commands_in(cluster.pause(4, 30))["a"]
    [skip] = cluster.runs(job, "scheduled")
    cluster.follow(job, command)
    assert cluster.advice(job)[0] == []
    for seconds, health in ((3, ("late", [])), (15, ("healthy", None))):
        cluster.run(seconds)
        [run] = cluster.runs(job, "backfill")
        assert cluster.health(job) == health
        for query in ("", f"?at={at(20)}", f"?run_id={skip['run_id']}"):
            assert cluster.advice(job, query) == ([], run["run_id"])


def test_a_backfill_that_waits_for_the_resume_is_not_advised_again(cluster: Cluster) -> None:
    job = cluster.create()
    cluster.send("POST", "cluster:pause")
    cluster.until(25)
    cluster.follow(job, backfill(20, 20))
    assert commands_in(cluster.pause(26, 30)) == {"a": []}
    assert cluster.told(job)[0] == ("job.unhealthy", [])


def test_only_the_rest_of_a_range_is_advised(cluster: Cluster) -> None:
    job = cluster.create(**THRICE)
    cluster.pause(19, 50)
    cluster.follow(job, backfill(30, 30))
    cluster.run(6)
    [run] = cluster.runs(job, "backfill")
    assert cluster.advice(job) == ([backfill(20, 20), backfill(40, 40)], run["run_id"])
    assert cluster.advice(job, f"?at={at(30)}") == ([], run["run_id"])
    assert cluster.advice(job, f"?at={at(40)}") == ([backfill(40, 40)], None)
    assert cluster.send("GET", "verification")["backfilled"] == {"misfire": 1}


@pytest.mark.parametrize("state", ["dead", "cancelled"])
def test_a_backfill_without_success_is_advised_until_another_succeeds(cluster: Cluster, state: str) -> None:
    job, query = cluster.create(takes_s=10, timeout_s=5), f"?at={at(20)}"
    cluster.pause(4, 30)
    started = cluster.follow(job, backfill(20, 20))
    cluster.run(2)
    if state == "cancelled":
        cluster.send("POST", f"backfills/{started['backfill_id']}:cancel")
    cluster.run(10)
    [failed] = cluster.runs(job, "backfill")
    assert (failed["state"], cluster.advice(job, query)) == (state, ([backfill(20, 20)], None))
    assert cluster.send("GET", "verification")["backfilled"] == {}
    cluster.send("PATCH", job, {"timeout_s": 60})
    cluster.follow(job, backfill(20, 20))
    cluster.run(15)
    assert cluster.advice(job, query) == ([], cluster.runs(job, "backfill")[-1]["run_id"])
    assert cluster.advice(job, f"?run_id={failed['run_id']}")[0] == []


def test_a_cancelled_tick_is_advised_until_it_is_backfilled(cluster: Cluster) -> None:
    job, query = cluster.create(takes_s=5), f"?at={at(20)}"
    cluster.until(22)
    cluster.send("POST", f"runs/{cluster.runs(job, 'scheduled')[0]['run_id']}:cancel")
    cluster.run(3)
    assert cluster.advice(job, query) == ([backfill(20, 20)], None)
    cluster.follow(job, backfill(20, 20))
    cluster.run(10)
    assert cluster.advice(job, query) == ([], cluster.runs(job, "backfill")[0]["run_id"])
    assert cluster.send("GET", "verification")["backfilled"] == {"cancelled": 1}


def test_a_manual_run_makes_up_for_a_one_off_job(cluster: Cluster) -> None:
    job = cluster.create(**ONCE, misfire_policy="skip", takes_s=10)
    cluster.pause(4, 30)
    run_id = cluster.send("POST", f"{job}:run")["run_id"]
    assert cluster.health(job) == ("late", [])
    cluster.run(15)
    assert cluster.advice(job, f"?at={at(20)}") == cluster.advice(job) == ([], run_id)


def test_an_archived_backfill_run_still_counts(tmp_path: Path) -> None:
    with closing(Cluster(tmp_path, size=1, archive=ARCHIVE)) as cluster:
        job = cluster.create(**THRICE)
        cluster.pause(4, 50)
        cluster.follow(job, backfill(20, 30))
        cluster.run(3)
        run_ids = [run["run_id"] for run in cluster.runs(job, "backfill")]
        cluster.run(200)
        with cluster.read_view() as view:
            assert [view.run(run_id) for run_id in run_ids] == [None, None]
        assert cluster.advice(job, f"?at={at(30)}") == ([], run_ids[1])
        assert cluster.advice(job, f"?at={at(40)}") == ([backfill(40, 40)], None)
        assert cluster.send("GET", f"verification?from={rfc3339(EPOCH_MS)}")["backfilled"] == {"misfire": 2}


@pytest.mark.parametrize("paused_at", [4, 19], ids=["unfired", "fired ahead"])
def test_a_resume_reports_the_same_ticks_if_the_first_has_used_up_max_runs(cluster, paused_at):
    cluster.create("a", **THRICE, misfire_policy="run_once", max_runs=1)
    assert commands_in(cluster.pause(paused_at, 50)) == {"a": [backfill(20, 30)]}
