"""Small standalone binaries: the real launcher around a shell."""

import random
import runpy
import shutil
import tempfile
from pathlib import Path

from tests.support.paths import ROOT

DATA = random.Random(1).randbytes(2**20)


def pack_shell(output: Path, version: str = "1") -> Path:
    """Write a binary that behaves like /bin/sh, and also contains `version`, `lib/data` and `link`. Return `output`."""
    with tempfile.TemporaryDirectory() as name:
        tree = Path(name)
        shutil.copy("/bin/sh", tree / "horae")
        (tree / "version").write_text(version)
        (tree / "lib").mkdir()
        (tree / "lib/data").write_bytes(DATA)
        (tree / "link").symlink_to("lib/data")
        runpy.run_path(str(ROOT / "scripts/standalone/pack.py"))["pack"](
            ROOT / "build/standalone/launcher", tree, output
        )
    return output
