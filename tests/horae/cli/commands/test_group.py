"""Tests for the `horae group` commands."""

import json
from typing import Any

from tests.support.horae.cli import Horae, create


def test_each_command_changes_only_what_it_names(horae: Horae) -> None:
    def settings(verb: str, *options: str) -> tuple[Any, ...]:
        group = json.loads(horae("group", verb, "mail", "--team", "red", *options).stdout)
        return group["max_concurrent"], group["max_per_s"], group["paused"]

    assert settings("set", "--max-concurrent", "2") == (2, None, False)
    assert settings("pause") == (2, None, True)
    assert settings("set", "--max-per-s", "0.5") == (2, 0.5, True)
    assert settings("set", "--max-concurrent", "none") == (None, 0.5, True)
    assert settings("resume") == settings("show") == (None, 0.5, False)
    assert horae("group", "list", "-o", "table").stdout.splitlines()[1].split()[:4] == ["mail", "red", "-", "0.5"]
    assert "--max-per-s" in horae("group", "set", "mail", "--max-per-s", "nan", exit_code=2).stderr
    horae("group", "delete", "mail", exit_code=1)
    horae("group", "delete", "mail", "--team", "red")
    assert json.loads(horae("group", "list").stdout)["items"] == []


def test_delete_names_the_job_that_uses_the_group(horae: Horae) -> None:
    horae("group", "set", "mail", "--max-concurrent", "1")
    create(horae, "--group", "mail")
    assert "default/beat" in horae("group", "delete", "mail", exit_code=1).stderr
