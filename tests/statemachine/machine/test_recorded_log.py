"""Every supported cluster version behaves as it did when it was recorded, on this build and on the next."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from scripts import recorded_log
from scripts.next_build import NEXT_VERSION, make_next_build, replace_once
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN

versions = pytest.mark.parametrize("version", range(VERSION_MIN, VERSION_MAX + 1))


@pytest.mark.slow
@versions
def test_behaviour_and_schema_match_the_recording(version: int) -> None:
    assert list(recorded_log.differences(recorded_log.load(version))) == [], recorded_log.REMEDY


@versions
def test_recording_has_every_command(version: int) -> None:
    assert recorded_log.missing_commands(recorded_log.load(version)) == set(), recorded_log.REMEDY


@pytest.mark.slow
def test_recording_is_replaced_only_by_force(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recorded_log, "TESTDATA", tmp_path)
    monkeypatch.setattr(recorded_log, "HISTORY_SEEDS", [0])
    recorded_log.path_of(VERSION_MAX).write_bytes(b"released")
    assert CliRunner().invoke(recorded_log.main, ["record"]).exit_code == 1
    assert recorded_log.path_of(VERSION_MAX).read_bytes() == b"released"
    assert CliRunner().invoke(recorded_log.main, ["record", "--force"]).exit_code == 0
    assert list(recorded_log.differences(recorded_log.load(VERSION_MAX))) == []


def check(build: dict[str, str]) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", recorded_log.__name__, "check", str(VERSION_MAX)]
    return subprocess.run(command, env=os.environ | build, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.slow
def test_next_build_stores_the_same_bytes_until_the_version_rises(tmp_path: Path) -> None:
    result = check(make_next_build(tmp_path))
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.slow
def test_changes_without_a_version_are_detected(tmp_path: Path) -> None:
    build = make_next_build(tmp_path)
    for name, old, new in (
        ("jobs/pause.py", f"ctx.version >= {NEXT_VERSION}", "True"),
        ("model/job_spec.py", f"max_length=64), since({NEXT_VERSION})", "max_length=64)"),
        ("model/job_spec.py", f'since({NEXT_VERSION}, "archive"),', ""),
        ("protocol/commands.py", f"@since({NEXT_VERSION})", ""),
        ("model/limits.py", "\nDISPATCH_MAX = ", "\nDISPATCH_MAX = 1 + "),
    ):
        replace_once(tmp_path / "statemachine" / name, old, new)
    result = check(build)
    assert result.returncode == 1
    for difference in ("(PauseJob): the state", "Job.owner", "Job.after_completion", "AddNote", "DISPATCH_MAX"):
        assert difference in result.stdout, result.stderr
