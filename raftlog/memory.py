"""A single-node, in-process fake of the replicated log, for tests and development."""

from __future__ import annotations

import asyncio
from collections import defaultdict

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogClosed, MembershipChangeRejected, OutcomeUnknown
from raftlog.base.interface import Applied, Applier, EventListener, Lane, LogStatus, Proposal, Role, StatusListener
from raftlog.consensus.leader_transfer import check_transferee
from raftlog.ipc.batcher import Batch, Batcher
from raftlog.replica.ready import AppliedEvents, grouped
from raftlog.storage.disk import Disk
from raftlog.storage.meta import MetaStore


class MemoryLog:
    """A `Log` that applies commands on the event loop's thread, with one commit per loop iteration.

    It stores no entries: only the state and its applied index persist.
    """

    def __init__(self, applier: Applier, disk: Disk, *, node: str = "n1", config: RaftConfig | None = None) -> None:
        self._applier = applier
        self._disk = disk
        self._node = node
        self._config = config or RaftConfig()
        self._batcher = Batcher(self._config)
        self._listeners: defaultdict[str, list[EventListener]] = defaultdict(list)
        self._status_listeners: list[StatusListener] = []
        self._closed = False
        self._turn_scheduled = False
        self._incarnation = MetaStore(disk).next_incarnation()
        self._index = applier.applied_index(disk.transaction)
        self._apply(None)  # the equivalent of a new leader's no-op
        disk.commit()

    @property
    def incarnation(self) -> int:
        return self._incarnation

    @property
    def status(self) -> LogStatus:
        return LogStatus(
            node=self._node,
            role=Role.FOLLOWER if self._closed else Role.LEADER,
            leader=None if self._closed else self._node,
            term=self._incarnation,
            commit_index=self._index,
            applied_index=self._index,
            last_index=self._index,
            quorum=not self._closed,
            members=(self._node,),
            proposals_pending=len(self._batcher),
        )

    async def propose(
        self, command: bytes, *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> bytes:
        """See `Log.propose`."""
        self._check_open()
        loop = asyncio.get_running_loop()
        waiting = self._batcher.add(command, loop.create_future(), lane)
        self._schedule_turn()
        try:
            async with asyncio.timeout(timeout_s):
                reply: bytes = await waiting.slot
                return reply
        except TimeoutError:
            raise OutcomeUnknown(f"no result within {timeout_s:g} s") from None
        finally:
            if not waiting.slot.done() or waiting.slot.cancelled():
                self._batcher.abandon(waiting)

    async def read_index(self, *, timeout_s: float = 5.0) -> int:
        """See `Log.read_index`. Every acknowledged write is already committed here."""
        self._check_open()
        return self._index

    async def transfer_leadership(self, to: str | None = None, *, timeout_s: float = 2.0) -> bool:
        """See `Log.transfer_leadership`. There is no other member, so this returns False."""
        self._check_open()
        check_transferee(self.status, to)
        return False

    async def change_member(self, node: str, address: str | None, *, timeout_s: float = 5.0) -> None:
        """See `Log.change_member`. Every actual change is rejected."""
        self._check_open()
        if (node == self._node) != (address is not None):
            raise MembershipChangeRejected(f"node {self._node} uses an in-memory log, whose membership cannot change")

    def subscribe(self, topic: str, listener: EventListener) -> None:
        self._listeners[topic].append(listener)

    def on_status(self, listener: StatusListener) -> None:
        self._status_listeners.append(listener)

    async def close(self) -> None:
        """Fail pending and future calls. The caller remains responsible for closing the disk."""
        if not self._closed:
            self._closed = True
            self._fail_pending()
            self._notify_status()

    def _check_open(self) -> None:
        if self._closed:
            raise LogClosed("the log is closed")

    def _fail_pending(self) -> None:
        unsent, sent = self._batcher.take_all()
        for waiting in unsent:
            if not waiting.slot.done():
                waiting.slot.set_exception(LogClosed("the log was closed before the command was sent"))
        for waiting in sent:
            if not waiting.slot.done():
                waiting.slot.set_exception(OutcomeUnknown("the log was closed"))

    def _schedule_turn(self) -> None:
        """Apply on the next event loop iteration, so that commands proposed in this one share a batch."""
        if not self._turn_scheduled:
            self._turn_scheduled = True
            asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        self._turn_scheduled = False
        now_s = asyncio.get_running_loop().time()
        batches = [] if self._closed else list(iter(lambda: self._batcher.next_batch(now_s), None))
        if not batches:
            return
        try:
            applied = [self._apply(self._proposal(batch)) for batch in batches]
            self._disk.commit()
        except BaseException:
            self._disk.abort()
            self._closed = True
            self._fail_pending()
            raise
        first_index = self._index - len(batches) + 1
        for index, (batch, outcome) in enumerate(zip(batches, applied, strict=True), first_index):
            self._deliver(index, batch, outcome)
        self._notify_status()
        self._schedule_turn()  # more commands may be queued than one iteration could send

    def _proposal(self, batch: Batch) -> Proposal:
        return Proposal(
            node=self._node,
            incarnation=self._incarnation,
            seq=batch.seq,
            acknowledged=batch.acknowledged,
            commands=batch.commands,
        )

    def _apply(self, proposal: Proposal | None) -> Applied:
        self._index += 1
        return self._applier.apply(self._disk.transaction, index=self._index, proposal=proposal)

    def _deliver(self, index: int, batch: Batch, applied: Applied) -> None:
        members = self._batcher.resolve(batch.seq, asyncio.get_running_loop().time())
        for waiting, reply in zip(members, applied.replies, strict=True):
            if not waiting.slot.done():
                waiting.slot.set_result(reply)
        self._notify_events(grouped(index, applied.events))

    def _notify_events(self, events: list[AppliedEvents]) -> None:
        for topic_events in events:
            for listener in self._listeners[topic_events.topic]:
                listener(topic_events.applied_index, topic_events.bodies)

    def _notify_status(self) -> None:
        for listener in self._status_listeners:
            listener(self.status)
