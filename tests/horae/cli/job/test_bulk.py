"""Tests for pausing, resuming and deleting several jobs."""

import json
import shlex
from typing import Any

import pytest

from node.interface.errors import Unavailable
from tests.support.horae.cli import Horae, create, throttle
from tests.support.httpapi.threaded import Server


@pytest.fixture
def jobs(horae: Horae) -> None:
    create(horae, "--name", "a", "--label", "env=prod", "--label", "db=orders")
    create(horae, "--name", "b", "--label", "env=prod", "--team", "red")
    create(horae, "--name", "c", "--label", "env=test")


def paused(server: Server) -> str:
    return "".join(sorted(job.name for job in server.backend.jobs() if job.paused_ms is not None))


def results(result: Any) -> dict[str, str]:
    return {item["name"]: item["result"] for item in json.loads(result.stdout)["items"]}


@pytest.mark.slow
def test_selection(horae: Horae, server: Server, jobs: None) -> None:
    for flags, names in [
        ("-l env=prod", "ab"),
        ("-l env==prod,db", "a"),
        ("-l env -l db=orders", "a"),
        ("-l env=prod --team red", "b"),
        ("--all --team default", "ac"),
        ("c b c", "bc"),
    ]:
        assert "".join(sorted(results(horae("job", "pause", *flags.split(), "--dry-run")))) == names
        assert paused(server) == ""
        horae("job", "pause", *flags.split())
        assert paused(server) == names
        resumed = results(horae("job", "resume", "--all"))
        assert resumed == {name: "resumed" if name in names else "unchanged" for name in "abc"}


def test_dry_run_fails_where_the_command_would(horae: Horae, jobs: None) -> None:
    command = ("job", "pause", "-l", "env=prod", "--until", "2020-01-01T00:00:00Z")
    tried, made = horae(*command, "--dry-run", exit_code=1), horae(*command, exit_code=1)
    assert results(tried) == {"a": "failed", "b": "failed"}
    assert tried.stderr == made.stderr


def test_unclear_selection_changes_nothing(horae: Horae, server: Server, jobs: None) -> None:
    selectors = ["''", "' '", "env=prod,", "env!=prod", "'!env'", "'env in (prod,test)'", "'n>1'", "=prod"]
    others = ["", "''", "--team red", "--all --team ''", "a -l env", "--all -l env", "a b --version 1"]
    for flags in [*(f"-l {selector}" for selector in selectors), *others]:
        horae("job", "delete", "--yes", *shlex.split(flags), exit_code=2)
    assert "No jobs match" in horae("job", "delete", "--yes", "-l", "env=", exit_code=1).stderr
    assert len(server.backend.jobs()) == 3


def test_delete_needs_confirmation(horae: Horae, server: Server, jobs: None, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "--yes" in horae("job", "delete", "-l", "env=prod", input="y\n", exit_code=2).stderr
    monkeypatch.setattr("horae.cli.job.bulk.is_interactive", lambda: True)
    assert "red/b\nDelete 2 jobs?" in horae("job", "delete", "-l", "env=prod", input="\n", exit_code=1).stderr
    assert horae("job", "delete", "a", "--dry-run", "-o", "table").stdout.endswith("dry run: 1 would be deleted\n")
    assert len(server.backend.jobs()) == 3
    monkeypatch.setattr("click.confirm", lambda *_, **__: horae("job", "update", "b", "--label", "env=keep"))
    assert results(horae("job", "delete", "-l", "env=prod", exit_code=1)) == {"a": "deleted", "b": "failed"}
    horae("job", "delete", "b", "c", "--yes")
    assert server.backend.jobs() == []


def test_delete_says_how_many_runs_it_drops(horae: Horae) -> None:
    create(horae, "--name", "a", "--run-on", "zone=none")
    horae("job", "run", "a")
    assert "(drops 1 due run)" in horae("job", "delete", "a", "--dry-run", "-o", "table").stdout
    assert json.loads(horae("job", "delete", "--all", "--yes").stdout)["items"][0]["dropped_runs"] == 1


@pytest.mark.slow
def test_unknown_name_does_not_stop_the_others(horae: Horae, server: Server, jobs: None) -> None:
    result = horae("job", "pause", "a", "x\x1b[2J", "b", "-o", "table", exit_code=1, color=True)
    assert result.stdout == "paused default/a\npaused red/b\n2 paused, 1 failed\n"
    assert "not found" in result.stderr and "\x1b[2J" not in result.stderr


@pytest.mark.slow
def test_rate_limit_is_waited_out_and_an_outage_is_reported(
    horae: Horae, server: Server, jobs: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unreliable(original: Any, changes: Any) -> Any:
        return [*await original(changes[:1]), Unavailable("No quorum.")]

    server.backend.intercept("jobs.change_many", unreliable)
    throttle(monkeypatch, 20)
    summary = json.loads(horae("job", "pause", "-l", "env=prod", exit_code=3).stdout)["summary"]
    assert (summary["paused"], summary["not_confirmed"]) == (1, 1)
    assert paused(server) in ("a", "b")


def test_a_lasting_rate_limit_is_reported(
    horae: Horae, server: Server, jobs: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    throttle(monkeypatch, 1000)
    monkeypatch.setattr("horae.cli.support.client.THROTTLED_FOR_S", 0.01)
    assert json.loads(horae("job", "pause", "-l", "env=prod", exit_code=1).stdout)["summary"]["failed"] == 2


def test_many_jobs_get_a_summary(horae: Horae, jobs: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.job.bulk.NAMES_SHOWN_MAX", 2)
    assert len(horae("job", "pause", "--all", "--dry-run", "-o", "table").stdout.splitlines()) == 4
    assert horae("job", "pause", "--all", "-o", "table").stdout == "3 paused\n"
    assert results(horae("job", "resume", "--all")) == dict.fromkeys("abc", "resumed")
    failed = horae("job", "pause", "x", "y", "z", "-o", "table", exit_code=1)
    assert (failed.stdout, failed.stderr.count("failed"), "1 more" in failed.stderr) == ("3 failed\n", 2, True)
