"""Tests for `horae dkron import`. The expected behaviour is that of Dkron 4.0."""

import json
from typing import Any

import pytest

from horae.cli.imports.dkron.job import Settings, convert_job
from horae.cli.imports.entry import Imported
from horae.cli.imports.go_cron import NEVER
from horae.cli.support.manifests import Document
from tests.support.horae.cli import Horae

LISTED = {
    **dict.fromkeys(["displayname", "timezone", "owner", "owner_email", "parent_job", "concurrency", "status"], ""),
    **dict.fromkeys(["last_success", "last_error", "metadata", "dependent_jobs", "starts_at", "expires_at"]),
    "id": "report",
    "name": "report",
    "schedule": "0 30 2 * * *",
    "success_count": 3,
    "error_count": 0,
    "disabled": False,
    "ephemeral": False,
    "retries": 0,
    "processors": {},
    "next": "2026-01-01T02:30:00Z",
    "tags": {"role": "web:1"},
    "executor": "shell",
    "executor_config": {"command": "/opt/report --to 'a b'"},
}
HTTP = {"url": "https://example.com/run", "method": "PUT", "headers": '["Referer: https://a.example"]', "timeout": "5"}


def read(settings: Settings | None = None, **fields: Any) -> Imported:
    return convert_job(Document(file="x", place="1", body=LISTED | fields), settings or Settings(tz="UTC"))


def job(settings: Settings | None = None, **fields: Any) -> dict[str, Any]:
    imported = read(settings, **fields)
    assert imported.errors == []
    assert imported.body is not None
    return imported.body


def test_job_list_is_imported_once(horae: Horae) -> None:
    grpc = {"url": "10.0.0.1:9000/demo.Demo/Run", "body": '{"a": 1}', "headers": '["X-Key: 1"]'}
    listed = [
        LISTED | {"disabled": True, "owner": "Billing Team"},
        LISTED | {"name": "ping", "schedule": "@manually", "executor": "http", "executor_config": HTTP, "tags": {}},
        LISTED | {"name": "rpc", "executor": "grpc", "executor_config": grpc},
        LISTED | {"name": "child", "parent_job": "report"},
    ]
    first = horae("dkron", "import", "-", input=json.dumps(listed), exit_code=1)
    assert json.loads(first.stdout)["summary"]["created"] == 3
    assert "job child: parent_job: " in first.stderr
    report = json.loads(horae("job", "show", "report").stdout)
    assert (report["state"], report["schedule"], report["labels"]) == (
        "paused",
        "30 2 * * *",
        {"owner": "Billing Team"},
    )
    assert report["target"]["argv"] == ["/opt/report", "--to", "a b"]
    assert json.loads(horae("dkron", "import", "-", input=json.dumps(listed[:3])).stdout)["summary"]["unchanged"] == 3


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"timezone": "Asia/Tokyo"}, {"schedule": "30 2 * * *", "tz": "Asia/Tokyo"}),
        ({"schedule": "TZ=Asia/Seoul 0 0 * * * *", "timezone": "Asia/Tokyo"}, {"tz": "Asia/Seoul"}),
        ({"schedule": "@daily", "timezone": "Asia/Tokyo"}, {"schedule": "@daily", "tz": "UTC"}),
        ({"schedule": "0 ~ ~ ~ ~ *"}, {"schedule": "8 20 25 9 *"}),  # The letters of "report" add up to 668.
        ({"schedule": "0/15 * * * * *"}, {"schedule": "@every 15s"}),
        ({"schedule": "@minutely"}, {"schedule": "* * * * *"}),
        ({"schedule": "@manually"}, {"run_at": NEVER}),
        ({"schedule": "@at 2999-02-01T00:00:00Z", "ephemeral": True}, {"after_completion": "delete"}),
        ({"ephemeral": True}, {"after_completion": "delete", "max_runs": 1}),
        ({"expires_at": "2999-02-01T00:00:00Z"}, {"ends_at": "2999-02-01T00:00:00Z"}),
        ({"concurrency": "forbid", "retries": 2}, {"overlap_policy": "skip", "max_retries": 2}),
        ({"tags": {"role": "web", "dc": "eu:1"}}, {"run_on": {"role": "web", "dc": "eu"}, "all_nodes": None}),
        ({"tags": {"role": "web"}}, {"run_on": {"role": "web"}, "all_nodes": True}),
        ({"tags": None}, {"run_on": None, "all_nodes": True}),
    ],
)
def test_job_fields_are_converted(fields: dict[str, Any], expected: dict[str, Any]) -> None:
    converted = job(**fields)
    assert {name: converted.get(name) for name in expected} == expected


def test_options_select_one_node_and_notifications() -> None:
    converted = job(Settings(is_one_node=True, notifies_owner=True), tags={"a": "b:2"}, owner_email="a@example.com")
    assert (converted.get("all_nodes"), converted["notify"]) == (None, {"to": ["a@example.com"]})


