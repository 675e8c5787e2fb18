"""Commands against a node that answers: what they send, print, and exit with."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from unittest.mock import patch

import click
import pytest

from horae.cli.support.output import cell, table
from node.interface import OutcomeUnknown, Unavailable
from node.interface.errors import TargetNotGranted
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server


def test_create_sends_every_option(horae: Horae) -> None:
    created = horae(
        *("job", "create", "--name", "report", "--team", "billing", "--schedule", "0 2 * * *"),
        *("--schedule", "30 14 * * *", "--tz", "Europe/Berlin", "--url", "https://billing.example/report"),
        *("--method", "put", "--header", "X-Env: prod", "--header", "X-B:c:d", "--args", '{"kind": "daily"}'),
        *("--timeout", "600", "--max-retries", "0", "--priority", "high", "--overlap-policy", "skip"),
        *("--misfire-policy", "run_once", "--misfire-window", "3600", "--max-runs", "9"),
        *("--max-concurrent", "2", "--start-deadline", "60", "--run-timeout", "1800"),
        *("--idempotency-key", "c0ffee", "--delivery", "at_most_once"),
        *("--run-on", "zone=eu", "--run-on", "a=b"),
    )
    job_id = json.loads(created.stdout)["job_id"]
    job = json.loads(horae("job", "show", job_id).stdout)
    assert (job["name"], job["team"], job["tz"]) == ("report", "billing", "Europe/Berlin")
    assert job["schedule"] == ["0 2 * * *", "30 14 * * *"]
    assert job["target"]["method"] == "PUT"
    assert job["target"]["headers"] == {"X-Env": "prod", "X-B": "c:d"}
    assert (job["args"], job["timeout_s"], job["max_retries"], job["priority"]) == ({"kind": "daily"}, 600, 0, 8)
    assert (job["start_deadline_s"], job["run_timeout_s"]) == (60, 1800)
    assert (job["overlap_policy"], job["max_concurrent"], job["misfire_policy"]) == ("skip", 2, "run_once")
    assert (job["misfire_window_s"], job["max_runs"], job["delivery"]) == (3600, 9, "at_most_once")
    assert job["run_on"] == {"zone": "eu", "a": "b"}


def test_create_prints_the_api_response(horae: Horae) -> None:
    assert list(create(horae)) == ["job_id", "next_run_at", "version"]
    text = horae("job", "create", "--name", "b", "--run-at", "2030-01-01T00:00:00Z", "--noop", "-o", "table").stdout
    assert text.endswith(", next run 2030-01-01T00:00:00.000Z\n")


def test_create_reads_a_file_or_standard_input(horae: Horae, tmp_path: Path) -> None:
    body = json.dumps({"name": "beat", "schedule": "@every 5s", "target": {"type": "noop"}})
    (tmp_path / "job.json").write_text(body)
    first = horae("job", "create", "-f", str(tmp_path / "job.json"), "--idempotency-key", "k")
    again = horae("job", "create", "-f", "-", "--idempotency-key", "k", input=body)
    assert first.stdout == again.stdout
    horae("job", "create", "-f", "-", input="[]", exit_code=2)


def test_rejection_names_the_fields_and_exits_with_1(horae: Horae) -> None:
    arguments = ("job", "create", "--name", "beat", "--schedule", "@every 5s", "--tz", "Mars/Olympus", "--noop")
    result = horae(*arguments, "--priority", "10", exit_code=1)
    assert "\n  tz: " in result.stderr
    assert "\n  priority: " in result.stderr
    assert result.stdout == ""


def test_duplicate_name_exits_with_1(horae: Horae) -> None:
    create(horae)
    result = horae("job", "create", "--name", "beat", "--schedule", "@every 9s", "--noop", exit_code=1)
    assert "name" in result.stderr


def test_list_prints_json_in_a_pipe_and_a_table_on_request(horae: Horae) -> None:
    job_id = create(horae)["job_id"]
    assert [job["job_id"] for job in json.loads(horae("job", "list").stdout)["items"]] == [job_id]
    header, row = horae("job", "list", "-o", "table").stdout.splitlines()
    assert header.split() == ["NAME", "TEAM", "SCHEDULE", "TZ", "TARGET", "STATE", "NEXT", "RUN", "LAST", "JOB", "ID"]
    times = ["@every", "5s", "UTC", "noop", "active", "2026-11-30T01:00:05.000Z"]
    assert row.split() == ["beat", "default", *times, "-", job_id]


def test_show_includes_run_statistics(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    assert "none yet" in horae("job", "show", job_id, "-o", "table").stdout
    run_id = server.backend.finish(server.backend.fire(job_id))
    assert horae("job", "list", "-o", "table").stdout.splitlines()[1].split()[-2:] == ["succeeded", job_id]
    shown = dict(line.split(maxsplit=1) for line in horae("job", "show", job_id, "-o", "table").stdout.splitlines())
    assert shown["runs"] == "1 succeeded"
    assert shown["last_success"] == f"2026-11-30T01:00:06.004Z {run_id}"
    assert "last_failure" not in shown and "consecutive_failures" not in shown
    server.backend.exhaust(server.backend.fire(job_id))
    shown = dict(line.split(maxsplit=1) for line in horae("job", "show", job_id, "-o", "table").stdout.splitlines())
    assert (shown["runs"], shown["consecutive_failures"]) == ("1 succeeded, 1 dead", "1")


NINE = ("job", "create", "--name", "x", "--schedule", "@every 9s", "--noop")


def test_create_sets_notification_options(horae: Horae) -> None:
    told = ("--notify-url", "http://127.0.0.1:9/x")
    job_id = create(horae, *told)["job_id"]
    assert json.loads(horae("job", "show", job_id).stdout)["notify"]["on"] == ["dead", "recovered"]
    job_id = create(horae, "--team", "b", *told, "--notify-on", "late", "--notify-on", "skipped")["job_id"]
    assert json.loads(horae("job", "show", job_id).stdout)["notify"]["on"] == ["late", "skipped"]
    signed = ("--team", "c", *told, "--notify-secret-file", "-")
    job_id = json.loads(horae(*NINE, *signed, input="0123456789abcdef\n").stdout)["job_id"]
    assert json.loads(horae("job", "show", job_id).stdout)["notify"]["signing_secret"] == "whsec_********"
    for alone in (("--notify-on", "late"), ("--notify-secret-file", "-")):
        assert "--notify-url" in horae(*NINE, *alone, exit_code=2).stderr


def test_list_is_paginated(horae: Horae) -> None:
    for name in "abc":
        horae("job", "create", "--name", name, "--schedule", "@every 5s", "--noop")
    page = json.loads(horae("job", "list", "--limit", "2").stdout)
    rest = json.loads(horae("job", "list", "--cursor", page["next_cursor"]).stdout)
    every = json.loads(horae("job", "list", "--all").stdout)
    assert page["items"] + rest["items"] == every["items"]
    assert every["next_cursor"] is None
    assert "--cursor" in horae("job", "list", "--limit", "2", "-o", "table").stdout


def test_a_job_is_found_by_name_or_id(horae: Horae) -> None:
    job_id = create(horae)["job_id"]
    create(horae, "--team", "other")
    assert json.loads(horae("job", "show", "beat", "--team", "default").stdout)["job_id"] == job_id
    assert json.loads(horae("job", "show", job_id).stdout)["job_id"] == job_id
    assert "default, other" in horae("job", "show", "beat", exit_code=1).stderr
    assert "not found" in horae("job", "show", "bea", exit_code=1).stderr
    assert "not found" in horae("job", "show", "0" * 26, exit_code=1).stderr
    text = horae("job", "show", job_id, "-o", "table").stdout
    assert "next_run_at" in text
    assert '{"type":"noop"}' in text


def test_manual_run_is_idempotent_and_listed(horae: Horae) -> None:
    create(horae)
    run = json.loads(horae("job", "run", "beat", "--args", '{"day": 1}', "--idempotency-key", "r").stdout)
    again = json.loads(horae("job", "run", "beat", "--args", '{"day": 1}', "--idempotency-key", "r").stdout)
    assert (run["kind"], run["run_id"]) == ("manual", again["run_id"])
    same = ("job", "run", "beat", "--args", '{"day": 1}', "--idempotency-key", "r")
    assert run["run_id"] in horae(*same, "-o", "table").stdout
    horae("job", "run", "beat", "--args", "2", "--idempotency-key", "r", exit_code=1)
    horae(*same, "--overlap-policy", "skip", exit_code=1)
    listed = json.loads(horae("run", "list", "beat").stdout)["items"]
    assert [one["run_id"] for one in listed] == [run["run_id"]]
    assert json.loads(horae("run", "show", run["run_id"]).stdout) == listed[0]


def test_runs_are_filtered_and_shown_with_their_attempts(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    first, second = (server.backend.fire(job_id) for _ in range(2))
    server.backend.finish(first, b"hello\nworld\n", status=204)
    table_of_runs = horae("run", "list", "beat", "--state", "succeeded", "-o", "table").stdout.splitlines()
    assert len(table_of_runs) == 2
    assert table_of_runs[1].split()[:2] == ["2026-11-30T01:00:05.000Z", "succeeded"]
    assert horae("run", "list", "beat", "--from", "2026-11-30T01:00:10Z", "-o", "table").stdout.count(second) == 1
    text = horae("run", "show", first, "-o", "table").stdout
    assert "fence_token" in text
    assert "204" in text.splitlines()[-1]
    assert horae("run", "logs", first, "--attempt", "1").stdout == "hello\nworld\n"
    assert "state" in horae("run", "list", "beat", "--state", "done", exit_code=1).stderr


def test_a_run_is_cancelled(horae: Horae, server: Server) -> None:
    create(horae)
    first, second = (json.loads(horae("job", "run", "beat").stdout)["run_id"] for _ in range(2))
    cancelled = json.loads(horae("run", "cancel", first, "--reason", "typo").stdout)
    assert (cancelled["state"], cancelled["reason"], cancelled["effective"]) == ("cancelled", "cancelled: typo", True)
    assert horae("run", "cancel", first, "-o", "table").stdout == f"run {first} is cancelled\n"
    server.backend.start(second)
    assert "node n1 has not yet confirmed" in horae("run", "cancel", second, "-o", "table").stdout
    finished = server.backend.finish(json.loads(horae("job", "run", "beat").stdout)["run_id"])
    assert "succeeded" in horae("run", "cancel", finished, exit_code=1).stderr


def test_follow_prints_output_on_stdout_and_events_on_stderr(horae: Horae, server: Server) -> None:
    run_id = server.backend.finish(server.backend.fire(create(horae)["job_id"]), b"gr\xc3\xbc\xc3\x9fe\n\xff")
    followed = horae("run", "logs", "-f", run_id)
    assert followed.stdout_bytes == b"gr\xc3\xbc\xc3\x9fe\n\xff"
    assert followed.stderr.splitlines() == ["--- attempt 1 on n1", "--- succeeded"]
    assert "attempt 7" in horae("run", "logs", "-f", run_id, "--attempt", "7", exit_code=1).stderr


def test_run_show_prints_the_full_attempt_detail(horae: Horae, server: Server) -> None:
    run_id = server.backend.finish(server.backend.fire(create(horae)["job_id"]), detail="x" * 200 + "\x1bremedy")
    assert "x" * 200 + " remedy" in horae("run", "show", run_id, "-o", "table").stdout


def test_dead_runs_are_listed_and_redriven(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    runs = [server.backend.exhaust(server.backend.fire(job_id)) for _ in range(3)]
    listed = json.loads(horae("run", "list", "--state", "dead", "--team", "default").stdout)["items"]
    assert [one["run_id"] for one in listed] == runs[::-1]
    assert horae("run", "redrive", runs[0], "-o", "table").stdout == "1 redriven\n"
    assert json.loads(horae("run", "redrive", "--job", "beat").stdout)["redriven"] == 2
    assert json.loads(horae("run", "redrive", "--team", "default").stdout)["redriven"] == 0
    assert "dead" in horae("run", "redrive", runs[0], exit_code=1).stderr
    for wrong in (("run", "list"), ("run", "list", "--state", "queued"), ("run", "redrive")):
        horae(*wrong, exit_code=2)


def test_dead_runs_of_all_jobs_are_listed_with_team_and_job(horae: Horae, server: Server) -> None:
    job_id = create(horae, "--team", "red")["job_id"]
    server.backend.exhaust(server.backend.fire(job_id))
    header, row = horae("run", "list", "--state", "dead", "-o", "table").stdout.splitlines()
    assert (header.split()[:3], row.split()[:2]) == (["TEAM", "JOB", "ID"], ["red", job_id])
    assert horae("run", "list", "beat", "--state", "dead", "-o", "table").stdout.startswith("DUE")


def test_bulk_redrive_continues_past_rejected_runs(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.runs.REDRIVE_MAX", 2)
    kept, gone = create(horae)["job_id"], create(horae, "--name", "gone")["job_id"]
    for job_id in [kept] * 3 + [gone] * 8:
        server.backend.exhaust(server.backend.fire(job_id))
    horae("job", "delete", gone)
    result = horae("run", "redrive", "--team", "default", exit_code=1)
    assert json.loads(result.stdout) == {"redriven": 3, "refused": 8, "remaining": False}
    assert "Run `horae run redrive RUN_ID` to see the reason." in result.stderr


def test_runs_of_a_deleted_job_are_found_by_job_id(horae: Horae) -> None:
    job_id = create(horae)["job_id"]
    run_id = json.loads(horae("job", "run", "beat").stdout)["run_id"]
    horae("job", "delete", "beat")
    assert json.loads(horae("run", "list", job_id).stdout)["items"][0]["run_id"] == run_id
    horae("run", "list", "beat", exit_code=1)
    horae("run", "list", "9" * 26, exit_code=1)


def test_delete_with_a_version_is_a_compare_and_set(horae: Horae) -> None:
    create(horae)
    horae("job", "delete", "beat", "--version", "9", exit_code=1)
    assert horae("job", "delete", "beat", "--version", "1").stderr.startswith("deleted beat")
    horae("job", "delete", "beat", exit_code=1)


def test_status_shows_the_leader_and_nodes(horae: Horae) -> None:
    assert json.loads(horae("cluster", "status").stdout)["leader"] == "n1"
    text = horae("cluster", "status", "--local", "-o", "table").stdout
    assert text.splitlines()[-1].split()[:3] == ["n1", "leader", "yes"]


def test_transfer_moves_leadership(horae: Horae, server: Server) -> None:
    server.backend.add_peer("n2")
    assert horae("cluster", "transfer", "n2", "-o", "table").stdout == "node n2 is the leader\n"
    assert server.backend.log.leader == "n2"
    server.backend.log.leader = "n1"
    refused = horae("cluster", "transfer", "n9", exit_code=1)
    assert "\n  to: " in refused.stderr


def test_unreachable_cluster_exits_with_3(horae: Horae) -> None:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        address = f"127.0.0.1:{closed.getsockname()[1]}"
    result = horae("job", "list", "--server", address, exit_code=3)
    assert address in result.stderr
    assert "horae dev" in result.stderr


@pytest.mark.parametrize(("error", "repeat"), [(Unavailable(), False), (OutcomeUnknown(), True)])
def test_no_quorum_exits_with_3_and_warns_of_an_unknown_outcome(
    horae: Horae, server: Server, error: Exception, repeat: bool
) -> None:
    server.backend.fail_with(error)
    result = horae("job", "create", "--name", "a", "--schedule", "@every 5s", "--noop", exit_code=3)
    assert str(error) in result.stderr
    assert ("--idempotency-key" in result.stderr) is repeat


def test_addresses_are_tried_in_order(horae: Horae, server: Server) -> None:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        address = f"127.0.0.1:{closed.getsockname()[1]}"
    horae("job", "list", "--server", f"{address},{server.address}")


def test_cells_are_sanitized_and_truncated() -> None:
    text = table(["NAME"], [["\x1b[2Jgone\nnext"], ["x" * 100], [None], [["a", "b"]]])
    assert text.splitlines() == ["NAME", " [2Jgone next", "x" * 79 + "…", "-", "a,b"]
    assert cell("") == "-"


def test_states_are_coloured_and_columns_still_align() -> None:
    lines = table(["STATE", "X"], [["dead", 1], ["succeeded", 2]]).splitlines()
    assert "\x1b[31m" in lines[1]
    assert [click.unstyle(line).index(x) for line, x in zip(lines, "X12", strict=True)] == [11, 11, 11]


def test_a_job_is_paused_and_resumed(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    paused = json.loads(horae("job", "pause", "beat", "--reason", "flood", "--version", "1").stdout)
    assert (paused["state"], paused["pause_reason"], paused["effective"]) == ("paused", "flood", True)
    assert "paused" in horae("job", "list", "-o", "table").stdout
    resumed = horae("job", "resume", "beat", "--from", "paused_at", "-o", "table").stdout
    assert resumed.startswith("resumed beat, next run 2026-")
    horae("job", "resume", "beat", "--from", "then", exit_code=2)
    horae("job", "pause", "beat", "--version", "1", exit_code=1)
    server.backend.claim(server.backend.fire(job_id))
    assert "not effective yet" in horae("job", "pause", "beat", "-o", "table").stderr
    assert "not effective yet" in horae("job", "delete", "beat").stderr


def test_calendars_are_set_listed_shown_and_deleted(horae: Horae) -> None:
    made = horae("calendar", "set", "x", "--day", "2026-12-25", "--day", "2026-12-31/2027-01-01", "--tz", "UTC")
    assert json.loads(made.stdout)["version"] == 1
    horae("calendar", "set", "x", "--day", "2026-12-25", "--version", "0", exit_code=1)
    job_id = create(horae, "--exclude-calendar", "x")["job_id"]
    assert json.loads(horae("job", "show", job_id).stdout)["exclude_calendars"] == ["x"]
    horae("calendar", "delete", "x", exit_code=1)
    horae("job", "delete", job_id)
    assert horae("calendar", "set", "y", "--day", "2026-12-25", "-o", "table").stdout == "calendar y, version 1\n"
    _, *rows = horae("calendar", "list", "-o", "table").stdout.splitlines()
    assert [row.split() for row in rows] == [["x", "UTC", "2", "1"], ["y", "-", "1", "1"]]
    assert len(json.loads(horae("calendar", "list", "--all").stdout)["items"]) == 2
    assert "--cursor" in horae("calendar", "list", "--limit", "1", "-o", "table").stdout
    assert horae("calendar", "show", "x", "-o", "table").stdout.splitlines() == ["2026-12-25", "2026-12-31/2027-01-01"]
    assert horae("calendar", "delete", "x", "--version", "1").stderr == "deleted calendar x\n"
    horae("calendar", "show", "x", exit_code=1)


def test_backfill_is_planned_started_listed_and_cancelled(horae: Horae) -> None:
    create(horae)
    times = ("--from", "2026-11-29T00:00:00Z", "--to", "2026-11-29T00:01:00Z")
    planned = horae("job", "backfill", "beat", *times, "--dry-run", "-o", "table").stdout
    assert planned == "12 ticks, from 2026-11-29T00:00:00.000Z to 2026-11-29T00:00:55.000Z\n"
    made = json.loads(horae("job", "backfill", "beat", *times, "--args", "[1]", "--idempotency-key", "k").stdout)
    again = horae("job", "backfill", "beat", *times, "--args", "[1]", "--idempotency-key", "k", "-o", "table").stdout
    assert again == f"backfill {made['backfill_id']} is running\n"
    _, row = horae("backfill", "list", "beat", "-o", "table").stdout.splitlines()
    assert row.split()[:2] == [made["backfill_id"], "running"]
    answer = horae("backfill", "cancel", made["backfill_id"], "--reason", "enough", "-o", "table").stdout
    assert answer == f"backfill {made['backfill_id']} is cancelled\n"
    horae("job", "backfill", "beat", "--from", "then", "--to", "now", exit_code=1)


@pytest.mark.parametrize("verb", ["show", "logs", "cancel", "heartbeat"])
def test_unknown_run_id_suggests_run_list(horae: Horae, verb: str) -> None:
    more = ("--fence-token", "1") if verb == "heartbeat" else ()
    said = horae("run", verb, "nightly-report", *more, exit_code=1).stderr
    assert "nightly-report" in said and "horae run list JOB" in said


def test_a_missing_grant_is_reported_once_without_a_token_hint(horae: Horae, server: Server) -> None:
    server.backend.fail_with(TargetNotGranted.of_field("target.type", "team red may not use command targets"))
    refused = horae("job", "list", env={"HORAE_TOKEN": "t"}, exit_code=1)
    assert refused.stderr == "Error: Team red may not use command targets.\n"


@pytest.mark.plants_bug
def test_release_reports_a_job_that_is_not_quarantined(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    assert horae("job", "release", "beat").stderr == "Job beat was not quarantined.\n"
    with patch("statemachine.jobs.fire._move_on", side_effect=KeyError), pytest.raises(AssertionError):
        server.backend.fire(job_id)
    assert json.loads(horae("job", "show", job_id).stdout)["state"] == "quarantined"
    assert horae("job", "release", "beat").stderr == ""
