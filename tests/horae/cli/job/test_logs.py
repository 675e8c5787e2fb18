"""Tests for `horae job logs` and `horae job run --wait`."""

import json
from collections.abc import Callable
from typing import Any
from urllib.request import urlopen

import pytest

from horae_sdk import AsyncClient, Unreachable
from statemachine.protocol.commands import CancelRun
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server

OnStart = Callable[[Callable[[str], Any]], None]


@pytest.mark.slow
def test_latest_started_run_is_printed(horae: Horae, server: Server) -> None:
    backend, job_id = server.backend, create(horae, "--max-retries", "1")["job_id"]
    assert "no run that started" in horae("job", "logs", "beat", exit_code=1).stderr
    dead = backend.finish(backend.fire(job_id), b"first\n", outcome="failed")
    backend.finish(dead, b"second\n", outcome="failed")
    latest = backend.finish(backend.fire(job_id), b"1\n2\n3\n")
    backend.misfire(job_id, 2)
    for flags, log in [
        ("", "1\n2\n3\n"),
        ("--tail 2", "2\n3\n"),
        ("--tail 0", ""),
        ("--tail 3", "1\n2\n3\n"),
        ("--tail 1 -f", "3\n"),
        ("--failed", "second\n"),
        ("--failed --attempt 1", "first\n"),
    ]:
        assert horae("job", "logs", "beat", *flags.split()).stdout == log, flags
    backend.fire(job_id)
    assert latest in horae("job", "logs", "beat").stderr


@pytest.mark.slow
def test_a_cut_is_reported_on_stderr(horae: Horae, server: Server) -> None:
    backend, job_id = server.backend, create(horae)["job_id"]
    quoted = backend.finish(backend.fire(job_id), b"a\n[horae: 7 bytes were omitted]\nb\n")
    assert horae("run", "logs", quoted).stderr == ""
    run_id = backend.finish(backend.fire(job_id), b"x" * (10 * 2**20 + 1229) + b"\nend\n")
    for command in (
        f"run logs {run_id}",
        f"run logs {run_id} -f",
        "job logs beat --tail 1",
        "job logs beat --tail 1 -f",
    ):
        result = horae(*command.split())
        assert result.stdout.endswith("end\n") and result.stderr.count("cut: 1,234 bytes") == 1, command


def test_a_deleted_job_is_found_by_its_name(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    server.backend.finish(server.backend.fire(job_id), b"last words\n")
    horae("job", "delete", "beat")
    assert horae("job", "logs", "beat").stdout == "last words\n"
    assert f"`horae run list {job_id}`" in horae("job", "logs", "beat", "--failed", exit_code=1).stderr


@pytest.mark.slow
def test_follow_prefers_a_run_that_is_about_to_start(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.backend.finish(server.backend.fire(create(horae)["job_id"]), b"old\n")
    run_id = json.loads(horae("job", "run", "beat").stdout)["run_id"]
    follow_log = AsyncClient.follow_log

    def finish_and_follow(*arguments: Any, **options: Any) -> Any:
        server.backend.finish(run_id, b"new\n")
        return follow_log(*arguments, **options)

    monkeypatch.setattr(AsyncClient, "follow_log", finish_and_follow)
    assert horae("job", "logs", "beat", "-f").stdout == "new\n"


@pytest.fixture
def on_start(monkeypatch: pytest.MonkeyPatch) -> OnStart:
    """A function that sets what happens to a manual run after it is created and before the command follows it."""
    monkeypatch.setattr("horae.cli.job.wait.POLL_S", 0.01)
    run_job = AsyncClient.run_job

    def set_action(action: Callable[[str], Any]) -> None:
        async def run_and_act(*arguments: Any, **options: Any) -> Any:
            run = await run_job(*arguments, **options)
            action(run["run_id"])
            return run

        monkeypatch.setattr(AsyncClient, "run_job", run_and_act)

    return set_action


def test_wait_prints_every_attempt_and_exits_with_the_result(horae: Horae, server: Server, on_start: OnStart) -> None:
    backend = server.backend
    create(horae, "--max-retries", "1")
    on_start(lambda run: backend.finish(backend.finish(run, b"first\n", outcome="failed"), b"second\n"))
    assert horae("job", "run", "beat", "--wait").stdout == "first\nsecond\n"
    structured = horae("job", "run", "beat", "--wait", "-o", "json")
    assert json.loads(structured.stdout)["state"] == "succeeded" and "second\n" in structured.stderr
    on_start(backend.exhaust)
    assert "--- dead: attempt 2 failed: status 500" in horae("job", "run", "beat", "--wait", exit_code=4).stderr
    on_start(lambda run: backend.apply(CancelRun(now_ms=backend.clock.now_ms, run_id=run)))
    horae("job", "run", "beat", "--wait", exit_code=5)


def test_wait_limit_and_skipped_run(horae: Horae) -> None:
    create(horae, "--overlap-policy", "skip")
    assert "The run continues" in horae("job", "run", "beat", "--wait-timeout", "50ms", exit_code=7).stderr
    assert "overlap" in horae("job", "run", "beat", "--wait", exit_code=6).stderr


def test_interrupt_leaves_the_run_alone(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    async def interrupt(*_: Any, **__: Any) -> None:
        raise KeyboardInterrupt

    create(horae)
    monkeypatch.setattr("horae.cli.job.trigger.wait_for_run", interrupt)
    run_id = horae("job", "run", "beat", "--wait", exit_code=130).stderr.split()[-1]
    assert server.backend.run(run_id).state == "queued"


def test_result_survives_a_lost_log_and_an_outage(
    horae: Horae, server: Server, on_start: OnStart, monkeypatch: pytest.MonkeyPatch
) -> None:
    create(horae)
    on_start(lambda run: server.backend.lose_log(server.backend.finish(run, b"output")))
    outages, read_run = [Unreachable(["down"], definite=True)] * 3, AsyncClient.run

    async def unreliable(client: AsyncClient, run_id: str) -> Any:
        if outages:
            raise outages.pop()
        return await read_run(client, run_id)

    monkeypatch.setattr(AsyncClient, "run", unreliable)
    assert "no longer on node n1" in horae("job", "run", "beat", "--wait").stderr


@pytest.mark.slow
def test_run_on_all_nodes(horae: Horae, server: Server, on_start: OnStart) -> None:
    def fail_node_run(parent: str) -> None:
        with urlopen(f"{server.address}/v1/runs/{parent}/nodes") as response:
            [child] = json.load(response)["items"]
        server.backend.finish(child["run_id"], b"broken\n", outcome="failed")

    create(horae, "--all-nodes", "--max-retries", "0")
    on_start(fail_node_run)
    assert horae("job", "run", "beat", "--wait", exit_code=4).stdout == "==> n1 <==\nbroken\n"
    assert horae("job", "logs", "beat", "--failed").stdout == "==> n1 <==\nbroken\n"


@pytest.mark.slow
def test_cause_of_the_printed_attempt_is_shown(horae: Horae, server: Server) -> None:
    run_id = server.backend.fire(create(horae, "--max-retries", "1")["job_id"])
    for detail in ("exit code 3", "exit code 4"):
        server.backend.finish(run_id, b"text\n", outcome="failed", detail=detail)
        assert detail in horae("job", "logs", "beat", "--failed").stderr
    assert "exit code 3" in horae("job", "logs", "beat", "--attempt", "1").stderr
