"""Explanations of ticks that real schedulers and workers skipped, delayed or never reached, in virtual time."""

from collections.abc import Iterator
from contextlib import closing
from datetime import datetime
from pathlib import Path

import pytest

from node.base.clock import instant
from node.explain.evidence import duration
from node.interface.access import Caller
from node.policy.resources import CalendarRequest, TeamRequest
from statemachine.model.job_spec import Notify
from statemachine.model.records import RunState
from tests.support.node.explanations import ExplainedCluster, codes, finding
from tests.support.node.jobs import job_request
from tests.support.node.memory_cluster import EPOCH_MS, three_nodes

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[ExplainedCluster]:
    with closing(ExplainedCluster(tmp_path, size)) as started:
        started.run(3)
        yield started


def test_healthy_job_and_times_without_a_run(cluster: ExplainedCluster) -> None:
    job, hourly = cluster.create(), cluster.create("hourly", schedule="0 * * * *", tz="UTC")
    assert "No run has finished yet" in cluster.explain(job).summary
    cluster.run(5)
    now = cluster.explain(job)
    assert (now.severity, codes(now)) == ("ok", [])
    assert instant(EPOCH_MS + 5000) in now.summary and instant(EPOCH_MS + 10_000) in now.summary
    past = cluster.explain(job, at_ms=EPOCH_MS + 7000)
    assert (past.severity, past.tick_ms, past.run_id) == ("ok", EPOCH_MS + 5000, cluster.runs(job)[0].run_id)
    assert codes(cluster.explain(job, at_ms=EPOCH_MS - DAY_MS)) == ["before_creation"]
    future = cluster.explain(hourly, at_ms=EPOCH_MS + DAY_MS + 600_000)
    assert (future.tick_ms, future.run_id, codes(future)) == (EPOCH_MS + DAY_MS, None, ["no_tick"])
    for extreme_ms in (-(10**13), 0, 253_402_300_799_000):
        assert cluster.explain(hourly, at_ms=extreme_ms).summary


def test_pause_is_explained_while_it_lasts_and_after_later_changes(cluster: ExplainedCluster) -> None:
    job = cluster.create()
    cluster.ask(lambda api: api.jobs.pause(job, reason="migration"))
    cluster.run(18)
    for found in (cluster.explain(job), cluster.explain(job, at_ms=EPOCH_MS + 16_000)):
        paused = finding(found, "job_paused")
        assert "alice" in paused.message and "migration" in paused.message
        assert paused.commands == ["horae job resume a --team default"]
    cluster.ask(lambda api: api.jobs.resume(job))
    cluster.ask(lambda api: api.jobs.update(job, job_request(schedule="@every 5s", priority=1)))
    assert cluster.explain(job).severity == "ok"
    inside = cluster.explain(job, at_ms=EPOCH_MS + 16_000)
    assert inside.tick_ms == EPOCH_MS + 15_000
    paused = finding(inside, "job_paused")
    assert "alice" in paused.message and "migration" in paused.message and "resumed" in paused.message
    assert f"--from {instant(inside.tick_ms)}" in paused.commands[0]


def test_cluster_pause_explains_misfires_and_late_runs(cluster: ExplainedCluster) -> None:
    policies = ("skip", "catch_up")
    skips, catches_up = (cluster.create(policy, misfire_policy=policy, misfire_grace_s=2) for policy in policies)
    cluster.ask(lambda api: api.pause.pause(reason="upgrade"))
    cluster.run(24)
    assert "alice" in finding(cluster.explain(skips), "cluster_paused").message
    member = Caller(caller_id="T2", name="bob", role="viewer", team="default")
    assert "alice" not in finding(cluster.explain(skips, member), "cluster_paused").message
    cluster.ask(lambda api: api.pause.resume())
    cluster.run(2)
    missed = cluster.explain(skips, at_ms=EPOCH_MS + 20_000)
    assert codes(missed) == ["misfire", "cluster_paused"] and "upgrade" in missed.findings[1].message
    late = cluster.explain(catches_up, at_ms=EPOCH_MS + 20_000)
    assert {"cluster_paused", "fired_late"} <= set(codes(late)) and "late and succeeded" in late.summary


