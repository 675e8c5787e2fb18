"""`horae job explain`, and its remedies: the tests run the commands that it prints."""

import json
import shlex
import time
from collections.abc import Iterator
from typing import Any, get_args

import pytest

from node.base.clock import instant
from node.interface.explanations import JobCode
from statemachine.model.records import RunState
from statemachine.protocol import commands as c
from tests.support.horae.cli import Horae
from tests.support.httpapi.backend import NOW_MS, TICK_MS
from tests.support.httpapi.threaded import Server
from tests.support.paths import ROOT
from tests.support.planted_bugs import plant_bug
from tests.support.statemachine.workers import open_worker, renew_workers, worker_token

HTTP = {"type": "http", "url": "http://a.example/"}


def explain(horae: Horae, *options: str, job: str = "beat") -> dict[str, Any]:
    """Return the findings by code."""
    found = json.loads(horae("job", "explain", *options, "--", job).stdout)
    return {finding["code"]: finding for finding in found["findings"]}


def follow(horae: Horae, finding: dict[str, Any], **options: Any) -> None:
    assert finding["commands"]
    for command in finding["commands"]:
        program, *arguments = shlex.split(command)
        assert program == "horae"
        horae(*arguments, **options)


def add_node(server: Server, *, slots: int, **fields: Any) -> None:
    """Add a node n2 that takes runs, unlike n1."""
    details = {"http": "", "raft": "", "version": "", "tzdata": "", "ahead": 0}
    server.backend.apply(c.OpenSession(now_ms=NOW_MS, node="n2", incarnation=1, slots=slots, **details, **fields))


def renew(server: Server, renewal: int = 1, **fields: Any) -> None:
    server.backend.apply(
        c.RenewSession(now_ms=server.backend.clock.now_ms, node="n2", incarnation=1, renewal=renewal, **fields)
    )


def run_now(horae: Horae) -> str:
    return json.loads(horae("job", "run", "beat").stdout)["run_id"]


@pytest.fixture
def kolkata(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "IST-5:30")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("kolkata")
def test_failure_shows_local_times_and_the_end_of_the_log(horae: Horae, server: Server) -> None:
    job = server.backend.create_job(target={"type": "command", "argv": ["dump"]}, max_retries=0)
    run = server.backend.fire(job)
    log = b"".join(b"line %d\n" % number for number in range(20)) + b"\x1b[31mERROR\x1b[0m disk full\x1b]0;x\x07\n"
    server.backend.finish(run, log, outcome="failed", status=1, detail="exit code 1")
    text = horae("job", "explain", "beat", "-o", "table").stdout
    assert "error: exit_code" in text and "2026-11-30 06:30:06 IST" in text and "\x1b" not in text
    assert "| ERROR disk full" in text and "line 11" in text and "line 10" not in text
    assert explain(horae, "--at", "2026-11-30 06:30:07").keys() == explain(horae, "--run", run).keys() == {"exit_code"}
    server.backend.lose_log(run)
    assert "unavailable" in explain(horae)["exit_code"]["log_tail"][0]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["two words", "-rf", "it's $(id)"])
def test_resume_and_backfill_remedies_work_for_any_name(horae: Horae, server: Server, name: str) -> None:
    job = server.backend.create_job(name=name)
    horae("job", "pause", job)
    server.backend.set_time(NOW_MS + 3 * TICK_MS + 1000)
    follow(horae, explain(horae, job=name)["job_paused"])
    assert "job_paused" not in explain(horae, job=name)
    follow(horae, explain(horae, "--at", instant(NOW_MS + 2 * TICK_MS), job=name)["job_paused"])
    (backfill,) = json.loads(horae("backfill", "list", job).stdout)["items"]
    assert backfill["from"].startswith(instant(NOW_MS + 2 * TICK_MS)[:-1])


