"""Random damage to a real data file, crashes inside LMDB, and the files that drive a rebuild."""

import errno
import json
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

from raftlog.base.errors import LogCorrupted, LogFatalError
from raftlog.storage import damage
from raftlog.storage.corruption import damage_behind_system_error, damage_reason
from raftlog.storage.disk import LmdbDisk
from tests.support.marks import long_cases
from tests.support.paths import ROOT

CRASH = """
import ctypes, os, pathlib, resource, signal, subprocess, sys, lmdb
from raftlog.storage.crash_handler import on_database_crash
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
environment = lmdb.open(sys.argv[1])
with environment.begin(write=True) as transaction:
    transaction.put(b"key", bytes(100_000))
on_database_crash(pathlib.Path(sys.argv[1]), lambda reason: print(reason, flush=True))
"""


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", [0, *long_cases(*range(100, 3000, 100))])
def test_random_damage_is_harmless_or_detected(tmp_path: Path, first_seed: int) -> None:
    command = [sys.executable, "-m", "tests.support.raftlog.damage_campaign", str(tmp_path), str(first_seed), "100"]
    outcomes = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)
    assert outcomes.keys() <= {"harmless", "detected", "detected after a crash"}, outcomes
    assert len(outcomes["detected"]) > 30 and len(outcomes["harmless"]) > 10


@pytest.mark.slow
@pytest.mark.parametrize(
    ("crash", "number", "is_damage"),
    [
        ("os.truncate(sys.argv[1] + '/data.mdb', 8192); environment.begin().get(b'key')", signal.SIGBUS, True),
        ("ctypes.string_at(1)", signal.SIGSEGV, False),
        ("os.abort()", signal.SIGABRT, False),
        (  # the watchdog's signal, while the process waits inside LMDB for a lock
            "import threading; held = environment.begin(write=True); "
            "threading.Thread(target=lambda: environment.begin(write=True)).start(); "
            "subprocess.run(f'kill -ABRT {os.getpid()}', shell=True)",
            signal.SIGABRT,
            False,
        ),
    ],
)
def test_only_a_crash_in_the_database_is_damage(tmp_path: Path, crash: str, number: int, is_damage: bool) -> None:
    ended = subprocess.run([sys.executable, "-c", CRASH + crash, str(tmp_path)], cwd=ROOT, capture_output=True)
    assert (ended.returncode, b"LMDB crashed" in ended.stdout, ended.stderr) == (-number, is_damage, b"")


@pytest.mark.parametrize(
    "error",
    [
        KeyError("bug"),
        LogFatalError("bug"),
        lmdb.BadValsizeError("key too long"),
        lmdb.MapFullError("full"),
        lmdb.DiskError("No space left on device"),
        lmdb.VersionMismatchError("another release"),
        PermissionError(13, "Permission denied"),
        MemoryError(),
    ],
)
def test_other_failures_are_not_damage(error: Exception) -> None:
    assert damage_reason(ExceptionGroup("runtime", [error])) is None
    assert damage_reason(ExceptionGroup("runtime", [error, LogCorrupted("entry 7")])) == "entry 7"


def test_write_error_is_damage_only_if_the_file_is_inconsistent(tmp_path: Path) -> None:
    with closing(LmdbDisk(tmp_path, synchronous=False)) as disk:
        handle = disk.database("x")
        disk.transaction.put(b"key", b"value", db=handle)
        disk.commit()
        last_page = disk.environment.info()["last_pgno"]
    error = lmdb.Error("mdb_txn_commit: Input/output error")
    error.code = errno.EIO
    assert damage_behind_system_error(error, tmp_path) is None
    with (tmp_path / "data.mdb").open("r+b") as file:
        file.seek(last_page * 4096)
        file.write(bytes(4096))
    assert "inconsistent" in str(damage_behind_system_error(error, tmp_path))


def database(directory: Path, content: str) -> None:
    directory.mkdir(exist_ok=True)
    (directory / "data.mdb").write_text(content)


def contents(data_dir: Path) -> dict[str, str]:
    return {path.parent.name: path.read_text() for path in data_dir.glob("*/data.mdb")}


@pytest.mark.parametrize("renames_before_crash", range(4))
def test_rebuild_survives_a_crash_after_any_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, renames_before_crash: int
) -> None:
    database(tmp_path / "db", "damaged")
    database(tmp_path / "db.damaged", "damaged long ago")
    database(tmp_path / "db.rebuild", "abandoned")
    damage.report_damage(tmp_path, "two\nlines")
    reported = damage.pending_damage(tmp_path)
    assert reported is not None and reported.reason == "two lines"
    database(damage.select_database(tmp_path), "new")
    assert contents(tmp_path) == {"db": "damaged", "db.rebuild": "new"}

    rename, left = damage._rename, iter(range(renames_before_crash))
    with monkeypatch.context() as patch:
        patch.setattr(damage, "_rename", lambda source, target: (next(left), rename(source, target)))
        try:
            damage.finish_rebuild(tmp_path)
            damage.select_database(tmp_path)
        except StopIteration:
            assert renames_before_crash < 3
    assert (damage.select_database(tmp_path) / "data.mdb").read_text() == "new"
    if damage.pending_damage(tmp_path) is not None:
        damage.finish_rebuild(tmp_path)
    assert damage.select_database(tmp_path) == tmp_path / "db"
    assert contents(tmp_path) == {"db": "new", "db.damaged": "damaged"}
    assert damage.repaired_damage(tmp_path) == reported


def test_damage_during_a_rebuild_restarts_it_and_keeps_the_original(tmp_path: Path) -> None:
    database(tmp_path / "db", "damaged")
    damage.report_damage(tmp_path, "first")
    database(damage.select_database(tmp_path), "damaged too")
    damage.report_damage(tmp_path, "second")
    assert (damage.select_database(tmp_path), contents(tmp_path)) == (tmp_path / "db.rebuild", {"db": "damaged"})
