"""Tests for `horae job apply`."""

import json
import os
import socket
from pathlib import Path
from typing import Any

import click
import pytest
import yaml
from click.testing import CliRunner

from horae.cli.apply.diff import diff_job, read_desired
from horae.cli.main import main
from node.interface.errors import PreconditionFailed, Unavailable
from statemachine.model.job_spec import JobRequest
from tests.support.horae.cli import Horae
from tests.support.httpapi.backend import NOW_MS
from tests.support.httpapi.threaded import Server

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
JOBS = """
name: nightly
team: billing
schedule: 0 2 * * *
tz: Europe/Berlin
target: {type: http, url: "https://billing.example/report", headers: {X-Env: prod}}
labels: {tier: gold}
---
name: beat
schedule: "@every 5s"
target: {type: noop}
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "jobs.yaml").write_text(JOBS)
    return tmp_path / "jobs.yaml"


def edit(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    assert old in text
    file.write_text(text.replace(old, new))


def summary(result: Any) -> dict[str, int]:
    counts: dict[str, int] = json.loads(result.stdout)["summary"]
    return {name: count for name, count in counts.items() if count}


@pytest.mark.parametrize(
    ("stored", "listed", "changes"),
    [
        ({"no_retry_codes": None}, None, []),  # a job from release 0.4.0
        ({"no_retry_codes": "410"}, None, []),
        ({"no_retry_codes": "4xx"}, None, [("4xx", "410")]),
        ({"no_retry_codes": None}, "410", [(None, "410")]),
    ],
)
def test_default_no_retry_codes_are_not_drift(stored: dict[str, Any], listed: str | None, changes: list[Any]) -> None:
    target = {"type": "http", "url": "http://a.example/", "no_retry_codes": listed}
    desired = read_desired({"name": "a", "schedule": "@every 1h", "target": target}, team=None, now_ms=0)
    shown = {name: value for name, value in desired.definition["target"].items() if name != "no_retry_codes"}
    current = desired.definition | {"target": shown | stored, "state": "active"}
    assert [(change.old, change.new) for change in diff_job(desired, current)] == changes


def test_apply_creates_updates_and_skips_unchanged_jobs(horae: Horae, file: Path) -> None:
    assert summary(horae("job", "apply", "-f", str(file))) == {"created": 2}
    assert summary(horae("job", "apply", "-f", str(file))) == {"unchanged": 2}
    edit(file, "0 2 * * *", "0 3 * * *")
    edit(file, "X-Env: prod", "X-Env: test")
    result = horae("job", "apply", "-f", str(file))
    assert summary(result) == {"updated": 1, "unchanged": 1}
    assert json.loads(result.stdout)["items"][0]["changes"] == [
        {"path": "schedule", "old": "0 2 * * *", "new": "0 3 * * *"},
        {"path": "target.headers.X-Env", "old": "prod", "new": "test"},
    ]
    job = json.loads(horae("job", "show", "nightly").stdout)
    assert (job["schedule"], job["version"]) == ("0 3 * * *", 2)
    assert json.loads(horae("job", "show", "beat").stdout)["version"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("output", ["json", "yaml"])
def test_file_name_that_is_not_utf_8_is_reported(horae: Horae, file: Path, output: str) -> None:
    file.rename(file.with_name(os.fsdecode(b"\xff.yaml")))
    result = horae("job", "apply", "-f", str(file.parent), "-o", output)
    assert yaml.safe_load(result.stdout)["items"][0]["file"] == str(file.with_name("\ufffd.yaml"))


@pytest.mark.slow
def test_omitted_fields_are_reset_to_defaults(horae: Horae, file: Path) -> None:
    horae("job", "apply", "-f", str(file))
    edit(file, "labels: {tier: gold}\n", "")
    edit(file, "tz: Europe/Berlin\n", "tz: Europe/Berlin\npriority: normal\ntimeout_s: 60\nmax_retries: 3\n")
    result = json.loads(horae("job", "apply", "-f", str(file)).stdout)
    assert result["items"][0]["changes"] == [{"path": "labels.tier", "old": "gold"}]
    assert json.loads(horae("job", "show", "nightly").stdout)["labels"] == {}


@pytest.mark.slow
def test_dry_run_shows_the_diff_without_applying_it(horae: Horae, file: Path) -> None:
    text = horae("job", "apply", "-f", str(file), "--diff", "-o", "table").stdout
    assert "would be created billing/nightly\n" in text
    assert '  + schedule: "0 2 * * *"\n' in text
    assert text.endswith(
        ": 2 would be created, 0 would be updated, 0 unchanged, 0 would be pruned, 0 would be rejected\n"
    )
    assert json.loads(horae("job", "list").stdout)["items"] == []
    horae("job", "apply", "-f", str(file))
    edit(file, "0 2 * * *", "0 3 * * *")
    edit(file, "labels: {tier: gold}", "labels: {env: prod}")
    text = horae("job", "apply", "-f", str(file), "--dry-run", "-o", "table", color=True).stdout
    assert click.style('  ~ schedule: "0 2 * * *" → "0 3 * * *"', fg="yellow") in text
    assert click.style('  + labels.env: "prod"', fg="green") in text
    assert click.style('  - labels.tier: "gold"', fg="red") in text
    assert json.loads(horae("job", "show", "nightly").stdout)["version"] == 1


def test_no_color_disables_diff_colours(horae: Horae, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    assert "\x1b" not in horae("job", "apply", "-f", str(file), "--diff", "-o", "table", color=True).stdout


def test_exported_jobs_apply_unchanged(horae: Horae) -> None:
    horae(
        *("job", "create", "--name", "report", "--schedule", "0 2 * * *", "--schedule", "0 3 * * *"),
        *("--tz", "Asia/Tokyo"),
        *("--url", "https://billing.example/r", "--args", '{"on": [null, 1.5, "no"]}', "--priority", "high"),
        *("--notify-url", "https://alerts.example/x", "--keep-days", "7", "--run-on", "zone=eu"),
    )
    horae("job", "create", "--name", "once", "--run-at", "2030-01-01T09:00:00", "--tz", "Asia/Tokyo", "--noop")
    for name in ("report", "once"):
        shown = horae("job", "show", name, "-o", "yaml").stdout
        assert summary(horae("job", "apply", "-f", "-", input=shown)) == {"unchanged": 1}
        as_json = horae("job", "show", name, "-o", "json").stdout
        assert summary(horae("job", "apply", "-f", "-", input=as_json)) == {"unchanged": 1}
    listed = horae("job", "list", "--all", "-o", "yaml").stdout
    assert summary(horae("job", "apply", "-f", "-", input=listed)) == {"unchanged": 2}
    shown = yaml.safe_load(horae("job", "show", "report", "-o", "yaml").stdout)
    missing = [name for name in JobRequest.__struct_fields__ if name not in shown]
    assert missing == ["run_in", "first_tick_at", "idempotency_key"]


@pytest.mark.slow
def test_rejected_document_does_not_block_the_others(horae: Horae, file: Path) -> None:
    more = (
        '---\nname: bad\nschedule: "61 * * * *"\ntz: UTC\ntarget: {type: noop}\nretires: 3\n---\n[]\n---\nname: beat\n'
    )
    file.write_text(file.read_text() + more + "---\nplain\n")
    result = horae("job", "apply", "-f", str(file), exit_code=1)
    assert summary(result) == {"created": 2, "refused": 3}
    errors = dict(line.split(": ", 1) for line in result.stderr.splitlines() if line.startswith("rejected"))
    assert "max_retries" in errors.pop(f"rejected {file}:3:retires (line 17)")
    assert f"{file}:2 (line 9)" in errors.pop(f"rejected {file}:5:name (line 21)")
    assert list(errors) == [f"rejected {file}:6 (line 23)"]


def test_server_rejection_names_the_field(horae: Horae, file: Path) -> None:
    file.write_text("name: a\nschedule: '@every 5s'\ntarget: {type: noop}\nexclude_calendars: [nowhere]\n")
    result = horae("job", "apply", "-f", str(file), "-o", "table", exit_code=1)
    assert f"rejected {file}:1:exclude_calendars" in result.stderr
    assert result.stdout == "0 created, 0 updated, 0 unchanged, 0 pruned, 1 rejected\n"


def test_past_run_at_is_rejected_only_for_new_jobs(horae: Horae, server: Server) -> None:
    body = "name: once\nrun_at: 2001-01-01T00:00:00Z\ntarget: {type: noop}\n"
    assert "run_at" in horae("job", "apply", "-f", "-", input=body, exit_code=1).stderr
    server.backend.set_time(978_307_000_000)
    horae("job", "create", "--name", "once", "--run-at", "2001-01-01T00:00:00Z", "--noop")
    server.backend.set_time(NOW_MS)
    assert summary(horae("job", "apply", "-f", "-", input=body)) == {"unchanged": 1}


@pytest.mark.slow
def test_prune_is_skipped_if_a_manifest_is_unreadable(horae: Horae, file: Path) -> None:
    horae("job", "apply", "-f", str(file))
    for text in ("schedule: '@daily'\n", "a: [\n"):
        file.write_text(text)
        result = horae("job", "apply", "-f", str(file), "--prune", "--team", "billing", "--yes", exit_code=1)
        assert "Nothing was pruned" in result.stderr
    assert len(json.loads(horae("job", "list").stdout)["items"]) == 2


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (("--prune", "--yes", "-f", "-"), "pipe"),
        (("--source", ""), "--source"),
        (("--label", "a=b"), "--prune"),
        (("--prune", "--team", "billing"), "--yes"),
        (("--prune", "--team", "billing", "--label", "a!=b"), "NAME=VALUE"),
    ],
)
def test_unsafe_prune_options_are_usage_errors(
    horae: Horae, file: Path, options: tuple[str, ...], expected: str
) -> None:
    assert expected in horae("job", "apply", "-f", str(file), *options, exit_code=2).stderr


def test_prune_prompts_on_a_terminal(horae: Horae, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text(JOBS.replace("nightly", "old"))
    horae("job", "apply", "-f", str(file))
    file.write_text(JOBS)
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda self: True, raising=False)
    prune_args = ("job", "apply", "-f", str(file), "--prune", "--team", "billing", "-o", "json")
    result = horae(*prune_args, input="n\n", exit_code=1)
    assert "  - billing/old" in result.stderr and '"created": 0' in result.stdout
    assert summary(horae(*prune_args, input="y\n"))["pruned"] == 1


def test_state_field_pauses_and_resumes_the_job(horae: Horae, file: Path) -> None:
    file.write_text(JOBS.split("---")[0] + "state: paused\npause_reason: not yet\n")
    assert summary(horae("job", "apply", "-f", str(file))) == {"created": 1}
    job = json.loads(horae("job", "show", "nightly").stdout)
    assert (job["state"], job["pause_reason"], job["starts_at"]) == ("paused", "not yet", None)
    assert summary(horae("job", "apply", "-f", str(file))) == {"unchanged": 1}
    edit(file, "state: paused", "state: active")
    edit(file, "0 2 * * *", "0 3 * * *")
    result = json.loads(horae("job", "apply", "-f", str(file)).stdout)
    assert [change["path"] for change in result["items"][0]["changes"]] == ["schedule", "state"]
    job = json.loads(horae("job", "show", "nightly").stdout)
    assert (job["state"], job["schedule"]) == ("active", "0 3 * * *")
    horae("job", "pause", "nightly")
    edit(file, "state: active\n", "")
    assert summary(horae("job", "apply", "-f", str(file))) == {"unchanged": 1}
    file.write_text(file.read_text() + "state: asleep\n")
    assert "must be one of active, paused" in horae("job", "apply", "-f", str(file), exit_code=1).stderr
    file.write_text("name: once\nrun_at: 2030-01-01T00:00:00Z\ntarget: {type: noop}\nstate: paused\n")
    assert summary(horae("job", "apply", "-f", str(file))) == {"created": 1}
    assert json.loads(horae("job", "show", "once").stdout)["state"] == "paused"


@pytest.mark.slow
@pytest.mark.parametrize("state", ["active", "paused"])
def test_an_exported_quarantined_job_can_be_applied(horae: Horae, file: Path, state: str) -> None:
    file.write_text(JOBS + f"state: {state}\n")
    horae("job", "apply", "-f", str(file))
    original = json.loads(horae("job", "show", "beat").stdout)
    quarantined = original | {"state": "quarantined"}
    for document in (original, quarantined):
        assert diff_job(read_desired(document, team=None, now_ms=0), quarantined) == []
    file.write_text(yaml.safe_dump(quarantined | {"name": "copy"}))
    assert summary(horae("job", "apply", "-f", str(file))) == {"created": 1}
    assert json.loads(horae("job", "show", "copy").stdout)["state"] == state


@pytest.mark.slow
def test_masked_target_secret_is_preserved(horae: Horae, server: Server, file: Path) -> None:
    file.write_text(JOBS.split("---")[0].replace("{type: http,", f"{{type: http, signing_secret: {SECRET},"))
    assert summary(horae("job", "apply", "-f", str(file))) == {"created": 1}
    assert summary(horae("job", "apply", "-f", str(file))) == {"unchanged": 1}
    assert SECRET not in horae("job", "apply", "-f", str(file), "--diff", "-o", "table").stdout
    file.write_text(horae("job", "show", "nightly", "-o", "yaml").stdout)
    assert SECRET not in file.read_text()
    assert summary(horae("job", "apply", "-f", str(file))) == {"unchanged": 1}
    edit(file, "X-Env: prod", "X-Other: test")
    edit(file, "timeout_s: 60.0", "timeout_s: 5")
    edit(file, "args: null", "args: {a: 1}")
    assert summary(horae("job", "apply", "-f", str(file))) == {"updated": 1}
    [job] = server.backend.jobs()
    assert (job.target.signing_secret, job.target.headers, job.timeout_s) == (SECRET, {"X-Other": "test"}, 5)  # type: ignore[union-attr]
    edit(file, "args: {a: 1}", "args: {a: null}")
    assert summary(horae("job", "apply", "-f", str(file))) == {"updated": 1}
    assert json.loads(horae("job", "show", "nightly").stdout)["args"] == {"a": None}
    edit(file, "name: nightly", "name: another")
    assert "target.signing_secret" in horae("job", "apply", "-f", str(file), exit_code=1).stderr


@pytest.mark.slow
def test_masked_notification_secret_is_preserved(horae: Horae, server: Server, file: Path) -> None:
    notify = f"notify: {{url: 'https://a.example/alerts', signing_secret: {SECRET}}}\n"
    file.write_text("name: told\nschedule: '@every 5s'\ntarget: {type: noop}\n" + notify)
    assert summary(horae("job", "apply", "-f", str(file))) == {"created": 1}
    file.write_text(horae("job", "show", "told", "-o", "yaml").stdout)
    assert SECRET not in file.read_text()
    assert summary(horae("job", "apply", "-f", str(file))) == {"unchanged": 1}
    edit(file, "timeout_s: 60.0", "timeout_s: 5")
    assert summary(horae("job", "apply", "-f", str(file))) == {"updated": 1}
    [job] = server.backend.jobs()
    assert job.notify is not None and (job.notify.signing_secret, job.timeout_s) == (SECRET, 5)
    edit(file, "name: told", "name: another")
    assert "notify.signing_secret" in horae("job", "apply", "-f", str(file), exit_code=1).stderr


@pytest.mark.slow
def test_version_conflict_is_retried(horae: Horae, server: Server, file: Path) -> None:
    horae("job", "apply", "-f", str(file))
    edit(file, "0 2 * * *", "0 3 * * *")
    tries = []

    async def late(put_many: Any, puts: Any) -> Any:
        tries.append(puts[0].expected_version)
        if len(tries) == 1:
            raise PreconditionFailed
        return await put_many(puts)

    server.backend.intercept("jobs.put_many", late)
    assert summary(horae("job", "apply", "-f", str(file))) == {"updated": 1, "unchanged": 1}
    assert tries == [1, 1]
    server.backend.intercept("jobs.put_many", lambda *_, **__: late_always())
    edit(file, "0 3 * * *", "0 4 * * *")
    assert "concurrently" in horae("job", "apply", "-f", str(file), exit_code=1).stderr


async def late_always() -> None:
    raise PreconditionFailed


@pytest.mark.slow
def test_summary_is_printed_when_the_cluster_is_unavailable(horae: Horae, server: Server, file: Path) -> None:
    server.backend.fail_with(Unavailable())
    result = horae("job", "apply", "-f", str(file), exit_code=3)
    assert summary(result) == {"not_tried": 2}
    with socket.create_server(("127.0.0.1", 0)) as closed:
        address = f"127.0.0.1:{closed.getsockname()[1]}"
    assert address in horae("job", "apply", "-f", str(file), "--server", address, exit_code=3).stderr


@pytest.mark.slow
def test_change_that_is_not_yet_effective_is_reported(horae: Horae, server: Server, file: Path) -> None:
    horae("job", "apply", "-f", str(file))
    [nightly] = [job for job in server.backend.jobs() if job.name == "nightly"]
    server.backend.claim(server.backend.fire(nightly.job_id))
    edit(file, "0 2 * * *", "0 3 * * *")
    assert "not effective yet" in horae("job", "apply", "-f", str(file), "-o", "table").stdout


def test_input_without_jobs_is_an_error(horae: Horae) -> None:
    horae("job", "apply", "-f", "-", input="# nothing\n", exit_code=2)
    assert CliRunner().invoke(main, ["job", "apply"]).exit_code == 2
    kubernetes = "apiVersion: batch/v1\nkind: CronJob\n"
    assert "horae k8s import" in horae("job", "apply", "-f", "-", input=kubernetes, exit_code=1).stderr


@pytest.mark.slow
def test_team_option_applies_to_jobs_without_a_team(horae: Horae, file: Path) -> None:
    horae("job", "apply", "-f", str(file), "--team", "ops")
    teams = {job["name"]: job["team"] for job in json.loads(horae("job", "list").stdout)["items"]}
    assert teams == {"nightly": "billing", "beat": "ops"}
