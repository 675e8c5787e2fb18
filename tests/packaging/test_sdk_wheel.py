"""The SDK's wheel, installed alone in a new environment."""

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.packages import install
from tests.support.paths import ROOT

pytestmark = pytest.mark.dist

INSTALLED_BYTES_MAX = 10_000_000


@pytest.fixture(scope="module")
def wheel() -> Path:
    wheels = list((ROOT / "dist").glob("horae_sdk-*-py3-none-any.whl"))
    assert len(wheels) == 1, "run `make wheel` first"
    return wheels[0]


@pytest.fixture(scope="module")
def venv(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    venv = tmp_path_factory.mktemp("venv")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    install(venv / "bin" / "python", "--compile-bytecode", wheel)
    return venv


def test_wheel_contains_one_package(wheel: Path) -> None:
    sources = [*(ROOT / "sdk/horae_sdk").rglob("*.py"), ROOT / "sdk/horae_sdk/py.typed"]
    with zipfile.ZipFile(wheel) as archive:
        packaged = {name for name in archive.namelist() if ".dist-info/" not in name}
    assert packaged == {path.relative_to(ROOT / "sdk").as_posix() for path in sources}


def test_installation_is_small(venv: Path) -> None:
    assert sum(path.stat().st_size for path in (venv / "lib").rglob("*") if path.is_file()) < INSTALLED_BYTES_MAX


def test_clients_work_beside_modules_named_like_the_servers(venv: Path, tmp_path: Path) -> None:
    (tmp_path / "statemachine").mkdir()
    for name in ("node.py", "executor.py", "statemachine/__init__.py"):
        (tmp_path / name).write_text("raise AssertionError('the SDK imported a module of the application')")
    program = """
import asyncio, sys, horae_sdk
assert horae_sdk.__file__.startswith(sys.prefix)
assert not {"horae_sdk.models", "httpcore", "anyio"} & sys.modules.keys(), "these slow down the import"
import horae_sdk.models
for call in (
    lambda: horae_sdk.Client("127.0.0.1:1", retry_s=0).cluster(),
    lambda: asyncio.run(horae_sdk.AsyncClient("127.0.0.1:1", retry_s=0).cluster()),
):
    try:
        call()
    except horae_sdk.Unreachable as error:
        print(error.detail)
"""
    printed = subprocess.check_output([venv / "bin/python", "-c", program], cwd=tmp_path, env={}, text=True)
    assert printed.splitlines() == ["http://127.0.0.1:1: connection refused"] * 2
