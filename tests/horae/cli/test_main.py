"""Tests for the root command: help, lazy loading and usage errors."""

import errno
import io
import os
import re
import subprocess
import sys
from typing import get_args

import click
import pytest
from click.testing import CliRunner

from horae.cli.main import COMMANDS, main
from horae.cli.support.output import cell, show
from statemachine.model.job_spec import NotifyEvent
from tests.support.horae.commands import commands

LOADED_LATE = (
    "asyncio",
    "aiohttp",
    "httpx",
    "msgspec",
    "rich",
    "lmdb",
    "pysyncobj",
    "uvloop",
    "httpapi",
    "statemachine",
    "yaml",
)


def test_help_lists_every_command() -> None:
    result = CliRunner().invoke(main, ["--help"])
    assert result.exit_code == 0
    for name, command in COMMANDS.items():
        assert f"  {name} " in result.output
        assert command.summary in result.output


def test_help_lists_commands_under_headings_before_the_options() -> None:
    text = CliRunner().invoke(main, ["--help"]).output
    assert text.index("Get started:\n  demo ") < text.index("Jobs and runs:\n  job ") < text.index("Options:")


@pytest.mark.parametrize("verb", ["create", "update"])
def test_job_help_lists_each_option_once_and_the_common_ones_first(verb: str) -> None:
    text = CliRunner().invoke(main, ["job", verb, "--help"]).output
    option = re.compile(r"^  (?:-\w, )?(--[\w-]+)", re.MULTILINE)
    sections = [option.findall(section) for section in re.split(r"^\w.*:$", text, flags=re.MULTILINE)[1:]]
    assert {"--name", "--schedule", "--url", "--command", "--timeout"} <= set(sections[0])
    assert all(sections)
    command = dict(commands(main))["job", verb]
    declared = [param for param in command.get_params(click.Context(command)) if isinstance(param, click.Option)]
    listed = [name for section in sections for name in section]
    assert len(listed) == len(set(listed)) == len(declared)


def test_job_help_explains_each_event_and_the_default_time_zone() -> None:
    text = " ".join(CliRunner().invoke(main, ["job", "create", "--help"]).output.split())
    assert [event for event in get_args(NotifyEvent) if f" {event} (" not in text] == []
    assert "default is UTC" in text


def test_job_help_does_not_repeat_text_that_target_types_share() -> None:
    text = " ".join(CliRunner().invoke(main, ["job", "create", "--help"]).output.split())
    assert text.count("Exit codes that end the run") == 1


@pytest.mark.slow
def test_every_command_has_an_example_in_its_help() -> None:
    for path, command in [((), main), *commands(main)]:
        result = CliRunner().invoke(main, [*path, "--help"])
        assert result.exit_code == 0, path
        assert "horae " + " ".join(path) in result.output.split("Example", 1)[1], path
        assert command.help, path


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "allowed"),
    [
        (["--help"], ()),
        (["--version"], ()),
        (["job", "--help"], ()),
        (["job", "create", "--help"], ("msgspec", "statemachine")),  # its flags come from the job spec
    ],
)
def test_help_loads_no_library_but_click(arguments: list[str], allowed: tuple[str, ...]) -> None:
    forbidden = [name for name in LOADED_LATE if name not in allowed]
    script = (
        "import sys\n"
        "from horae.cli.main import main\n"
        f"main({arguments!r}, standalone_mode=False)\n"
        f"sys.exit(', '.join(name for name in {forbidden!r} if name in sys.modules) or 0)"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")


def test_missing_command_module_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(COMMANDS, "broken", COMMANDS["job"]._replace(module="horae.cli.commands.missing"))
    assert isinstance(CliRunner().invoke(main, ["broken"]).exception, ModuleNotFoundError)


@pytest.mark.parametrize("name", COMMANDS)
def test_summary_matches_the_first_line_of_the_help(name: str) -> None:
    command = dict(commands(main))[(name,)]
    assert (command.help or "").splitlines()[0] == COMMANDS[name].summary


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["jub", "list"], "Did you mean 'job'?"),
        (["job", "create"], "--name"),
        (["job", "create", "--name", "a", "--noop"], "one of --schedule, --run-at and --run-in"),
        (["job", "create", "--name", "a", "--schedule", "@daily", "--run-at", "2030-01-01T00:00Z"], "one of"),
        (["job", "create", "--name", "a", "--schedule", "@daily"], "exactly one of --url"),
        (
            ["job", "create", "--name", "a", "--schedule", "@daily", "--noop", "--method", "PUT"],
            "--method",
        ),
        (["job", "create", "--name", "a", "--schedule", "@daily", "--url", "http://a", "--header", "b"], "Name: value"),
        (["job", "create", "--name", "a", "--schedule", "@daily", "--noop", "--args", "{"], "--args:"),
        (["job", "create", "--name", "a", "-f", "-"], "--name"),
        (["job", "list", "--limit", "0"], "--limit"),
        (["job", "list", "--server", "ftp://a"], "ftp://a"),
        (["job", "list", "-o", "xml"], "xml"),
        (["run", "list", "--since", "soon"], "--since"),
    ],
)
def test_usage_error_exits_with_2_and_names_the_problem(arguments: list[str], message: str) -> None:
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == 2
    assert message in result.output


@pytest.mark.parametrize("arguments", [["job", "show", "a\udcff"], ["job", "create", "--name", "\udcff", "--noop"]])
def test_non_utf8_argument_is_a_usage_error(arguments: list[str]) -> None:
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == 2
    assert "UTF-8" in result.output


class FullDisk(io.StringIO):
    def write(self, text: str) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_write_error_is_reported_without_a_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdout", FullDisk())
    with pytest.raises(click.ClickException, match="No space left"):
        show({"a": 1}, "table", str)


def test_closed_stdout_is_tolerated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdout", None)
    show({"a": 1}, None, str)


def test_run_ids_are_never_truncated() -> None:
    longest = f"{0:012x}-{'0' * 26}-m{'0' * 26}"
    assert cell(longest) == longest


VERBS = {
    "": "serve dev demo bench audit",
    "job": "create list show apply pause resume run backfill delete batch",
    "run": "list show logs cancel dead redrive dismiss complete heartbeat",
    "schedule": "preview",
    "crontab": "import",
    "k8s": "import",
    "cluster": "status transfer drain add remove backup restore recover defrag verify-backup",
    "token": "create list revoke bootstrap",
    "team": "set list",
    "calendar": "set list delete",
    "chaos": "sim live",
}


def test_all_public_commands_exist() -> None:
    found = {" ".join(path) for path, _ in commands(main)}
    wanted = {f"{group} {verb}".strip() for group, verbs in VERBS.items() for verb in verbs.split()}
    assert wanted - found == set()
