"""Tests for starting the Raft process."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from horae.server import raft_process
from horae.server.settings import ServeSettings
from raftlog.process import RaftProcessSettings


def settings_of(folder: Path) -> ServeSettings:
    secret = folder / "secret"
    secret.write_bytes(b"0123456789abcdef")
    return ServeSettings(
        data_dir=folder,
        node_id="n1",
        http="127.0.0.1:8101",
        raft="127.0.0.1:7101",
        peers={"n1": "127.0.0.1:7101", "n2": "127.0.0.1:7102"},
        cluster_secret_file=secret,
        bootstrap=True,
        raft_log_mib=2,
    )


def test_settings_reach_the_raft_process_without_the_secret_in_arguments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    received: list[RaftProcessSettings] = []

    def run(settings: RaftProcessSettings, applier_factory: Any, **options: Any) -> int:
        received.append(settings)
        return 0

    monkeypatch.setattr(raft_process, "run_raft_process", run)
    parents: list[int] = []
    monkeypatch.setattr(raft_process, "die_with_parent", parents.append)
    monkeypatch.setattr(raft_process, "set_up_logging", lambda **_: None)
    monkeypatch.setattr("gc.set_threshold", lambda *_: None)
    settings = settings_of(tmp_path)
    command = raft_process.command_line(settings)
    assert not any("0123456789abcdef" in word for word in command)
    assert raft_process.main(command[-1]) == 0
    (log,) = received
    assert parents == [os.getpid()]
    assert (log.data_dir, log.node, log.listen, log.peers) == (tmp_path, "n1", "127.0.0.1:7101", settings.peers)
    assert (log.secrets(), log.bootstrap) == ((b"0123456789abcdef",), True)
    assert log.raft.log_keep_bytes == 2 * 1024 * 1024


@pytest.mark.slow
def test_raft_process_exits_if_its_node_died_during_start_up(tmp_path: Path) -> None:
    """Its actual parent then differs from the PID in its settings."""
    another = "import subprocess, sys; print(subprocess.run(sys.argv[1:], stdout=subprocess.PIPE))"
    command = [sys.executable, "-c", another, *raft_process.command_line(settings_of(tmp_path))]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True)
    assert "returncode=-9, stdout=b''" in done.stdout, done.stderr
