"""`horae cluster backup`. The backup runbook's test covers it on real nodes."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner

from horae.cli.main import main


def test_file_that_is_not_a_backup_is_not_replaced(tmp_path: Path) -> None:
    database = tmp_path / "data.mdb"
    database.write_bytes(b"the node's own database")
    result = CliRunner().invoke(main, ["cluster", "backup", str(database), "--data-dir", str(tmp_path)])
    assert (result.exit_code, "is not a backup" in result.output) == (1, True)
    assert database.read_bytes() == b"the node's own database"
