"""Tests for the standalone binary's entry point, run under a regular interpreter."""

from __future__ import annotations

import contextlib
import os
import select
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from executor.process.linux import pidfd_open
from horae.standalone import MARKER, remove_leftovers, take_over_watchdog

BEGIN = (sys.executable, "-m", "horae.standalone")


def printed(*arguments: str) -> str:
    done = subprocess.run([*BEGIN, *arguments], capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_entry_point_runs_the_cli() -> None:
    assert printed("--version").startswith("horae, version ")


def test_entry_point_acts_as_an_interpreter() -> None:
    assert printed("-m", "horae", "--version").startswith("horae, version ")
    assert printed("-c", "import sys; print(__name__, sys.argv[1:])", "a", "b") == "__main__ ['a', 'b']\n"


def test_subprocess_dies_with_its_parent() -> None:
    child = "import os, time; print(os.getpid(), flush=True); time.sleep(60)"
    start = f"import subprocess, sys; subprocess.Popen([*{BEGIN!r}, '-m', 'horae.standalone', '-c', {child!r}]).wait()"
    with subprocess.Popen([sys.executable, "-c", start], stdout=subprocess.PIPE, text=True) as parent:
        assert parent.stdout is not None
        ended = pidfd_open(int(parent.stdout.readline()))
        parent.kill()
    assert select.select([ended], [], [], 20)[0], "it outlived its parent"
    os.close(ended)


def test_orphan_is_not_a_child_of_the_same_binary() -> None:
    """An orphan is adopted by PID 1 or by a subreaper."""
    look = "import os\nfrom horae.standalone import is_child_of_same_binary\n"
    own = f"{look}print(is_child_of_same_binary())"
    start = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {own!r}])"
    assert subprocess.check_output([sys.executable, "-c", start], text=True, timeout=30) == "True\n"
    orphaned = f"{look}while os.getppid() == int(os.environ['PARENT']): pass\nprint(is_child_of_same_binary())"
    script = 'PARENT=$$ "$@" &'
    command = ["/bin/sh", "-c", script, "sh", sys.executable, "-c", orphaned]
    assert subprocess.check_output(command, text=True, timeout=30) == "False\n"


def test_only_abandoned_unpack_directories_are_removed(tmp_path: Path) -> None:
    names = ("own", "left", "in use", "in use, not marked yet", "of another program")
    for name in names:
        (tmp_path / f"_MEI {name}").mkdir()
    with in_use(tmp_path / "_MEI in use"):
        for name in ("own", "left"):
            (tmp_path / f"_MEI {name}" / MARKER).touch()
        (tmp_path / "_MEI link").symlink_to(tmp_path / "_MEI left")
        remove_leftovers(tmp_path / "_MEI own")
    assert sorted(path.name for path in tmp_path.iterdir()) == [
        *("_MEI in use", "_MEI in use, not marked yet", "_MEI link", "_MEI of another program", "_MEI own")
    ]
    remove_leftovers(tmp_path / "_MEI own")
    assert not (tmp_path / "_MEI in use").exists(), "its process has exited"


@contextlib.contextmanager
def in_use(folder: Path) -> Iterator[None]:
    """Lock `folder` from another process, and kill that process on exit."""
    program = (
        "import pathlib, signal; from horae.standalone import lock_directory; "
        f"lock_directory(pathlib.Path({str(folder)!r})); print(flush=True); signal.pause()"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as user:
        assert user.stdout is not None
        user.stdout.readline()
        yield
        user.kill()


def test_watchdog_pid_moves_from_the_bootloader_to_the_node() -> None:
    for before, after in (("7", "8"), ("6", "6")):
        environment = {"WATCHDOG_PID": before, "WATCHDOG_USEC": "1"}
        take_over_watchdog(environment, bootloader=7, pid=8)
        assert environment == {"WATCHDOG_PID": after, "WATCHDOG_USEC": "1"}
    nobody: dict[str, str] = {}
    take_over_watchdog(nobody, bootloader=7, pid=8)
    assert nobody == {}