def test_tick_created_before_a_pause_is_not_promised(cluster: ExplainedCluster) -> None:
    job = cluster.create()
    cluster.run(1)
    assert "starts at" in cluster.explain(job, at_ms=EPOCH_MS + 5000).summary
    cluster.ask(lambda api: api.pause.pause())
    assert codes(cluster.explain(job, at_ms=EPOCH_MS + 5000)) == ["cluster_paused"]


@three_nodes
def test_outage_explains_misfires_and_late_runs(cluster: ExplainedCluster) -> None:
    policies = ("skip", "catch_up")
    skips, catches_up = (cluster.create(policy, misfire_policy=policy, misfire_grace_s=2) for policy in policies)
    for node in cluster.nodes:
        cluster.crash(node, 40)
    cluster.run(60)
    assert codes(cluster.explain(skips, at_ms=EPOCH_MS + 30_000)) == ["misfire", "outage"]
    late = cluster.explain(catches_up, at_ms=EPOCH_MS + 30_000)
    assert "was unavailable for 4" in finding(late, "outage").message
    assert codes(cluster.explain(skips, at_ms=EPOCH_MS + 60_000)) == []


@three_nodes
def test_absent_node_explains_misfires(cluster: ExplainedCluster) -> None:
    job = cluster.create(run_on={"host": "n3"}, misfire_grace_s=3)
    cluster.crash("n3", 30)
    cluster.run(45)
    missed = cluster.explain(job, at_ms=EPOCH_MS + 20_000)
    assert codes(missed) == ["misfire", "no_matching_node"] and "newer tick" in missed.findings[0].message
    assert codes(cluster.explain(job, at_ms=EPOCH_MS + 40_000)) == []


def test_overlap_names_the_blocking_run(cluster: ExplainedCluster) -> None:
    policies = ("skip", "queue_one", "replace")
    skips, queues, replaces = (cluster.create(one, takes_s=13, overlap_policy=one, max_retries=0) for one in policies)
    cluster.run(10)
    for job in (skips, queues):
        blocker, overlap = cluster.runs(job)[0], finding(cluster.explain(job), "overlap")
        assert overlap.run_id == blocker.run_id and overlap.commands == [f"horae run cancel {blocker.run_id}"]
        assert f"node {blocker.node} since {instant(blocker.started_ms)}" in overlap.message
    cluster.run(8)
    first, second, *_ = cluster.runs(replaces)
    assert finding(cluster.explain(replaces, run_id=first.run_id), "replaced").run_id == second.run_id
    for job in (skips, queues):
        blocker, overlap = cluster.runs(job)[0], finding(cluster.explain(job, at_ms=EPOCH_MS + 10_000), "overlap")
        assert overlap.run_id == blocker.run_id and instant(blocker.finished_ms) in overlap.message
    assert "8s late" in cluster.explain(queues, at_ms=EPOCH_MS + 10_000).summary


def test_quota_explains_a_late_start_and_a_missed_deadline_afterwards(cluster: ExplainedCluster) -> None:
    cluster.ask(lambda api: api.teams.put("default", TeamRequest(max_concurrent=0)))
    waits, expires = cluster.create(), cluster.create("b", start_deadline_s=4)
    cluster.run(10)
    assert codes(cluster.explain(waits)) == ["team_quota"]
    cluster.ask(lambda api: api.teams.put("default", TeamRequest(max_concurrent=9)))
    cluster.run(5)
    assert cluster.explain(waits).severity == "ok"
    assert "limit of 0" in finding(cluster.explain(waits, at_ms=EPOCH_MS + 5000), "team_quota").message
    assert codes(cluster.explain(expires, at_ms=EPOCH_MS + 5000)) == ["start_deadline", "team_quota"]
    assert cluster.runs(waits)[2].waits == ()


def test_limits_of_the_schedule(cluster: ExplainedCluster) -> None:
    cluster.ask(lambda api: api.calendars.put("holidays", CalendarRequest(days=["2026-11-30"])))
    jobs = {
        "calendar": cluster.create("calendar", exclude_calendars=("holidays",)),
        "max_runs": cluster.create("limited", max_runs=1),
        "schedule_ended": cluster.create("ended", ends_at=instant(EPOCH_MS + 6000)),
        "not_started": cluster.create("later", starts_at=instant(EPOCH_MS + DAY_MS)),
    }
    once = cluster.create("once", schedule=None, run_at=instant(EPOCH_MS + 5000))
    cluster.run(9)
    for code, job in jobs.items():
        assert finding(cluster.explain(job, at_ms=EPOCH_MS + 100_000), code).commands
        now = cluster.explain(job)
        assert (now.severity, codes(now)) == ("ok", [] if code == "calendar" else [code])
    assert "holidays" in finding(cluster.explain(jobs["calendar"], at_ms=EPOCH_MS + 10_000), "calendar").message
    assert codes(cluster.explain(jobs["max_runs"], at_ms=EPOCH_MS + 10_000)) == ["max_runs"]
    assert codes(cluster.explain(once)) == ["schedule_ended"]


