"""Group commit: queued commands are batched into proposals, with a few in flight at a time. Sans-IO.

A higher load allows fewer proposals in flight, so more commands accumulate for each. Every lane has its own queue and
limit, so lanes do not block each other here.
"""

from collections.abc import Sequence
from typing import Any, Final

from executor.base.fair_queue import FairQueue
from raftlog.base.config import RaftConfig
from raftlog.base.errors import CommandTooLarge, LogOverloaded
from raftlog.base.interface import Lane
from raftlog.base.load import TARGET_LAG_S, Load

HEADER_BYTES: Final = 512
"""Bytes reserved in each log entry for the proposal's ID and other header fields."""
COMMAND_HEADER_BYTES: Final = 5
BUSY_COMMANDS: Final = 3
"""Concurrent client commands from which it pays to wait for more."""
TARGETS_S: Final = {Lane.URGENT: float("inf"), Lane.WORK: TARGET_LAG_S, Lane.RELAYED: TARGET_LAG_S, Lane.CLIENT: 0.2}
"""The lag at which each lane is down to one batch in flight. Clients are throttled first, and leases never."""


class PendingCommand:
    """A command that is waiting for its result. The caller keeps the future for that result in `slot`."""

    __slots__ = ("batch", "command", "flow", "lane", "slot")

    def __init__(self, command: bytes, slot: Any, lane: Lane, flow: str) -> None:
        self.flow = flow
        self.command = command
        self.slot = slot
        self.lane = lane
        self.batch: Batch | None = None
        """The batch in which the command was sent, or None while it is queued."""


class Batch:
    """The commands of one proposal, all from one lane."""

    __slots__ = ("acknowledged", "items", "lane", "open_count", "sent_s", "seq", "size")

    def __init__(self, *, seq: int, acknowledged: int, lane: Lane, items: list[PendingCommand], sent_s: float) -> None:
        self.seq = seq
        self.acknowledged = acknowledged
        self.lane = lane
        self.items = items
        self.sent_s = sent_s
        self.size = sum(len(waiting.command) for waiting in items)
        """Total size of the commands in bytes."""
        self.open_count = len(items)
        """The number of commands that a caller is still waiting for."""

    @property
    def commands(self) -> list[bytes]:
        return [waiting.command for waiting in self.items]


