"""Installation of Python packages into a test's virtual environment."""

import subprocess
import sys
from pathlib import Path

from tests.support.paths import ROOT

UV = (sys.executable, "-m", "uv", "--quiet", "--offline")
"""Uses only the packages that uv cached when `make` created the development environment."""


def install(python: Path, *packages: str | Path) -> None:
    """Install packages with the locked versions of their dependencies, which uv links from its cache."""
    uv = [*UV, "pip", "install", "--python", python]
    subprocess.run([*uv, "--constraint", ROOT / "requirements.lock", *packages], check=True)
