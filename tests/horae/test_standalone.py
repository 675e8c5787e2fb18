"""Tests for the standalone binary's entry point, run under a regular interpreter."""

import subprocess
import sys

from executor.base.helper_process import module_command

BEGIN = (sys.executable, "-m", "horae.standalone")


def printed(*arguments: str) -> str:
    done = subprocess.run([*BEGIN, *arguments], capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_entry_point_runs_the_cli() -> None:
    assert printed("--version").startswith("horae, version ")


def test_entry_point_acts_as_an_interpreter() -> None:
    assert printed(*module_command("horae", "--version")[1:]).startswith("horae, version ")
    assert printed("-c", "import sys; print(__name__, sys.argv[1:])", "a", "b") == "__main__ ['a', 'b']\n"
