"""The previous release, taken from the Git history. Update both constants when work on a new release starts."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from scripts.next_build import install_build
from tests.support.paths import ROOT

PREVIOUS_RELEASE = "0.5.0"
PREVIOUS_COMMIT = "4e14043d540ba59ba6d4160741dadc0abe27d0f5"


def check_out_previous_release(
    folder: Path, release: str = PREVIOUS_RELEASE, commit: str = PREVIOUS_COMMIT
) -> dict[str, str]:
    """Write a release's source to `folder`, and return the environment variables that make Python import it."""
    command = ["git", "-C", ROOT, "archive", commit, ":!tests", ":!docs"]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode != 0:
        pytest.skip(f"the Git history does not contain release {release}; run `git fetch --unshallow`")
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return install_build(folder, release)
