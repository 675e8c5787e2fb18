"""Paths in the user's home directory, which a process may lack."""

import os
from pathlib import Path


def expand_home(path: str) -> Path:
    """Replace a leading `~`. For an unknown user the path stays as it is, where `Path.expanduser` would raise."""
    return Path(os.path.expanduser(path))  # noqa: PTH111


def xdg_directory(variable: str, default: str) -> Path:
    """Return Horae's folder in an XDG base directory. `default` is that directory's place within the home."""
    if base := os.environ.get(variable):
        return Path(base, "horae")
    try:
        home = Path.home()
    except RuntimeError:  # HOME is not set and the user ID has no account. Container runtimes then use the root.
        home = Path("/")
    return home / default / "horae"
