"""The GitHub workflows, and the preconditions of `make release`, which tests its artefacts itself."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.programs import program

WORKFLOWS = sorted((ROOT / ".github/workflows").iterdir())
TOOLS = ("git", "go", "docker", "helm", "syft")


def test_actionlint_accepts_the_workflows() -> None:
    subprocess.run([program("actionlint"), *WORKFLOWS], cwd=ROOT, check=True)


def test_workflows_use_existing_make_targets() -> None:
    used = {target for file in WORKFLOWS for target in re.findall(r"run: .*\bmake (\S+)", file.read_text())}
    assert {"nightly", "release"} <= used <= set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.M))


@pytest.mark.parametrize("missing", TOOLS)
def test_release_fails_without_a_tool(missing: str, tmp_path: Path) -> None:
    for name in {"bash", "dirname", "realpath", *TOOLS} - {missing}:
        (tmp_path / name).symlink_to(str(shutil.which("false" if name in TOOLS else name)))
    command = [ROOT / "scripts/release", tmp_path]
    done = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith(f"release: {missing} ")


@pytest.mark.slow
def test_release_fails_without_a_qualification(tmp_path: Path) -> None:
    repository = tmp_path / "repository"
    subprocess.run(["git", "clone", "--quiet", "--shared", ROOT, repository], check=True)
    for name in set(TOOLS) - {"git"}:
        (tmp_path / name).symlink_to(str(shutil.which("false")))
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    command = [repository / "scripts/release", sys.prefix]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "make qualify" in done.stderr
