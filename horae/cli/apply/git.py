"""Queries about the git checkout that holds manifests. They return nothing if git is not installed."""

import os
import subprocess
from pathlib import Path

TIMEOUT_S = 10
SKIPPED_TAG, SUBMODULE_MODE = "S", "160000"


def root_of(folder: Path) -> Path | None:
    """Return the top folder of the checkout that holds a folder."""
    return next((path for path in (folder, *folder.parents) if os.path.lexists(path / ".git")), None)


def origin_of(root: Path) -> str:
    """Return the URL of a repository's `origin`, or ""."""
    return _output(root, "config", "--get", "remote.origin.url").strip()


def not_checked_out(root: Path) -> set[Path]:
    """Return the files that a sparse checkout leaves out, and the folders of the submodules that are not cloned."""
    paths = set()
    for entry in filter(None, _output(root, "ls-files", "-t", "--stage", "-z").split("\0")):
        details, _, name = entry.partition("\t")
        tag, mode, *_ = details.split()
        if tag == SKIPPED_TAG or (mode == SUBMODULE_MODE and not os.path.lexists(root / name / ".git")):
            paths.add(root / name)
    return paths


def _output(root: Path, *arguments: str) -> str:
    # In CI, the checkout often belongs to another user, whose settings must then start no program.
    command = ["git", "-C", str(root), "-c", f"safe.directory={root}", "-c", "core.fsmonitor=false", *arguments]
    try:
        return os.fsdecode(subprocess.run(command, capture_output=True, timeout=TIMEOUT_S, check=False).stdout)
    except OSError, subprocess.TimeoutExpired:
        return ""
