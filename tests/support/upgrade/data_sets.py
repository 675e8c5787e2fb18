"""The data that the released builds wrote. tests/data/formats/README.md describes the files."""

import json
import lzma
import shutil
import subprocess
from pathlib import Path
from typing import Any

from bench.harness.api import Json
from bench.harness.jobs import FINAL
from scripts.old_data.workload import BACKOFF_S
from tests.support.paths import ROOT

FORMATS = ROOT / "tests" / "data" / "formats"
NAMES = sorted(folder.name for folder in FORMATS.iterdir() if folder.is_dir())
CONVERTED = ["unversioned", "version-4", "version-5", "version-6"]
"""The data sets whose directories need a conversion. Later ones open as they are."""


def _name_working_directories(answers: dict[str, Any]) -> None:
    """Set `cwd` in commands without one. They started in the root, but today's default is the home directory."""
    for answer in answers.values():
        for item in answer if isinstance(answer, list) else [answer]:
            if isinstance(item, dict) and item.get("target", {}).get("type") == "command":
                item["target"]["cwd"] = item["target"]["cwd"] or "/"


class DataSet:
    def __init__(self, name: str) -> None:
        self._folder = FORMATS / name
        self.facts: Json = json.loads((self._folder / "facts.json").read_text())
        self.applied_indexes: dict[str, int] = self.facts["applied_indexes"]
        self.secret_file = self._folder / "secret"
        self.answers: dict[str, Any] = json.loads(lzma.decompress((self._folder / "answers.json.xz").read_bytes()))
        """What the old API answered, by path."""
        if name == "unversioned":
            _name_working_directories(self.answers)
        self.restart_s: float = self.facts["stopped_s"] + BACKOFF_S
        """The time at which the tests start the cluster again. The retrying run is due by then."""
        self.job_ids: dict[str, str] = self.facts["job_ids"]
        self.live_job_ids = {job_id for job, job_id in self.job_ids.items() if job.startswith("live-")}
        """The jobs with work in progress, whose runs and statistics change once a cluster runs."""

    def runs(self, *names: str) -> list[Json]:
        """Return the recorded runs of the named jobs that this release has, or of all jobs."""
        job_ids = [job_id for name, job_id in self.job_ids.items() if not names or name in names]
        return [run for job_id in job_ids for run in self.answers[f"/v1/jobs/{job_id}/runs"]]

    def unfinished_runs(self, *names: str) -> list[Json]:
        return [run for run in self.runs(*names) if run["state"] not in FINAL]

    def unpack_directories(self, root: Path) -> None:
        """Write the data directories n1, n2 and n3 into `root`."""
        self._unpack("directories.tar.xz", root)

    def unpack_backup(self, root: Path) -> Path:
        """Write the backup and its history folder into `root`, and return the backup's path."""
        self._unpack("backup.tar.xz", root)
        return root / "horae.backup"

    def copy_secret(self, path: Path) -> None:
        shutil.copyfile(self.secret_file, path)
        path.chmod(0o600)

    def _unpack(self, archive: str, root: Path) -> None:
        subprocess.run(["tar", "-xf", self._folder / archive, "--no-same-owner", "-C", root], check=True)
