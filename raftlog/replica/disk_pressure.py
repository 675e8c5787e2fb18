"""Disk space monitoring and graceful degradation.

    OK      Normal operation.
    LOW     This node rejects client writes (`DiskFull`), and a leader transfers leadership to a member with space.
            If fewer than a quorum have space, every node rejects client writes. Leases, results and deletes continue.
    FULL    The node proposes nothing and disconnects from its peers, so it writes nothing. The others treat it as
            down, but it can still report its status.

A node recovers automatically when space is freed. Members exchange a `DiskReport`, so a leader knows in advance which
of them have space. The thresholds are well above what one commit needs. If a commit fails anyway, the process exits
without losing acknowledged data.
"""

import logging
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from raftlog.base.config import MIB
from raftlog.base.errors import DiskFull
from raftlog.base.interface import LogStatus, Proposal, Role
from raftlog.base.messages import DiskReport, Message
from raftlog.consensus.outbox import Outgoing
from raftlog.replica.node import RaftNode
from raftlog.replica.ready import Ready
from raftlog.storage.disk import pages_of

logger = logging.getLogger(__name__)

CHECK_PERIOD_S: Final = 0.1
"""Interval between disk checks. It is short enough that writes at 100 MB/s cannot skip the FULL threshold."""
TRANSFER_PERIOD_S: Final = 2.0
"""Interval between leadership transfer attempts. Each failed attempt blocks clients for 0.6 s."""
READERS_PERIOD_S: Final = 10.0
"""Interval between checks for LMDB read transactions left open by dead processes."""
ISOLATE_AFTER_S: Final = 1.0
"""Time that a leader with a full disk spends on leadership transfer before it disconnects."""
META_PAGES: Final = 2
"""LMDB's meta pages at the start of the file."""
REMEDY: Final = "free space on the file system, or raise --db-max-mib if the database has reached that size"


class DiskSpace(NamedTuple):
    """Available and total bytes."""

    free_bytes: int
    total_bytes: int


class Level(IntEnum):
    OK = 0
    LOW = 1
    FULL = 2


_LEVEL_MESSAGES: Final = {
    Level.OK: (logging.WARNING, "disk space recovered: %.1f MiB free"),
    Level.LOW: (logging.ERROR, "disk space is low (%.1f MiB free): rejecting client writes; " + REMEDY),
    Level.FULL: (
        logging.CRITICAL,
        "disk is full (%.1f MiB free): disconnecting from peers until space is freed; " + REMEDY,
    ),
}


@dataclass(frozen=True, kw_only=True, slots=True)
class DiskLimits:
    """Free space thresholds. If `reserve_bytes` exceeds `share` of the disk's size, both are reduced in proportion."""

    reserve_bytes: int = 256 * MIB
    """Free space below which client writes are rejected (LOW). Other writes take minutes to use up this reserve."""
    stop_bytes: int = 64 * MIB
    """Free space below which the node disconnects (FULL). It leaves enough to apply entries already committed."""
    share: float = 0.1
    recovery: float = 1.25
    """Hysteresis: the node leaves LOW or FULL only when free space reaches this multiple of that threshold."""

    def validate(self) -> None:
        """Raise ValueError naming the violated constraint."""
        if not 0 < self.stop_bytes < self.reserve_bytes:
            raise ValueError("invalid disk limits: expected 0 < stop_bytes < reserve_bytes")
        if not 0 < self.share < 1 <= self.recovery:
            raise ValueError("invalid disk limits: expected 0 < share < 1 <= recovery")

    def level(self, space: DiskSpace, previous: Level) -> Level:
        """Return the level for the measured space, given the previous level."""
        reserve = min(float(self.reserve_bytes), self.share * space.total_bytes)
        stop = reserve * self.stop_bytes / self.reserve_bytes
        if space.free_bytes < stop * (self.recovery if previous >= Level.FULL else 1.0):
            return Level.FULL
        if space.free_bytes < reserve * (self.recovery if previous >= Level.LOW else 1.0):
            return Level.LOW
        return Level.OK