@pytest.mark.parametrize(("schedule", "is_anchor"), [("@every 2w", True), ("@every 90m", True), ("0 18 * * 2", False)])
def test_remedy_warns_if_the_start_is_an_anchor(cluster: ExplainedCluster, schedule: str, is_anchor: bool) -> None:
    job = cluster.create(schedule=schedule, tz="Europe/Berlin", starts_at=instant(EPOCH_MS + DAY_MS))
    assert ("moves the ticks" in str(finding(cluster.explain(job), "not_started").remedy)) is is_anchor


def test_jitter_and_daylight_saving_time(cluster: ExplainedCluster) -> None:
    jittered = cluster.create(schedule="@every 1h", jitter_s=3000)
    assert codes(cluster.explain(jittered, at_ms=EPOCH_MS + DAY_MS)) == ["jitter"]
    job = cluster.create("b", schedule="30 2 * * *", tz="Europe/Berlin", dst_gap="skip")
    gap_ms = int(datetime.fromisoformat("2027-03-28T02:30:00+01:00").timestamp() * 1000)
    found = cluster.explain(job, at_ms=gap_ms)
    assert found.tick_ms == gap_ms - DAY_MS and finding(found, "dst").commands[0].endswith("--dst-gap after")
    assert "dst" not in codes(cluster.explain(job, at_ms=gap_ms + DAY_MS))


def test_a_delete_supersedes_a_waiting_tick_but_an_update_does_not(cluster: ExplainedCluster) -> None:
    updated, deleted = (cluster.create(name, run_on={"host": "mars"}) for name in "ab")
    cluster.run(4)
    cluster.ask(lambda api: api.jobs.update(updated, job_request(schedule="@every 1s")))
    cluster.ask(lambda api: api.jobs.delete(deleted))
    cluster.run(2)
    found = cluster.explain(updated, at_ms=EPOCH_MS + 6500)  # Only the new schedule has a tick at 6 s.
    assert found.tick_ms == EPOCH_MS + 5000 and "superseded" not in codes(found)
    assert codes(cluster.explain(deleted, run_id=cluster.runs(deleted)[0].run_id)) == ["job_deleted"]


@three_nodes
def test_lost_node(cluster: ExplainedCluster) -> None:
    job = cluster.create(schedule="@every 1h", takes_s=100, delivery="at_most_once", lease_s=15, run_on={"host": "n3"})
    run = cluster.ask(lambda api: api.jobs.run_now(job))
    cluster.run(2)
    assert "n3" in finding(cluster.explain(job), "running").message
    cluster.crash("n3", 1000)
    cluster.run(25)
    assert cluster.runs(job)[0].state is RunState.DEAD
    found = cluster.explain(job)
    assert codes(found) == ["node_lost", "no_matching_node"]
    assert found.findings[0].commands == [f"horae run redrive {run.run_id}"]


@three_nodes
def test_timeouts_retries_and_pause_on_failure(cluster: ExplainedCluster) -> None:
    slow = {"takes_s": 100, "schedule": "@every 1h"}
    jobs = [
        cluster.create("retries", **slow, timeout_s=1, backoff_base_s=100),
        cluster.create("pauses", **slow, timeout_s=1, max_retries=0, pause_on_failure=1),
        cluster.create("overruns", **slow, run_timeout_s=1),
        cluster.create("everywhere", **slow, timeout_s=1, max_retries=0, all_nodes=True),
    ]
    for job in jobs:
        cluster.ask(lambda api, job=job: api.jobs.run_now(job))
    cluster.run(5)
    retries, pauses, overruns, everywhere = map(cluster.explain, jobs)
    assert codes(retries) == ["timeout", "retry_backoff"]
    assert codes(pauses) == ["paused_on_failure", "timeout"] and "never succeeded" in pauses.summary
    assert "run_timeout" in codes(overruns)
    assert "3 of 3 nodes" in finding(everywhere, "node_runs_failed").message
    assert {found.severity for found in (retries, pauses, overruns, everywhere)} == {"error"}


