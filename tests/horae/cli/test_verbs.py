"""Every verb that people look for is there; colours are for terminals."""

from __future__ import annotations

import click
import pytest

from horae.cli.main import main
from horae.cli.support.output import fields, table
from tests.support.horae.commands import commands
from tests.support.horae.cli import Horae

VERBS = {
    "": "serve dev demo bench audit",
    "job": "create list show apply pause resume run backfill delete batch",
    "run": "list show logs cancel redrive complete heartbeat",
    "schedule": "preview",
    "crontab": "import",
    "k8s": "import",
    "cluster": "status transfer drain add remove backup restore",
    "token": "create list revoke bootstrap",
    "team": "set list",
    "calendar": "set list delete",
    "chaos": "sim live",
}


def test_all_public_commands_exist() -> None:
    found = {" ".join(path) for path, _ in commands(main)}
    wanted = {f"{group} {verb}".strip() for group, verbs in VERBS.items() for verb in verbs.split()}
    assert wanted - found == set()


def test_only_state_columns_are_coloured() -> None:
    text = table(["NAME", "STATE", "LIVE"], [["dead", "dead", "yes"], ["paused", "paused", "no"]])
    red, green, yellow = (click.style(word, fg=word).partition(word)[0] for word in ("red", "green", "yellow"))
    head, first, second = text.splitlines()
    assert head == click.unstyle(head)
    assert first == f"dead    {red}dead  \x1b[0m  {green}yes\x1b[0m"
    assert second == f"paused  {yellow}paused\x1b[0m  {red}no\x1b[0m"
    assert fields([("name", "dead"), ("state", "dead")]) == f"name   dead\nstate  {red}dead\x1b[0m"


def test_colours_are_omitted_in_pipes_and_with_no_color(horae: Horae, monkeypatch: pytest.MonkeyPatch) -> None:
    horae("job", "create", "--name", "beat", "--schedule", "@every 5s", "--noop")
    colored = horae("job", "list", "-o", "table", color=True).stdout
    assert "\x1b[32mactive" in colored
    assert horae("job", "list", "-o", "table").stdout == click.unstyle(colored)
    monkeypatch.setenv("NO_COLOR", "1")
    assert "\x1b" not in horae("job", "list", "-o", "table", color=True).stdout
