"""The Raft process: how the node process starts and stops it, and its entry point.

This module connects the Raft log to the state machine; neither package imports the other.
"""

import asyncio
import gc
import logging
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, cast

import msgspec

from executor.base.helper_process import CHANNEL, IGNORE_SIGINT, HelperProcess, die_with_parent, module_command
from node.base.clock import SystemClock
from node.base.config import GC_THRESHOLDS
from node.base.isolation import contain
from node.base.keyring import KeyFile, KeyringError
from node.base.tasks import until_next
from node.telemetry.log_format import set_up_logging
from raftlog.base.config import MIB, RaftConfig
from raftlog.base.errors import LogClosed, LogHalted, LogStartError
from raftlog.base.interface import Applier
from raftlog.ipc.client import LogClient
from raftlog.process import (
    EXIT_UNSUPPORTED_VERSION,
    READY,
    START_FAILED,
    UPGRADING,
    RaftProcessSettings,
    reject_start,
    run_raft_process,
)
from raftlog.transport.tls import RaftTlsFiles
from statemachine.machine import Machine
from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.recovery.rollback import ApplyFailure
from statemachine.store.errors import CorruptState
from statemachine.upgrade.member import StateConverter
lazy from horae.server.settings import ServeSettings

START_TIMEOUT_S = 60.0
"""Time allowed for opening the log. It normally takes under a second, but can be slow on a busy disk."""
STOP_TIMEOUT_S = 5.0
"""Time between closing the socket and killing the child: enough for one tick and its commit."""
START_LINE_BYTES_MAX = 64 * 1024
"""Limit of one read of the lines that the child sends while it starts."""
CHECK_EVERY_S = 1.0
FROZEN_CHECKS = 20
"""Consecutive checks without a new status after which the child is killed."""

logger = logging.getLogger(__name__)


class ChildSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings passed to the Raft process. The secret is passed by path, because any user can read `argv`."""

    data_dir: str
    node: str
    raft: str | None
    peers: dict[str, str]
    secret_file: str
    bootstrap: bool
    bootstrap_wait_s: int
    hold_cluster_version: bool
    raft_log_mib: int
    timeout_scale: int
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
        bootstrap_wait_s=settings.bootstrap_wait_s,
        hold_cluster_version=settings.hold_cluster_version,
        raft_log_mib=settings.raft_log_mib,
        timeout_scale=settings.timeout_scale,
        map_bytes=settings.map_bytes,
        log_level=settings.log_level,
        log_format=settings.log_format,
        tls=None if files is None else (str(files.certificate), str(files.key), str(files.ca)),
        parent=os.getpid(),
    )
    return (*IGNORE_SIGINT, *module_command(__name__, msgspec.json.encode(child).decode()))


OnUpgrade = Callable[[str], Awaitable[None]]
"""A function that is told what the upgrade of an old data directory is doing, each time that this changes."""


async def start_raft_process(
    argv: Sequence[str], data_dir: Path, config: RaftConfig, on_upgrade: OnUpgrade | None = None
) -> LogClient:
    """Run `argv`, which must call `run_raft_process` for `data_dir`, and return a connected client.

    Closing the client stops the child, and `client.closed` completes when the child exits. A frozen child is
    killed. The child logs to this process's standard error.

    Raises LogStartError with the child's reason if it does not start, LogClosed if it exits right afterwards, and
    LogHalted if it does either because of the cluster version.
    """
    process = HelperProcess(argv, stdout=CHANNEL)
    try:
        await _wait_ready(process, on_upgrade)
        client = await LogClient.connect(data_dir, config)
    except LogStartError, LogClosed:
        check_halted(await process.stop(STOP_TIMEOUT_S))  # it reported the reason and is exiting
        raise
    except BaseException:
        await process.stop()
        raise

    watching = asyncio.create_task(_kill_if_frozen(process, client, FROZEN_CHECKS * config.timeout_scale))
    client.closed.add_done_callback(lambda _: watching.cancel())

    async def stop() -> str:
        client.exit_code = await process.stop(STOP_TIMEOUT_S)
        return _described(client.exit_code)

    client.after_close(stop)
    client.process_id = process.pid
    return client


async def _kill_if_frozen(process: HelperProcess, client: LogClient, checks_max: float) -> None:
    """Kill the child once it has stopped sending its status, which makes the node exit.

    The child sends one every second: also without a quorum, between the chunks of a snapshot, and during a slow commit.
    Checks are counted instead of seconds, so that a pause of the whole machine is not blamed on the child.
    """
    checks = 0
    while checks < checks_max + client.status.extra_delay_s:
        status = client.status
        await asyncio.sleep(until_next(CHECK_EVERY_S))
        checks = checks + 1 if client.status is status else 0
    logger.critical("the Raft process has not responded for %g s; killing it", checks * CHECK_EVERY_S)
    process.kill()


def check_halted(exit_code: int | None) -> None:
    """Raise LogHalted if the exit code of a Raft process says that it does not support the cluster version."""
    if exit_code == EXIT_UNSUPPORTED_VERSION:
        raise LogHalted("this release does not support the version of the data, which is intact (see above)")


async def _wait_ready(process: HelperProcess, on_upgrade: OnUpgrade | None) -> None:
    """Wait until the child reports that it is ready. An upgrade has no time limit. Raises LogStartError."""
    unread = bytearray()
    try:
        line = await asyncio.wait_for(_read_line(process, unread), START_TIMEOUT_S)
    except TimeoutError:
        raise LogStartError(f"the Raft process was not ready within {START_TIMEOUT_S:g} s") from None
    while line.startswith(UPGRADING):
        if on_upgrade is not None:
            await on_upgrade(line.removeprefix(UPGRADING).decode(errors="replace"))
        line = await _read_line(process, unread)
    if line == READY:
        return
    if line.startswith(START_FAILED):
        raise LogStartError(line.removeprefix(START_FAILED).decode(errors="replace"))
    how = _described(await process.wait())
    raise LogStartError(f"the Raft process exited before it was ready ({how}); see its log for the cause")


async def _read_line(process: HelperProcess, unread: bytearray) -> bytes:
    """Return the child's next line, or b"" if it has exited. `unread` keeps what was received beyond that line."""
    while b"\n" not in unread:
        if not (received := await asyncio.get_running_loop().sock_recv(process.channel, START_LINE_BYTES_MAX)):
            return b""
        unread += received
    line, _, unread[:] = unread.partition(b"\n")
    return bytes(line)


def _described(code: int) -> str:
    return f"exit code {code}" if code >= 0 else f"killed by {signal.Signals(-code).name}"


def main(text: str) -> int:
    """Run the Raft process and return its exit code."""
    settings = msgspec.json.decode(text, type=ChildSettings)
    die_with_parent(settings.parent)
    set_up_logging(node=settings.node, level=settings.log_level, log_format=settings.log_format)
    gc.set_threshold(*GC_THRESHOLDS)
    try:
        keys = KeyFile(Path(settings.secret_file), SystemClock().monotonic, quiet=True)
    except KeyringError as error:
        return reject_start(str(error))
    paths = None if settings.tls is None else [Path(path) for path in settings.tls]
    raft = RaftConfig(log_keep_bytes=settings.raft_log_mib * MIB, founding_wait_s=settings.bootstrap_wait_s)
    log_settings = RaftProcessSettings(
        data_dir=Path(settings.data_dir),
        node=settings.node,
        listen=settings.raft,
        peers=settings.peers,
        keyring_id=keys.keyring_id,
        secrets=keys.cluster_secrets,
        bootstrap=settings.bootstrap,
        may_convert=not settings.hold_cluster_version,
        raft=raft.scaled(settings.timeout_scale),
        map_bytes=settings.map_bytes,
        tls=None if paths is None else RaftTlsFiles(certificate=paths[0], key=paths[1], ca=paths[2]),
    )
    return run_raft_process(
        log_settings,
        _applier,
        converter=StateConverter(),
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
