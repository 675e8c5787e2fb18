"""The request body that `horae job create` builds from its flags."""

import shlex
import subprocess
from pathlib import Path
from typing import Any

import click
import pytest

from executor.registry import REGISTRY
from horae.cli.support.job_options import JobCommand, build_request
from httpapi.formats.decode import build
from statemachine.model.job_spec import JobRequest
from tests.support.horae.cli import Horae, create, shown_job

ONE_TARGET = "exactly one of --url " + "".join(
    rf".*(--[\w-]+ \({kind}\)|--{kind})" for kind in REGISTRY if kind != "http"
)


def request(flags: str) -> dict[str, Any]:
    arguments = ["--name", "a", "--schedule", "@daily", *shlex.split(flags)]
    with JobCommand("create").make_context("create", arguments) as context:
        body = build_request(context.params)
    build(JobRequest, body)
    return body


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "target"),
    [
        ("--noop", {"type": "noop"}),
        ("--url http://a --method get", {"type": "http", "url": "http://a", "method": "GET"}),
        (
            "--url http://a --header 'A: b' --follow-redirects --no-verify-tls --heartbeat 9",
            {
                "type": "http",
                "url": "http://a",
                "headers": {"A": "b"},
                "follow_redirects": True,
                "verify_tls": False,
                "heartbeat_s": 9,
            },
        ),
        (
            "--url http://a --aws-region eu-west-1 --aws-service sqs",
            {"type": "http", "url": "http://a", "aws": {"region": "eu-west-1", "service": "sqs"}},
        ),
        ("--image a:1", {"type": "container", "image": "a:1"}),
        (
            """--image a:1 --entrypoint 'sh -c' --command "'echo hi'" """,
            {"type": "container", "image": "a:1", "entrypoint": ["sh", "-c"], "command": ["echo hi"]},
        ),
        (
            """--image a:1 --command "sh -c 'echo $HOME; exit'" --env A=b=c --env D= --cpu 0.5 --memory-mb 64 """
            "--pull never --network none",
            {
                "type": "container",
                "image": "a:1",
                "command": ["sh", "-c", "echo $HOME; exit"],
                "env": {"A": "b=c", "D": ""},
                "cpu": 0.5,
                "memory_mb": 64,
                "pull": "never",
                "network": "none",
            },
        ),
        (
            """--command "rsync -a '/in put' /out" --cwd /srv --memory-mb 64 --cpu-s 9 --open-files 64""",
            {
                "type": "command",
                "argv": ["rsync", "-a", "/in put", "/out"],
                "cwd": "/srv",
                "memory_mb": 64,
                "cpu_s": 9,
                "open_files": 64,
            },
        ),
    ],
)
def test_flags_build_a_target(flags: str, target: dict[str, Any]) -> None:
    assert request(flags)["target"] == target


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "fields"),
    [
        ("", {}),
        ("--schedule @hourly", {"schedule": ["@daily", "@hourly"]}),
        ("--timeout 5 --max-retries 0", {"timeout_s": 5, "max_retries": 0}),
        ("--start-deadline 1 --run-timeout 2", {"start_deadline_s": 1, "run_timeout_s": 2}),
        ("--misfire-window 3 --misfire-grace 4", {"misfire_window_s": 3, "misfire_grace_s": 4}),
        ("--backoff-base 1 --jitter 2", {"backoff_base_s": 1, "jitter_s": 2}),
        ("--priority 7", {"priority": 7}),
        ("--priority high", {"priority": "high"}),
        ("--args '[1]'", {"args": [1]}),
        ("--label a=b --run-on c=d", {"labels": {"a": "b"}, "run_on": {"c": "d"}}),
        ("--exclude-calendar x --exclude-calendar y", {"exclude_calendars": ["x", "y"]}),
        ("--notify-url http://a --notify-on late", {"notify": {"url": "http://a", "on": ["late"]}}),
    ],
)
def test_flags_set_only_their_fields(flags: str, fields: dict[str, Any]) -> None:
    assert request(f"--noop {flags}") == {"name": "a", "schedule": "@daily", "target": {"type": "noop"}} | fields


