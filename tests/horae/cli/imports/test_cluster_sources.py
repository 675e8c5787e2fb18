"""Kubernetes and Dkron imports without --source must not change the jobs of another input."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.horae.cli import Horae
from tests.support.horae.kubernetes import cron_job

pytestmark = pytest.mark.parametrize("kind", ["k8s", "dkron"])


def write(file: Path, kind: str, **schedules: str) -> str:
    def entry(name: str, schedule: str) -> Any:
        if kind == "k8s":
            return cron_job(schedule=schedule, metadata={"name": name})
        return {"name": name, "schedule": schedule, "executor": "shell", "executor_config": {"command": "true"}}

    file.write_text("\n---\n".join(json.dumps(entry(*item)) for item in schedules.items()))
    return str(file)


def schedules(horae: Horae) -> dict[str, str]:
    return {job["name"]: job["schedule"] for job in json.loads(horae("job", "list").stdout)["items"]}


@pytest.mark.slow
def test_only_the_same_file_updates_a_job(horae: Horae, kind: str, tmp_path: Path) -> None:
    prod, staging = tmp_path / "prod.yaml", tmp_path / "staging.yaml"
    horae(kind, "import", write(prod, kind, a="@daily"))
    horae(kind, "import", write(staging, kind, a="@daily"))
    assert "--source default" in horae(kind, "import", write(staging, kind, a="@hourly"), exit_code=1).stderr
    horae(kind, "import", "-", input=staging.read_text(), exit_code=1)
    assert schedules(horae) == {"a": "@daily"}
    horae(kind, "import", write(prod, kind, a="@weekly"))
    assert schedules(horae) == {"a": "@weekly"}
    horae(kind, "import", str(staging), "--source", "default")
    horae(kind, "import", write(staging, kind, a="@monthly"))
    assert schedules(horae) == {"a": "@monthly"}


@pytest.mark.slow
def test_file_prunes_only_its_own_jobs(horae: Horae, kind: str, tmp_path: Path) -> None:
    one, other = tmp_path / "one.yaml", tmp_path / "other.yaml"
    horae(kind, "import", write(one, kind, a="@daily", b="@daily"), write(other, kind, c="@daily"))
    horae(kind, "import", write(one, kind, a="@daily"), "--prune", "--yes")
    horae(kind, "import", "-", "--prune", "--yes", input=one.read_text(), exit_code=2)
    assert set(schedules(horae)) == {"a", "c"}


@pytest.mark.slow
def test_entry_without_a_name_blocks_pruning(horae: Horae, kind: str, tmp_path: Path) -> None:
    file = tmp_path / "jobs.yaml"
    horae(kind, "import", write(file, kind, a="@daily", b="@daily"))
    file.write_text(file.read_text().replace('"name": "b"', '"nmae": "b"'))
    assert "Nothing was pruned" in horae(kind, "import", str(file), "--prune", "--yes", exit_code=1).stderr
    assert set(schedules(horae)) == {"a", "b"}


@pytest.mark.slow
def test_incomplete_input_prunes_nothing(horae: Horae, kind: str, tmp_path: Path) -> None:
    one, other, prune = tmp_path / "one.yaml", tmp_path / "other.yaml", ("--source", "prod", "--prune", "--yes")
    horae(kind, "import", write(one, kind, a="@daily"), write(other, kind, b="@daily"), *prune)
    horae(kind, "import", str(one), *prune)
    (tmp_path / "sub").mkdir()
    moved = other.rename(tmp_path / "sub" / other.name)
    assert "subfolder" in horae(kind, "import", str(tmp_path), *prune, exit_code=2).stderr
    moved.rename(other).write_text("")
    assert "empty" in horae(kind, "import", str(tmp_path), *prune, exit_code=2).stderr
    assert set(schedules(horae)) == {"a", "b"}
    other.unlink()
    horae(kind, "import", str(tmp_path), *prune)
    assert set(schedules(horae)) == {"a"}
