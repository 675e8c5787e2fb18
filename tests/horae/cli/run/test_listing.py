"""Tests for `horae run list` across jobs."""

import csv
import io
import json

import pytest

from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server

ERROR = "cannot connect to db.internal:5432: the certificate has expired; renew it, or set tls.verify to false " * 2


@pytest.fixture
def runs(horae: Horae, server: Server) -> list[str]:
    """A succeeded run of team red with a label, then a retrying and a queued run of team blue."""
    labelled = create(horae, "--name", "nightly-billing-report", "--team", "red", "--label", "env=prod")["job_id"]
    other = create(horae, "--team", "blue", "--max-retries", "1")["job_id"]
    succeeded = server.backend.finish(server.backend.fire(labelled))
    retry_at_ms = server.backend.clock.now_ms + 3_600_000
    retrying = server.backend.finish(
        server.backend.fire(other), outcome="failed", detail=ERROR, retry_at_ms=retry_at_ms
    )
    return [succeeded, retrying, server.backend.fire(other)]


@pytest.mark.slow
def test_each_option_filters_the_runs_of_all_jobs(horae: Horae, runs: list[str]) -> None:
    expected = {
        "": {0, 1, 2},
        "--state queued,retrying": {1, 2},
        "--state queued --state succeeded": {0, 2},
        "--team red": {0},
        "-l env=prod": {0},
        "-l env,tier": set(),
        "--node n1": {0, 1},
        "beat --node n1": {1},
        "--since 2026-11-30T01:00:10Z": {2},
        "--until 2026-11-30T01:00:10Z": {0, 1},
    }
    for options, numbers in expected.items():
        listed = json.loads(horae("run", "list", *options.split()).stdout)["items"]
        assert {runs.index(run["run_id"]) for run in listed} == numbers, options
    piped = horae("run", "list", "-o", "table").stdout.splitlines()
    assert {line.split()[-1] for line in piped[1:]} == set(runs)
    assert horae("run", "list", "--node", "n2", "-o", "table").stdout == "No runs found.\n"


@pytest.mark.slow
@pytest.mark.parametrize("width", [80, 200])
def test_table_fits_the_terminal_and_cuts_nothing_off(
    horae: Horae, runs: list[str], width: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    text = horae("run", "list", "-o", "wide").stdout
    assert max(map(len, text.splitlines())) <= width
    words = " ".join(text.split())
    assert ERROR.strip() in words and all(run_id in words for run_id in runs)
    assert "nightly-billing-report succeeded 2026-11-30 01:00:05 UTC 4ms 1.0s" in words


@pytest.mark.slow
def test_narrow_table_omits_columns_to_keep_one_line_per_run(
    horae: Horae, runs: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "100")
    _, row, note = horae("run", "list", "--state", "succeeded", "-o", "table").stdout.splitlines()
    assert row.startswith("nightly-billing-report") and note == "-o wide adds: RUN ID"


@pytest.mark.slow
def test_common_first_attempts_work_or_name_the_right_command(horae: Horae, runs: list[str]) -> None:
    assert horae("run", "list", "--job", "beat").stdout == horae("run", "list", "beat").stdout
    for command, (code, hint) in {
        "run list --state failed": (2, "dead,retrying"),
        "run dead a --job b": (2, "either JOB or --job"),
        "run logs beat": (1, "`horae job logs JOB`"),
        "run redrive beat": (1, "`horae run redrive --job JOB`"),
        "job describe beat": (2, "`horae job show`"),
        "get jobs": (2, "`horae job list` or `horae job show`"),
        "logs beat": (2, "`horae job logs`"),
    }.items():
        assert hint in horae(*command.split(), exit_code=code).stderr, command


def test_all_pages_are_listed_as_json_and_as_csv(
    horae: Horae, runs: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("support.paging", "run.spreadsheet"):
        monkeypatch.setattr(f"horae.cli.{module}.LIMIT_MAX", 2)
    listed = [run["run_id"] for run in json.loads(horae("run", "list", "--all").stdout)["items"]]
    rows = list(csv.DictReader(io.StringIO(horae("run", "list", "--all", "-o", "csv").stdout)))
    assert [row["run_id"] for row in rows] == listed and set(listed) == set(runs)
    assert {row["state"]: row["detail"] for row in rows}["retrying"] == ERROR
    first = horae("run", "list", "--limit", "1", "-o", "csv")
    assert len(first.stdout.splitlines()) == 2 and "--cursor" in first.stderr
    assert len(horae("run", "list", "--node", "n2", "-o", "csv").stdout.splitlines()) == 1
    horae("run", "list", "--all", "--watch", exit_code=2)


@pytest.mark.slow
def test_csv_cells_cannot_become_formulas(horae: Horae, server: Server) -> None:
    cells = {"=1+1": "'=1+1", "+1": "'+1", " -1": "' -1", "@a": "'@a", "\t=1": "'\t'=1", "a;=1": "a;'=1"}
    cells |= {"\uff1d1": "'\uff1d1", "\x1b[2J": " [2J", 'a,"b"\n吉田': 'a,"b"\n吉田'}
    job_id = create(horae, "--name", "=SUM(A1)", "--max-retries", "0")["job_id"]
    for detail in cells:
        server.backend.finish(server.backend.fire(job_id), outcome="failed", detail=detail)
    rows = list(csv.DictReader(io.StringIO(horae("run", "list", "-o", "csv").stdout)))
    assert [row["detail"] for row in reversed(rows)] == list(cells.values())
    assert {row["job_name"] for row in rows} == {"'=SUM(A1)"}


@pytest.mark.slow
def test_deleted_job_is_found_by_its_name(horae: Horae, server: Server) -> None:
    def run_and_delete(team: str) -> tuple[str, str]:
        job_id = create(horae, "--team", team)["job_id"]
        run_id = server.backend.finish(server.backend.fire(job_id))
        horae("job", "delete", "beat", "--team", team)
        return job_id, run_id

    (earlier_id, _), (_, run_id) = run_and_delete("red"), run_and_delete("red")
    found = horae("run", "list", "beat")
    assert [run["run_id"] for run in json.loads(found.stdout)["items"]] == [run_id]
    assert "was deleted" in found.stderr and earlier_id in found.stderr
    assert json.loads(horae("job", "history", "beat").stdout)["items"][0]["definition"]["name"] == "beat"
    horae("run", "list", "beat", "--team", "blue", exit_code=1)
    run_and_delete("blue")
    assert "(blue, red)" in horae("run", "list", "beat", exit_code=1).stderr
    assert run_id in horae("run", "list", "beat", "--team", "red").stdout
