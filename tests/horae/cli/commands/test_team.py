"""Tests for `horae team`."""

import json
from typing import Any

import pytest

from httpapi.middleware.authorization import Access
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import serve_in_thread


def settings(horae: Horae, team: str) -> tuple[Any, ...]:
    shown = json.loads(horae("team", "show", team).stdout)
    return shown["max_concurrent"], shown["weight"], shown["max_jobs"], shown["version"]


@pytest.mark.slow
def test_set_changes_only_the_given_options(horae: Horae) -> None:
    horae("team", "set", "red", "--max-concurrent", "20", "--weight", "3")
    assert settings(horae, "red") == (20, 3, None, 1)
    horae("team", "set", "red", "--max-jobs", "9")
    assert settings(horae, "red") == (20, 3, 9, 2)
    response = json.loads(horae("team", "set", "red", "--max-concurrent", "none", "-o", "json").stdout)
    assert (response["max_concurrent"], response["weight"], response["version"]) == (None, 3, 3)


@pytest.mark.slow
def test_job_defaults_are_set_preserved_and_cleared(horae: Horae) -> None:
    horae("team", "set", "red", "--notify", '{"url": "http://127.0.0.1:9/"}', "--keep-runs", "50", "--keep-days", "7.5")
    horae("team", "set", "red", "--weight", "2")
    shown = json.loads(horae("team", "show", "red").stdout)
    assert (shown["notify"]["url"], shown["keep_runs"], shown["keep_days"]) == ("http://127.0.0.1:9/", 50, 7.5)
    assert '"url":"http://127.0.0.1:9/"' in horae("team", "show", "red", "-o", "table").stdout
    horae("team", "set", "red", "--notify", "none", "--keep-days", "none")
    shown = json.loads(horae("team", "show", "red").stdout)
    assert (shown["notify"], shown["keep_runs"], shown["keep_days"]) == (None, 50, None)
    assert "--notify" in horae("team", "set", "red", "--notify", "{", exit_code=2).stderr


def test_set_rejects_missing_or_invalid_options(horae: Horae) -> None:
    assert "--max-concurrent, --weight" in horae("team", "set", "red", exit_code=2).stderr
    assert "'few'" in horae("team", "set", "red", "--max-jobs", "few", exit_code=2).stderr
    assert "weight" in horae("team", "set", "red", "--weight", "5000", exit_code=1).stderr


def test_teams_are_listed_as_a_table_and_as_json(horae: Horae) -> None:
    create(horae, "--team", "blue")
    horae("team", "set", "red", "--max-concurrent", "2", "--target-types", "http,command")
    assert [item["team"] for item in json.loads(horae("team", "list").stdout)["items"]] == ["blue", "red"]
    lines = horae("team", "list", "--all", "-o", "table").stdout.splitlines()
    assert " ".join(lines[0].split()) == "TEAM MAX CONCURRENT CLAIMS WEIGHT MAX JOBS JOBS TARGET TYPES"
    assert lines[1].split() == ["blue", "-", "0", "1", "-", "1", "default"]
    assert lines[2].split()[-1] == "http,command"
    assert "--cursor" in horae("team", "list", "--limit", "1", "-o", "table").stdout


def test_team_is_shown_and_reset(horae: Horae) -> None:
    horae("team", "show", "red", exit_code=1)
    horae("team", "set", "red", "--weight", "4")
    shown = dict(line.split(maxsplit=1) for line in horae("team", "show", "red", "-o", "table").stdout.splitlines())
    assert (shown["weight"], shown["target_types"]) == ("4", "default")
    horae("team", "reset", "red", "--version", "9", exit_code=1)
    assert "reset team red" in horae("team", "reset", "red").stderr
    horae("team", "show", "red", exit_code=1)


def grants(horae: Horae, *options: str, **env: str) -> tuple[Any, Any]:
    saved = json.loads(horae("team", "set", "red", *options, env=env).stdout)
    return saved["target_types"], saved["namespaces"]


def test_a_plus_adds_to_a_grant(horae: Horae) -> None:
    assert grants(horae, "--target-types", "+grpc", "--namespaces", "+shop") == (None, None), "all were allowed"
    grants(horae, "--target-types", "command", "--namespaces", "shop")
    added = grants(horae, "--target-types", "+kubernetes", "--namespaces", "+default,+shop")
    assert added == (["command", "kubernetes"], ["shop", "default"])
    assert "namespaces" in horae("team", "set", "red", "--namespaces", "blog,+shop", exit_code=1).stderr


def test_a_plus_keeps_the_default_grant_of_a_cluster_with_tokens(horae: Horae) -> None:
    with serve_in_thread(lambda backend: backend.app(access=Access(requires_tokens=True))) as server:
        options = ("--server", server.address, "--target-types", "+kubernetes", "--namespaces", "+default")
        assert grants(horae, *options, HORAE_TOKEN=server.backend.create_token("admin")) == (
            ["http", "kubernetes"],
            ["default"],
        )
