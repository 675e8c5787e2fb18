"""The CLI on macOS and Windows, imitated by removing what their Python lacks."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from horae.cli.main import main

ADVICE = "docker run"
PROGRAM = """
import asyncio, ctypes, os, select, shlex, signal, socket, sys, urllib.request, uuid, zoneinfo, click

sys.platform = sys.argv[1]
sys.modules["trio"] = None  # httpcore imports it if it is installed, as it is for Selenium, and it needs a real kqueue.
missing = "O_PATH pipe2 sched_getaffinity fdatasync posix_fadvise epoll sigwaitinfo TCP_KEEPIDLE TCP_USER_TIMEOUT"
if sys.platform != "darwin":
    missing += " fork getuid geteuid SIGKILL SIGHUP SIGCHLD SIGALRM SIGVTALRM SIGUSR1 SIGBUS"
    sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "uvloop"]))
for module in (os, select, signal, socket):
    for name in missing.split():
        vars(module).pop(name, None)

from horae.cli.main import main

def run(*arguments):
    try:
        main(arguments, "horae")
    except SystemExit as exit:
        return exit.code

def show_help(command, *path):
    assert run(*path, "--help") == 0
    for name in command.list_commands(None) if isinstance(command, click.Group) else ():
        show_help(command.get_command(None, name), *path, name)

show_help(main)
print([run(*shlex.split(line)) for line in sys.argv[2:]])
"""


@pytest.mark.parametrize("system", ["darwin", "win32", "freebsd14"])
@pytest.mark.parametrize("line", ["dev", "dev --allow-commands", "serve", "worker", "demo", "bench", "chaos sim"])
def test_node_commands_recommend_a_container(system: str, line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.main.sys", SimpleNamespace(**vars(sys) | {"platform": system}))
    result = CliRunner().invoke(main, line, catch_exceptions=False)
    assert result.exit_code == 1 and ADVICE in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("system", ["darwin", "not-posix"])  # With "win32", libraries would load Windows's modules.
def test_help_and_client_commands_work(system: str, server: Any, tmp_path: Path) -> None:
    (tmp_path / "jobs.yaml").write_text("{name: b, schedule: '@every 1d', target: {type: command, argv: [date]}}")
    (tmp_path / "crontab").write_text("0 2 * * * report nightly\n")
    codes = {
        "dev": 1,
        "schedule preview @daily --tz UTC": 0,
        "job create --name a --schedule @daily --tz UTC --noop": 0,
        "job update a --max-retries 1": 0,
        "job apply -f jobs.yaml": 0,
        "job list -o table": 0,
        "crontab import crontab --tz UTC --run-on host=a": 0,
        "cluster status": 0,
        "cluster defrag --data-dir .": 1,
    }
    command = [sys.executable, "-c", PROGRAM, system, *codes]
    environment = {"HORAE_URL": server.address, "HOME": str(tmp_path), "USER": "ada"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.stdout.splitlines()[-1] == str(list(codes.values())), done.stderr
    assert ADVICE in done.stderr
