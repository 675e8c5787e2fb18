"""The imports of the `horae` package."""

import subprocess
import sys

import pytest

IMPORT = """
import importlib, os, sys
before = list(sys.path), dict(os.environ)
importlib.import_module(sys.argv[1])
assert (sys.path, dict(os.environ)) == before
"""


@pytest.mark.parametrize("module", ["horae", "horae.__main__"])
def test_import_leaves_the_search_path_and_the_environment_alone(module: str) -> None:
    subprocess.run([sys.executable, "-c", IMPORT, module], env={"PYTHONPATH": "lib"}, check=True)


@pytest.mark.slow
@pytest.mark.parametrize("module", ["horae.server.raft_process", "horae.cli.apply.execute"])
def test_module_does_not_import_aiohttp(module: str) -> None:
    script = f"import sys, {module}; assert 'aiohttp' not in sys.modules"
    subprocess.run([sys.executable, "-c", script], check=True)
