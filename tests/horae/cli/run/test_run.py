"""Tests for the `horae run` commands."""

import errno
import gc
import json

import pytest

from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server


@pytest.mark.slow
def test_runs_are_filtered_and_shown_with_their_attempts(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    first, second = (server.backend.fire(job_id) for _ in range(2))
    server.backend.finish(first, b"hello\nworld\n", status=204)
    table_of_runs = horae("run", "list", "beat", "--state", "succeeded", "-o", "table").stdout.splitlines()
    assert len(table_of_runs) == 2
    assert table_of_runs[1].split()[:2] == ["succeeded", "2026-11-30T01:00:05Z"]
    assert horae("run", "list", "beat", "--from", "2026-11-30T01:00:10Z", "-o", "table").stdout.count(second) == 1
    text = horae("run", "show", first, "-o", "table").stdout
    assert "fence_token" in text
    assert "204" in text.splitlines()[-1]
    assert horae("run", "logs", first, "--attempt", "1").stdout == "hello\nworld\n"
    assert "state" in horae("run", "list", "beat", "--state", "done", exit_code=1).stderr


def test_run_on_all_nodes_is_shown_per_node(horae: Horae, server: Server) -> None:
    create(horae, "--all-nodes")
    parent = json.loads(horae("job", "run", "beat").stdout)["run_id"]
    [node_run] = json.loads(horae("run", "show", parent).stdout)["node_runs"]
    assert node_run["parent_run_id"] == parent and node_run["reason"].startswith("waiting: node n1 cannot run")
    server.backend.finish(node_run["run_id"], b"hello\n", status=204)
    shown = horae("run", "show", parent, "-o", "table").stdout
    assert shown.splitlines()[-1].split()[:4] == ["n1", "succeeded", "1", "204"]
    assert "all (1)" in horae("run", "list", "beat", "-o", "table").stdout
    assert horae("run", "logs", parent).stdout == "==> n1 <==\nhello\n"


@pytest.mark.slow
def test_a_run_is_cancelled(horae: Horae, server: Server) -> None:
    create(horae)
    first, second = (json.loads(horae("job", "run", "beat").stdout)["run_id"] for _ in range(2))
    cancelled = json.loads(horae("run", "cancel", first, "--reason", "typo").stdout)
    assert (cancelled["state"], cancelled["reason"], cancelled["effective"]) == ("cancelled", "cancelled: typo", True)
    assert horae("run", "cancel", first, "-o", "table").stdout == f"run {first} is cancelled\n"
    server.backend.start(second)
    assert "accepted. The run ends when node n1 has stopped" in horae("run", "cancel", second, "-o", "table").stdout
    finished = server.backend.finish(json.loads(horae("job", "run", "beat").stdout)["run_id"])
    assert "succeeded" in horae("run", "cancel", finished, exit_code=1).stderr


def test_follow_prints_output_on_stdout_and_events_on_stderr(horae: Horae, server: Server) -> None:
    run_id = server.backend.finish(server.backend.fire(create(horae)["job_id"]), b"gr\xc3\xbc\xc3\x9fe\n\xff")
    followed = horae("run", "logs", "-f", run_id)
    assert followed.stdout_bytes == b"gr\xc3\xbc\xc3\x9fe\n\xff"
    assert followed.stderr.splitlines() == ["--- attempt 1 on n1", "", "--- succeeded"]
    assert "attempt 7" in horae("run", "logs", "-f", run_id, "--attempt", "7", exit_code=1).stderr


def test_run_show_prints_the_full_attempt_detail(horae: Horae, server: Server) -> None:
    run_id = server.backend.finish(server.backend.fire(create(horae)["job_id"]), detail="x" * 200 + "\x1bremedy")
    assert "x" * 200 + " remedy" in horae("run", "show", run_id, "-o", "table").stdout


def test_dead_runs_are_grouped_and_dismissed(horae: Horae, server: Server) -> None:
    backend = server.backend
    job_id = backend.create_job(name="report", max_retries=0)
    details = ("HTTP 503 a", "HTTP 503 b", "exit code 2", "HTTP 500")
    runs = [backend.finish(backend.fire(job_id), outcome="failed", detail=detail) for detail in details]
    assert horae("run", "dead", "-o", "table").stdout.splitlines()[3].split()[:5] == [
        "report",
        "default",
        "HTTP",
        "503",
        "2",
    ]
    assert runs[2] in horae("run", "dead", "report", "-o", "table").stdout
    assert "--yes" in horae("run", "dismiss", "--job", "report", exit_code=2).stderr
    assert "'HTTP 503'" in horae("run", "dismiss", "--job", "report", "--cause", "503", "--yes", exit_code=1).stderr
    assert (
        horae("run", "dismiss", "--job", "report", "--cause", "HTTP 503", "-y", "-o", "table").stdout == "2 dismissed\n"
    )
    assert horae("run", "dismiss", runs[2], "-o", "table").stdout == "1 dismissed\n"
    assert horae("run", "redrive", "--job", job_id, "--cause", "HTTP 500", "-o", "table").stdout == "1 redriven\n"
    assert horae("run", "dead", "-o", "table").stdout == "No dead runs.\n"


def test_dead_runs_are_listed_and_redriven(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    runs = [server.backend.exhaust(server.backend.fire(job_id)) for _ in range(3)]
    listed = json.loads(horae("run", "list", "--state", "dead", "--team", "default").stdout)["items"]
    assert [item["run_id"] for item in listed] == runs[::-1]
    assert horae("run", "redrive", runs[0], "-o", "table").stdout == "1 redriven\n"
    assert json.loads(horae("run", "redrive", "--job", "beat").stdout)["redriven"] == 2
    assert json.loads(horae("run", "redrive", "--team", "default").stdout)["redriven"] == 0
    assert "dead" in horae("run", "redrive", runs[0], exit_code=1).stderr
    horae("run", "redrive", exit_code=2)


@pytest.mark.slow
def test_bulk_redrive_continues_past_rejected_runs(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.runs.REDRIVE_MAX", 2)
    kept, gone = create(horae)["job_id"], create(horae, "--name", "gone")["job_id"]
    for job_id in [kept] * 3 + [gone] * 8:
        server.backend.exhaust(server.backend.fire(job_id))
    horae("job", "delete", gone)
    result = horae("run", "redrive", "--team", "default", exit_code=1)
    assert json.loads(result.stdout) == {"redriven": 3, "refused": 8, "left_out": 0, "remaining": False}
    assert "Run `horae run redrive RUN_ID` to see the reason." in result.stderr


@pytest.mark.slow
def test_runs_of_a_deleted_job_are_found_by_job_id(horae: Horae) -> None:
    job_id = create(horae)["job_id"]
    run_id = json.loads(horae("job", "run", "beat").stdout)["run_id"]
    horae("job", "delete", "beat")
    assert json.loads(horae("run", "list", job_id).stdout)["items"][0]["run_id"] == run_id
    horae("run", "list", "9" * 26, exit_code=1)


@pytest.mark.parametrize(("flags", "first_event_s"), [((), 30.0), (("-f",), 0.0), (("-f",), 30.0)])
def test_logs_fails_for_a_lost_log_but_not_for_an_empty_one(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...], first_event_s: float
) -> None:
    monkeypatch.setattr("httpapi.framework.event_stream.FIRST_EVENT_S", first_event_s)
    backend, job_id = server.backend, create(horae)["job_id"]
    empty = backend.finish(backend.fire(job_id))
    lost = backend.finish(backend.fire(job_id), b"output")
    backend.lose_log(lost)
    assert horae("run", "logs", *flags, empty).stdout == ""
    assert "no longer on node n1" in horae("run", "logs", *flags, lost, exit_code=1).stderr
    monkeypatch.setattr("horae_sdk._async.client.RESUME_AFTER_S", 0.0)
    backend.log_store.failures = 100
    assert "store is unavailable" in horae("run", "logs", *flags, lost, exit_code=1).stderr


def test_request_is_shown_without_credentials_or_escape_sequences(horae: Horae, server: Server) -> None:
    target = {"type": "http", "url": "https://me:hunter2@a.example/x", "body": "\x1b[2Jhi"}
    run_id = server.backend.finish(server.backend.fire(server.backend.create_job(target=target), is_last=True))
    lines = horae("run", "request", run_id, "-o", "table").stdout.splitlines()
    assert {"POST https://a.example/x", "Authorization: ***", r"\x1b[2Jhi"} < set(lines)
    assert "attempt 2" in horae("run", "request", run_id, "--attempt", "2", exit_code=1).stderr


def test_job_is_listed_as_finished_after_its_last_run(horae: Horae, server: Server) -> None:
    server.backend.finish(server.backend.fire(server.backend.create_job(name="done"), is_last=True))
    create(horae)
    for flags, names in (((), {"done", "beat"}), (("--finished",), {"done"}), (("--unfinished",), {"beat"})):
        assert {job["name"] for job in json.loads(horae("job", "list", *flags).stdout)["items"]} == names


@pytest.mark.slow
def test_follow_into_a_closed_pipe_logs_no_traceback(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    run_id = server.backend.finish(server.backend.fire(create(horae)["job_id"]), b"output\n")

    def closed_pipe(*arguments: object, **options: object) -> None:
        raise BrokenPipeError(errno.EPIPE, "Broken pipe")

    monkeypatch.setattr("click.echo", closed_pipe)
    horae("run", "logs", "-f", run_id, exit_code=1)
    gc.collect()  # asyncio reports a stream that was left open when it frees the task that tried to close it.
    assert [record.message for record in caplog.records if record.name == "asyncio"] == []
