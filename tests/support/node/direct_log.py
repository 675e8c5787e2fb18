"""A single-node log that applies each proposal directly to the real state machine, with fault injection."""

import asyncio
from collections.abc import Sequence
from typing import Any

from raftlog.base.errors import DiskFull, LogError, NoQuorum
from raftlog.base.interface import (
    NOTES,
    Damage,
    EventListener,
    Lane,
    Lease,
    LogStatus,
    Proposal,
    Proposer,
    Role,
    StatusListener,
)
from statemachine.machine import Machine
from tests.support.statemachine.driver import set_version


class DirectLog(Proposer):
    """An in-process raftlog.base.interface.Log.

    Faults: `error_after_apply` is raised after applying a command, `cut` is raised instead of applying it, `disk_low`
    rejects client commands, and `events_lost` drops events.
    """

    def __init__(self, environment: Any, *, node: str, role: Role = Role.LEADER) -> None:
        self.environment = environment
        self.machine = Machine(environment)
        set_version(self.machine)
        self.node = node
        self.role = role
        self.incarnation = 1
        self.index = 0
        self.term = 1
        self.members: tuple[str, ...] = (node,)
        self.error_after_apply: LogError | None = None
        self.cut: LogError | None = None
        self.disk_low = False
        self.events_lost = False
        self.damaged_peers: dict[str, Damage] = {}
        self.transfers: list[int] = []
        """Log indexes at which a leadership transfer was requested. There is no other member to take over."""
        self.commands: list[bytes] = []
        self.snapshots_received = 0
        self._applied = asyncio.Event()
        self._seq = 0
        self._listeners: dict[str, list[EventListener]] = {}
        self._status_listeners: list[StatusListener] = []

    @property
    def status(self) -> LogStatus:
        return LogStatus(
            node=self.node,
            role=self.role,
            leader=self.node,
            term=self.term,
            commit_index=self.index,
            applied_index=self.index,
            last_index=self.index,
            quorum=True,
            members=self.members,
            snapshots_received=self.snapshots_received,
            disk_free_bytes=5 * 1024**3,
            low_disks=(self.node,) if self.disk_low else (),
            rejects_clients=self.disk_low,
            damaged_peers=self.damaged_peers,
        )

    async def propose(
        self, command: bytes, *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> bytes:
        await asyncio.sleep(0)
        if self.cut is not None:
            raise self.cut
        if self.disk_low and lane is Lane.CLIENT:
            raise DiskFull("the disk is low")
        reply = self.apply([command])[0]
        if self.error_after_apply is not None:
            raise self.error_after_apply
        return reply

    def apply(self, commands: Sequence[bytes]) -> Sequence[bytes]:
        """Apply commands immediately and deliver their events."""
        self.commands.extend(commands)
        self._seq += 1
        self.index += 1
        proposal = Proposal(
            node=self.node, incarnation=self.incarnation, seq=self._seq, acknowledged=self._seq - 1, commands=commands
        )
        with self.environment.begin(write=True) as transaction:
            applied = self.machine.apply(transaction, index=self.index, proposal=proposal)
        topics: dict[str, list[bytes]] = {}
        for event in applied.events:
            topics.setdefault(event.topic, []).append(event.body)
        if not self.events_lost:
            for topic, bodies in topics.items():
                for listener in self._listeners.get(topic, []):
                    listener(self.index, bodies)
        self._applied.set()
        return applied.replies

    def state_replaced(self) -> None:
        """Signal a snapshot install that covers the commands applied while `events_lost` was set."""
        self.snapshots_received += 1
        for listener in self._status_listeners:
            listener(self.status)

    async def wait_applied(self) -> None:
        """Wait for the next apply."""
        self._applied.clear()
        await self._applied.wait()

    async def read_index(self, *, timeout_s: float = 5.0) -> int:
        await asyncio.sleep(0)
        if self.cut is not None:
            raise NoQuorum
        return self.index

    async def poll_leases(
        self, leases: Sequence[Lease], *, silent_s: float | None = None, note: bytes = b"", timeout_s: float = 2.0
    ) -> Sequence[bool]:
        """The only node hears every heartbeat, so it is never wrong about `silent_s`."""
        await asyncio.sleep(0)
        if self.cut is not None:
            return [False] * len(leases)
        for listener in self._listeners.get(NOTES, []) if note else ():
            listener(self.index, [note])
        return self.machine.check_leases(leases, to_renew=silent_s is None)

    async def transfer_leadership(self, to: str | None = None, *, timeout_s: float = 2.0) -> bool:
        await asyncio.sleep(0)
        self.transfers.append(self.index)
        if self.cut is not None:
            raise self.cut
        return self.role is not Role.LEADER

    def subscribe(self, topic: str, listener: EventListener) -> None:
        self._listeners.setdefault(topic, []).append(listener)

    def unsubscribe(self, topic: str) -> None:
        self._listeners.pop(topic, None)

    def on_status(self, listener: StatusListener) -> None:
        self._status_listeners.append(listener)

    async def close(self) -> None:
        return None
