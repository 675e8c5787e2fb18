"""Run the examples in docs/how-to/migrate-from-*.md."""

import json
import re
import shlex
from typing import Any

import pytest

from tests.support.horae.cli import Horae
from tests.support.horae.kubernetes import cron_job
from tests.support.paths import ROOT

DOCS = ROOT / "docs/how-to"
SHELL = {"command": "/opt/report"}
NOT_COMPARED = ("job_id", "created_at", "updated_at", "next_run_at", "version")


def blocks(page: str, kind: str) -> list[str]:
    found = re.findall(r"^```(\w*)\n(.*?)^```$", (DOCS / page).read_text(), re.DOTALL | re.MULTILINE)
    return [text for its_kind, text in found if its_kind == kind]


def jobs(horae: Horae) -> dict[str, Any]:
    listed = json.loads(horae("job", "list", "--all").stdout)["items"]
    return {job["name"]: {name: value for name, value in job.items() if name not in NOT_COMPARED} for job in listed}


@pytest.mark.slow
def test_manifests_and_commands_create_the_same_jobs(horae: Horae) -> None:
    page = "migrate-from-celery-beat.md"
    [text] = blocks(page, "yaml")
    horae("job", "apply", "-f", "-", input=text)
    applied = jobs(horae)
    assert applied
    for name in applied:
        horae("job", "delete", name)
    [commands] = blocks(page, "")
    for line in re.sub(r"\\\n\s*", " ", commands).splitlines():
        horae(*shlex.split(line)[1:])
    assert jobs(horae) == applied


@pytest.mark.slow
def test_crontab_guide_examples_import_a_job(horae: Horae) -> None:
    [commands] = blocks("migrate-from-crontab.md", "")
    for line in commands.splitlines():
        _, _, after = line.rpartition("horae ")
        words = shlex.split(re.sub(r"\s+#.*|>.*", "", after))
        if "-" in words:
            horae(*words, input="0 2 * * * /opt/backup.sh\n")
    assert jobs(horae)["backup"]["run_on"] == {"host": "web1"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("page", "entry"),
    [
        ("migrate-from-kubernetes.md", cron_job()),
        ("migrate-from-dkron.md", {"name": "a", "schedule": "@daily", "executor": "shell", "executor_config": SHELL}),
    ],
)
def test_guide_examples_import_a_job(horae: Horae, page: str, entry: dict[str, Any]) -> None:
    [commands] = blocks(page, "")
    for line in commands.splitlines():
        if "| horae " in line:
            horae(*shlex.split(line.rpartition("horae ")[2]), input=json.dumps(entry))
    assert list(jobs(horae)) == ["a"]
