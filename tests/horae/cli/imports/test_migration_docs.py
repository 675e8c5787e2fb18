"""Run the examples in docs/migrate-from-*.md."""

from __future__ import annotations

import json
import re
import shlex
from typing import Any

import pytest

from tests.support.horae.cli import Horae
from tests.support.paths import ROOT

DOCS = ROOT / "docs"
NOT_COMPARED = ("job_id", "created_at", "updated_at", "next_run_at", "version")


def blocks(page: str, kind: str) -> list[str]:
    found = re.findall(r"^```(\w*)\n(.*?)^```$", (DOCS / page).read_text(), re.DOTALL | re.MULTILINE)
    return [text for its_kind, text in found if its_kind == kind]


def jobs(horae: Horae) -> dict[str, Any]:
    listed = json.loads(horae("job", "list", "--all").stdout)["items"]
    return {job["name"]: {name: value for name, value in job.items() if name not in NOT_COMPARED} for job in listed}


@pytest.mark.parametrize("page", ["migrate-from-dkron.md", "migrate-from-celery-beat.md"])
def test_manifests_and_commands_create_the_same_jobs(horae: Horae, page: str) -> None:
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


def test_crontab_guide_examples_import_a_job(horae: Horae) -> None:
    [commands] = blocks("migrate-from-crontab.md", "")
    for line in commands.splitlines():
        _, _, after = line.rpartition("horae ")
        words = shlex.split(re.sub(r"\s+#.*|>.*", "", after))
        if "-" in words:
            horae(*words, input="0 2 * * * /opt/backup.sh\n")
    assert jobs(horae)["backup"]["run_on"] == {"host": "web1"}


def test_kubernetes_guide_examples_import_a_job(horae: Horae) -> None:
    [commands] = blocks("migrate-from-kubernetes.md", "")
    container = {"image": "a:1", "envFrom": [{"secretRef": {"name": "x"}}]}
    pod = {"template": {"spec": {"containers": [container]}}}
    spec = {"schedule": "@daily", "timeZone": "UTC", "jobTemplate": {"spec": pod}}
    body = {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "a"}, "spec": spec}
    import_line = next(line for line in commands.splitlines() if "--lossy" in line)
    words = shlex.split(import_line.rpartition("horae ")[2].partition(">")[0])
    printed = horae(*words, input=json.dumps(body)).stdout
    horae("job", "apply", "-f", "-", input=printed)
    assert list(jobs(horae)) == ["a"]
