"""Tests for `horae run complete` and `horae run heartbeat`."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from horae.cli.main import main
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server


@pytest.fixture
def run_id(horae: Horae, server: Server) -> str:
    return server.backend.detach(server.backend.fire(create(horae, "--max-retries", "0")["job_id"]))


def test_async_attempt_is_extended_and_completed(horae: Horae, run_id: str) -> None:
    text = horae("run", "heartbeat", run_id, "--fence-token", "1", "--progress", "half", "-o", "table").stdout
    assert run_id in text and text.endswith(" 2026-11-30T01:00:35.000Z\n")
    options = ("--fence-token", "1", "--detail", "all", "--log-file", "-")
    done = horae("run", "complete", run_id, *options, "-o", "table", input="312 rows\n")
    assert horae("run", "logs", run_id).stdout == "312 rows\n"
    assert done.stdout == f"run {run_id} is succeeded\n"
    shown: dict[str, Any] = json.loads(horae("run", "show", run_id).stdout)
    assert shown["attempts"][0]["detail"] == "all"
    late = horae("run", "heartbeat", run_id, "--fence-token", "1", exit_code=1)
    assert "succeeded" in late.stderr


def test_run_id_and_fencing_token_are_read_from_the_environment(server: Server, run_id: str) -> None:
    environment = {"HORAE_URL": server.address, "HORAE_RUN_ID": run_id, "HORAE_FENCE_TOKEN": "1"}
    result = CliRunner(env=environment).invoke(main, ["run", "complete", "--outcome", "failed"])
    assert (result.exit_code, json.loads(result.stdout)["state"]) == (0, "dead")


def test_create_accepts_async_and_signing_options_only_for_http_targets(horae: Horae, tmp_path: Path) -> None:
    secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
    (tmp_path / "secret").write_text(f"{secret}\n")
    common = ("job", "create", "--name", "long", "--schedule", "@every 5s")
    more = ("--heartbeat", "30", "--follow-redirects", "--signing-secret-file", str(tmp_path / "secret"))
    created = horae(*common, "--url", "https://a.example", *more)
    shown = horae("job", "show", json.loads(created.stdout)["job_id"])
    target = json.loads(shown.stdout)["target"]
    assert (target["heartbeat_s"], target["follow_redirects"]) == (30, True)
    assert target["signing_secret"] == "whsec_********"
    for option in ("--follow-redirects", "--heartbeat=30"):
        assert option.partition("=")[0] in horae(*common, "--noop", option, exit_code=2).stderr
