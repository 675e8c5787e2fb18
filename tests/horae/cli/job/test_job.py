"""Tests for the `horae job` commands."""

import json
from pathlib import Path
from unittest.mock import patch

import pytest

from horae.cli.job import listing
from statemachine.model.health import HEALTHS
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server


def names(horae: Horae, *options: str) -> list[str]:
    return [job["name"] for job in json.loads(horae("job", "list", *options).stdout)["items"]]


@pytest.mark.slow
def test_list_filters_select_jobs(horae: Horae) -> None:
    body = {"name": "nightly-report", "schedule": "@every 9s", "target": {"type": "noop"}, "labels": {"tier": "gold"}}
    horae("job", "apply", "-f", "-", input=json.dumps(body))
    horae(
        "job", "create", "--name", "nightly", "--schedule", "@every 5s", "--url", "http://127.0.0.1:9/", "--team", "b"
    )
    horae("job", "pause", "nightly")
    assert names(horae) == ["nightly", "nightly-report"] or names(horae) == ["nightly-report", "nightly"]
    assert names(horae, "--name", "nightly") == ["nightly"]
    assert names(horae, "--search", "report") == ["nightly-report"]
    assert names(horae, "--label", "tier=gold") == ["nightly-report"]
    assert names(horae, "--label", "tier", "--all") == ["nightly-report"]
    assert names(horae, "--state", "paused") == ["nightly"]
    assert names(horae, "--target", "http") == ["nightly"]
    assert names(horae, "--team", "b") == ["nightly"]
    assert len(names(horae, "--sort", "next_run_at")) == 2
    horae("job", "list", "--sort", "color", exit_code=2)


@pytest.mark.slow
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


@pytest.mark.slow
def test_create_prints_the_api_response(horae: Horae) -> None:
    assert list(create(horae)) == ["job_id", "next_run_at", "version"]
    text = horae("job", "create", "--name", "b", "--run-at", "2030-01-01T00:00:00Z", "--noop", "-o", "table").stdout
    assert text.endswith(", next run 2030-01-01T00:00:00.000Z\n")


@pytest.mark.slow
def test_create_reads_a_file_or_standard_input(horae: Horae, tmp_path: Path) -> None:
    body = json.dumps({"name": "beat", "schedule": "@every 5s", "target": {"type": "noop"}})
    (tmp_path / "job.json").write_text(body)
    first = horae("job", "create", "-f", str(tmp_path / "job.json"), "--idempotency-key", "k")
    again = horae("job", "create", "-f", "-", "--idempotency-key", "k", input=body)
    assert first.stdout == again.stdout
    horae("job", "create", "-f", "-", input="[]", exit_code=2)


def test_duplicate_name_exits_with_1(horae: Horae) -> None:
    create(horae)
    result = horae("job", "create", "--name", "beat", "--schedule", "@every 9s", "--noop", exit_code=1)
    assert "name" in result.stderr


@pytest.mark.slow
def test_list_prints_json_in_a_pipe_and_a_table_on_request(horae: Horae) -> None:
    job_id = create(horae)["job_id"]
    assert [job["job_id"] for job in json.loads(horae("job", "list").stdout)["items"]] == [job_id]
    header, row = horae("job", "list", "-o", "table").stdout.splitlines()
    assert header.split() == ["NAME", "TEAM", "HEALTH", "NEXT", "RUN", "SCHEDULE", "LAST", "ERROR"]
    assert (row.split()[:3], row.split()[-3:]) == (["beat", "default", "new"], ["@every", "5s", "-"])
    assert horae("job", "list", "-o", "wide").stdout.split()[-3:] == ["noop", job_id, "-"]


@pytest.mark.slow
def test_list_and_show_report_health_and_the_last_error(horae: Horae, server: Server) -> None:
    job_id = create(horae, "--max-retries", "0", "--timeout", "31622400")["job_id"]
    create(horae, "--team", "other")
    run_id = server.backend.finish(server.backend.fire(job_id), outcome="failed", detail="HTTP 503 \x1b[2J")
    assert names(horae, "--health", "late,failing") == ["beat"]
    assert len(names(horae, "--health", "new", "--health", "failing")) == 2
    assert "quarantined" in horae("job", "list", "--health", "sick", exit_code=2).stderr
    listed = horae("job", "list", "--health", "failing", "-o", "table").stdout
    assert "failing" in listed and "HTTP 503" in listed and "\x1b" not in listed
    shown = dict(line.split(maxsplit=1) for line in horae("job", "show", job_id, "-o", "table").stdout.splitlines())
    assert list(shown)[2:4] == ["health", "last_error"]
    assert (shown["health"], shown["last_error_run"], shown["timeout_s"]) == ("failing", run_id, "366d")
    server.backend.finish(server.backend.fire(job_id))
    assert "HTTP 503" not in horae("job", "list", "-o", "table").stdout
    assert "succeeded since" in horae("job", "show", job_id, "-o", "table").stdout


def test_the_health_option_offers_every_health() -> None:
    assert sorted(listing.HEALTHS) == sorted(HEALTHS)


