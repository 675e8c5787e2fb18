"""Commands that run as another user, and the allow-lists of users and mounts."""

import os
import pwd
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from executor.base.interface import OutcomeKind
from executor.base.owner import Owner
from executor.base.pacing import CURRENT_TEAM
from executor.process.allow_list import parse_users
from executor.process.users import User, is_allowed
from executor.registry import build_executors, check_target
from executor.supervisor.settings import Settings
from tests.support.examples import run_example
from tests.support.executor.commands import attempt, is_gone, owner, pids_in, shell, until
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import SupervisorClock

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to switch users")
OWN = User.own()


@pytest.fixture
async def switching(tmp_path: Path) -> AsyncIterator[InProcessExecutor]:
    settings = Settings(owner=owner(tmp_path), users=parse_users("daemon,nobody@red,no-such-user"))
    async with InProcessExecutor(settings) as created:
        yield created


@pytest.mark.parametrize(
    ("allowed", "user", "teams"),
    [
        ("", "horae", ["red", "blue"]),
        ("", "root", []),
        ("backup", "backup", ["red", "blue"]),
        ("backup@red", "backup", ["red"]),
        ("backup@red, backup@blue", "backup", ["red", "blue"]),
        ("backup@red", "horae", ["red", "blue"]),
        ("horae@blue", "horae", ["blue"]),
    ],
)
def test_teams_that_may_use_a_user(allowed: str, user: str, teams: list[str]) -> None:
    own = User("horae", 900, 900, "/")
    assert [team for team in ("red", "blue") if is_allowed(user, team, parse_users(allowed), own)] == teams


@pytest.mark.slow
async def test_own_user_needs_no_allow_list(command: InProcessExecutor, output: RecordedOutput) -> None:
    await command.run(attempt("id", "-u", user=OWN.name), output)
    assert int(output.data) == OWN.uid


@pytest.mark.slow
async def test_own_user_can_be_reserved_for_a_team(output: RecordedOutput, tmp_path: Path) -> None:
    settings = Settings(owner=owner(tmp_path), users=parse_users(f"{OWN.name}@ops"))
    async with InProcessExecutor(settings) as command:
        for team, kind in (("red", OutcomeKind.FAILED), ("ops", OutcomeKind.SUCCEEDED)):
            CURRENT_TEAM.set(team)
            assert (await command.run(attempt("true"), output)).kind == kind


@pytest.mark.slow
@pytest.mark.parametrize(("user", "reason"), [("nobody", "--allow-users nobody@blue"), ("no-such-user", "not exist")])
async def test_unusable_user_fails_the_attempt(
    switching: InProcessExecutor, output: RecordedOutput, user: str, reason: str
) -> None:
    CURRENT_TEAM.set("blue")
    outcome = await switching.run(attempt("id", user=user), output)
    assert (outcome.kind, output.data) == (OutcomeKind.FAILED, b"")
    assert reason in (outcome.detail or "")


@pytest.mark.slow
@needs_root
async def test_command_has_only_the_users_identity(
    switching: InProcessExecutor, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon = pwd.getpwnam("daemon")
    monkeypatch.setattr("os.getgrouplist", lambda name, gid: [gid, 4242])  # no standard account has a second group
    line = "id -ru; id -G; echo $HOME $PWD $LOGNAME $USER > /dev/stderr; umask; grep CapPrm /proc/self/status"
    await switching.run(shell(line, user="daemon"), output)
    assert output.data.decode().split() == [
        *(str(daemon.pw_uid), str(daemon.pw_gid), "4242", daemon.pw_dir, daemon.pw_dir, "daemon", "daemon"),
        *("0022", "CapPrm:", "0" * 16),
    ]


@pytest.mark.slow
@needs_root
async def test_user_cannot_reach_the_node(switching: InProcessExecutor, output: RecordedOutput, tmp_path: Path) -> None:
    (tmp_path / "data").mkdir(mode=0o700)
    (tmp_path / "data/open").mkdir(mode=0o755)
    outcome = await switching.run(attempt("true", user="daemon", cwd=str(tmp_path / "data/open")), output)
    assert "Permission denied" in (outcome.detail or "")
    line = "! kill -0 $PPID && ! cat /proc/$PPID/environ && ! ls -l /proc/self/fd | grep socket"
    assert (await switching.run(shell(line, user="daemon"), output)).kind == OutcomeKind.SUCCEEDED


@pytest.mark.slow
@needs_root
async def test_timeout_kills_a_child_under_su(
    command: InProcessExecutor, output: RecordedOutput, clock: SupervisorClock
) -> None:
    line = """su - daemon -s /bin/sh -c 'trap "" TERM; echo $$ up; exec sleep 600'"""
    assert (await clock.time_out(command, shell(line, kill_grace_s=0.05), output)).kind == OutcomeKind.TIMED_OUT
    await until("it is gone", lambda: is_gone(pids_in(output)[0]))


@needs_root
@pytest.mark.slow
def test_node_without_capabilities_explains_what_it_needs() -> None:
    code = "from executor.process import allow_list as a, users; users.check_switching(a.parse_users('daemon'), [])"
    argv = ["setpriv", "--bounding-set=-setuid", sys.executable, "-c", code]
    assert "give it CAP_SETUID as" in subprocess.run(argv, capture_output=True, text=True, check=False).stderr


@needs_root
@pytest.mark.slow
async def test_example(tmp_path: Path) -> None:
    executors = build_executors(allow_commands=True, users=parse_users("daemon"), owner=Owner.of(tmp_path, "n1"))
    with TemporaryDirectory() as public:
        program = Path(public) / "load-report"
        program.write_text('#!/bin/sh\necho "$(id -un) $2 $(wc -c)"\n')
        for path in (program, program.parent):
            path.chmod(0o755)
        result = await run_example(
            "command",
            tmp_path,
            {"postgres": "daemon", "load-report": str(program)},
            secrets={"report-password": "12345678"},
            executors=executors,
            tags={"role": "db"},
        )
    result.assert_succeeded()
    assert result.log == "loading daily as daemon\ndaemon daily 8\n"


@pytest.mark.parametrize(
    ("fields", "paths"),
    [
        ({"registry_auth": "robot$ci:${secret:password}"}, []),
        ({"registry_auth": "${secret:both}"}, []),
        ({"registry_auth": "${secret:user}:${secret:password}"}, []),
        ({"registry_auth": "user:literal"}, ["target.registry_auth"]),
        ({"registry_auth": "user:literal${secret:rest}"}, ["target.registry_auth"]),
        ({"registry_auth": ""}, ["target.registry_auth"]),
        ({"user": "1000:staff", "workdir": "/app", "mounts": ["/a:/b:ro", "cache:/c:rw"]}, []),
        ({"user": "a:b:c", "workdir": "app"}, ["target.user", "target.workdir"]),
        ({"mounts": ["/a", "./a:/b", "/a/..:/b", "/a:/", "/a:/b:z"]}, [f"target.mounts[{n}]" for n in range(5)]),
        ({"type": "command", "argv": ["id"], "user": ""}, ["target.user"]),
    ],
)
def test_validation(fields: dict[str, Any], paths: list[str]) -> None:
    assert [path for path, _ in check_target({"type": "container", "image": "report"} | fields)] == paths
