"""Tests for `horae schedule preview`."""

import json
import select
import subprocess
import sys
from typing import Any

import pytest
from click.testing import CliRunner, Result

from horae.cli.commands.schedule import LINE_BYTES_MAX, TICKS_MAX, schedule
from tests.support.paths import ROOT

DATA = ROOT / "tests" / "data" / "cron"


def run(*arguments: str, stdin: bytes | str | None = None) -> Result:
    return CliRunner().invoke(schedule, ["preview", *arguments], input=stdin)


def batch(*lines: object) -> list[Any]:
    text = "".join(line if isinstance(line, str) else json.dumps(line) + "\n" for line in lines)
    result = run("--batch", "-", stdin=text)
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines()]


def request(expression: object = "0 2 * * *", **more: object) -> dict[str, object]:
    return {"schedule": expression, "tz": "Europe/Berlin", "from": "2026-03-28T00:00:00Z", "n": 2, **more}


def test_json_output_has_ticks_description_and_dst_changes() -> None:
    result = run("--tz", "Europe/Berlin", "--from", "2026-03-28T12:00:00", "-n", "2", "30 2 * * *")
    assert result.exit_code == 0
    response = json.loads(result.stdout)
    assert response["ticks"] == ["2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"]
    assert response["description"] == "at 02:30 every day, Europe/Berlin"
    assert [words[:10] for words in response["special"]] == ["2026-03-29", "2026-10-25", "2027-03-28"]
    assert response["tzdata"][:4].isdigit()


def test_table_output_has_ticks_description_and_dst_changes() -> None:
    result = run("--tz", "Europe/Berlin", "--from", "2026-03-28T12:00:00", "-n", "2", "-o", "table", "30 2 * * *")
    assert result.exit_code == 0
    assert "at 02:30 every day, Europe/Berlin" in result.stdout
    assert "Sun 2026-03-29 03:00:00 +02:00  2026-03-29T01:00:00Z" in result.stdout
    assert any(line.startswith("2026-10-25") and "02:30" in line for line in result.stdout.splitlines())


def test_table_output_reports_no_upcoming_ticks() -> None:
    result = run("--tz", "America/New_York", "--from", "2026-01-01T00:00:00", "-o", "table", "*/30 2 * 3 0#2")
    assert "No upcoming ticks." in result.stdout


def test_several_expressions_are_a_union() -> None:
    result = run("--tz", "UTC", "--from", "2026-01-01T00:00:00", "-n", "3", "@every 8h", "0 12 * * *")
    assert [tick[11:16] for tick in json.loads(result.stdout)["ticks"]] == ["08:00", "12:00", "16:00"]


def test_preview_starts_now_by_default() -> None:
    first = json.loads(run("--tz", "UTC", "-n", "1", "@every 1s").stdout)["ticks"][0]
    assert first > "2026-01-01"


def test_hashed_fields_depend_on_the_job_id() -> None:
    common = ("--tz", "UTC", "--from", "2026-01-01T00:00:00", "-n", "1", "H H * * *")
    assert len({run("--job-id", job_id, *common).stdout for job_id in ("a", "b", "c")}) == 3


def test_dst_fold_option_selects_the_occurrence() -> None:
    common = ("--tz", "Europe/Berlin", "--from", "2026-10-25T00:00:00Z", "-n", "1", "30 2 * * *")
    assert json.loads(run("--dst-fold", "last", *common).stdout)["ticks"] == ["2026-10-25T01:30:00Z"]


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (("--tz", "UTC", "0 22-2 * * *"), 1, '"0 22-23,0-2 * * *"'),
        (("--tz", "Europe/Berln", "@daily"), 1, '"Europe/Berlin"'),
        (("--tz", "UTC", "--from", "today", "@daily"), 1, "from: "),
        (("@daily",), 2, "--tz"),
        (("--tz", "UTC"), 2, "expression"),
        (("--tz", "UTC", "-n", "0", "@daily"), 2, "-n"),
        (("--batch", "-", "@daily"), 2, "--batch"),
        (("--batch", "-", "-n", "10"), 2, "--batch"),
        (("--batch", "-", "--job-id", "j"), 2, "--batch"),
        (("--batch", "-", "--dst-fold", "both"), 2, "--batch"),
    ],
)
def test_invalid_input_exits_with_1_and_invalid_usage_with_2(arguments: tuple[str, ...], code: int, words: str) -> None:
    result = run(*arguments, stdin="")
    assert result.exit_code == code
    assert words in result.stderr
    assert result.stdout == ""


