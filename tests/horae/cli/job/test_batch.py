"""Tests for `horae job batch`."""

import io
import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from horae.cli.job.batch import BYTES_MAX, LINES_MAX, read_chunks
from horae.cli.main import main
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server

GOOD = '{"name": "beat-%d", "schedule": "@every 60s", "target": {"type": "noop"}}'
BAD = '{"name": "beat", "shedule": "@every 60s", "target": {"type": "noop"}}'


def lines(*texts: str) -> str:
    return "".join(f"{text}\n" for text in texts)


def test_each_line_succeeds_or_fails_independently(horae: Horae) -> None:
    result = horae("job", "batch", "-", input=lines(GOOD % 1, BAD, "", "no json", GOOD % 2), exit_code=1)
    results = [json.loads(line) for line in result.stdout.splitlines()]
    assert [(result["line"], result["status"]) for result in results] == [(1, 201), (2, 422), (4, 400), (5, 201)]
    assert result.stderr == "2 created, 0 existing, 2 rejected\n"
    assert [item["name"] for item in json.loads(horae("job", "list").stdout)["items"]] == ["beat-1", "beat-2"]


def test_table_output_lists_only_rejected_lines(horae: Horae) -> None:
    result = horae("job", "batch", "-", "-o", "table", input=lines(GOOD % 1, BAD), exit_code=1)
    [line] = result.stdout.splitlines()
    assert line.startswith("line 2 rejected: shedule: ") and "schedule" in line


@pytest.mark.slow
def test_retry_with_the_same_key_creates_no_duplicates(horae: Horae, tmp_path: Path) -> None:
    file = tmp_path / "jobs.ndjson"
    file.write_text(lines(*(GOOD % number for number in range(LINES_MAX + 2))))
    first = horae("job", "batch", str(file), "--idempotency-key", "import-7")
    again = horae("job", "batch", str(file), "--idempotency-key", "import-7")
    assert first.stderr == f"{LINES_MAX + 2} created, 0 existing, 0 rejected\n"
    assert again.stderr == f"0 created, {LINES_MAX + 2} existing, 0 rejected\n"
    assert [json.loads(line)["line"] for line in again.stdout.splitlines()] == list(range(1, LINES_MAX + 3))


def test_existing_name_is_rejected_without_a_key(horae: Horae) -> None:
    horae("job", "batch", "-", input=lines(GOOD % 1))
    result = horae("job", "batch", "-", input=lines(GOOD % 1), exit_code=1)
    assert json.loads(result.stdout)["status"] == 409


def test_empty_input_succeeds(horae: Horae) -> None:
    assert horae("job", "batch", "-", input="").stderr == "0 created, 0 existing, 0 rejected\n"


def test_yaml_output_is_a_usage_error(horae: Horae) -> None:
    assert "-o yaml" in horae("job", "batch", "-", "-o", "yaml", input="", exit_code=2).stderr


def test_oversized_line_fails_before_anything_is_sent(horae: Horae, server: Server) -> None:
    result = horae("job", "batch", "-", input=lines(GOOD % 1, "x" * (1024 * 1024 + 1)), exit_code=1)
    assert "line 2 has more than" in result.stderr
    assert json.loads(horae("job", "list").stdout)["items"] == []


def test_requests_are_limited_in_size_and_lines() -> None:
    long = b"x" * (BYTES_MAX // 4) + b"\n"
    parts = list(read_chunks(io.BytesIO(long * 5 + b"\n" * LINES_MAX)))
    assert [(part.first, len(part.lines)) for part in parts] == [(1, 4), (5, LINES_MAX), (5 + LINES_MAX, 1)]


def test_unreachable_cluster_exits_with_3() -> None:
    result = CliRunner(env={"HORAE_URL": "127.0.0.1:1"}).invoke(main, ["job", "batch", "-"], input=lines(GOOD % 1))
    assert result.exit_code == 3


@pytest.mark.parametrize("text", ["\r\n".join([GOOD % 1, GOOD % 2]), GOOD % 1 + "\n" + GOOD % 2])
def test_crlf_and_missing_final_newline_are_accepted(horae: Horae, text: str) -> None:
    assert horae("job", "batch", "-", input=text).stderr == "2 created, 0 existing, 0 rejected\n"


@pytest.mark.parametrize(
    "text", [f"[{GOOD % 1}]", json.dumps(json.loads(GOOD % 1), indent=2)], ids=["list", "indented"]
)
def test_ordinary_json_gets_the_command_that_converts_it(horae: Horae, text: str) -> None:
    assert "jq -c" in horae("job", "batch", "-", input=text, exit_code=1).stderr
