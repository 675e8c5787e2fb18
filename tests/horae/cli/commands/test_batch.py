"""`horae job batch`."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from horae.cli.commands.batch import BYTES_MAX, LINES_MAX, read_chunks
from horae.cli.main import main
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server

GOOD = '{"name": "beat-%d", "schedule": "@every 60s", "target": {"type": "noop"}}'
BAD = '{"name": "beat", "shedule": "@every 60s", "target": {"type": "noop"}}'


def lines(*texts: str) -> str:
    return "".join(f"{text}\n" for text in texts)


def test_each_line_has_a_verdict_and_one_that_is_refused_holds_up_no_other(horae: Horae) -> None:
    result = horae("job", "batch", "-", input=lines(GOOD % 1, BAD, "", "no json", GOOD % 2), exit_code=1)
    verdicts = [json.loads(line) for line in result.stdout.splitlines()]
    assert [(one["line"], one["status"]) for one in verdicts] == [(1, 201), (2, 422), (4, 400), (5, 201)]
    assert result.stderr == "2 created, 0 there already, 2 refused\n"
    assert [one["name"] for one in json.loads(horae("job", "list").stdout)["items"]] == ["beat-1", "beat-2"]


def test_people_are_shown_what_was_refused(horae: Horae) -> None:
    result = horae("job", "batch", "-", "-o", "table", input=lines(GOOD % 1, BAD), exit_code=1)
    assert result.stdout == 'line 2 refused: shedule: unknown field; did you mean "schedule"?\n'


def test_a_repeat_with_the_same_key_makes_no_second_jobs(horae: Horae, tmp_path: Path) -> None:
    file = tmp_path / "jobs.ndjson"
    file.write_text(lines(*(GOOD % number for number in range(LINES_MAX + 2))))
    first = horae("job", "batch", str(file), "--idempotency-key", "import-7")
    again = horae("job", "batch", str(file), "--idempotency-key", "import-7")
    assert first.stderr == f"{LINES_MAX + 2} created, 0 there already, 0 refused\n"
    assert again.stderr == f"0 created, {LINES_MAX + 2} there already, 0 refused\n"
    assert [json.loads(line)["line"] for line in again.stdout.splitlines()] == list(range(1, LINES_MAX + 3))


def test_without_a_key_names_that_are_taken_are_refused(horae: Horae) -> None:
    horae("job", "batch", "-", input=lines(GOOD % 1))
    result = horae("job", "batch", "-", input=lines(GOOD % 1), exit_code=1)
    assert json.loads(result.stdout)["status"] == 409


def test_no_lines_are_no_fault(horae: Horae) -> None:
    assert horae("job", "batch", "-", input="").stderr == "0 created, 0 there already, 0 refused\n"


def test_yaml_is_no_stream_of_verdicts(horae: Horae) -> None:
    assert "lines of JSON" in horae("job", "batch", "-", "-o", "yaml", input="", exit_code=2).stderr


def test_a_line_that_no_node_takes_is_said_before_anything_is_sent(horae: Horae, server: Server) -> None:
    result = horae("job", "batch", "-", input=lines(GOOD % 1, "x" * (1024 * 1024 + 1)), exit_code=1)
    assert "line 2 has more than" in result.stderr
    assert json.loads(horae("job", "list").stdout)["items"] == []


def test_a_request_has_a_bounded_size_and_number_of_lines() -> None:
    long = b"x" * (BYTES_MAX // 4) + b"\n"
    parts = list(read_chunks(io.BytesIO(long * 5 + b"\n" * LINES_MAX)))
    assert [(part.first, len(part.lines)) for part in parts] == [(1, 4), (5, LINES_MAX), (5 + LINES_MAX, 1)]


def test_nobody_there_is_said() -> None:
    result = CliRunner(env={"HORAE_URL": "127.0.0.1:1"}).invoke(main, ["job", "batch", "-"], input=lines(GOOD % 1))
    assert result.exit_code == 3


@pytest.mark.parametrize("text", ["\r\n".join([GOOD % 1, GOOD % 2]), GOOD % 1 + "\n" + GOOD % 2])
def test_how_lines_end_does_not_matter(horae: Horae, text: str) -> None:
    assert horae("job", "batch", "-", input=text).stderr == "2 created, 0 there already, 0 refused\n"
