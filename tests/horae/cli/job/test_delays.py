"""Tests for `--run-in`, and for durations in manifests."""

import json

import pytest

from node.base.clock import unix_ms
from tests.support.horae.cli import Horae, create, shown_job


@pytest.mark.slow
def test_run_in_creates_and_moves_a_job(horae: Horae) -> None:
    horae("job", "create", "--name", "once", "--run-in", "3d", "--noop")
    job = shown_job(horae, "once")
    assert unix_ms(job["run_at"]) - unix_ms(job["created_at"]) == 3 * 86_400_000
    create(horae)
    for name in ("once", "beat"):
        horae("job", "update", name, "--run-in", "1h")
        job = shown_job(horae, name)
        assert (job["schedule"], unix_ms(job["run_at"]) - unix_ms(job["updated_at"])) == (None, 3_600_000)


def test_manifest_cannot_have_run_in(horae: Horae) -> None:
    manifest = json.dumps({"name": "once", "run_in": "3d", "target": {"type": "noop"}})
    output = horae("job", "apply", "-f", "-", input=manifest, exit_code=1).output
    assert "run_in" in output
    assert "run_at" in output


def test_duration_in_a_manifest_is_no_drift(horae: Horae) -> None:
    create(horae, "--timeout", "3600")
    manifest = {"name": "beat", "schedule": "@every 5s", "timeout_s": "1h", "target": {"type": "noop"}}
    assert "unchanged" in horae("job", "apply", "-f", "-", "--dry-run", input=json.dumps(manifest)).output
