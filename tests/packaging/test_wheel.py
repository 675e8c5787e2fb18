"""The built wheel, installed with only its runtime dependencies and run outside the source tree."""

from __future__ import annotations

import os
import subprocess
import sys
import urllib.request
import zipfile
from pathlib import Path

import pytest

from tests.support.browser.dev_node import DevNode
from tests.support.paths import ROOT

pytestmark = pytest.mark.dist


@pytest.fixture(scope="module")
def wheel() -> Path:
    wheels = list((ROOT / "dist").glob("horae-*.whl"))
    assert len(wheels) == 1, "run `make wheel` first"
    return wheels[0]


@pytest.fixture(scope="module")
def venv_bin(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The bin directory of a new virtual environment with the wheel installed."""
    venv = tmp_path_factory.mktemp("venv")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    pip = [sys.executable, "-m", "pip", "--python", venv / "bin" / "python"]
    install = [*pip, "install", "--quiet", "--no-compile", "--constraint", ROOT / "requirements.lock", wheel]
    # With the source tree on its path, pip would consider Horae already installed.
    subprocess.run(install, check=True, cwd=venv, env=os.environ | {"PYTHONPATH": ""})
    return venv / "bin"


@pytest.fixture(autouse=True)
def outside_source_tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)


def test_wheel_contains_every_module_and_dashboard_file(wheel: Path) -> None:
    packages = [path.parent for path in ROOT.glob("*/__init__.py")] + [ROOT / "sdk/horae_sdk"]
    sources = [path for package in packages for path in package.rglob("*.py")]
    sources += [path for path in (ROOT / "httpapi/ui").rglob("*") if path.is_file()]
    sources += [*ROOT.glob("*/py.typed"), ROOT / "sdk/horae_sdk/py.typed", ROOT / "httpapi/grpc/horae.proto"]
    with zipfile.ZipFile(wheel) as archive:
        packaged = {name for name in archive.namelist() if ".dist-info/" not in name}
    assert packaged == {path.relative_to(ROOT).as_posix().removeprefix("sdk/") for path in sources}


def test_installed_node_runs_a_command_and_serves_the_dashboard(venv_bin: Path, tmp_path: Path) -> None:
    node = DevNode(tmp_path, program=[str(venv_bin / "horae")])
    try:
        node.start()
        job_id = node.create("hello", target={"type": "command", "argv": ["/bin/true"]})
        node.wait_for_state(node.run(job_id), "succeeded")
        with urllib.request.urlopen(f"{node.url}/ui/", timeout=30) as response:
            assert response.headers.get_content_type() == "text/html"
    finally:
        node.stop()


def test_client_is_imported_from_the_installed_package(venv_bin: Path) -> None:
    program = "import horae, horae_sdk; print(horae.__file__, horae_sdk.__file__)"
    files = subprocess.check_output([venv_bin / "python", "-c", program], text=True).split()
    assert [Path(file).is_relative_to(venv_bin.parent) for file in files] == [True, True]
