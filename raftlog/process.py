"""The Raft process: startup, wiring and exit codes."""

import fcntl
import logging
import os
import random
import selectors
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import lmdb

from raftlog.base.addresses import parse_address
from raftlog.base.config import Identity, RaftConfig
from raftlog.base.cpu_wait import CpuWait
from raftlog.base.errors import LogHalted, LogStartError
from raftlog.base.interface import Applier
from raftlog.driver import Driver
from raftlog.ipc.protocol import socket_path
from raftlog.ipc.server import LogServer
from raftlog.replica.disk_pressure import DiskGauge, DiskLimits, DiskMonitor
from raftlog.replica.node import RaftNode
from raftlog.storage.corruption import (
    ErrorTypes,
    corruption_message,
    damage_behind_system_error,
    damage_reason,
    describe_storage_error,
)
from raftlog.storage.crash_handler import on_database_crash
from raftlog.storage.damage import (
    DATABASE_NAME,
    database_in_use,
    pending_damage,
    report_damage,
    select_database,
    selected_database,
)
from raftlog.storage.disk import LmdbDisk
from raftlog.transport.auth import Credentials
from raftlog.transport.connection import Versions
from raftlog.transport.peers import PeerInput, Peers
from raftlog.transport.tls import RaftTls, RaftTlsFiles
from raftlog.upgrade.interface import Converter
from raftlog.upgrade.loop import run_upgrade
from raftlog.upgrade.member import UpgradingMember
from raftlog.upgrade.probe import needs_upgrade

logger = logging.getLogger(__name__)

LOCK_NAME: Final = "lock"
STDOUT: Final = 1
READY: Final = b"ready"
START_FAILED: Final = b"refused: "
"""The child's last line on standard output is READY, or this prefix followed by the reason."""
UPGRADING: Final = b"upgrading: "
"""Starts each earlier line, which says what an upgrade is doing. An upgrade may wait for any length of time."""

CONVERSION_HELD: Final = (
    "the data directory has the format of an earlier release, and its conversion cannot be rolled back; "
    "take a backup with that release, and then start all members without HORAE_HOLD_CLUSTER_VERSION"
)

EXIT_DONE: Final = 0
EXIT_START_FAILED: Final = 3
"""Startup failed. The reason is logged and written to standard output. A restart alone will not help."""
EXIT_DAMAGED: Final = 65
"""The database is damaged, and the data directory records that. The next start rebuilds it from the peers."""
EXIT_FATAL: Final = 70
"""The loop failed and the tick was not committed. A restart resumes from the last commit."""
EXIT_STORAGE: Final = 74
"""The disk is full or failing, and the tick was not committed. Restart after fixing the disk."""
EXIT_UNSUPPORTED_VERSION: Final = 78
"""This release does not support the cluster version, and the tick was not committed. Restart with one that does."""

