"""The response to a damaged database: stop serving, copy the data from the peers, and start again.

Whichever process finds the damage records it in the data directory (see raftlog/storage/damage.py). The node process
then replaces itself with exec, which works even after a crash, discards everything that was read from the damaged
database, and keeps the process ID. No supervisor is needed.
"""

import asyncio
import contextlib
import logging
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

from executor.base import open_files, watchdog
from node.base.clock import SystemClock
from node.base.tasks import until_next
from node.session.alarms import alarm_of, record_alarm, unrecorded_alarms
from raftlog.base.interface import Damage, LogStatus, Role
from raftlog.ipc.client import LogClient
from raftlog.storage.corruption import damage_reason
from raftlog.storage.damage import (
    DATABASE_NAME,
    delete_damaged_database,
    finish_rebuild,
    forget_repair,
    pending_damage,
    repaired_damage,
    report_damage,
)
from statemachine.reader import StateReader
from statemachine.store.errors import CorruptState

POLL_S = 0.05
NO_QUORUM_AFTER_S = 10.0
"""Time without a leader after which a rebuilding node logs what the operator must do."""
NO_QUORUM_REPEAT_S = 60.0
ALARM_CHECK_EVERY_S = 1.0

logger = logging.getLogger(__name__)


class DatabaseDamaged(Exception):
    """The database is damaged, but the node is shutting down or cannot restart. The next start rebuilds it."""


class DamageHandler:
    """Restarts the node process when its database turns out to be damaged. Create it before anything else starts."""

    def __init__(self, data_dir: Path, stop_requested: asyncio.Event) -> None:
        """Raises OSError if the data directory is unreadable."""
        signal.alarm(0)  # A thread that crashed just before `restart` replaced the process has left its timer.
        self._data_dir = data_dir
        self._stop_requested = stop_requested
        self._environment = dict(os.environ)
        self.pending = pending_damage(data_dir)
        """The damage from which this start must rebuild, if any."""
        self.raft_pid: int | None = None

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Restart on an exception that shows damage, or that follows a damage report from the Raft process.

        Raises DatabaseDamaged instead if a stop was requested, or if the restart fails.
        """
        try:
            yield
        except DatabaseDamaged:
            raise
        except Exception as error:
            reason = damage_reason(error, (CorruptState,))
            if reason is None and pending_damage(self._data_dir) in (None, self.pending):
                raise
            try:
                self.restart(reason)
            except OSError as failure:
                raise DatabaseDamaged(f"its database is damaged, and the rebuild cannot start: {failure}") from None
            raise DatabaseDamaged("its database is damaged, and the next start will rebuild it") from None

    def restart(self, reason: str | None) -> None:
        """Record the reason, if given, and replace this process. Returns only if a stop was requested."""
        self._kill_raft_process()
        if reason is not None:
            logger.error("the database in %s is corrupt: %s", self._data_dir, reason)
            report_damage(self._data_dir, reason)
        if not self._stop_requested.is_set():
            signal.alarm(0)  # the crash handler's timer would survive the exec
            watchdog.stop_timer()
            _close_all_on_exec()
            open_files.set_limit(open_files.original_limit())
            for handler in logging.getLogger().handlers:
                handler.flush()
            os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], self._environment)

    def _kill_raft_process(self) -> None:
        """Kill the Raft process, which holds the data directory's lock, unless it has already been reaped."""
        with contextlib.suppress(ChildProcessError, ProcessLookupError):
            if self.raft_pid is not None and os.waitpid(self.raft_pid, os.WNOHANG) == (0, 0):
                os.kill(self.raft_pid, signal.SIGKILL)
                os.waitpid(self.raft_pid, 0)


def _close_all_on_exec() -> None:
    """Mark descriptors such as LMDB's data file close-on-exec. Closing them now would abort libuv's threads."""
    for descriptor in (int(path.name) for path in Path("/dev/fd").iterdir()):
        if descriptor > 2:
            with contextlib.suppress(OSError):  # It was closed since the listing.
                os.set_inheritable(descriptor, False)


async def wait_for_rebuild(log: LogClient, data_dir: Path, damage: Damage, stop_requested: asyncio.Event) -> bool:
    """Wait until the new database has joined, and record that. Return False on a stop request or if `log` closes."""
    logger.error("corruption alarm: this node has stopped serving and is rebuilding from its peers: %s", damage.reason)
    loop = asyncio.get_running_loop()
    warn_at_s = loop.time() + (NO_QUORUM_AFTER_S if len(log.status.members) > 1 else 0.0)
    while not log.status.joined:
        if stop_requested.is_set() or log.closed.done():
            return False
        if log.status.quorum:
            warn_at_s = loop.time() + NO_QUORUM_AFTER_S
            await _make_room(log.status, data_dir)
        elif loop.time() >= warn_at_s:
            warn_at_s = loop.time() + NO_QUORUM_REPEAT_S
            _log_no_quorum(data_dir)
        await asyncio.sleep(POLL_S)
    finish_rebuild(data_dir)
    logger.warning(
        "rebuilt the database from the peers at index %d; check this machine's disk and memory, then run "
        "`horae cluster alarm clear %s`",
        *(log.status.applied_index, log.status.node),
    )
    return True


async def record_alarms(log: LogClient, reader: StateReader, data_dir: Path) -> None:
    """Record this node's completed rebuild and, while it is the leader, the damage that peers report."""
    clock, repaired = SystemClock(), repaired_damage(data_dir)
    with contextlib.suppress(CorruptState):  # the reader remembers it, and the runtime stops the node
        while True:
            if repaired and await record_alarm(log, clock, alarm_of(log.status.node, repaired, rebuilt=True)):
                repaired = None
                forget_repair(data_dir)
            if log.status.role is Role.LEADER and log.status.damaged_peers:
                with reader.read_view() as view:
                    alarms = unrecorded_alarms(view.alarms(), log.status)
                for alarm in alarms:
                    logger.error("corruption alarm: node %s is rebuilding its database: %s", alarm.node, alarm.reason)
                    await record_alarm(log, clock, alarm)
            await asyncio.sleep(until_next(ALARM_CHECK_EVERY_S))


async def _make_room(status: LogStatus, data_dir: Path) -> None:
    if status.node in status.low_disks and await asyncio.to_thread(delete_damaged_database, data_dir):
        logger.warning("deleted the damaged database, because the disk is too small for both copies")


def _log_no_quorum(data_dir: Path) -> None:
    logger.error(
        "cannot rebuild: no healthy majority of the members is reachable. The damaged database is unchanged in %s. "
        "Start the other members. If a majority is damaged or lost, run `horae cluster recover` on a healthy node, or "
        "`horae cluster restore` with a backup (docs/runbooks/corruption.md)",
        data_dir / DATABASE_NAME,
    )
