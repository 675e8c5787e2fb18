"""The previous release, taken from the Git history. Update both constants when work on a new release starts."""

import subprocess
from pathlib import Path

import pytest

from scripts.next_build import install_build
from tests.support.paths import ROOT

PREVIOUS_RELEASE = "0.6.0"
PREVIOUS_COMMIT = "ced83239cd41bb3c61310adb681ec3fe07be79ed"


def check_out_previous_release(folder: Path) -> dict[str, str]:
    """Write the release's source to `folder`, and return the environment variables that make Python import it."""
    command = ["git", "-C", ROOT, "archive", PREVIOUS_COMMIT, ":!tests", ":!docs"]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode != 0:
        pytest.skip(f"the Git history does not contain release {PREVIOUS_RELEASE}; run `git fetch --unshallow`")
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return install_build(folder, PREVIOUS_RELEASE)
