"""Group commit: commands are sent once, in order and within the limits."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, invariant, precondition, rule

from raftlog.base.config import RaftConfig
from raftlog.base.errors import CommandTooLarge, LogOverloaded
from raftlog.base.interface import Lane, Proposal
from raftlog.ipc.batcher import Batch, Batcher, PendingCommand
from raftlog.storage.envelope import encode

CONFIG = RaftConfig(client_linger_s=0, client_gather_s=0)


def batcher_with(*commands: bytes, config: RaftConfig = CONFIG) -> Batcher:
    batcher = Batcher(config)
    for command in commands:
        batcher.add(command, None)
    return batcher


def next_of(batcher: Batcher) -> Batch:
    batch = batcher.next_batch(0.0)
    assert batch is not None
    return batch


def test_queued_commands_are_batched_in_order() -> None:
    batcher = batcher_with(b"1", b"2", b"3")
    batch = next_of(batcher)
    assert (batch.seq, batch.acknowledged, batch.commands) == (1, 0, [b"1", b"2", b"3"])
    assert batcher.next_batch(0.0) is None


def test_batch_is_limited_by_command_count() -> None:
    config = replace(CONFIG, envelope_commands_max=2)
    batcher = batcher_with(b"1", b"2", b"3", config=config)
    assert [next_of(batcher).commands, next_of(batcher).commands] == [[b"1", b"2"], [b"3"]]


@given(st.lists(st.integers(0, CONFIG.command_bytes_max), min_size=1, max_size=30))
def test_every_batch_fits_in_an_envelope(sizes: list[int]) -> None:
    batcher = batcher_with(*map(bytes, sizes))
    sent: list[int] = []
    while (batch := batcher.next_batch(0.0)) is not None:
        largest = 2**63 - 1
        proposal = Proposal(
            node="n" * 63, incarnation=largest, seq=largest, acknowledged=largest, commands=batch.commands
        )
        assert len(encode(proposal)) <= CONFIG.envelope_bytes_max
        sent += map(len, batch.commands)
        batcher.resolve(batch.seq, 0.0)
    assert sent == sizes


def test_batches_in_flight_are_limited() -> None:
    config = replace(CONFIG, proposals_in_flight_max=2, envelope_commands_max=1)
    batcher = batcher_with(b"1", b"2", b"3", config=config)
    first = next_of(batcher)
    next_of(batcher)
    assert batcher.next_batch(0.0) is None
    batcher.resolve(first.seq, 0.0)
    assert next_of(batcher).commands == [b"3"]


def test_acknowledged_stops_before_the_oldest_unresolved_batch() -> None:
    config = replace(CONFIG, envelope_commands_max=1)
    batcher = batcher_with(b"1", b"2", b"3", b"4", config=config)
    one, two = next_of(batcher), next_of(batcher)
    batcher.resolve(two.seq, 0.0)
    three = next_of(batcher)
    assert three.acknowledged == 0
    batcher.resolve(one.seq, 0.0)
    assert next_of(batcher).acknowledged == 2


def test_oversized_command_is_rejected() -> None:
    batcher = Batcher(CONFIG)
    batcher.add(bytes(CONFIG.command_bytes_max), None)
    with pytest.raises(CommandTooLarge, match=str(CONFIG.command_bytes_max)):
        batcher.add(bytes(CONFIG.command_bytes_max + 1), None)


def test_full_queue_rejects_commands_until_it_drains() -> None:
    config = RaftConfig(proposals_waiting_max=2)
    batcher = batcher_with(b"1", b"2", config=config)
    with pytest.raises(LogOverloaded):
        batcher.add(b"3", None)
    next_of(batcher)
    batcher.add(b"3", None)

    large = bytes(CONFIG.command_bytes_max)
    backlog = batcher_with(*[large] * (CONFIG.client_waiting_bytes_max // len(large) + 1))
    with pytest.raises(LogOverloaded):
        backlog.add(b"", None)
    next_of(backlog)
    backlog.add(b"", None)


def test_abandoned_queued_command_is_never_sent() -> None:
    batcher = Batcher(CONFIG)
    first = batcher.add(b"1", None)
    batcher.add(b"2", None)
    assert batcher.abandon(first) is None
    assert batcher.abandon(first) is None
    assert next_of(batcher).commands == [b"2"]


def test_batch_is_cancelled_when_all_its_commands_are_abandoned() -> None:
    batcher = Batcher(CONFIG)
    first, second = batcher.add(b"1", None), batcher.add(b"2", None)
    batch = next_of(batcher)
    assert batcher.abandon(first) is None
    assert batcher.abandon(second) == batch.seq
    assert batcher.resolve(batch.seq, 0.0) == ()


def test_abandoning_a_resolved_command_cancels_nothing() -> None:
    batcher = Batcher(CONFIG)
    waiting = batcher.add(b"1", None)
    batcher.resolve(next_of(batcher).seq, 0.0)
    assert batcher.abandon(waiting) is None


def test_take_all_separates_queued_from_sent_commands() -> None:
    config = replace(CONFIG, proposals_in_flight_max=1, envelope_commands_max=1)
    batcher = batcher_with(b"1", b"2", config=config)
    next_of(batcher)
    unsent, sent = batcher.take_all()
    assert [waiting.command for waiting in sent] == [b"1"]
    assert [waiting.command for waiting in unsent] == [b"2"]
    assert len(batcher) == 0


def test_urgent_command_does_not_wait_for_other_lanes() -> None:
    batcher = batcher_with(*[bytes(1024)] * 4_000)
    while batcher.next_batch(0.0) is not None:
        pass
    for lane in (Lane.CLIENT, Lane.WORK, Lane.URGENT):
        batcher.add(lane.name.encode(), None, lane)
    assert [next_of(batcher).commands for _ in range(2)] == [[b"URGENT"], [b"WORK"]]
    assert batcher.next_batch(0.0) is None


def test_full_lane_does_not_block_other_lanes() -> None:
    config = RaftConfig(proposals_waiting_max=2)
    batcher = batcher_with(b"1", b"2", config=config)
    with pytest.raises(LogOverloaded):
        batcher.add(b"3", None)
    batcher.add(b"4", None, Lane.URGENT)


@pytest.mark.parametrize("lane", [Lane.WORK, Lane.CLIENT])
def test_lane_window_follows_log_latency(lane: Lane) -> None:
    batcher, now_s = (
        Batcher(RaftConfig(proposals_waiting_max=100_000, client_waiting_bytes_max=CONFIG.waiting_bytes_max)),
        0.0,
    )

    def in_flight(took_s: float, extra_delay_s: float = 0.0) -> int:
        nonlocal now_s
        for _ in range(1_500):
            batcher.add(bytes(1024), None, lane)
        batches = list(iter(lambda: batcher.next_batch(now_s), None))
        now_s += took_s
        for batch in batches:
            batcher.resolve(batch.seq, now_s, extra_delay_s)
        return sum(batch.size for batch in batches)

    slow = [in_flight(2.0, extra_delay_s=1.5) for _ in range(20)]
    assert slow == sorted(slow, reverse=True)
    assert CONFIG.lane_bytes_min <= slow[-1] < 2 * CONFIG.lane_bytes_min
    congested = [in_flight(2.0) for _ in range(6)]
    assert congested[-1] < CONFIG.lane_bytes_min / 2
    busy = [in_flight(0.8) for _ in range(6)]
    assert CONFIG.lane_bytes_min <= busy[-1] < 2 * CONFIG.lane_bytes_min
    fast = [in_flight(0.05) for _ in range(5)]
    assert fast == sorted(fast) and fast[-1] > 2 * slow[-1]


def test_command_larger_than_the_window_is_sent_alone() -> None:
    config = RaftConfig(lane_bytes_max=32 * 1024)
    batcher = batcher_with(bytes(200 * 1024), b"1", config=config)
    batch = next_of(batcher)
    assert len(batch.commands) == 1
    assert batcher.next_batch(0.0) is None
    batcher.resolve(batch.seq, 0.0)
    assert next_of(batcher).commands == [b"1"]


class BatcherMachine(RuleBasedStateMachine):
    """In any interleaving, commands are sent at most once and in order, and none is acknowledged while pending."""

    commands = Bundle("commands")

    def __init__(self) -> None:
        super().__init__()
        self.config = replace(CONFIG, proposals_in_flight_max=3, envelope_commands_max=2, proposals_waiting_max=5)
        self.batcher = Batcher(self.config)
        self.added = 0
        self.sent: list[int] = []
        self.in_flight: dict[int, Batch] = {}
        self.open: set[PendingCommand] = set()

    @rule(target=commands)
    def add(self) -> PendingCommand | None:
        self.added += 1
        try:
            waiting = self.batcher.add(b"%d" % self.added, None)
        except LogOverloaded:
            return None
        self.open.add(waiting)
        return waiting

    @rule()
    def send(self) -> None:
        batch = self.batcher.next_batch(0.0)
        if batch is None:
            return
        assert all(seq > batch.acknowledged for seq in self.in_flight)
        assert batch.acknowledged == min([*self.in_flight, batch.seq]) - 1
        self.sent += map(int, batch.commands)
        self.in_flight[batch.seq] = batch

    @precondition(lambda self: self.in_flight)
    @rule(data=st.data())
    def resolve(self, data: st.DataObject) -> None:
        seq = data.draw(st.sampled_from(sorted(self.in_flight)))
        items = list(self.in_flight.pop(seq).items)
        assert self.batcher.resolve(seq, 0.0) == items
        self.open -= set(items)

    @rule(waiting=commands)
    def abandon(self, waiting: PendingCommand | None) -> None:
        if waiting is None or waiting not in self.open:
            return
        self.open.discard(waiting)
        cancelled = self.batcher.abandon(waiting)
        if cancelled is not None:
            assert not self.open & set(self.in_flight.pop(cancelled).items)

    @invariant()
    def in_order_and_once(self) -> None:
        assert self.sent == sorted(set(self.sent))
        assert len(self.in_flight) <= self.config.proposals_in_flight_max
        assert len(self.batcher) == len(self.open)


TestBatcherMachine = BatcherMachine.TestCase


def test_one_flows_backlog_does_not_delay_another_flow() -> None:
    batcher = Batcher(CONFIG)
    backlog = [b"%100d" % number for number in range(5_000)]
    for command in backlog:
        batcher.add(command, None, Lane.WORK, "busy")
    batcher.add(b"quiet", None, Lane.WORK, "quiet")
    commands = next_of(batcher).commands
    commands.remove(b"quiet")
    assert commands == backlog[: len(commands)]


def test_small_client_commands_wait_for_the_batch_in_flight() -> None:
    config = RaftConfig()
    batcher = batcher_with(b"1", config=config)
    next_of(batcher)
    batcher.add(b"2", None)
    batcher.add(b"work", None, Lane.WORK)
    assert next_of(batcher).commands == [b"work"]
    assert (batcher.next_batch(0.0), batcher.next_batch_s()) == (None, config.client_linger_s)
    assert batcher.next_batch(config.client_linger_s) is not None, "a lost batch does not block the lane"
    batcher.add(bytes(config.client_linger_bytes), None)
    assert batcher.next_batch(config.client_linger_s) is not None


@pytest.mark.parametrize(("clients", "waits"), [(1, False), (2, False), (3, True)])
def test_only_a_busy_client_lane_waits_after_a_result(clients: int, waits: bool) -> None:
    config = RaftConfig()
    batcher = batcher_with(*[b"1"] * clients, config=config)
    batcher.resolve(next_of(batcher).seq, 0.0)
    batcher.add(b"2", None)
    assert (batcher.next_batch(0.0) is None) == waits
    assert batcher.next_batch_s() == (config.client_gather_s if waits else None)
