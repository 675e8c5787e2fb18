"""The contents of the server's wheel, and its installation beside the SDK's. test_installed.py runs a node from it."""

import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

from scripts.old_data.builds import PREVIOUS_BUILD
from tests.support.manual import checked_out
from tests.support.packages import UV
from tests.support.paths import ROOT

pytestmark = pytest.mark.dist


@pytest.fixture(scope="module")
def wheel() -> Path:
    wheels = list((ROOT / "dist").glob("horae-*.whl"))
    assert len(wheels) == 1, "run `make wheel` first"
    return wheels[0]


@pytest.fixture(autouse=True)
def outside_source_tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)


def test_wheel_contains_every_module_and_dashboard_file(wheel: Path) -> None:
    packages = [path.parent for path in ROOT.glob("*/__init__.py")] + [ROOT / "sdk/horae_sdk"]
    sources = [path for package in packages for path in package.rglob("*.py")]
    sources += [path for path in (ROOT / "httpapi/ui").rglob("*") if path.is_file()]
    sources += [*ROOT.glob("*/py.typed"), ROOT / "sdk/horae_sdk/py.typed", ROOT / "httpapi/grpc/horae.proto"]
    sources.append(ROOT / "horae/cli/cluster/install/horae.service")
    with zipfile.ZipFile(wheel) as archive:
        packaged = {name for name in archive.namelist() if ".dist-info/" not in name}
    assert packaged == {
        path.relative_to(ROOT).as_posix().replace("sdk/horae_sdk", "horae/_vendor/horae_sdk") for path in sources
    }


class Environment:
    """A virtual environment without Horae that borrows the dependencies of the tests. It has no package index."""

    def __init__(self, root: Path) -> None:
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", root], check=True)
        self.python = root / "bin/python"
        [self.site] = root.glob("lib/*/site-packages")
        (borrowed := root / "borrowed").mkdir()
        for path in Path(sysconfig.get_path("purelib")).iterdir():
            if "horae" not in path.name:
                (borrowed / path.name).symlink_to(path)
        (self.site / "borrowed.pth").write_text(str(borrowed))

    def install(self, *arguments: str | Path) -> None:
        subprocess.run([self.python, "-m", "pip", "install", "--no-index", "--no-compile", *arguments], check=True)

    def uninstall(self, name: str) -> None:
        subprocess.run([self.python, "-m", "pip", "uninstall", "--yes", name], check=True)

    def has_sdk(self) -> bool:
        return subprocess.call([self.python, "-c", "from horae_sdk import Client"]) == 0

    def has_cli(self) -> bool:
        """Return whether the CLI gets as far as the SDK's error for an unreachable cluster."""
        return subprocess.call([self.python, "-m", "horae", "job", "list", "--server", "127.0.0.1:1"]) == 3


@pytest.fixture
def sdk_wheel() -> Path:
    [wheel] = (ROOT / "dist").glob("horae_sdk-*.whl")
    return wheel


def test_wheels_do_not_affect_each_other(wheel: Path, sdk_wheel: Path, tmp_path: Path) -> None:
    with zipfile.ZipFile(wheel) as server, zipfile.ZipFile(sdk_wheel) as sdk:
        assert set(server.namelist()).isdisjoint(sdk.namelist())
    environment = Environment(tmp_path / "venv")
    environment.install(sdk_wheel, wheel)
    (environment.site / "horae_sdk/__init__.py").write_text("raise ImportError('an incompatible version')")
    assert environment.has_cli()
    environment.uninstall("horae-sdk")
    assert environment.has_cli() and not environment.has_sdk()
    environment.install(sdk_wheel)
    environment.uninstall("horae")
    assert environment.has_sdk() and not environment.has_cli()


@pytest.mark.long
@pytest.mark.parametrize("order", [1, -1], ids=["server first", "SDK first"])
def test_upgrade_from_the_previous_wheels(wheel: Path, sdk_wheel: Path, tmp_path: Path, order: int) -> None:
    checked_out(PREVIOUS_BUILD, old := tmp_path / "old")
    for source in (old, old / "sdk"):
        subprocess.run([*UV, "build", "--wheel", "--out-dir", old, source], check=True)
    environment = Environment(tmp_path / "venv")
    environment.install(*old.glob("*.whl"))
    for new in (wheel, sdk_wheel)[::order]:
        environment.install(new)
    assert environment.has_cli()
    assert environment.has_sdk()
