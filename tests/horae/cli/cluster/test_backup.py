"""`horae cluster backup`. The backup runbook's test covers it on real nodes."""

from pathlib import Path

from click.testing import CliRunner

from horae.cli.main import main
from tests.support.httpapi.threaded import serve_in_thread


def test_file_that_is_not_a_backup_is_not_replaced(tmp_path: Path) -> None:
    database = tmp_path / "data.mdb"
    database.write_bytes(b"the node's own database")
    result = CliRunner().invoke(main, ["cluster", "backup", str(database), "--data-dir", str(tmp_path)])
    assert (result.exit_code, "is not a backup" in result.output) == (1, True)
    assert database.read_bytes() == b"the node's own database"


def test_folder_stands_for_its_newest_backup_unless_several_clusters_use_it(tmp_path: Path) -> None:
    def verify() -> tuple[int, str]:
        result = CliRunner().invoke(main, ["cluster", "verify-backup", str(tmp_path)], catch_exceptions=False)
        return result.exit_code, result.output

    assert verify()[0] == 1
    newest, other = tmp_path / "horae-aa-20270102T000000Z.backup", tmp_path / "horae-bb-20270104T000000Z.backup"
    with serve_in_thread() as server:
        CliRunner().invoke(main, ["cluster", "backup", str(newest), "--server", server.address])
    (tmp_path / "horae-aa-20270101T000000Z.backup").touch()
    (tmp_path / "horae-aa-20270103T000000Z.backup.1f.partial").touch()
    code, output = verify()
    assert code == 0 and str(newest) in output
    other.write_bytes(newest.read_bytes())
    code, output = verify()
    assert code == 1 and str(newest) in output and str(other) in output


def test_restore_prints_every_step_up_to_the_resume(tmp_path: Path) -> None:
    file = str(tmp_path / "horae.backup")
    with serve_in_thread() as server:
        CliRunner().invoke(main, ["cluster", "backup", file, "--server", server.address])
    result = CliRunner().invoke(main, ["cluster", "restore", file, "--data-dir", str(tmp_path / "data"), "-o", "table"])
    steps = ("--from", "`peers`", "accept-cluster", "resume --dry-run`", "`horae cluster resume`")
    positions = [result.stdout.index(step) for step in steps]
    assert positions == sorted(positions)
