"""The standalone binary, and small ones that are the real launcher around a shell."""

import os
import random
import runpy
import shutil
import subprocess
import tempfile
import zipfile
from pathlib import Path

from tests.support.paths import ROOT

BINARY = ROOT / "dist/horae"
DATA = random.Random(1).randbytes(2**20)
IN_PLACE_OF_PYTHON = '#!/bin/sh\nshift 3; exec "${0%/*}/../sh" "$@"\n'
"""Drops the launcher's `-I -m horae`."""


def unpack(cache_dir: Path) -> Path:
    """Start the binary once, and return the directory into which it has unpacked itself."""
    subprocess.run([BINARY, "--version"], env={"HORAE_CACHE_DIR": str(cache_dir)}, check=True)
    with zipfile.ZipFile(BINARY) as archive:
        return cache_dir / f"horae-{os.geteuid()}" / archive.comment.decode()


def pack_shell(output: Path, version: str = "1") -> Path:
    """Write a binary that behaves like /bin/sh, and also contains `version`, `lib/data` and `link`. Return `output`."""
    with tempfile.TemporaryDirectory() as name:
        tree = Path(name)
        shutil.copy("/bin/sh", tree / "sh")
        (tree / "libexec").mkdir()
        (tree / "libexec/horae").write_text(IN_PLACE_OF_PYTHON)
        (tree / "libexec/horae").chmod(0o755)
        (tree / "version").write_text(version)
        (tree / "lib").mkdir()
        (tree / "lib/data").write_bytes(DATA)
        (tree / "link").symlink_to("lib/data")
        runpy.run_path(str(ROOT / "scripts/standalone/pack.py"))["pack"](
            ROOT / "build/standalone/launcher", tree, output
        )
    return output
