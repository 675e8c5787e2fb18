"""The stored data directories and backups of the released formats; see tests/data/formats."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from tests.support.paths import ROOT

FOLDER = ROOT / "tests" / "data" / "formats"
FORMATS = sorted(path.name for path in FOLDER.iterdir() if path.is_dir())


def unpack_directories(name: str, folder: Path) -> dict[str, int]:
    """Unpack the members' data directories into `folder`, and return each member's applied index."""
    subprocess.run(["tar", "-xf", FOLDER / name / "directories.tar.xz", "-C", folder], check=True)
    return json.loads((FOLDER / name / "facts.json").read_text())["applied_indexes"]


def unpack_backup(name: str, folder: Path) -> Path:
    subprocess.run(["tar", "-xf", FOLDER / name / "backup.tar.xz", "-C", folder], check=True)
    return folder / "horae.backup"
