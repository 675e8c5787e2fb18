"""Group commit: commands are sent once, in order and within the limits."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, invariant, precondition, rule

from raftlog.base.config import RaftConfig
from raftlog.base.errors import CommandTooLarge, LogOverloaded
from raftlog.base.interface import Lane, Proposal
from raftlog.base.load import BATCHES_MAX, Load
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
    config = replace(CONFIG, envelope_commands_max=1)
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


@pytest.mark.parametrize(
    ("load", "expected"),
    [
        (Load(commit_s=0.01), [6, 6, 6, 6]),
        (Load(commit_s=0.3), [6, 2, 2, 1]),
        (Load(commit_s=5), [6, 1, 1, 1]),
        (Load(commit_s=0.01, apply_lag_s=5), [6, 1, 1, 1]),
        (Load(commit_s=2, extra_delay_s=3), [6, 6, 6, 6]),
    ],
)
def test_load_reduces_the_number_of_batches_but_not_their_size(load: Load, expected: list[int]) -> None:
    batcher = batcher_with(b"first")
    batcher.load = load._replace(commit_s=0)
    batcher.resolve(next_of(batcher).seq, load.commit_s)
    for lane in [*Lane] * 300:
        batcher.add(bytes(1000), None, lane)
    batches = list(iter(lambda: batcher.next_batch(load.commit_s), None))
    assert [sum(batch.lane is lane for batch in batches) for lane in Lane] == expected
    assert {len(batch.items) for batch in batches} == {32}


def test_command_larger_than_all_allowed_batches_is_sent_alone() -> None:
    batcher = batcher_with(bytes(200 * 1024), b"1")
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
        self.config = replace(CONFIG, envelope_commands_max=2, proposals_waiting_max=5)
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
        assert len(self.in_flight) <= BATCHES_MAX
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
    batcher.add(bytes(config.batch_bytes_max // 2), None)
    assert batcher.next_batch(config.client_linger_s) is not None


@pytest.mark.parametrize(("clients", "waits"), [(1, False), (2, False), (3, True)])
def test_only_a_busy_client_lane_waits_after_a_result(clients: int, waits: bool) -> None:
    config = RaftConfig()
    batcher = batcher_with(*[b"1"] * clients, config=config)
    batcher.resolve(next_of(batcher).seq, 0.0)
    batcher.add(b"2", None)
    assert (batcher.next_batch(0.0) is None) == waits
    assert batcher.next_batch_s() == (config.client_gather_s if waits else None)
