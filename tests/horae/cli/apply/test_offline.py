"""Shared defaults, `horae job validate` and the JSON Schema. No cluster is running."""

import json
from pathlib import Path
from typing import Any

import jsonschema_rs
import pytest
import yaml
from click.testing import CliRunner

from horae.cli.apply.documents import read_documents
from horae.cli.main import main
from horae.cli.support.manifests import read_manifests
from tests.support.examples import EXAMPLES

JOB = "name: a\nschedule: '@every 1h'\ntarget: {type: noop}\n"
DEFAULTS = "kind: Defaults\n"


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def schema() -> Any:
    return jsonschema_rs.validator_for(json.loads(CliRunner().invoke(main, ["job", "schema"]).stdout))


def write(files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def validate(*flags: str) -> Any:
    result = CliRunner().invoke(main, ["job", "validate", *flags], catch_exceptions=False)
    report = json.loads(result.stdout)
    assert result.exit_code == bool(report["errors"])
    return report


@pytest.mark.parametrize(
    ("files", "place"),
    [
        ({"a.yaml": JOB + "tz: Mars"}, "a.yaml:1:tz (line 4)"),
        ({"a.yaml": JOB.replace("noop", "http")}, "a.yaml:1:target.url (line 3)"),
        ({"a.yaml": JOB, "b.yaml": JOB}, "b.yaml:1:name (line 1)"),
        ({"a.yaml": "name: a\nkind: Calender"}, "a.yaml:1:kind (line 2)"),
        ({"a.yaml": "kind: Team\nname: a b"}, "a.yaml:1:name (line 2)"),
        ({"a.yaml": "kind: Group\nname: a\nmax_concurrent: -1"}, "a.yaml:1:max_concurrent (line 3)"),
        ({"a.yaml": JOB + "team: biling\n---\nkind: Team\nname: billing"}, "a.yaml:1:team (line 4)"),
        (
            {"a.json": '[{"kind": "Calendar", "name": "a",\n"days": ["2030-01-01",\n"[\\","]}]'},
            "a.json:1[0]:days[1] (line 3)",
        ),
        ({"a.yaml": JOB, "_defaults.yaml": DEFAULTS + "tz: Mars"}, "_defaults.yaml:1:tz (line 2)"),
        ({"a.yaml": JOB, "_defaults.yaml": DEFAULTS + "retries: 1"}, "_defaults.yaml:1:retries (line 2)"),
        ({"a.yaml": f"{DEFAULTS}---\n{DEFAULTS}"}, "a.yaml:2:kind (line 3)"),
    ],
)
def test_an_error_names_file_field_and_line(files: dict[str, str], place: str) -> None:
    write(files)
    assert [error.partition(": ")[0] for error in validate("-f", ".")["errors"]] == [place]


def test_undeclared_references_are_listed_as_not_checked() -> None:
    write({"a.yaml": JOB + "exclude_calendars: [here, there]\n---\nkind: Calendar\nname: here\ndays: []"})
    report = validate("-f", ".")
    assert (report["errors"], report["not_checked"][0]) == ([], "that these calendars exist: there")


@pytest.mark.parametrize(
    ("shared", "own", "expected"),
    [
        ("labels: {a: x, b: x, c: x}", "labels: {b: y, c: null}", {"labels": {"a": "x", "b": "y"}}),
        ("exclude_calendars: [a]", "exclude_calendars: [b]", {"exclude_calendars": ["b"]}),
        ("timeout_s: 5m", "timeout_s: null", {}),
        ("args: {a: 1}", "args: {b: null}", {"args": {"a": 1, "b": None}}),
        ("target: {type: http}", "target: {url: 'http://a'}", {"target": {"type": "http", "url": "http://a"}}),
        ("target: {type: http, method: GET}", "target: {type: noop}", {"target": {"type": "noop"}}),
        ("team: red\ntz: UTC", "kind: Group", {"kind": "Group", "team": "red"}),
        ("team: red\nkeep_runs: 5", "kind: Team", {"kind": "Team"}),
    ],
)
def test_merge_rules(schema: Any, shared: str, own: str, expected: dict[str, Any]) -> None:
    write({"a.yaml": f"name: a\n{own}\n---\n{DEFAULTS}{shared}"})
    assert [one.body for one in read_documents(["."], team=None)[0]] == [{"name": "a", **expected}]
    schema.validate([one.body for one in read_manifests(["."])[0]])


@pytest.mark.parametrize("place", ["repo", "repo/red", "repo/red/a.yaml"])
def test_the_nearest_defaults_in_the_repository_win_however_a_file_is_named(place: str) -> None:
    write({"_defaults.yaml": DEFAULTS + "tz: UTC", "repo/.git": "", "repo/red/a.yaml": "name: a"})
    write(
        {"repo/_defaults.yaml": DEFAULTS + "team: all\npriority: 1", "repo/red/_defaults.yml": DEFAULTS + "team: red"}
    )
    [job], errors = read_documents([place], team="flag", is_recursive=True)
    assert (job.body, errors) == ({"name": "a", "team": "red", "priority": 1}, [])
    write({"repo/_defaults.yaml": "{"})
    documents, errors = read_documents([place], team=None, is_recursive=True)
    assert (documents, len(errors)) == ([], 1)


def test_another_users_defaults_in_a_shared_directory_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    write({"shared/_defaults.yaml": DEFAULTS, "shared/mine/a.yaml": JOB})
    Path("shared").chmod(0o1777)
    monkeypatch.setattr("os.getuid", lambda: -1)
    assert validate("-f", "shared/mine")["documents"] == 0


def test_the_examples_are_valid(schema: Any) -> None:
    files = [str(file) for file in (*EXAMPLES.glob("*.yaml"), *EXAMPLES.glob("repository/**/*.yaml"))]
    assert validate(*(f"--file={file}" for file in files))["errors"] == []
    for document in read_manifests(files)[0]:
        schema.validate(document.body)


@pytest.mark.parametrize(
    "fields",
    [
        {"shedule": "@daily"},
        {"overlap_policy": "never"},
        {"timeout_s": "soon"},
        {"timeout_s": True},
        {"labels": {"a": ["b"]}},
        {"target": {"type": "noop", "url": "http://a"}},
        {"kind": "Teams"},
        {"kind": "Team", "weight": 0},
        {"kind": "Calendar"},
        {"kind": "Defaults"},
    ],
)
def test_the_schema_rejects_mistakes(schema: Any, fields: dict[str, Any]) -> None:
    assert schema.is_valid({"name": "a", "run_at": "2030-01-01T09:00:00"})
    assert not schema.is_valid({"name": "a"} | fields)


@pytest.mark.parametrize(
    "text",
    [
        "{name: 1, schedule: '@every 1h', target: {type: command, argv: [sleep, 5], env: {PORT: 8080, DEBUG: true}}}",
        "{name: a, schedule: '@every 1h', target: {type: http, url: 'http://a.example', success_codes: 200}}",
        "{name: a, schedule: '@every 1h', target: {type: noop}, labels: {tier: 1.10}, state: paused, pause_reason: 42}",
        "{kind: Calendar, name: 2030, days: ['2030-01-01']}",
    ],
)
def test_the_schema_accepts_text_without_quotes_as_apply_does(schema: Any, text: str) -> None:
    write({"a.yaml": f"--- {text}"})
    assert validate("-f", "a.yaml")["errors"] == []
    schema.validate(yaml.safe_load(text))
