"""The columns as an analyst sees them: docs/concepts/history.md, checked with DuckDB."""

import re
from pathlib import Path

import duckdb
import pytest

from node.archive.parquet.columns import SCHEMA
from statemachine.model.records import RunState
from tests.support.node.history import finished_run, write_history_file
from tests.support.paths import ROOT

DOCUMENT = (ROOT / "docs/concepts/history.md").read_text()
DUE_MS = 1_800_000_000_000


def test_every_column_is_documented() -> None:
    rows = DOCUMENT.partition("### Columns")[2].partition("\n## ")[0]
    documented = [name for cell in re.findall(r"^\|(.*?)\|", rows, re.M) for name in re.findall(r"`(\w+)`", cell)]
    assert sorted(documented) == sorted(SCHEMA.names)


def test_the_documented_queries_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (folder := tmp_path / "history").mkdir()
    slow = finished_run("a", DUE_MS, "x", started_ms=DUE_MS + 5000, finished_ms=DUE_MS + 6000, retries=1)
    dead = finished_run("b", DUE_MS, state=RunState.DEAD)
    write_history_file(folder, 0, [finished_run("a", DUE_MS, "x", state=RunState.DEAD), dead])
    write_history_file(folder, 1, [slow])
    view, by_day, slowest = (query.rstrip(";\n") for query in re.findall(r"```sql\n(.*?)```", DOCUMENT, re.S))
    with duckdb.connect() as database:
        database.execute(view)
        assert [(str(day), *rest) for day, *rest in database.execute(by_day).fetchall()] == [
            ("2027-01-15", "default", 2, 1, 7)
        ]
        rows = database.execute(f"SELECT run_id, epoch_ms(started_at), duration_ms FROM ({slowest})").fetchall()
    assert rows == [(slow.run_id, slow.started_ms, 1000), (dead.run_id, dead.started_ms, 23)]
