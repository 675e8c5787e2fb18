"""Group commit: queued commands are batched into proposals, with a few in flight at a time. Sans-IO.

Batches grow under load, because commands accumulate while earlier proposals are in flight. Each lane has its own queue
and flow control window, so lanes do not block each other here.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, Generic, TypeVar

from raftlog.base.config import RaftConfig
from raftlog.base.errors import CommandTooLarge, LogOverloaded
from raftlog.base.interface import Lane

HEADER_BYTES: Final = 512
"""Bytes reserved in each log entry for the proposal's ID and other header fields."""
COMMAND_HEADER_BYTES: Final = 5
BUSY_COMMANDS: Final = 3
"""Concurrent client commands from which it pays to wait for more."""
FLOW_TURN_BYTES: Final = 16 * 1024
GROWTH_BYTES: Final = 8 * 1024
"""Bytes added to the window when a proposal meets the latency target while more commands are queued."""
SHRINK_FACTOR: Final = 0.7
CONGESTED_S: Final = 1.0
"""Latency, beyond what slow disks and links explain, at which the nodes are short of CPU time."""
CONGESTED_BYTES_MIN: Final = 16 * 1024
"""Lower bound of a window at that latency. Applying larger entries would delay heartbeats and cause elections."""

T = TypeVar("T", bound=Hashable)


class FairQueue(Generic[T]):
    """A queue that serves flows (senders) round-robin, each in FIFO order and for `quantum` of item cost per turn."""

    def __init__(self, quantum: int) -> None:
        self._quantum = quantum
        self._flows: OrderedDict[str, OrderedDict[T, int]] = OrderedDict()
        self._spent = 0
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[T]:
        """Iterate over all items, starting with the one that `pop` returns next."""
        return chain.from_iterable(self._flows.values())

    def push(self, flow: str, item: T, cost: int = 1) -> None:
        """Append an item that is not yet queued."""
        if flow not in self._flows:
            self._flows[flow] = OrderedDict()
        self._flows[flow][item] = cost
        self._length += 1

    def pop(self) -> T:
        """Remove and return the next item. The queue must not be empty."""
        flow, items = next(iter(self._flows.items()))
        item, cost = items.popitem(last=False)
        self._length -= 1
        self._spent += cost
        if not items:
            del self._flows[flow]
            self._spent = 0
        elif self._spent >= self._quantum:
            self._flows.move_to_end(flow)
            self._spent = 0
        return item

    def discard(self, flow: str, item: T) -> bool:
        """Remove an item. Return whether it was queued."""
        items = self._flows.get(flow)
        if items is None or items.pop(item, None) is None:
            return False
        self._length -= 1
        if not items:
            del self._flows[flow]
        return True