@three_nodes
def test_all_nodes_job_without_its_nodes(cluster: ExplainedCluster) -> None:
    nowhere = cluster.create("nowhere", all_nodes=True, run_on={"host": "mars"})
    job = cluster.create(all_nodes=True, misfire_grace_s=8)
    cluster.crash("n3", 1000)
    cluster.run(25)
    assert "no_matching_node" in codes(cluster.explain(nowhere))
    on_n3 = [run for run in cluster.runs(job) if run.node == "n3"]
    for run in (on_n3[0], on_n3[-1]):
        assert "n3 is down" in finding(cluster.explain(job, run_id=run.run_id), "node_unavailable").message
    assert {run.state for run in on_n3} == {RunState.SKIPPED, RunState.QUEUED}


@three_nodes
def test_run_that_was_reassigned_before_it_started(cluster: ExplainedCluster) -> None:
    job = cluster.create(schedule=None, run_at=instant(EPOCH_MS + 6000), delivery="at_most_once", misfire_grace_s=600)
    cluster.run(2.5)
    (claimed,) = cluster.runs(job)
    cluster.crash(claimed.node, 1000)
    cluster.run(25)
    found = cluster.explain(job, run_id=claimed.run_id)
    assert codes(found) == ["node_lost"] and "late and succeeded" in found.summary


def test_cancelled_run(cluster: ExplainedCluster) -> None:
    job = cluster.create(takes_s=2, schedule="@every 1h")
    run = cluster.ask(lambda api: api.jobs.run_now(job))
    cluster.ask(lambda api: api.runs.cancel(run.run_id, reason="wrong input"))
    assert "wrong input" in finding(cluster.explain(job, run_id=run.run_id), "cancelled").message


def test_failure_is_explained_after_its_retry_was_cancelled(cluster: ExplainedCluster) -> None:
    job = cluster.create(schedule="@every 1h", takes_s=9, timeout_s=1, backoff_base_s=60)
    run = cluster.ask(lambda api: api.jobs.run_now(job))
    cluster.run(5)
    cluster.ask(lambda api: api.runs.cancel(run.run_id))
    cluster.run(3)
    found = cluster.explain(job)
    assert "failing" in found.summary and codes(found) == ["timeout"]


def test_past_wait_has_no_remedy_once_run_on_has_changed(cluster: ExplainedCluster) -> None:
    job = cluster.create(run_on={"gpu": "yes"}, start_deadline_s=4)
    cluster.run(10)
    assert "--tag gpu=yes" in finding(cluster.explain(job, at_ms=EPOCH_MS + 5000), "no_matching_node").remedy
    cluster.ask(lambda api: api.jobs.update(job, job_request(schedule="@every 5s")))
    assert finding(cluster.explain(job, at_ms=EPOCH_MS + 5000), "no_matching_node").remedy is None


def test_durations_have_at_most_two_units() -> None:
    texts = [duration(ms) for ms in (50, 1240, 59_600, 3_601_000, 90_061_000)]
    assert texts == ["0.05s", "1.2s", "1m", "1h", "1d1h"]


def test_late_job_reports_its_longest_wait(cluster: ExplainedCluster) -> None:
    job = cluster.create(run_on={"gpu": "yes"}, misfire_grace_s=600)
    cluster.run(20)
    cluster.ask(lambda api: api.pause.pause())
    cluster.run(70)
    cluster.ask(lambda api: api.pause.resume())
    cluster.run(5)
    assert cluster.explain(job).run_id == cluster.runs(job)[0].run_id


def test_last_error_of_a_late_job_names_the_obstacle(cluster: ExplainedCluster) -> None:
    job = cluster.create(run_on={"gpu": "a100"}, notify=Notify(url="http://target/0", late_s=2))
    cluster.run(20)
    view, _ = cluster.ask(lambda api: api.jobs.get(job))
    assert view.health == "late" and view.last_error is not None
    assert view.last_error.detail == "no live node has the tags gpu=a100"
