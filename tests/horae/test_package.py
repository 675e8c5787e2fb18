"""The imports of the `horae` package."""

from __future__ import annotations

import subprocess
import sys


def test_raft_process_does_not_import_aiohttp() -> None:
    script = "import sys, horae.server.raft_process; assert 'aiohttp' not in sys.modules"
    subprocess.run([sys.executable, "-c", script], check=True)
