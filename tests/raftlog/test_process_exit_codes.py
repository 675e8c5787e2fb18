"""The exit code of the Raft process for each kind of error. test_process.py starts real processes."""

import errno
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import lmdb
import pytest

from raftlog import process
from raftlog.base.errors import LogCorrupted
from raftlog.storage.damage import pending_damage
from raftlog.storage.disk import LmdbDisk

WRITE_ERROR = lmdb.Error("mdb_txn_commit: Input/output error")
WRITE_ERROR.code = errno.EIO


@pytest.fixture
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> process.RaftProcessSettings:
    for name in "_ignore_termination_signals", "on_database_crash", "_notify_parent":  # They would take over pytest.
        monkeypatch.setattr(process, name, Mock())
    return process.RaftProcessSettings(
        data_dir=tmp_path, node="n1", listen=None, peers={}, keyring_id="k", secrets=list
    )


@pytest.mark.parametrize(
    ("error", "has_bad_page", "code"),
    [
        (WRITE_ERROR, True, process.EXIT_DAMAGED),
        (WRITE_ERROR, False, process.EXIT_START_FAILED),
        (LogCorrupted("checksum"), False, process.EXIT_DAMAGED),
        (EOFError("state"), False, process.EXIT_DAMAGED),
        (NotImplementedError("version"), False, process.EXIT_UNSUPPORTED_VERSION),
        (ValueError("setting"), True, process.EXIT_START_FAILED),
        (ZeroDivisionError("bug"), False, process.EXIT_FATAL),
    ],
)
def test_only_damage_leads_to_a_rebuild(
    tmp_path: Path, settings: process.RaftProcessSettings, error: Exception, has_bad_page: bool, code: int
) -> None:
    database = process.database_path(tmp_path)
    with closing(LmdbDisk(database, synchronous=False)) as disk:
        disk.database("x")
        disk.commit()

    def fail(environment: lmdb.Environment) -> None:
        if has_bad_page:
            with (database / "data.mdb").open("r+b") as file:
                file.seek(environment.info()["last_pgno"] * 4096)
                file.write(bytes(4096))
        raise error

    errors = {"version_errors": (NotImplementedError,), "damage_errors": (EOFError,)}
    assert process.run_raft_process(settings, fail, monotonic=time.monotonic, **errors) == code
    assert (pending_damage(tmp_path) is not None) is (code == process.EXIT_DAMAGED)


@pytest.mark.parametrize(("error", "code"), [(WRITE_ERROR, process.EXIT_STORAGE), (KeyError(), process.EXIT_FATAL)])
def test_an_error_after_the_start_names_its_cause(
    settings: process.RaftProcessSettings, monkeypatch: pytest.MonkeyPatch, error: Exception, code: int
) -> None:
    monkeypatch.setattr(process, "_started", Mock(return_value=Mock(run=Mock(side_effect=error))))
    assert process.run_raft_process(settings, Mock(), monotonic=time.monotonic) == code


@pytest.mark.parametrize("damage", [None, "checksum"])
def test_a_rebuilt_founder_does_not_start_a_new_cluster(
    settings: process.RaftProcessSettings, monkeypatch: pytest.MonkeyPatch, damage: str | None
) -> None:
    monkeypatch.setattr(process, "pending_damage", lambda _: damage)
    monkeypatch.setattr(process, "RaftNode", node := Mock(side_effect=ValueError))
    process.run_raft_process(replace(settings, bootstrap=True), Mock(), monotonic=time.monotonic)
    identity = node.call_args.kwargs["identity"]
    assert (identity.bootstrap, identity.damage) == (damage is None, damage)