class _Queue:
    """The queued commands and in-flight totals of one lane."""

    def __init__(self, config: RaftConfig, lane: Lane) -> None:
        self._config = config
        self._waiting_bytes_max = config.client_waiting_bytes_max if lane is Lane.CLIENT else config.waiting_bytes_max
        self._target_s = TARGETS_S[lane]
        self.waiting: FairQueue[str, PendingCommand] = FairQueue(config.batch_bytes_max // 2)
        self.waiting_bytes = 0
        self.batches_in_flight = 0
        self.bytes_in_flight = 0
        self._lingers = lane is Lane.CLIENT
        self._linger_until_s = float("-inf")

    def add(self, waiting: PendingCommand) -> None:
        if len(self.waiting) >= self._config.proposals_waiting_max or self.waiting_bytes > self._waiting_bytes_max:
            raise LogOverloaded(f"too many queued commands ({len(self.waiting)})")
        self.waiting.push(waiting.flow, waiting)
        self.waiting_bytes += len(waiting.command)

    def remove(self, waiting: PendingCommand) -> None:
        if self.waiting.discard(waiting.flow, waiting):
            self.waiting_bytes -= len(waiting.command)

    def can_send(self, load: Load) -> bool:
        """Return True if a command is queued and the lane is below its limits on batches and bytes in flight."""
        if not self.waiting.flows:
            return False
        batches = min(load.batches(self._target_s), self._config.proposals_in_flight_max)
        return self.batches_in_flight < batches and self.bytes_in_flight < batches * self._config.batch_bytes_max

    def held_until_s(self) -> float:
        """Return the time until which the queued commands wait for more, as in Nagle's algorithm."""
        return self._linger_until_s if self.waiting_bytes < self._config.batch_bytes_max // 2 else float("-inf")

    def take_batch(self) -> list[PendingCommand]:
        """Dequeue commands up to the size of a batch, or one larger command."""
        items: list[PendingCommand] = []
        capacity = min(self._config.batch_bytes_max, self._config.envelope_bytes_max - HEADER_BYTES)
        for _ in range(min(len(self.waiting), self._config.envelope_commands_max)):
            _, first = self.waiting.peek()
            size = len(first.command) + COMMAND_HEADER_BYTES
            capacity -= size
            if capacity < 0 and items:
                break
            self.waiting.pop(size)
            self.waiting_bytes -= len(first.command)
            items.append(first)
        return items

    def sent(self, batch: Batch) -> None:
        if self._lingers:
            self._linger_until_s = batch.sent_s + self._config.client_linger_s
        self.batches_in_flight += 1
        self.bytes_in_flight += batch.size

    def ended(self, batch: Batch) -> None:
        self.batches_in_flight -= 1
        self.bytes_in_flight -= batch.size
        if not self.batches_in_flight:
            self._linger_until_s = float("-inf")

    def resolved(self, batch: Batch, now_s: float) -> None:
        if self._lingers and not self.batches_in_flight and len(batch.items) + len(self.waiting) >= BUSY_COMMANDS:
            self._linger_until_s = now_s + self._config.client_gather_s


class Batcher:
    """The batcher of one node's commands. Proposals are numbered from 1, and `now_s` is monotonic time in seconds."""

    def __init__(self, config: RaftConfig) -> None:
        self._config = config
        self._lanes = {lane: _Queue(config, lane) for lane in Lane}
        self._in_flight: dict[int, Batch] = {}
        self._last_seq = 0
        self.load = Load()
        """The batcher measures `commit_s`, and its owner sets the other fields."""

    def __len__(self) -> int:
        """Return the number of commands without a result, whether queued or in flight."""
        waiting = sum(len(queue.waiting) for queue in self._lanes.values())
        return waiting + sum(batch.open_count for batch in self._in_flight.values())

    def add(self, command: bytes, slot: Any, lane: Lane = Lane.CLIENT, flow: str = "") -> PendingCommand:
        """Queue a command. Raises CommandTooLarge or LogOverloaded."""
        if len(command) > self._config.command_bytes_max:
            raise CommandTooLarge(
                f"command of {len(command)} bytes exceeds the limit of {self._config.command_bytes_max}"
            )
        waiting = PendingCommand(command, slot, lane, flow)
        self._lanes[lane].add(waiting)
        return waiting

    def next_batch(self, now_s: float) -> Batch | None:
        """Return the next batch from the highest-priority lane that can send, or None."""
        for lane, queue in self._lanes.items():
            if queue.can_send(self.load) and now_s >= queue.held_until_s():
                return self._send(lane, queue, now_s)
        return None

    def next_batch_s(self) -> float | None:
        """Return when to call `next_batch` again, after it returned None, or None if only a result can change that."""
        return min((queue.held_until_s() for queue in self._lanes.values() if queue.can_send(self.load)), default=None)

    def resolve(self, seq: int, now_s: float) -> Sequence[PendingCommand]:
        """Complete a proposal and return its commands in order, or nothing if it was abandoned."""
        batch = self._ended(seq)
        if batch is None:
            return ()
        self._lanes[batch.lane].resolved(batch, now_s)
        self.load = Load(now_s - batch.sent_s, self.load.apply_lag_s, self.load.extra_delay_s)
        items, batch.items = batch.items, []  # A reference cycle would keep the commands until a collection.
        return items

    def abandon(self, waiting: PendingCommand) -> int | None:
        """Stop waiting for a command. If it is still queued, it will never be sent.

        Returns the seq of its proposal if every command in it is now abandoned, so that the caller can cancel it.
        """
        batch = waiting.batch
        if batch is None:
            self._lanes[waiting.lane].remove(waiting)
            return None
        batch.open_count -= 1
        if batch.open_count or self._ended(batch.seq) is None:
            return None
        return batch.seq

    def take_all(self) -> tuple[list[PendingCommand], list[PendingCommand]]:
        """Remove all commands and return them as (queued, in flight)."""
        unsent = [waiting for queue in self._lanes.values() for waiting in queue.waiting]
        sent = [waiting for batch in self._in_flight.values() for waiting in batch.items]
        self._lanes = {lane: _Queue(self._config, lane) for lane in Lane}
        self._in_flight.clear()
        return unsent, sent

    def _send(self, lane: Lane, queue: _Queue, now_s: float) -> Batch:
        self._last_seq += 1
        batch = Batch(
            seq=self._last_seq,
            acknowledged=self._acknowledged(),
            lane=lane,
            items=queue.take_batch(),
            sent_s=now_s,
        )
        for waiting in batch.items:
            waiting.batch = batch
        self._in_flight[batch.seq] = batch
        queue.sent(batch)
        return batch

    def _ended(self, seq: int) -> Batch | None:
        batch = self._in_flight.pop(seq, None)
        if batch is not None:
            self._lanes[batch.lane].ended(batch)
        return batch

    def _acknowledged(self) -> int:
        """Return the highest seq up to which every proposal is resolved or abandoned."""
        return min(self._in_flight, default=self._last_seq) - 1