def test_batch_prints_one_result_per_line_in_order() -> None:
    daily, backwards, union, unknown_zone, empty = batch(
        request(), request("0 22-2 * * *"), request(["0 3 * * *", "@every 12h"], n=3), request(tz="Mars"), request(n=0)
    )
    assert daily == {"ticks": ["2026-03-28T01:00:00Z", "2026-03-29T01:00:00Z"]}
    assert backwards["error"].startswith("schedule: hour: ") and '"0 22-23,0-2 * * *"' in backwards["error"]
    assert union == {"ticks": ["2026-03-28T02:00:00Z", "2026-03-28T12:00:00Z", "2026-03-29T00:00:00Z"]}
    assert unknown_zone["error"].startswith("tz: ") and '"Mars"' in unknown_zone["error"]
    assert empty == {"ticks": []}


@pytest.mark.parametrize(
    "line",
    [
        "\n",
        "{\n",
        "[]\n",
        "null\n",
        '{"schedule": "@daily"}\n',
        json.dumps(request(extra=1)) + "\n",
        json.dumps(request(n=-1)) + "\n",
        json.dumps(request(n=TICKS_MAX + 1)) + "\n",
        json.dumps(request(n=True)) + "\n",
        json.dumps(request(n="2")) + "\n",
        json.dumps(request(5)) + "\n",
        json.dumps(request([])) + "\n",
        json.dumps(request(None)) + "\n",
        json.dumps(request("\ud800")) + "\n",
        json.dumps(request(**{"from": "yesterday"})) + "\n",
        json.dumps(request(dst_gap="before")) + "\n",
        "[" * 50_000 + "\n",
        '{"schedule": ' + "[" * 20_000 + "\n",
        " " * (LINE_BYTES_MAX * 3) + "\n",
        '"' + "x" * LINE_BYTES_MAX + "\n",
    ],
    ids=lambda line: line[:20].strip() + f" of {len(line)}",
)
def test_batch_continues_after_an_invalid_line(line: str) -> None:
    first, second = batch(line, request())
    assert set(first) == {"error"}
    assert len(first["error"]) < 1000
    assert len(second["ticks"]) == 2


@pytest.mark.parametrize("more", [{"tz": None}, {"tz": ""}, {}])
def test_batch_line_without_a_time_zone_gets_a_suggestion(more: dict[str, object]) -> None:
    line = {name: value for name, value in request().items() if name != "tz"} | more
    [result] = batch(line)
    assert result["error"].startswith("tz: ") and '"UTC"' in result["error"]


@pytest.mark.slow
def test_batch_flushes_each_result() -> None:
    program = "from horae.cli.commands.schedule import schedule; schedule(['preview', '--batch', '-'])"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdin is not None
        assert child.stdout is not None
        try:
            for _ in range(2):
                child.stdin.write(json.dumps(request()).encode() + b"\n")
                child.stdin.flush()
                assert select.select([child.stdout], [], [], 30)[0], "no answer"
                assert len(json.loads(child.stdout.readline())["ticks"]) == 2
        finally:
            child.kill()


def test_batch_reports_invalid_utf8_as_an_error() -> None:
    result = run("--batch", "-", stdin=b"\xff\xfe{}\n" + json.dumps(request()).encode())
    responses = [json.loads(line) for line in result.stdout.splitlines()]
    assert [sorted(response) for response in responses] == [["error"], ["ticks"]]


def test_batch_accepts_empty_input_and_a_missing_final_newline() -> None:
    assert run("--batch", "-", stdin="").stdout == ""
    assert len(batch(json.dumps(request()))) == 1


@pytest.mark.long
def test_batch_of_ten_thousand_lines_takes_under_ten_seconds() -> None:
    """Measures CPU time, including start-up, so that a busy machine does not fail the test."""
    rows = [json.loads(line) for line in (DATA / "vectors.jsonl").read_text().splitlines()]
    lines = [json.dumps({"schedule": e, "tz": tz, "from": start, "n": 8}) for e, tz, start, _ in rows]
    stdin = "".join(line + "\n" for line in (lines * 4)[:10_000])
    program = (
        "import resource, sys; from horae.cli.commands.schedule import schedule\n"
        "try: schedule(['preview', '--batch', '-'])\n"
        "finally: used = resource.getrusage(resource.RUSAGE_SELF); print(used.ru_utime, file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", program], input=stdin, capture_output=True, text=True, check=True)
    responses = [json.loads(line) for line in done.stdout.splitlines()]
    assert [response["ticks"] for response in responses[: len(rows)]] == [expected for *_, expected in rows]
    assert len(responses) == 10_000
    assert float(done.stderr) < 10
