"""The public names of the `horae` package."""

from __future__ import annotations

import subprocess
import sys

import horae
from httpapi.client import client


def test_package_exports_the_client_and_its_errors() -> None:
    assert horae.__all__ == client.__all__
    for name in horae.__all__:
        assert getattr(horae, name) is getattr(client, name)
    assert not hasattr(horae, "Transport")


def test_client_is_imported_on_first_use() -> None:
    script = (
        "import sys, horae\n"
        "assert 'aiohttp' not in sys.modules and 'httpapi' not in sys.modules\n"
        "from horae import Client\n"
        "assert 'aiohttp' in sys.modules\n"
    )
    subprocess.run([sys.executable, "-c", script], check=True)


def test_raft_process_does_not_import_aiohttp() -> None:
    script = "import sys, horae.server.raft_process; assert 'aiohttp' not in sys.modules"
    subprocess.run([sys.executable, "-c", script], check=True)