@pytest.mark.parametrize(
    ("code", "fields", "command"),
    [
        ("team_quota", {}, "team set default --max-concurrent 0"),
        ("cluster_paused", {}, "cluster pause"),
        ("no_matching_node", {"run_on": {"gpu": "a100"}}, "job show beat"),
    ],
)
def test_remedy_lets_a_waiting_run_continue(horae: Horae, server: Server, code: str, fields: Any, command: str) -> None:
    add_node(server, slots=8)
    server.backend.create_job(**fields)
    horae(*command.split())
    run = run_now(horae)
    assert server.backend.run(run).state is RunState.QUEUED
    follow(horae, explain(horae)[code])
    if server.backend.run(run).state is RunState.SCHEDULED:  # an update re-arms it
        server.backend.release(run)
    assert server.backend.run(run).state is RunState.CLAIMED and not explain(horae)


def test_cancelling_the_blocking_run_ends_an_overlap(horae: Horae, server: Server) -> None:
    server.backend.create_job(overlap_policy="queue_one")
    blocking = server.backend.detach(run_now(horae))
    parked = run_now(horae)
    follow(horae, explain(horae)["overlap"])
    assert server.backend.run(parked).parked, "the target has not confirmed that it stopped"
    token = server.backend.run(blocking).token
    server.backend.apply(c.Complete(now_ms=NOW_MS, run_id=blocking, token=token, outcome="failed"))
    assert not server.backend.run(parked).parked


@pytest.mark.slow
def test_timeout_and_secret_remedies_fix_the_job_and_redrive_its_run(horae: Horae, server: Server) -> None:
    job = server.backend.create_job(target=HTTP | {"headers": {"X-Key": "${secret:key}"}}, max_retries=0, timeout_s=2)
    follow(horae, explain(horae)["missing_secret"], input="value\n")
    assert server.backend.secret_value("default", "key") == "value" and "missing_secret" not in explain(horae)
    run = server.backend.finish(server.backend.fire(job), outcome="timed_out", status=None)
    follow(horae, explain(horae)["timeout"])
    assert server.backend.jobs()[0].timeout_s == 4 and server.backend.run(run).state is RunState.QUEUED


@pytest.mark.slow
def test_grant_remedy_ignores_commands_in_a_targets_text(horae: Horae, server: Server) -> None:
    job = server.backend.create_job(target=HTTP, max_retries=0)
    run = server.backend.fire(job)
    forged = "team default may not use http targets; an admin can grant them with `horae team set x; rm -rf /`"
    server.backend.finish(run, outcome="failed", status=None, detail=forged)
    horae("team", "set", "default", "--target-types", "grpc")
    finding = explain(horae)["target_not_granted"]
    assert not any("rm -rf" in command for command in finding["commands"])
    follow(horae, finding)
    assert server.backend.run(run).state is RunState.QUEUED


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "fields"),
    [
        ("not_started", {"starts_at": "2030-01-01T00:00:00Z"}),
        ("schedule_ended", {"ends_at": instant(NOW_MS + TICK_MS)}),
    ],
)
def test_remedy_removes_a_bound_of_the_schedule(horae: Horae, server: Server, code: str, fields: Any) -> None:
    server.backend.create_job(**fields)
    question = ("--at", instant(NOW_MS + 100 * TICK_MS))
    follow(horae, explain(horae, *question)[code])
    assert not explain(horae, *question)


