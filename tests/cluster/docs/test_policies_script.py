"""Run docs/concepts/policies.sh, which exits with an error at the first unexpected result."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from node.launcher.ports import PortBlock
from tests.support.manual import CURRENT, PROMISED, Manual

TIMEOUT_S = 240.0


@pytest.mark.long
@pytest.mark.parametrize("manual", [CURRENT, PROMISED], ids=str)
def test_policies_script_passes(manual: Manual, tmp_path: Path) -> None:
    script = manual.read("docs/concepts/policies.sh")
    ports = PortBlock(1)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    try:
        ended = subprocess.run(
            ["bash", "-c", script, "policies.sh", str(ports.ports[0])],
            env={**os.environ, "PATH": path, "TMPDIR": str(tmp_path)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    finally:
        ports.release()
    assert ended.returncode == 0, ended.stdout
    assert list(tmp_path.iterdir()) == [], "the script left files behind"