ApplierFactory = Callable[[Any], Applier]
"""A factory that creates the state machine from the lmdb.Environment. Called once, before any transaction."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RaftProcessSettings:
    """Settings of a Raft process.

    `peers` maps member IDs to Raft addresses and includes this node. If `listen` is None, the node is a learner, which
    is not among the peers and accepts no connections.
    """

    data_dir: Path
    node: str
    listen: str | None
    peers: Mapping[str, str]
    keyring_id: str
    secrets: Callable[[], Sequence[bytes]] = field(repr=False)
    """Returns the accepted cluster secrets, newest first. Called on every turn, so that a rotation takes effect."""
    bootstrap: bool = False
    may_convert: bool = True
    """False if the operator holds the cluster version, and so expects to be able to roll back."""
    raft: RaftConfig = field(default_factory=RaftConfig)
    map_bytes: int | None = None
    """The maximum size of the database."""
    disk_limits: DiskLimits = field(default_factory=DiskLimits)
    tls: RaftTlsFiles | None = None
    """None for unencrypted peer connections. TLS must be enabled on all nodes or none."""

    @property
    def identity(self) -> Identity:
        return Identity(
            node=self.node,
            members=tuple(sorted(self.peers)),
            keyring_id=self.keyring_id,
            addresses=self.peers,
            bootstrap=self.bootstrap,
            learner=self.listen is None,
        )


def database_path(data_dir: Path) -> Path:
    """Return the LMDB directory, which readers also open."""
    return data_dir / DATABASE_NAME


def run_raft_process(
    settings: RaftProcessSettings,
    applier_factory: ApplierFactory,
    *,
    converter: Converter | None = None,
    monotonic: Callable[[], float],
    version_errors: ErrorTypes = (),
    damage_errors: ErrorTypes = (),
) -> int:
    """Run the Raft process until its node process disconnects, and return the exit code.

    Call this in a dedicated child process after setting up logging. It takes over signal handling and standard output.
    `monotonic` is a clock in seconds. `version_errors` are the exceptions by which the applier reports a cluster
    version that it does not support, and `damage_errors` those by which it reports damaged state. `converter` is needed
    if the state may have an old format.
    """
    _ignore_termination_signals()
    on_database_crash(settings.data_dir, lambda reason: _report_damage(settings, reason))
    driver = None
    halts: ErrorTypes = (LogHalted, *version_errors)
    with (
        ExitStack() as stack
    ):  # A failure is recorded first: once the socket closes, the node process may kill this one.
        try:
            is_old = converter is not None and has_old_format(settings.data_dir, converter)
            if is_old and not settings.may_convert:
                raise LogStartError(CONVERSION_HELD)
            stack.enter_context(data_dir_locked(settings.data_dir))
            if converter is not None and is_old:
                _upgrade(settings, converter, monotonic)
            driver = _started(settings, applier_factory, monotonic, stack)
            _notify_parent(READY)
            logger.info("Raft process of %s is exiting: %s", settings.node, driver.run())
            return EXIT_DONE
        except halts as error:
            logger.critical("Raft process of %s is halting: %s", settings.node, error)
            return EXIT_UNSUPPORTED_VERSION
        except Exception as error:
            database = database_in_use(settings.data_dir)
            if reason := damage_reason(error, damage_errors) or damage_behind_system_error(error, database):
                _report_damage(settings, reason)
                return EXIT_DAMAGED
            if driver is None and isinstance(error, LogStartError | ValueError | OSError | lmdb.Error):
                return reject_start(describe_storage_error(error, database) or str(error))
            return _broken(settings, error)


def has_old_format(data_dir: Path, converter: Converter) -> bool:
    """Return whether the data directory needs an upgrade. Nothing is written, so a refused format stays untouched.

    Raises LogHalted, or the converter's error, for a format that this release cannot open.
    """
    with ExitStack() as stack:
        try:
            with suppress(FileNotFoundError):
                lock = stack.enter_context((data_dir / LOCK_NAME).open("rb"))
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise _in_use(data_dir, lock.fileno()) from None
        except OSError:  # `data_dir_locked` reports it.
            return False
        return needs_upgrade(selected_database(data_dir), converter)


def _upgrade(settings: RaftProcessSettings, converter: Converter, monotonic: Callable[[], float]) -> None:
    """Convert the data directory together with the other members."""
    logger.info("the data directory has the format of an earlier release; converting it")
    _report_upgrade("converting the data directory")
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        disk = LmdbDisk(select_database(settings.data_dir), map_bytes=settings.map_bytes, reads_whole_file=True)
        stack.callback(disk.close)
        member = UpgradingMember(identity=settings.identity, disk=disk, converter=converter)
        peers = _peers(settings, member, converter.versions, selector, monotonic)
        stack.callback(peers.close)
        run_upgrade(member, peers, selector, monotonic, _report_upgrade)


def _report_upgrade(activity: str) -> None:
    _notify_parent(UPGRADING + activity.replace("\n", " ").encode())


def _started(
    settings: RaftProcessSettings, applier_factory: ApplierFactory, monotonic: Callable[[], float], stack: ExitStack
) -> Driver:
    """Open all components and register them on `stack`, which closes them in reverse order."""
    selector = stack.enter_context(selectors.DefaultSelector())
    damage = pending_damage(settings.data_dir)
    disk = LmdbDisk(select_database(settings.data_dir), map_bytes=settings.map_bytes)
    stack.callback(disk.close)
    applier = applier_factory(disk.environment)
    cpu_wait = CpuWait()
    stack.callback(cpu_wait.close)
    node = RaftNode(
        identity=settings.identity if damage is None else replace(settings.identity, bootstrap=False, damage=damage),
        config=settings.raft,
        disk=disk,
        applier=applier,
        clock=monotonic,
        random=random.Random(),
        cpu_wait=cpu_wait.seconds,
    )
    stack.callback(node.close)
    gauge = DiskGauge(disk.environment, clock=monotonic, limits=settings.disk_limits)
    disk_monitor = DiskMonitor(node, measure=gauge, clock=monotonic, limits=settings.disk_limits)
    peers = _peers(settings, disk_monitor, applier.versions, selector, monotonic)
    server = LogServer(socket_path(settings.data_dir), node=disk_monitor, selector=selector, clock=monotonic)
    stack.callback(peers.close)
    stack.callback(server.close)
    driver = Driver(
        node=node, peers=peers, server=server, disk_monitor=disk_monitor, selector=selector, clock=monotonic
    )
    stack.callback(driver.close)
    cpu_wait.watch(os.getpid())  # Now including the standby thread.
    return driver


def _peers(
    settings: RaftProcessSettings,
    node: PeerInput,
    versions: Callable[[], Versions],
    selector: selectors.BaseSelector,
    monotonic: Callable[[], float],
) -> Peers:
    listen = None if settings.listen is None else parse_address(settings.listen)
    tls = None if settings.tls is None else RaftTls(settings.tls, monotonic)
    try:
        return Peers(
            credentials=Credentials(node=settings.node, secrets=settings.secrets),
            listen=listen,
            addresses={peer: parse_address(address) for peer, address in settings.peers.items()},
            node=node,
            selector=selector,
            clock=monotonic,
            random=random.random,
            timeout_s=settings.raft.connection_timeout_s,
            tls=tls,
            versions=versions,
        )
    except OSError as error:
        raise LogStartError(f"cannot listen for peers on {listen}: {error.strerror}") from error


@contextmanager
def data_dir_locked(data_dir: Path) -> Iterator[None]:
    """Create the data directory if necessary and lock it exclusively.

    Raises LogStartError if it is in use, and OSError if it is not writable. The lock is released when the process
    exits.
    """
    data_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
    descriptor = os.open(data_dir / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise _in_use(data_dir, descriptor) from None
        holder_line = b"%d\n" % os.getpid()
        os.pwrite(descriptor, holder_line, 0)  # overwrite in place, because the disk may be full
        os.ftruncate(descriptor, len(holder_line))
        yield
    finally:
        os.close(descriptor)


def _in_use(data_dir: Path, lock_descriptor: int) -> LogStartError:
    holder = os.read(lock_descriptor, 32).decode(errors="replace").strip()
    return LogStartError(f"the data directory {data_dir} is in use by process {holder}")


def _report_damage(settings: RaftProcessSettings, reason: str) -> None:
    """Log and record that the database is damaged, and tell a parent that is still waiting for the start."""
    message = corruption_message(database_path(settings.data_dir), " ".join(reason.split()))
    logger.error("Raft process of %s is exiting: %s", settings.node, message)
    try:
        report_damage(settings.data_dir, reason)
    except OSError as error:
        logger.critical("cannot start a rebuild in %s: %s", settings.data_dir, error.strerror)
    with suppress(BrokenPipeError):
        _notify_parent(START_FAILED + message.encode())


def _broken(settings: RaftProcessSettings, error: Exception) -> int:
    """Log a fatal error from the loop and return the exit code."""
    description = describe_storage_error(error, database_path(settings.data_dir))
    if description is not None:
        logger.critical("Raft process of %s is exiting: %s", settings.node, description)
        return EXIT_STORAGE
    logger.critical("Raft process of %s failed; its last tick was not committed", settings.node, exc_info=error)
    return EXIT_FATAL


def reject_start(reason: str) -> int:
    """Tell the node process why this process cannot start, and return the exit code."""
    logger.critical("Raft process failed to start: %s", reason)
    _notify_parent(START_FAILED + reason.replace("\n", " ").encode())
    return EXIT_START_FAILED


def _notify_parent(line: bytes) -> None:
    """Write a line to the parent. Raises BrokenPipeError if the parent has exited."""
    os.write(STDOUT, line + b"\n")


def _ignore_termination_signals() -> None:
    """Ignore termination signals and leave the shutdown order to the node process.

    Ctrl-C and a closed terminal signal the whole process group, but the node process still needs the log to transfer
    leadership and release claims. This process exits when the socket closes.
    """
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
