"""Horae as process 1 of a container."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from node.launcher.process import HORAE
from tests.support.horae.pid_namespace import as_init, check_node_and_worker_as_init, children


def under_init(code: str) -> list[str]:
    start = "import os, signal; from horae.server.init_process import fork_if_init; fork_if_init()"
    return as_init(sys.executable, "-uc", f"{start}\n{code}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "status"),
    [
        ("exit(78)", 78),
        ("os.kill(os.getpid(), signal.SIGKILL)", 137),
        ("os.execlp('sh', 'sh', '-c', 'exit 4')", 4),
        ("os.system('(exit 9) & sleep 600 &')", 0),
        ("exit(sum(os.waitstatus_to_exitcode(os.system('true & exit 2')) for _ in range(20)))", 40),
        ("assert os.environ['WATCHDOG_PID'] == str(os.getpid())", 0),
    ],
    ids=["exit", "killed", "restart in place", "orphans", "helpers", "watchdog"],
)
def test_exit_status(code: str, status: int) -> None:
    assert subprocess.call(under_init(code), env=os.environ | {"WATCHDOG_PID": "1"}, timeout=30) == status


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1])
def test_signal_reaches_the_node(number: int) -> None:
    code = f"signal.signal({number}, signal.SIG_DFL); print(); import time; time.sleep(30)"
    with subprocess.Popen(under_init(code), stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        os.kill(*children(process.pid), number)
    assert process.returncode == 128 + number


@pytest.mark.cluster
async def test_node_and_worker_reap_orphans(tmp_path: Path) -> None:
    await check_node_and_worker_as_init(tmp_path, HORAE)
