"""Declared teams, calendars and groups, drift, and dry runs that agree with the real apply."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from httpapi.middleware.authorization import Access
from tests.support.examples import EXAMPLES
from tests.support.horae.cli import Horae, shown_job, throttle
from tests.support.httpapi.threaded import Server, serve_in_thread

JOB = {"name": "a", "team": "billing", "schedule": "@every 1h", "target": {"type": "noop"}}
COMMAND = JOB | {"target": {"type": "command", "argv": ["true"]}}
TEAM = {"kind": "Team", "name": "billing"}
CALENDAR = {"kind": "Calendar", "name": "off", "days": ["2030-01-02", "2030-01-01"]}
GROUP = {"kind": "Group", "name": "db", "team": "billing", "max_per_s": 5}
USER = JOB | {"group": "db", "exclude_calendars": ["off"]}
NOTIFY = {"url": "https://a.example", "signing_secret": "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"}


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    with serve_in_thread(lambda backend: backend.app(access=Access(requires_tokens=True))) as server:
        monkeypatch.setenv("HORAE_TOKEN", server.backend.create_token("admin"))
        yield server


def apply(horae: Horae, documents: list[Any], *flags: str, **options: Any) -> str:
    """Return the sorted results, with `!FIELD` for a rejection."""
    items = json.loads(horae("job", "apply", "-f", "-", *flags, input=json.dumps(documents), **options).stdout)["items"]
    return " ".join(sorted(f"!{item['errors'][0]['path']}" if item["errors"] else item["result"] for item in items))


def assert_both(horae: Horae, documents: list[Any], expected: str, **options: Any) -> None:
    """Check the results of a dry run, and then those of the real apply."""
    for flags in (["--diff"], []):
        assert apply(horae, documents, *flags, exit_code=int("!" in expected), **options) == expected, flags


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "documents", "expected"),
    [
        ([], [USER, GROUP, CALENDAR, TEAM], "created created created created"),
        ([JOB], [USER, GROUP, CALENDAR], "created created updated"),
        ([], [USER, GROUP], "!exclude_calendars created"),
        ([], [USER, GROUP, CALENDAR | {"tz": "Mars"}], "!exclude_calendars !tz created"),
        ([], [USER, GROUP | {"team": "other"}, CALENDAR], "!group created created"),
        ([TEAM | {"target_types": []}], [COMMAND], "!target.type"),
        ([TEAM | {"target_types": []}], [COMMAND, TEAM | {"target_types": ["command"]}], "created updated"),
        ([], [COMMAND, TEAM | {"target_types": []}], "!target.type created"),
        ([], [JOB, JOB | {"name": "b"}, TEAM | {"max_jobs": 1}], "!team created created"),
        ([JOB, TEAM | {"max_jobs": 1}], [JOB | {"name": "b"}, TEAM | {"max_jobs": None}], "created updated"),
        ([JOB, TEAM | {"max_jobs": 1}], [JOB | {"name": "b"}, TEAM], "! !team"),
        ([JOB | {"idempotency_key": "k"}], [JOB | {"name": "b", "idempotency_key": "k"}], "!"),
        ([], [JOB | {"state": "paused", "pause_reason": "a\nb"}], "!pause_reason"),
        ([JOB | {"state": "paused"}], [JOB | {"name": "b", "renamed_from": "a", "state": "active"}], "updated"),
        ([], [TEAM | {"notify": {"url": "http://169.254.169.254/"}}], "!notify.url"),
        ([], [CALENDAR, CALENDAR, JOB | {"name": "off"}], "!name created created"),
        ([JOB], [JOB | {"team": "biling"}, GROUP | {"team": "biling"}], "!team !team"),
        ([], [JOB | {"team": "biling"}, TEAM], "!team created"),
        ([], [JOB | {"team": "biling"}, JOB, JOB | {"name": "b"}], "!team created created"),
        ([JOB], [JOB | {"team": "billings"}, TEAM | {"name": "billings"}], "created created"),
    ],
)
def test_dry_run_agrees_with_apply(horae: Horae, before: list[Any], documents: list[Any], expected: str) -> None:
    if before:
        apply(horae, before)
    assert_both(horae, documents, expected)


def test_a_limit_counts_all_declarations(horae: Horae, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.jobs.calendars.CALENDARS_MAX", 1)
    assert_both(horae, [CALENDAR, CALENDAR | {"name": "more"}], "! created")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("role", "documents", "expected"),
    [
        ("editor", [TEAM | {"notify": NOTIFY}, CALENDAR, GROUP, USER], "created unchanged unchanged updated"),
        ("editor", [TEAM | {"name": "search"}, JOB | {"team": "search"}], "! skipped"),
        ("admin", [TEAM | {"weight": 9}, CALENDAR | {"days": []}], "! !"),
        ("operator", [JOB | {"state": "paused"}, JOB | {"name": "b"}], "! updated"),
        ("viewer", [JOB, GROUP], "! unchanged"),
    ],
)
def test_permissions_of_a_team(horae: Horae, server: Server, role: Any, documents: list[Any], expected: str) -> None:
    apply(horae, [TEAM | {"notify": NOTIFY}, CALENDAR, JOB])
    assert_both(horae, documents, expected, env={"HORAE_TOKEN": server.backend.create_token(role, "billing")})


def test_other_dry_runs_ask_the_cluster(horae: Horae, server: Server, tmp_path: Path) -> None:
    (file := tmp_path / "jobs.json").write_text(json.dumps(JOB))
    horae("job", "apply", "-f", str(file))
    horae("job", "update", "a", "--group", "none", "--dry-run", exit_code=1)
    horae("job", "update", "a", "--name", "b")
    horae("job", "update", "b", "--name", "a")
    apply(horae, [JOB | {"name": "b"}])
    assert "has this name" in horae("job", "rollback", "a", "--dry-run", exit_code=1).stderr
    file.write_text("[]")
    prune = ("job", "apply", "-f", str(file), "--prune", "--team", "billing", "--diff", "--exit-code")
    horae(*prune, exit_code=4)
    viewer = {"HORAE_TOKEN": server.backend.create_token("viewer")}
    assert "role editor" in horae(*prune, exit_code=1, env=viewer).stderr
    assert "role editor" in horae(*prune[:-2], "--yes", exit_code=1, env=viewer).stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        "team set billing --weight 2",
        "calendar set holidays --day 2030-01-01",
        "group set ledger --team billing --max-concurrent 2",
        "job update invoices --timeout 1m",
    ],
)
def test_drift_in_the_example_is_reported_and_repaired(horae: Horae, change: str) -> None:
    command = ("job", "apply", "-R", "-f", str(EXAMPLES / "repository"))
    horae(*command)
    horae(*change.split())
    assert json.loads(horae(*command, "--diff", "--exit-code", exit_code=4).stdout)["summary"]["updated"] == 1
    horae(*command)
    horae(*command, "--diff", "--exit-code")
    assert shown_job(horae, "invoices")["timeout_s"] == 300


@pytest.mark.slow
def test_apply_pauses_a_group_but_never_resumes_it(horae: Horae) -> None:
    def is_paused() -> bool:
        return bool(json.loads(horae("group", "show", "db", "--team", "billing").stdout)["paused"])

    running = GROUP | {"paused": False}
    assert_both(horae, [running], "created")
    horae("group", "pause", "db", "--team", "billing")
    for document, result in ((GROUP, "unchanged"), (running | {"max_per_s": 6}, "updated"), (running, "updated")):
        assert_both(horae, [document], result)
        assert is_paused()
    apply(horae, [GROUP], "--diff", "--exit-code")
    assert apply(horae, [running], "--diff", "--exit-code", exit_code=4) == "unchanged"
    text = horae("job", "apply", "-f", "-", "-o", "table", input=json.dumps(running)).stdout
    horae(*text.partition("`horae ")[2].partition("`")[0].split())
    apply(horae, [running], "--diff", "--exit-code")
    text = horae("job", "apply", "-f", "-", "-o", "table", input=json.dumps(GROUP | {"paused": True})).stdout
    assert "~ paused" in text
    assert is_paused()


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("job create --name a --run-in 1h --noop", ""),
        ("job apply -f -", "--- {name: a, schedule: '@every 1h', target: {type: noop}}"),
        ("crontab import - --tz UTC", "@daily /bin/true\n"),
    ],
)
def test_no_team_is_created_silently(horae: Horae, command: str, text: str) -> None:
    def run(team: str, exit_code: int = 0) -> str:
        return horae(*command.split(), "--team", team, "-o", "table", input=text, exit_code=exit_code).output

    assert "Team billing is new" in run("billing")
    assert 'did you mean "billing"' in run("biling", 1)
    horae("team", "create", "biling")
    horae("team", "create", "biling", exit_code=1)
    assert "is new" not in run("biling")


@pytest.mark.slow
def test_a_throttled_apply_waits(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    left = throttle(monkeypatch, 1)
    assert (apply(horae, [JOB]), left) == ("created", [])


@pytest.mark.parametrize("command", [["validate"], ["apply"], ["apply", "--diff"]])
def test_unread_subfolders_are_reported(horae: Horae, command: list[str]) -> None:
    arguments = ["job", *command, "-f", str(EXAMPLES / "repository")]
    assert "billing/jobs.yaml. Pass -R" in horae(*arguments).stderr
    assert "Pass -R" not in horae(*arguments, "-R").stderr


@pytest.mark.slow
def test_diff_omits_unchanged_jobs_and_defaults(horae: Horae) -> None:
    apply(horae, [JOB])
    documents = json.dumps([JOB, JOB | {"name": "b", "target": {"type": "http", **NOTIFY}}])
    text = horae("job", "apply", "-f", "-", "--diff", "-o", "table", input=documents).stdout
    assert text.startswith("would be created billing/b")
    assert text.count("+ target.") == 3
    assert NOTIFY["signing_secret"] not in text


@pytest.mark.slow
def test_changing_a_job_from_a_file_warns(horae: Horae, tmp_path: Path) -> None:
    (file := tmp_path / "a.json").write_text(json.dumps(JOB))
    horae("job", "apply", "-f", str(file))
    assert "a.json manages this job" in horae("job", "update", "a", "--timeout", "7s").stderr
    assert "manages" not in horae("job", "update", "a", "--timeout", "7s").stderr
    assert "a.json manages this job" in horae("job", "rollback", "a").stderr
    assert "manages" not in horae("job", "update", "a", "--name", "b").stderr


@pytest.mark.slow
def test_unknown_names_come_with_a_remedy(horae: Horae) -> None:
    apply(horae, [JOB, GROUP])
    assert "Did you mean a --team billing?" in horae("job", "history", "billing/a", exit_code=1).stderr
    assert "--team" not in horae("job", "history", "no such/a", exit_code=1).stderr
    assert "--team" in horae("group", "show", "db", exit_code=1).stderr
    assert "horae group set" in horae("job", "update", "a", "--group", "other", exit_code=1).stderr


@pytest.mark.slow
@pytest.mark.parametrize(("year", "state"), [(2001, "active"), (2034, "paused")])
def test_a_new_job_whose_pause_has_ended_gets_a_warning(horae: Horae, year: int, state: str) -> None:
    text = json.dumps(JOB | {"state": "paused", "paused_until": f"{year}-01-01T00:00:00Z"})
    for flags in (["--diff"], []):
        assert ("paused_until" in horae("job", "apply", "-f", "-", *flags, input=text).stderr) == (state == "active")
    assert shown_job(horae, "a")["state"] == state
