"""Tests for `horae status`."""

import asyncio
import json

import pytest

from node.interface.errors import Unavailable
from statemachine.model.records import AttemptOutcome
from statemachine.protocol.commands import FinishUnsent
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server


def test_an_empty_cluster_suggests_the_first_step(horae: Horae) -> None:
    assert "horae job create" in horae("status", "-o", "table").stdout


@pytest.mark.slow
def test_failing_jobs_come_first_and_fit_the_terminal(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    backend = server.backend
    job_id = backend.create_job(name="broken", team="red", max_retries=0)
    backend.create_job(name="fine", team="blue")
    backend.finish(backend.fire(job_id), outcome="failed", detail="HTTP 503 \x1b[2J" + "busy " * 90)
    backend.set_time(backend.clock.now_ms + 1000)
    text = horae("status", "-o", "table").stdout
    assert text.splitlines()[1].split()[:5] == ["failing", "broken", "red", "HTTP", "503"]
    assert max(map(len, text.splitlines())) <= 80
    assert "\x1b" not in text
    assert "Peak next 1h" in text
    assert all(part in text for part in ("horae job explain", "1 dead", "24 runs in the minute", "1 of 1 node live"))
    assert horae("status", "--team", "blue", "-o", "table").stdout.startswith("Nothing is failing")
    view = json.loads(horae("status").stdout)
    assert (view["jobs"]["failing"], view["forecast"]["peak_1h"]["runs"]) == (1, 24)


def test_without_a_quorum_local_data_is_shown(horae: Horae, server: Server) -> None:
    assert "leader n1" in horae("status", "-o", "table").stdout
    server.backend.create_job()
    server.backend.lose_quorum()
    text = horae("status", "-o", "table", exit_code=3).stdout
    assert "NO QUORUM" in text and "1 healthy" not in text


@pytest.mark.slow
@pytest.mark.parametrize("is_slow", [True, False])
def test_a_slow_or_failed_forecast_does_not_fail_the_command(
    horae: Horae, monkeypatch: pytest.MonkeyPatch, is_slow: bool
) -> None:
    async def forecast_of(*_: object) -> None:
        await asyncio.sleep(0.3 if is_slow else 0)
        raise Unavailable

    monkeypatch.setattr("node.service.search.forecast_cache.forecast_of", forecast_of)
    monkeypatch.setattr("horae.cli.support.api.OPTIONAL_S", 0.01 if is_slow else 60)
    text = horae("status", "-o", "table").stdout
    assert "not known yet" in text
    assert "leader n1" in text


def test_an_outage_is_one_problem(horae: Horae, server: Server) -> None:
    backend = server.backend
    target = {"type": "http", "url": "http://api.test/"}
    job_ids = [backend.create_job(name=f"call-{number}", team="red", target=target) for number in range(4)]
    for run in [backend.claim(backend.fire(job_id)) for job_id in job_ids]:
        report = dict.fromkeys(("now_ms", "started_ms", "finished_ms"), backend.clock.now_ms)
        report |= {"outcome": AttemptOutcome.FAILED, "detail": "refused"}
        backend.apply(FinishUnsent(run_id=run.run_id, token=run.token, **report))
    assert "4 runs wait: refused" in horae("job", "explain", job_ids[-1], "-o", "json").stdout
    backend.finish(backend.fire(backend.create_job(name="broken", team="red", max_retries=0)), outcome="failed")
    line = "host api.test is unavailable for team red, and 4 runs wait: refused"
    text = horae("status", "-o", "table").stdout
    assert text.count(line) == 1 and "broken" in text and "call-" not in text
    assert "api.test" not in horae("status", "--team", "blue").stdout


@pytest.mark.slow
def test_missed_ticks_are_reported_after_their_job_has_recovered(horae: Horae, server: Server) -> None:
    backend = server.backend
    job_id = backend.create_job(name="frequent")
    backend.misfire(job_id, 104)
    backend.finish(backend.fire(job_id))
    backend.set_time(backend.clock.now_ms + 1000)
    view = json.loads(horae("status").stdout)
    assert (view["jobs"]["healthy"], view["total"]["missed_ticks"]) == (1, 104)
    text = horae("status", "-o", "table").stdout
    assert text.startswith("104 ticks were missed") and "many ticks" in text


@pytest.mark.slow
def test_overdue_ticks_are_not_all_clear(horae: Horae, server: Server) -> None:
    server.backend.create_job()
    server.backend.clock.now_ms += 20_000
    text = horae("status", "-o", "table").stdout
    assert "tick_overdue" in text and "Nothing is failing" not in text


@pytest.mark.slow
def test_a_cluster_with_results_is_not_new_even_without_jobs(horae: Horae, server: Server) -> None:
    backend = server.backend
    job_id = backend.create_job()
    backend.finish(backend.fire(job_id))
    horae("job", "delete", job_id, "--yes")
    backend.set_time(backend.clock.now_ms + 1000)
    assert horae("status", "-o", "table").stdout.startswith("Nothing is failing")
