"""Tests for `interval_mode` in manifests and previews."""

import json

import pytest
import yaml

from tests.support.horae.cli import Horae, shown_job

JOB = {"name": "a", "schedule": "@every 14d", "starts_at": "2099-01-05T18:00:00Z", "target": {"type": "noop"}}


def apply(horae: Horae, manifest: object, *options: str) -> str:
    return horae("job", "apply", "-f", "-", *options, input=json.dumps(manifest)).output


@pytest.mark.slow
def test_epoch_job_survives_its_old_file_an_update_and_an_export(horae: Horae) -> None:
    apply(horae, JOB | {"interval_mode": "epoch"})
    before = shown_job(horae, "a")
    assert "interval_mode" not in apply(horae, JOB, "--diff")
    assert "interval_mode" in apply(horae, JOB | {"schedule": "@every 2w"}, "--diff")
    apply(horae, JOB)
    horae("job", "update", "a", "--timeout", "5m")
    apply(horae, yaml.safe_load(horae("job", "export", "a").stdout) | {"name": "copy"})
    assert {shown_job(horae, name)["next_run_at"] for name in ("a", "copy")} == {before["next_run_at"]}
    horae("job", "update", "a", "--interval-mode", "anchored")
    assert shown_job(horae, "a")["next_run_at"] == before["starts_at"] != before["next_run_at"]


def test_preview_counts_from_the_start(horae: Horae) -> None:
    output = horae("schedule", "preview", "--tz", "Europe/Berlin", "--starts-at", "2099-01-06T18:00:00", "@every 2w")
    assert json.loads(output.stdout)["ticks"][::6] == ["2099-01-06T17:00:00Z", "2099-03-31T16:00:00Z"]
