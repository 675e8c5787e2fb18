"""The released builds, one for each stored format, and how to run them from the Git history."""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from scripts.next_build import install_build
from tests.support.paths import ROOT


@dataclass(frozen=True, kw_only=True)
class Build:
    folder: str
    """The name of its data set."""
    commit: str
    release: str
    version: int
    """Its cluster version, or 0 before there were any."""
    stop_order: tuple[str, str, str]
    """The order in which its members stop. The last one leads."""
    ending: Literal["stopped", "killed", "killed during a write"]
    """How the last two members end."""
    module: str = "horae"
    view_method: str = "read_view"

    @property
    def program(self) -> list[str]:
        return [sys.executable, "-P", "-m", self.module]

    def check_out(self, folder: Path) -> dict[str, str]:
        """Write the source to `folder`, and return the environment variables that make Python import it."""
        archive = subprocess.check_output(["git", "-C", ROOT, "archive", self.commit, ":!tests", ":!docs"])
        folder.mkdir()
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        return install_build(folder, self.release)

    def applied_index(self, data_dir: Path, environment: dict[str, str]) -> int:
        """Return the applied index of a stopped member, as this build reads it."""
        code = (
            "import sys; from statemachine.reader import StateReader\n"
            f"with StateReader(sys.argv[1]).{self.view_method}() as view: print(view.applied_index())"
        )
        return int(subprocess.check_output([sys.executable, "-P", "-c", code, data_dir / "db"], env=environment))


BUILDS = (
    Build(
        folder="unversioned",
        commit="ee847e7c20686da16f3245326ee460f14783d939",
        release="0.1.0",
        version=0,
        stop_order=("n1", "n3", "n2"),
        ending="stopped",
        module="node.cli",
        view_method="snapshot",
    ),
    Build(
        folder="version-4",
        commit="137b605d6f1a51108ec83861f1c14f227c377229",
        release="0.4.0",
        version=4,
        stop_order=("n2", "n1", "n3"),
        ending="killed",
    ),
    Build(
        folder="version-5",
        commit="4e14043d540ba59ba6d4160741dadc0abe27d0f5",
        release="0.5.0",
        version=5,
        stop_order=("n3", "n2", "n1"),
        ending="killed during a write",
    ),
    Build(
        folder="version-6",
        commit="ced83239cd41bb3c61310adb681ec3fe07be79ed",
        release="0.6.0",
        version=6,
        stop_order=("n1", "n2", "n3"),
        ending="stopped",
    ),
    Build(
        folder="version-7",
        commit="5299394a82430d18e245d5c9cda9eae345db94ac",
        release="0.7.0",
        version=7,
        stop_order=("n2", "n3", "n1"),
        ending="killed during a write",
    ),
)
PREVIOUS_BUILD = BUILDS[-1]
[VERSION_6] = [build for build in BUILDS if build.version == 6]
"""The last build whose upgrade is not rolling."""