def test_show_includes_run_statistics(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    assert "none yet" in horae("job", "show", job_id, "-o", "table").stdout
    run_id = server.backend.finish(server.backend.fire(job_id))
    assert horae("job", "list", "-o", "table").stdout.splitlines()[1].split()[2] == "healthy"
    shown = dict(line.split(maxsplit=1) for line in horae("job", "show", job_id, "-o", "table").stdout.splitlines())
    assert shown["runs"] == "1 succeeded"
    assert shown["last_success"] == f"2026-11-30T01:00:06.004Z {run_id}"
    assert "last_failure" not in shown and "consecutive_failures" not in shown
    server.backend.exhaust(server.backend.fire(job_id))
    shown = dict(line.split(maxsplit=1) for line in horae("job", "show", job_id, "-o", "table").stdout.splitlines())
    assert (shown["runs"], shown["consecutive_failures"]) == ("1 succeeded, 1 dead", "1")


NINE = ("job", "create", "--name", "x", "--schedule", "@every 9s", "--noop")


@pytest.mark.slow
def test_create_sets_notification_options(horae: Horae) -> None:
    options = ("--notify-url", "http://127.0.0.1:9/x")
    job_id = create(horae, *options)["job_id"]
    assert json.loads(horae("job", "show", job_id).stdout)["notify"]["on"] == ["dead", "recovered"]
    job_id = create(horae, "--team", "b", *options, "--notify-on", "late", "--notify-on", "skipped")["job_id"]
    assert json.loads(horae("job", "show", job_id).stdout)["notify"]["on"] == ["late", "skipped"]
    signed = ("--team", "c", *options, "--notify-secret-file", "-")
    job_id = json.loads(horae(*NINE, *signed, input="0123456789abcdef\n").stdout)["job_id"]
    assert json.loads(horae("job", "show", job_id).stdout)["notify"]["signing_secret"] == "whsec_********"
    for alone in (("--notify-on", "late"), ("--notify-secret-file", "-")):
        assert "--notify-url" in horae(*NINE, *alone, exit_code=2).stderr


@pytest.mark.slow
def test_list_is_paginated(horae: Horae) -> None:
    for name in "abc":
        horae("job", "create", "--name", name, "--schedule", "@every 5s", "--noop")
    page = json.loads(horae("job", "list", "--limit", "2").stdout)
    rest = json.loads(horae("job", "list", "--cursor", page["next_cursor"]).stdout)
    every = json.loads(horae("job", "list", "--all").stdout)
    assert page["items"] + rest["items"] == every["items"]
    assert every["next_cursor"] is None
    assert "--cursor" in horae("job", "list", "--limit", "2", "-o", "table").stdout


@pytest.mark.slow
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


@pytest.mark.slow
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
    assert [item["run_id"] for item in listed] == [run["run_id"]]
    assert json.loads(horae("run", "show", run["run_id"]).stdout) == listed[0]


def test_delete_with_a_version_is_a_compare_and_set(horae: Horae) -> None:
    create(horae)
    horae("job", "delete", "beat", "--version", "9", exit_code=1)
    assert horae("job", "delete", "beat", "--version", "1").stderr.startswith("deleted beat")
    horae("job", "delete", "beat", exit_code=1)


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


@pytest.mark.slow
@pytest.mark.plants_bug
def test_release_reports_a_job_that_is_not_quarantined(horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    assert horae("job", "release", "beat").stderr == "Job beat was not quarantined.\n"
    with patch("statemachine.jobs.fire.advance", side_effect=KeyError), pytest.raises(AssertionError):
        server.backend.fire(job_id)
    assert json.loads(horae("job", "show", job_id).stdout)["state"] == "quarantined"
    assert names(horae, "--health", "quarantined") == ["beat"]
    assert horae("job", "release", "beat").stderr == ""


@pytest.mark.slow
def test_mistyped_name_suggests_close_ones(horae: Horae) -> None:
    create(horae, "--name", "nightly-report")
    for text in ("nightly-reprot", "mightly-report", "nightl-yreport", "report"):
        assert "Did you mean nightly-report?" in horae("job", "show", text, exit_code=1).stderr
    assert "Did you mean" not in horae("job", "show", "backup", exit_code=1).stderr


@pytest.mark.slow
def test_source_filter_accepts_the_name_given_to_the_import(horae: Horae) -> None:
    sources = {
        "a": "kubernetes:prod:default",
        "b": "crontab:prod:/etc/crontab",
        "c": "kubernetes:test:prod",
        "d": "dkron",
    }
    for name, source in sources.items():
        body = {"name": name, "schedule": "@every 5s", "target": {"type": "noop"}}
        horae("job", "apply", "-f", "-", input=json.dumps(body | {"source": {"name": source, "keys": [name]}}))
    assert sorted(names(horae, "--source", "prod")) == ["a", "b"]
    for name, source in sources.items():
        assert names(horae, "--source", source) == [name]


@pytest.mark.slow
def test_saving_a_secret_reference_in_args_gives_a_warning(horae: Horae) -> None:
    args, options = '{"key": "${secret:key}"}', ("--schedule", "@every 5s", "--noop")
    manifest = {"name": "c", "schedule": "@every 5s", "target": {"type": "noop"}, "args": json.loads(args)}
    assert "warning" not in horae("job", "create", "--name", "a", *options).stderr
    assert "warning: a: args" in horae("job", "update", "a", "--args", args).stderr
    assert "warning: b: args" in horae("job", "create", "--name", "b", *options, "--args", args).stderr
    for flags in (["--dry-run"], []):
        assert "warning: default/c: args" in horae("job", "apply", "-f", "-", *flags, input=json.dumps(manifest)).stderr


@pytest.mark.slow
def test_success_text_has_a_flag(horae: Horae) -> None:
    horae("job", "create", "--name", "a", "--run-in", "1d", "--url", "http://127.0.0.1:9/", "--success-text", "done")
    assert json.loads(horae("job", "show", "a").stdout)["target"]["success_text"] == "done"
    horae("job", "update", "a", "--unset", "success-text")
    assert json.loads(horae("job", "show", "a").stdout)["target"]["success_text"] is None