def test_binary_secret_file_is_a_usage_error(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(b"\xff\x80" * 10)
    with pytest.raises(click.UsageError, match="--signing-secret-file"):
        request(f"--url http://a --signing-secret-file {tmp_path}/key")


def test_secrets_are_read_from_files(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_text("key\n")
    body = request(f"--url http://a --signing-secret-file {file} --notify-url http://b --notify-secret-file {file}")
    assert body["target"]["signing_secret"] == body["notify"]["signing_secret"] == "key"


@pytest.mark.parametrize(
    ("flags", "mentioned"),
    [
        ("", ONE_TARGET),
        ("--url http://a --image a", ONE_TARGET),
        ("--noop --command ls", ONE_TARGET),
        ("--url http://a --env A=b", "^--env .*--image.*--command"),
        ("--command ls --network none", "^--network .*--image"),
        ("--image a --cwd /srv", "^--cwd .*--command"),
        ("--command a --entrypoint b", "^--entrypoint .*--image"),
        ("--image a --cpu-s 1", "^--cpu-s .*--command"),
        ("--image a --header 'A: b'", "^--header .*--url"),
        ("""--image a --entrypoint "'b" """, "^--entrypoint:"),
        ("""--command "echo 'a" """, "^--command:"),
        ("--image a --env A", "^--env .*NAME=VALUE"),
        ("--url http://a --header A", "^--header .*Name: value"),
        ("--noop --notify-on dead", "^--notify-on .*--notify-url"),
    ],
)
def test_misused_flags_are_usage_errors(flags: str, mentioned: str) -> None:
    with pytest.raises(click.UsageError, match=mentioned):
        request(flags)


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--command", "--image a --command", "--image a --entrypoint"])
def test_unquoted_shell_operators_are_refused(flag: str) -> None:
    for rest in (
        "&& b",
        "||b",
        "|b",
        ";b",
        "&",
        ">b",
        ">>b",
        "2>&1",
        "<b",
        "<<b",
        "$(b)",
        "`b`",
        "\nb",
        r"\\;",
        "'b';",
    ):
        with pytest.raises(click.UsageError, match=f"{flag.split()[-1]} 'sh -c "):
            request(f"{flag} {shlex.quote(f'a {rest}')}")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (r"find \( -exec {} \;", ["find", "(", "-exec", "{}", ";"]),
        (r"""a '&&' "\">" b'|'c""", ["a", "&&", '">', "b|c"]),
        ("\na \\\n b 'c\nd' ${run:due_at}\n", ["a", "b", "c\nd", "${run:due_at}"]),
    ],
)
def test_quoted_and_escaped_operators_are_arguments(text: str, words: list[str]) -> None:
    assert request(f"--command {shlex.quote(text)}")["target"]["argv"] == words


@pytest.mark.slow
@pytest.mark.parametrize(
    "script", ["echo start && touch done", r"""echo "it's $HOME" \\ '\"' `pwd` >done""", "echo \\\n a\ntouch done"]
)
def test_suggested_shell_form_works_when_pasted(horae: Horae, script: str, tmp_path: Path) -> None:
    create(horae)
    suggestion = horae("job", "update", "beat", "--command", script, exit_code=2).stderr.partition(":\n  ")[2]
    pasted = subprocess.check_output(["sh", "-c", rf"printf '%s\0' {suggestion}"], text=True).split("\0")[:-1]
    horae("job", "update", "beat", *pasted)
    argv = shown_job(horae, "beat")["target"]["argv"]
    subprocess.run(argv, cwd=tmp_path, check=True)
    assert argv == ["sh", "-c", script] and (tmp_path / "done").exists()