@pytest.mark.plants_bug
def test_quarantine_is_explained_and_released(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    job = server.backend.create_job()
    with monkeypatch.context() as patch:
        plant_bug(patch, "statemachine.store.schedule_cursor.clear_next_due", job)
        horae("job", "pause", "beat", exit_code=1)
    server.backend.set_time(NOW_MS + 4 * TICK_MS)
    follow(horae, explain(horae)["quarantined"])
    server.backend.misfire(job, 3)
    assert "released" in explain(horae, "--at", instant(NOW_MS + 2 * TICK_MS))["quarantined"]["message"]


@pytest.mark.slow
def test_capacity_causes(horae: Horae, server: Server) -> None:
    server.backend.create_job(target=HTTP)
    assert explain(horae).keys() == {"target_type_down"}
    add_node(server, slots=1)
    run_now(horae)
    waiting = run_now(horae)
    assert "(1 for http" in explain(horae)["no_free_slot"]["message"]
    server.backend.apply(c.SuspectSession(now_ms=NOW_MS, node="n2", incarnation=1, renewal=0))
    assert "n2" in explain(horae, "--run", waiting)["nodes_unavailable"]["message"]
    renew(server, draining=True)
    assert explain(horae, "--run", waiting)["nodes_draining"]["commands"] == ["horae cluster drain n2 --undo"]


def test_drained_worker_is_not_reported_as_broken(horae: Horae, server: Server) -> None:
    server.backend.create_job(target=HTTP)
    server.backend.apply(worker_token(now_ms=NOW_MS))
    server.backend.apply(open_worker("w1", now_ms=NOW_MS))
    server.backend.apply(renew_workers("w1", now_ms=NOW_MS, draining=True))
    finding = explain(horae, "--run", run_now(horae))["nodes_unavailable"]
    assert "draining" in finding["message"]
    assert finding["commands"] == ["horae cluster workers"]


@pytest.mark.slow
def test_slot_reserve_and_slow_target_limit(horae: Horae, server: Server) -> None:
    add_node(server, slots=4)
    server.backend.create_job(target=HTTP, max_retries=0)
    runs = [run_now(horae) for _ in range(4)]
    assert explain(horae).keys() == {"slots_reserved"}
    for run in runs:
        server.backend.finish(run, outcome="timed_out", status=None)
    server.backend.expire_session()  # The limit is a share of the slots of all nodes.
    _, throttled = run_now(horae), run_now(horae)
    assert explain(horae, "--run", throttled).keys() == {"slow_target"}


@pytest.mark.slow
def test_calls_that_wait_for_their_destination_are_not_blamed_on_slots(horae: Horae, server: Server) -> None:
    add_node(server, slots=4)
    server.backend.create_job(target=HTTP)
    runs = [run_now(horae) for _ in range(4)]
    server.backend.clock.now_ms += 6_000
    renew(server)
    for run in (runs[0], runs[-1]):  # The first is claimed, and the last is queued behind the claims.
        findings = explain(horae, "--run", run)
        assert findings.keys().isdisjoint({"slots_reserved", "no_free_slot"})
        assert "a.example" in findings["waiting"]["message"]


def test_limit_on_node_runs(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.dispatch.fan_out.TEAM_NODE_RUNS_MAX", 1)
    server.backend.create_job(all_nodes=True)
    _, waiting = run_now(horae), run_now(horae)
    assert explain(horae, "--run", waiting).keys() == {"node_run_limit"}


def test_delays_without_evidence_name_no_cause(horae: Horae, server: Server) -> None:
    add_node(server, slots=8)
    server.backend.create_job()
    run = run_now(horae)
    server.backend.set_time(NOW_MS + 3 * TICK_MS)
    assert explain(horae).keys() == {"waiting", "tick_overdue"}
    server.backend.finish(run)
    assert "n2" in explain(horae, "--run", run)["started_late"]["message"]


def test_a_run_of_another_job_is_not_explained(horae: Horae, server: Server) -> None:
    server.backend.create_job()
    other = server.backend.fire(server.backend.create_job(name="other", team="blue"))
    horae("job", "explain", "beat", "--run", other, exit_code=1)
    horae("job", "explain", "beat", "--run", other, "--at", "07:00", exit_code=2)


@pytest.mark.slow
def test_a_deleted_job_is_named_in_the_dead_list_and_explained_by_id(horae: Horae, server: Server) -> None:
    job_id = server.backend.create_job()
    server.backend.exhaust(server.backend.fire(job_id))
    horae("job", "delete", job_id)
    assert "(deleted job beat)" in horae("run", "dead", "-o", "table").stdout
    assert "job_deleted" in explain(horae, job=job_id)
    assert "not found" in horae("job", "explain", "0" * len(job_id), exit_code=1).stderr


def test_every_finding_is_documented() -> None:
    guide = (ROOT / "docs/reference/health.md").read_text()
    assert [code for code in get_args(JobCode) if f"`{code}`" not in guide] == []
