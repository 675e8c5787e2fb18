"""Tests for `horae completion`."""

import shutil
import subprocess

import pytest
from click.testing import CliRunner

from horae.cli.commands.completion import SHELLS
from horae.cli.main import main


@pytest.mark.parametrize("shell", SHELLS)
def test_completion_script_is_printed(shell: str) -> None:
    result = CliRunner().invoke(main, ["completion", shell])
    assert result.exit_code == 0
    assert f"_HORAE_COMPLETE={shell}_complete" in result.output


def test_bash_loads_the_completion_script() -> None:
    bash = shutil.which("bash")
    assert bash is not None
    script = CliRunner().invoke(main, ["completion", "bash"]).output
    done = subprocess.run(
        [bash, "--norc", "-c", f"{script}\ncomplete -p horae"], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.strip().endswith(" horae")


def test_unknown_shell_is_a_usage_error() -> None:
    assert CliRunner().invoke(main, ["completion", "tcsh"]).exit_code == 2
