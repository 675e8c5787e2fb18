"""Entry point of the Raft process, which `serve.py` starts with its settings as a JSON argument.

This module connects the Raft log to the state machine; neither package imports the other.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast

import msgspec

from horae.server.execution import GC_THRESHOLDS, IGNORE_SIGINT
from horae.server.settings import ServeSettings
from node.base.clock import SystemClock
from node.base.isolation import contain
from node.base.keyring import KeyFile, KeyringError
from node.telemetry.log_format import set_up_logging
from raftlog.base.config import MIB, RaftConfig
from raftlog.base.interface import Applier
from raftlog.process import RaftProcessSettings, reject_start, run_raft_process
from raftlog.transport.tls import RaftTlsFiles
from statemachine.machine import Machine
from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.recovery.rollback import ApplyFailure
from statemachine.store.errors import CorruptState


class ChildSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings passed to the Raft process. The secret is passed by path, because any user can read `argv`."""

    data_dir: str
    node: str
    raft: str | None
    peers: dict[str, str]
    secret_file: str
    bootstrap: bool
    raft_log_mib: int
    map_bytes: int
    log_level: str
    log_format: str
    tls: tuple[str, str, str] | None = None
    """Paths of the certificate, private key and CA file."""
    parent: int
    """PID of the node process."""


def command_line(settings: ServeSettings) -> Sequence[str]:
    """Return the command that starts the Raft process as a child of this process."""
    files = settings.raft_tls_files()
    child = ChildSettings(
        data_dir=str(settings.data_dir),
        node=settings.node_id,
        raft=settings.raft,
        peers=dict(settings.peers),
        secret_file=str(settings.cluster_secret_file),
        bootstrap=settings.bootstrap,
        raft_log_mib=settings.raft_log_mib,
        map_bytes=settings.map_bytes,
        log_level=settings.log_level,
        log_format=settings.log_format,
        tls=None if files is None else (str(files.certificate), str(files.key), str(files.ca)),
        parent=os.getpid(),
    )
    return (*IGNORE_SIGINT, sys.executable, "-m", __name__, msgspec.json.encode(child).decode())


def main(text: str) -> int:
    """Run the Raft process and return its exit code."""
    settings = msgspec.json.decode(text, type=ChildSettings)
    set_up_logging(node=settings.node, level=settings.log_level, log_format=settings.log_format)
    gc.set_threshold(*GC_THRESHOLDS)
    try:
        keys = KeyFile(Path(settings.secret_file), SystemClock().monotonic, quiet=True)
    except KeyringError as error:
        return reject_start(str(error))
    paths = None if settings.tls is None else [Path(path) for path in settings.tls]
    log_settings = RaftProcessSettings(
        data_dir=Path(settings.data_dir),
        node=settings.node,
        listen=settings.raft,
        peers=settings.peers,
        keyring_id=keys.keyring_id,
        secrets=keys.cluster_secrets,
        bootstrap=settings.bootstrap,
        raft=RaftConfig(log_keep_bytes=settings.raft_log_mib * MIB),
        map_bytes=settings.map_bytes,
        tls=None if paths is None else RaftTlsFiles(certificate=paths[0], key=paths[1], ca=paths[2]),
        parent=settings.parent,
    )
    return run_raft_process(
        log_settings,
        _applier,
        monotonic=SystemClock().monotonic,
        damage_errors=(CorruptState,),
        version_errors=(UnsupportedVersion,),
    )


def _applier(environment: Any) -> Applier:
    # Machine cannot import raftlog, so it matches Applier structurally, using its own types with the same fields.
    return cast(Applier, Machine(environment, _log_failure))


def _log_failure(failure: ApplyFailure) -> None:
    subject = f"{failure.operation} at log index {failure.log_index} was rolled back"
    if failure.job_id is not None:
        subject += f"; job {failure.job_id} is quarantined"
    contain("apply", subject, failure.error)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
