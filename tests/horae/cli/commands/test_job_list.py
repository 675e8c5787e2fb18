"""Tests for the `horae job` commands."""

from __future__ import annotations

import json

from tests.support.horae.cli import Horae


def names(horae: Horae, *options: str) -> list[str]:
    return [job["name"] for job in json.loads(horae("job", "list", *options).stdout)["items"]]


def test_list_filters_select_jobs(horae: Horae) -> None:
    body = {"name": "nightly-report", "schedule": "@every 9s", "target": {"type": "noop"}, "labels": {"tier": "gold"}}
    horae("job", "apply", "-f", "-", input=json.dumps(body))
    horae(
        "job", "create", "--name", "nightly", "--schedule", "@every 5s", "--url", "http://127.0.0.1:9/", "--team", "b"
    )
    horae("job", "pause", "nightly")
    assert names(horae) == ["nightly", "nightly-report"] or names(horae) == ["nightly-report", "nightly"]
    assert names(horae, "--name", "nightly") == ["nightly"]
    assert names(horae, "--search", "report") == ["nightly-report"]
    assert names(horae, "--label", "tier=gold") == ["nightly-report"]
    assert names(horae, "--label", "tier", "--all") == ["nightly-report"]
    assert names(horae, "--state", "paused") == ["nightly"]
    assert names(horae, "--target", "http") == ["nightly"]
    assert names(horae, "--team", "b") == ["nightly"]
    assert len(names(horae, "--sort", "next_run_at")) == 2
    horae("job", "list", "--sort", "color", exit_code=2)