def test_shell_settings_are_converted() -> None:
    config = {"shell": "true", "command": "a | b", "env": "A=1=2,B=${secret:x}", "cwd": "/srv", "payload": "aGk="}
    converted = job(executor_config=config | {"su": "backup", "timeout": "2m"})
    assert converted["timeout_s"] == 120
    assert converted["target"] == {
        "type": "command",
        "argv": ["/bin/sh", "-c", "a | b"],
        "env": {"A": "1=2", "B": "$${secret:x}", "ENV_JOB_NAME": "report"},
        "allow_daemons": True,
        "cwd": "/srv",
        "stdin": "hi",
        "user": "backup",
    }


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        ('{"status": "ok"}', '{"status": "ok"}'),
        (r"\[done\] 1\.0 a\\b é", r"[done] 1.0 a\b é"),
        (".*ok.*", "ok"),
        (".*", None),
        ("", None),
    ],
)
def test_expected_body_becomes_the_success_text(pattern: str, text: str | None) -> None:
    target = job(executor="http", executor_config=HTTP | {"expectBody": pattern})["target"]
    assert target.get("success_text") == text


def test_http_settings_are_converted() -> None:
    converted = job(executor="http", executor_config=HTTP | {"expectCode": "200, 206", "tlsNoVerifyPeer": "true"})
    assert converted["timeout_s"] == 5
    assert converted["target"] == {
        "type": "http",
        "url": "https://example.com/run",
        "method": "PUT",
        "headers": {"Referer": "https://a.example"},
        "body": "",
        "success_codes": "200,206",
        "follow_redirects": True,
        "verify_tls": False,
    }


@pytest.mark.parametrize(
    ("fields", "note"),
    [
        ({"schedule": "20 30 2 * * *"}, "runs 20 s earlier"),
        ({"dependent_jobs": ["child"]}, "dependent_jobs"),
        ({"processors": {"files": {}}}, "processors"),
        ({"owner_email": "a@example.com"}, "owner_email"),
        ({"executor_config": {"command": "a", "mem_limit": "1G"}}, "executor_config.mem_limit"),
        ({"executor_config": {"command": "a", "typo": "1"}}, "executor_config.typo"),
        ({"executor": "http", "executor_config": HTTP}, "as in Dkron without expectCode"),
    ],
)
def test_difference_in_behaviour_is_noted(fields: dict[str, Any], note: str) -> None:
    assert any(text.startswith(note) for text in read(**fields).notes)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"schedule": "30 2 * * *"}, "schedule: '30 2 * * *' does not have six fields"),
        ({"schedule": "*/7 * * * * *"}, "schedule: the seconds"),
        ({"schedule": "0,30 0 * * * *"}, "schedule: the seconds"),
        ({"tags": {"role": "web:2"}}, "tags: a job runs on one node or on all"),
        ({"tags": {"role": "web:x"}}, "tags: the count"),
        ({"executor": "kafka"}, "executor: 'kafka'"),
        ({"executor_config": {"command": "a > b"}}, "executor_config.command"),
        ({"executor_config": {"command": "a", "timeout": "soon"}}, "executor_config.timeout"),
        ({"executor_config": {"command": "a", "payload": "/w=="}}, "executor_config.payload"),
        *(
            ({"executor": "http", "executor_config": HTTP | {"expectBody": pattern}}, "executor_config.expectBody")
            for pattern in ("ok|done", "^ok", "a.b", r"\d", "(?i)ok", "[ab]", "a{2}", "a{1,}", "ok\\", r"ok\.*")
        ),
        ({"executor": "http", "executor_config": HTTP | {"headers": "{"}}, "executor_config.headers"),
        ({"retries": "many"}, "is not a Dkron job"),
        ({"priority": 1}, "is not a Dkron job"),
    ],
)
def test_job_without_an_equivalent_is_rejected(fields: dict[str, Any], error: str) -> None:
    assert [text[: len(error)] for text in read(**fields).errors] == [error]


def test_text_that_looks_like_a_run_value_stays_literal(horae: Horae) -> None:
    config = {"shell": "true", "command": "echo ${run:id} ${run:i} ${run:-x}"}
    horae("dkron", "import", "-", input=json.dumps([LISTED | {"executor_config": config}]))
    argv = json.loads(horae("job", "show", "report").stdout)["target"]["argv"]
    assert argv[-1] == "echo $${run:id} $${run:i} ${run:-x}"


@pytest.mark.slow
def test_notes_name_the_jobs_that_share_a_line(horae: Horae) -> None:
    listed = [LISTED, LISTED | {"name": "everywhere", "tags": {}}]
    shown = horae("dkron", "import", "-", "--dry-run", input=json.dumps(listed))
    assert "note (report): tags: start nodes with --tag role=web" in shown.stderr


def test_quoted_operators_are_arguments() -> None:
    assert job(executor_config={"command": r"a '|' \;"})["target"]["argv"] == ["a", "|", ";"]