class DiskMonitor:
    """A wrapper around `RaftNode` that enforces the disk pressure levels.

    `measure` is called from `turn`, between transactions.
    """

    def __init__(
        self, node: RaftNode, *, measure: Callable[[], DiskSpace], clock: Callable[[], float], limits: DiskLimits
    ) -> None:
        limits.validate()
        self._node = node
        self.leases = node.leases
        self._measure = measure
        self._clock = clock
        self._limits = limits
        self._connections: dict[str, int] = {}
        self._low: dict[str, bool] = {}
        """The disk state reported by each connected peer."""
        self._left_low: set[str] = set()
        self._sent_low: dict[str, bool] = {}
        """The disk state last sent to each peer."""
        self._level = Level.OK
        self._free_bytes: int | None = None
        self._rejected_clients = False
        """The value of `rejects_clients` in the last status sent to the node process."""
        self._check_at_s = clock()
        self._transfer_at_s = float("-inf")
        self._full_since_s = float("-inf")

    # --- called by the driver ----------------------------------------------------------------------------------------

    def turn(self) -> Sequence[Outgoing]:
        """Check the disk if a check is due, act on the level, and return the messages to send to peers."""
        now_s = self._clock()
        if now_s >= self._check_at_s:
            self._check_at_s = now_s + CHECK_PERIOD_S
            self._check(now_s)
        if self.is_low and now_s >= self._transfer_at_s and self._leads():
            self._transfer_leadership(now_s)
        return self._updates()

    def should_isolate(self) -> bool:
        """Return True if the node should now disconnect from its peers."""
        if self._level < Level.FULL:
            return False
        trying = self._leads() and bool(self._transferees())
        return not trying or self._clock() >= self._full_since_s + ISOLATE_AFTER_S

    @property
    def is_low(self) -> bool:
        return self._level >= Level.LOW

    def _check(self, now_s: float) -> None:
        space = self._measure()
        self._free_bytes = space.free_bytes
        previous, self._level = self._level, self._limits.level(space, self._level)
        if self._level is Level.FULL > previous:
            self._full_since_s = now_s
        if self._level is not previous:
            logger.log(*_LEVEL_MESSAGES[self._level], space.free_bytes / MIB)

    def _leads(self) -> bool:
        return self._node.status.role is Role.LEADER

    def _transferees(self) -> list[str]:
        return sorted(peer for peer, low in self._low.items() if not low and peer in self._node.status.members)

    def _transfer_leadership(self, now_s: float) -> None:
        """Transfer leadership to a member with free space. Attempts rotate among them, because one may be lagging."""
        transferees = self._transferees()
        if transferees:
            transferee = transferees[int(now_s / TRANSFER_PERIOD_S) % len(transferees)]
            logger.warning("disk space is low; transferring leadership to %s", transferee)
            self._transfer_at_s = now_s + TRANSFER_PERIOD_S
            self._node.transfer(transferee)

    def _updates(self) -> list[Outgoing]:
        outdated = [peer for peer in self._connections if self._sent_low.get(peer) != self.is_low]
        self._sent_low.update(dict.fromkeys(outdated, self.is_low))
        return [Outgoing(peer, DiskReport(low=self.is_low)) for peer in outdated]

    # --- called for peers --------------------------------------------------------------------------------------------

    def peer_connected(self, peer: str) -> int:
        self._remove_peer(peer)
        number = self._connections[peer] = self._node.peer_connected(peer)
        return number

    def peer_disconnected(self, peer: str, *, connection: int) -> None:
        if self._connections.get(peer) == connection:
            self._remove_peer(peer)
        self._node.peer_disconnected(peer, connection=connection)

    def receive(self, peer: str, message: Message, *, connection: int) -> None:
        """See RaftNode.receive."""
        if not isinstance(message, DiskReport):
            self._node.receive(peer, message, connection=connection)
        elif self._connections.get(peer) == connection:
            self._low[peer] = message.low
            self._left_low.discard(peer)

    def _remove_peer(self, peer: str) -> None:
        if self._low.get(peer) and peer in self._node.status.members:
            self._left_low.add(peer)
        for known in (self._connections, self._low, self._sent_low):
            known.pop(peer, None)

    # --- called for the node process ---------------------------------------------------------------------------------

    @property
    def incarnation(self) -> int:
        return self._node.incarnation

    @property
    def status(self) -> LogStatus:
        return self._completed(self._node.status)

    def completed(self, ready: Ready) -> Ready:
        """Return `ready` with the disk fields of its status filled in."""
        status = self._completed(ready.status)
        changed = ready.status_changed or status.rejects_clients != self._rejected_clients
        self._rejected_clients = status.rejects_clients
        return replace(ready, status=status, status_changed=changed)

    def _completed(self, status: LogStatus) -> LogStatus:
        low = [peer for peer, is_low in self._low.items() if is_low and peer in status.members]
        if self.is_low:
            low.append(status.node)
        return replace(
            status,
            disk_free_bytes=self._free_bytes,
            low_disks=tuple(sorted(low)),
            left_with_low_disks=tuple(sorted(self._left_low.intersection(status.members))),
            rejects_clients=self.is_low or (bool(low) and self._members_with_space(status) <= len(status.members) // 2),
        )

    def _members_with_space(self, status: LogStatus) -> int:
        """Count the members known to have space. A disconnected member may have isolated itself, so it is excluded."""
        return int(not self.is_low and status.node in status.members) + len(self._transferees())

    def propose(self, proposal: Proposal) -> None:
        """See `RaftNode.propose`. Also raises DiskFull, for every lane, while the level is FULL."""
        if self._level is Level.FULL:
            raise DiskFull("the disk of this node is full")
        self._node.propose(proposal)

    def cancel(self, *, incarnation: int, seq: int) -> None:
        self._node.cancel(incarnation=incarnation, seq=seq)

    def request_read_index(self, read_id: int) -> None:
        self._node.request_read_index(read_id)

    def transfer(self, peer: str | None = None) -> None:
        self._node.transfer(peer)

    def change_member(self, node: str, address: str | None) -> None:
        self._node.change_member(node, address)


class DiskGauge:
    """A gauge of the space available to an LMDB environment.

    That is the smaller of the free space in the file system and in the map, plus the free pages inside the file, which
    never shrinks. Free pages are counted only when the rest is below the reserve.
    """

    def __init__(self, environment: Any, *, clock: Callable[[], float], limits: DiskLimits) -> None:
        self._environment = environment
        self._clock = clock
        self._reserve_bytes = limits.reserve_bytes * limits.recovery
        self._readers_at_s = float("-inf")

    def __call__(self) -> DiskSpace:
        """Measure the space. No write transaction may be open. Raises OSError or lmdb.Error."""
        self._maybe_clear_stale_readers()
        system = os.statvfs(self._environment.path())
        info, page_bytes = self._environment.info(), self._environment.stat()["psize"]
        pages = info["last_pgno"] + 1
        total_bytes = min(system.f_blocks * system.f_frsize, info["map_size"])
        free_bytes = min(system.f_bavail * system.f_frsize, info["map_size"] - pages * page_bytes)
        if free_bytes < self._reserve_bytes:
            free_bytes += (pages - used_pages(self._environment)) * page_bytes
        return DiskSpace(free_bytes, total_bytes)

    def _maybe_clear_stale_readers(self) -> None:
        """Release the slots of readers killed in a transaction, which would prevent page reuse forever."""
        now_s = self._clock()
        if now_s >= self._readers_at_s:
            self._readers_at_s = now_s + READERS_PERIOD_S
            dead = self._environment.reader_check()
            if dead:
                logger.warning("released %d stale LMDB readers", dead)


def used_pages(environment: Any) -> int:
    """Count the pages used by the named databases and the main database."""
    with environment.begin() as transaction, transaction.cursor() as cursor:
        names = [bytes(name) for name in cursor.iternext(values=False)]
    handles = [environment.open_db(name, create=False) for name in names]
    with environment.begin() as transaction:
        listed = [environment.stat(), *(transaction.stat(handle) for handle in handles)]
    return META_PAGES + sum(map(pages_of, listed))
