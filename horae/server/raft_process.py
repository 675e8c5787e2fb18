"""The log process of a node: `python -m horae.server.raft_process <settings as JSON>`, started by serve.py
and by nobody else.

Here the replicated log meets the state machine; they know nothing of each other.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast

import msgspec

from horae.server.settings import ServeSettings
from node.base.clock import SystemClock
from node.base.config import read_secret
from node.base.isolation import contain
from node.telemetry.log_format import set_up_logging
from raftlog.base.config import MIB, RaftConfig
from raftlog.base.interface import Applier
from raftlog.process import RaftProcessSettings, run_raft_process
from raftlog.transport.tls import RaftTlsFiles
from statemachine.machine import Machine
from statemachine.recovery.rollback import ApplyFailure

COLLECTIONS = (50_000, 20, 100)
"""Thresholds of Python's garbage collector, for both processes: they make many short-lived values and hardly a cycle,
and hold tens of thousands of long-lived ones that a full collection would walk through in the middle of a burst."""

WITHOUT_CTRL_C = ("/bin/sh", "-c", 'trap "" INT; exec "$@"', "sh")
"""A terminal's Ctrl-C goes to the whole group, but it is the node process that ends this one. What is ignored stays so
over exec: thus from the interpreter's first moment on, when no code of ours could do it. The process id stays, too."""


class LogProcessSettings(msgspec.Struct, frozen=True, kw_only=True):
    """What the child is told. The secret itself stays in its file: arguments can be read by others."""

    data_dir: str
    node: str
    raft: str | None
    peers: dict[str, str]
    secret_file: str
    bootstrap: bool
    raft_log_mib: int
    log_level: str
    log_format: str
    tls: tuple[str, str, str] | None = None
    """Paths of this node's certificate, its key, and the authority."""
    parent: int
    """Process id of the one that starts it."""


def command_line(settings: ServeSettings) -> Sequence[str]:
    """How serve.py starts it, from this process."""
    files = settings.raft_tls_files()
    told = LogProcessSettings(
        data_dir=str(settings.data_dir),
        node=settings.node_id,
        raft=None if settings.worker else settings.raft,
        peers=dict(settings.peers),
        secret_file=str(settings.cluster_secret_file),
        bootstrap=settings.bootstrap,
        raft_log_mib=settings.raft_log_mib,
        log_level=settings.log_level,
        log_format=settings.log_format,
        tls=None if files is None else (str(files.certificate), str(files.key), str(files.ca)),
        parent=os.getpid(),
    )
    return (*WITHOUT_CTRL_C, sys.executable, "-m", __name__, msgspec.json.encode(told).decode())


def main(text: str) -> int:
    """Be the log process; returns its exit code."""
    settings = msgspec.json.decode(text, type=LogProcessSettings)
    set_up_logging(node=settings.node, level=settings.log_level, log_format=settings.log_format)
    gc.set_threshold(*COLLECTIONS)
    paths = None if settings.tls is None else [Path(path) for path in settings.tls]
    log_settings = RaftProcessSettings(
        data_dir=Path(settings.data_dir),
        node=settings.node,
        listen=settings.raft,
        peers=settings.peers,
        secret=read_secret(Path(settings.secret_file)),
        bootstrap=settings.bootstrap,
        raft=RaftConfig(log_keep_bytes=settings.raft_log_mib * MIB),
        tls=None if paths is None else RaftTlsFiles(certificate=paths[0], key=paths[1], ca=paths[2]),
        parent=settings.parent,
    )
    return run_raft_process(log_settings, _applier, monotonic=SystemClock().monotonic)


def _applier(environment: Any) -> Applier:
    # The state machine knows no raftlog: it has the Applier's shape, with values of its own that have the same fields.
    return cast(Applier, Machine(environment, _log_failure))


def _log_failure(failure: ApplyFailure) -> None:
    subject = f"{failure.operation} at log index {failure.log_index} was rolled back"
    if failure.job_id is not None:
        subject += f"; job {failure.job_id} is quarantined"
    contain("apply", subject, failure.error)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
