"""Where dist/horae begins, run by an interpreter: what it is to the processes that it starts, and what it tidies up."""

from __future__ import annotations

import contextlib
import os
import select
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from executor.process.process_marks import pidfd_open
from horae.standalone import MARKER, remove_leftovers, take_over_watchdog

BEGIN = (sys.executable, "-m", "horae.standalone")


def printed(*arguments: str) -> str:
    done = subprocess.run([*BEGIN, *arguments], capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_it_is_the_command() -> None:
    assert printed("--version").startswith("horae, version ")


def test_it_is_the_interpreter_of_what_it_starts() -> None:
    assert printed("-m", "horae", "--version").startswith("horae, version ")
    assert printed("-c", "import sys; print(__name__, sys.argv[1:])", "a", "b") == "__main__ ['a', 'b']\n"


def test_it_ends_with_whoever_started_it() -> None:
    """The parent is killed while its child, another one of the file, would go on for a minute."""
    child = "import os, time; print(os.getpid(), flush=True); time.sleep(60)"
    start = f"import subprocess, sys; subprocess.Popen([*{BEGIN!r}, '-m', 'horae.standalone', '-c', {child!r}]).wait()"
    with subprocess.Popen([sys.executable, "-c", start], stdout=subprocess.PIPE, text=True) as parent:
        assert parent.stdout is not None
        ended = pidfd_open(int(parent.stdout.readline()))
        parent.kill()
    assert select.select([ended], [], [], 20)[0], "it outlived its parent"
    os.close(ended)


def test_a_process_knows_whether_its_parent_is_another_one_of_the_file() -> None:
    """One whose parent has ended is the child of the system's first process, or of a supervisor."""
    look = "import os\nfrom horae.standalone import is_child_of_same_binary\n"
    own = f"{look}print(is_child_of_same_binary())"
    start = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {own!r}])"
    assert subprocess.check_output([sys.executable, "-c", start], text=True, timeout=30) == "True\n"
    orphaned = f"{look}while os.getppid() == int(os.environ['PARENT']): pass\nprint(is_child_of_same_binary())"
    script = 'PARENT=$$ "$@" &'
    command = ["/bin/sh", "-c", script, "sh", sys.executable, "-c", orphaned]
    assert subprocess.check_output(command, text=True, timeout=30) == "False\n"


def test_what_killed_processes_left_is_removed_and_nothing_else(tmp_path: Path) -> None:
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
    assert not (tmp_path / "_MEI in use").exists(), "whoever used it is gone"


@contextlib.contextmanager
def in_use(folder: Path) -> Iterator[None]:
    """Kept by another process, which ends without a chance to tidy up."""
    program = (
        f"from pathlib import Path; from horae.standalone import keep; keep(Path({str(folder)!r})); print(flush=True)"
    )
    bootloader = [sys.executable, "-c", f"{program}; import signal; signal.pause()"]
    with subprocess.Popen(bootloader, stdout=subprocess.PIPE, text=True) as user:
        assert user.stdout is not None
        user.stdout.readline()
        yield
        user.kill()


def test_the_watchdog_is_answered_by_the_node_and_not_by_what_waits_for_it() -> None:
    for before, after in (("7", "8"), ("6", "6")):
        environment = {"WATCHDOG_PID": before, "WATCHDOG_USEC": "1"}
        take_over_watchdog(environment, bootloader=7, pid=8)
        assert environment == {"WATCHDOG_PID": after, "WATCHDOG_USEC": "1"}
    nobody: dict[str, str] = {}
    take_over_watchdog(nobody, bootloader=7, pid=8)
    assert nobody == {}
