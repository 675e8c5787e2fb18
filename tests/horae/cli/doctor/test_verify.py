"""Tests for `horae verify`."""

import json

import pytest
from click.testing import CliRunner

from horae.cli.main import main
from httpapi.middleware.authorization import Access
from statemachine.model.limits import PRUNE_AFTER_MS
from statemachine.protocol.commands import PruneItem, PruneRuns
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server, serve_in_thread


def test_pages_are_added_up_and_a_lost_tick_fails(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.search.verification.PAGE_TICKS_MAX", 1)
    backend, verify = server.backend, ("verify", "--since", "2020-01-01")
    good, broken = backend.create_job(name="good", team="blue"), backend.create_job(name="broken", team="red")
    backend.finish(backend.fire(broken, is_last=True))  # Its schedule goes on.
    backend.finish(backend.fire(good))
    backend.misfire(good, 2)
    backend.set_time(backend.clock.now_ms + 1000)
    for only in (["good"], ["--team", "blue"]):
        text = horae(*verify, *only, "-o", "table").stdout
        assert text.splitlines()[-1] == "3 due, 1 succeeded, 2 skipped (misfire), 0 unaccounted"
    horae(*verify, "--team", "bleu", exit_code=2)
    assert "must be in the past" in horae("verify", "--since", "2099-01-01", exit_code=2).stderr
    row = horae(*verify, "-o", "table", exit_code=1).stdout.splitlines()[2].split()
    assert (row[:2], row[-1]) == (["red", "broken"], "lost")
    result = json.loads(horae(*verify, exit_code=1).stdout)
    assert [result[name] for name in ("jobs", "due", "ran", "unaccounted")] == [2, 6, 2, 2]
    assert {item["job_id"] for item in result["unaccounted_ranges"]} == {broken}


@pytest.mark.slow
def test_every_team_of_a_person_is_checked() -> None:
    with serve_in_thread(lambda backend: backend.app(access=Access(requires_tokens=True))) as server:
        backend = server.backend
        for team in ("red", "green", "blue"):
            backend.finish(backend.fire(backend.create_job(name="a", team=team)))
        backend.set_time(backend.clock.now_ms + 1000)
        for other, jobs in (("red", 1), ("blue", 2), ("empty", 1), ("*", 3)):
            token = backend.sign_in({other: "viewer", "red": "editor"})["Authorization"].removeprefix("Bearer ")
            result = CliRunner().invoke(main, ["verify", "--server", server.address], env={"HORAE_TOKEN": token})
            assert result.exit_code == 0, result.output
            assert [json.loads(result.stdout)[name] for name in ("jobs", "ran")] == [jobs, jobs]


def receipt(horae: Horae, server: Server, exit_code: int) -> str:
    """Return the summary. Only --require-success may make the command fail."""
    server.backend.set_time(server.backend.clock.now_ms + 100)
    horae("verify")
    return horae("verify", "--require-success", "-o", "table", exit_code=exit_code).stdout.splitlines()[-1]


@pytest.mark.slow
def test_require_success_follows_a_run_to_its_last_result(horae: Horae, server: Server) -> None:
    backend = server.backend
    assert receipt(horae, server, 1) == "0 due, 0 succeeded, 0 unaccounted"
    job_id = backend.create_job(name="a", max_retries=1)
    run_id = backend.finish(backend.fire(job_id), outcome="failed", status=500)
    assert receipt(horae, server, 1) == "1 due, 0 succeeded, 1 waiting (retrying), 0 unaccounted"
    backend.finish(backend.fire(job_id))
    assert receipt(horae, server, 0) == "2 due, 1 succeeded, 1 waiting (retrying), 0 unaccounted"
    backend.exhaust(run_id)
    assert receipt(horae, server, 1) == "2 due, 1 succeeded, 1 dead, 0 unaccounted"
    horae("run", "redrive", run_id)
    backend.finish(run_id)
    assert receipt(horae, server, 0) == "2 due, 2 succeeded, 0 unaccounted"
    backend.misfire(job_id, 2)
    assert receipt(horae, server, 1) == "4 due, 2 succeeded, 2 skipped (misfire), 0 unaccounted"


def test_a_run_that_is_cancelled_before_its_start_is_not_a_skip(horae: Horae, server: Server) -> None:
    backend = server.backend
    good, stuck = backend.create_job(name="a"), backend.create_job(name="b", run_on={"gpu": "yes"})
    backend.finish(backend.fire(good))
    run_id = backend.fire(stuck)
    assert receipt(horae, server, 0) == "2 due, 1 succeeded, 1 waiting, 0 unaccounted"
    horae("run", "cancel", run_id)
    assert receipt(horae, server, 1) == "2 due, 1 succeeded, 1 cancelled, 0 unaccounted"


@pytest.mark.slow
def test_require_success_fails_for_pruned_history(horae: Horae, server: Server) -> None:
    backend = server.backend
    job_id = backend.create_job(name="a", keep_runs=1)
    old, _ = (backend.finish(backend.fire(job_id)) for _ in range(2))
    backend.set_time(backend.clock.now_ms + 2 * PRUNE_AFTER_MS)
    receipt(horae, server, 0)
    backend.apply(PruneRuns(now_ms=backend.clock.now_ms, items=(PruneItem(job_id=job_id, version=1, run_ids=(old,)),)))
    assert {"1 succeeded", "1 unverifiable (keep_runs)"} <= set(receipt(horae, server, 1).split(", "))


def test_results_of_all_pages_are_added_up(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    backend = server.backend
    monkeypatch.setattr("node.service.search.verification.PAGE_TICKS_MAX", 1)
    for job_id in [backend.create_job(name=name) for name in "ab"]:
        backend.finish(backend.fire(job_id))
    assert receipt(horae, server, 0) == "2 due, 2 succeeded, 0 unaccounted"