class FlowControlWindow:
    """The number of bytes that a lane may have in flight. `target_s` is the target latency from send to result.

    The log is processed in order, so one lane's in-flight proposals delay every other lane. The window uses additive
    increase and multiplicative decrease (Chiu and Jain, 1989), so nodes that share a leader converge on fair shares
    without coordination.
    """

    def __init__(self, *, target_s: float, bytes_min: int, bytes_max: int) -> None:
        self.bytes = bytes_max // 4
        self._target_s = target_s
        self._bytes_min = bytes_min
        self._bytes_max = bytes_max
        self._shrunk_s = float("-inf")

    def on_result(self, *, sent_s: float, now_s: float, has_backlog: bool, extra_delay_s: float = 0.0) -> None:
        """Adjust the window to a proposal's latency. Proposals sent before the last decrease cannot shrink it again."""
        is_congested = now_s - sent_s > CONGESTED_S + extra_delay_s
        bytes_min = min(CONGESTED_BYTES_MIN, self._bytes_min) if is_congested else self._bytes_min
        if now_s - sent_s <= self._target_s or self.bytes < bytes_min:
            if has_backlog:
                self.bytes = min(self.bytes + GROWTH_BYTES, self._bytes_max)
        elif sent_s >= self._shrunk_s:
            self.bytes = max(int(self.bytes * SHRINK_FACTOR), bytes_min)
            self._shrunk_s = now_s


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
        self.window = _window(config, lane)
        self.waiting: FairQueue[PendingCommand] = FairQueue(FLOW_TURN_BYTES)
        self.waiting_bytes = 0
        self.batches_in_flight = 0
        self.bytes_in_flight = 0
        self._lingers = lane is Lane.CLIENT
        self._linger_until_s = float("-inf")

    def add(self, waiting: PendingCommand) -> None:
        if len(self.waiting) >= self._config.proposals_waiting_max or self.waiting_bytes > self._waiting_bytes_max:
            raise LogOverloaded(f"too many queued commands ({len(self.waiting)})")
        self.waiting.push(waiting.flow, waiting, len(waiting.command))
        self.waiting_bytes += len(waiting.command)

    def remove(self, waiting: PendingCommand) -> None:
        if self.waiting.discard(waiting.flow, waiting):
            self.waiting_bytes -= len(waiting.command)

    def can_send(self) -> bool:
        """Return True if a command is queued and the lane is below its limits on batches and bytes in flight."""
        capacity = self.batches_in_flight < self._config.proposals_in_flight_max
        return bool(self.waiting) and capacity and self.bytes_in_flight < self.window.bytes

    def held_until_s(self) -> float:
        """Return the time until which the queued commands wait for more, as in Nagle's algorithm."""
        return self._linger_until_s if self.waiting_bytes < self._config.client_linger_bytes else float("-inf")

    def take_batch(self) -> list[PendingCommand]:
        """Dequeue a batch of at most half the flow control window, so that two batches can be in flight at once."""
        items: list[PendingCommand] = []
        capacity = self._config.envelope_bytes_max - HEADER_BYTES
        wanted = capacity - min(self._config.batch_bytes_max, self.window.bytes // 2)
        while self.waiting and len(items) < self._config.envelope_commands_max:
            first = next(iter(self.waiting))
            capacity -= len(first.command) + COMMAND_HEADER_BYTES
            if capacity < (wanted if items else 0):
                break
            self.waiting.pop()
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

    def resolved(self, batch: Batch, now_s: float, extra_delay_s: float) -> None:
        has_backlog = bool(self.waiting)
        self.window.on_result(sent_s=batch.sent_s, now_s=now_s, has_backlog=has_backlog, extra_delay_s=extra_delay_s)
        if self._lingers and not self.batches_in_flight and len(batch.items) + len(self.waiting) >= BUSY_COMMANDS:
            self._linger_until_s = now_s + self._config.client_gather_s


class Batcher:
    """The batcher of one node's commands. Proposals are numbered from 1, and `now_s` is monotonic time in seconds."""

    def __init__(self, config: RaftConfig) -> None:
        self._config = config
        self._lanes = {lane: _Queue(config, lane) for lane in Lane}
        self._in_flight: dict[int, Batch] = {}
        self._last_seq = 0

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
            if queue.can_send() and now_s >= queue.held_until_s():
                return self._send(lane, queue, now_s)
        return None

    def next_batch_s(self) -> float | None:
        """Return when to call `next_batch` again, after it returned None, or None if only a result can change that."""
        return min((queue.held_until_s() for queue in self._lanes.values() if queue.can_send()), default=None)

    def resolve(self, seq: int, now_s: float, extra_delay_s: float = 0.0) -> Sequence[PendingCommand]:
        """Complete a proposal and return its commands in order, or nothing if it was abandoned.

        `extra_delay_s` is that of `LogStatus`.
        """
        batch = self._ended(seq)
        if batch is None:
            return ()
        self._lanes[batch.lane].resolved(batch, now_s, extra_delay_s)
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


def _window(config: RaftConfig, lane: Lane) -> FlowControlWindow:
    """Create a lane's window. The urgent lane has no latency target, so its window never shrinks."""
    target_s = {Lane.URGENT: float("inf"), Lane.WORK: config.work_target_s, Lane.CLIENT: config.client_target_s}[lane]
    return FlowControlWindow(target_s=target_s, bytes_min=config.lane_bytes_min, bytes_max=config.lane_bytes_max)
