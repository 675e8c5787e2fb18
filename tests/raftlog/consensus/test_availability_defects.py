"""PySyncObj defects that affect availability, performance or robustness. DESIGN.md defines each one."""

import contextlib
import dataclasses
from typing import Any

import pytest
from pysyncobj import syncobj

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogFatalError, MessageRejected
from raftlog.base.interface import Applied, Role
from raftlog.base.messages import DiskReport, Vote
from raftlog.consensus import adapter, guards
from raftlog.consensus.core import Core
from raftlog.replica.node import RaftNode
from raftlog.replica.proposals import LocalProposals
from tests.support.raftlog.bench import Bench, must_raise

STOCK = syncobj.SyncObj
LIBRARY_SETTINGS = adapter.library_settings


def entries_sent(bench: Bench, source: str, target: str) -> list[int]:
    """Return the indexes of the entries in flight."""
    messages = [message for message in bench.links[source, target] if message.kind == "append_entries"]
    return [entry[1] for message in messages for entry in message.entries]


def test_acknowledgement_does_not_rewind_the_next_index(bench: Bench, guard: Any) -> None:
    guard.remove(guards, "next_index_after_ack", lambda success_next, before: success_next)
    bench.elect("n1")
    for seq in (1, 2):
        bench.propose("n1", seq)
        bench.step("n1")
    bench.deliver("n1", "n2", 1)
    bench.step("n2")
    bench.deliver("n2", "n1")
    assert entries_sent(bench, "n1", "n2") == [4]
    with guard.verdict():
        bench.step("n1")
        assert entries_sent(bench, "n1", "n2") == [4]


def test_lost_message_does_not_cause_a_rejection_storm(bench: Bench, guard: Any) -> None:
    """Every message after the lost one is rejected, but only the first rejection triggers a resend."""
    guard.remove(guards, "is_new_rejection", lambda message, rejection_floor: True)
    bench.elect("n1")
    for seq in range(1, 6):
        bench.propose("n1", seq)
        bench.step("n1")
    bench.links["n1", "n2"].popleft()
    sent: list[int] = []
    with guard.verdict():
        for _ in range(4):
            bench.deliver("n1", "n2", 1)
            bench.step("n2")
        for _ in range(4):
            bench.deliver("n2", "n1", 1)
            bench.step("n1")
        sent = entries_sent(bench, "n1", "n2")
        assert sent == [3, 4, 5, 6, 7]
    bench.settle()
    assert bench.nodes["n2"].status.last_index == 7


def test_follower_that_needs_a_snapshot_does_not_cause_a_busy_loop(
    bench: Bench, guard: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without snapshot data, PySyncObj spins for a whole heartbeat period, or forever on a frozen clock."""
    if guard.removed:  # PySyncObj's send loop needs a method that the stub serializer lacks
        monkeypatch.setattr(adapter._NoSerializer, "getTransmissionData", lambda self, node: None, raising=False)
    guard.remove(Core, "_SyncObj__sendAppendEntries", _stock_send_with_bound)
    bench.elect("n1")
    node = bench.nodes["n1"]
    with guard.verdict():
        for peer in node._core._peers:
            node._core.next_index[peer] = 1
        bench.now += 0.2
        kinds = [message.kind for _, message in bench.step("n1").immediate]
        assert kinds == ["append_entries"] * 2 + ["snapshot_offer"] * 2


def _stock_send_with_bound(self: Core) -> None:
    calls = 0

    def monotonic() -> float:
        nonlocal calls
        calls += 1
        assert calls < 10_000, "spins"
        return 0.0

    previous, syncobj.monotonicTime = syncobj.monotonicTime, monotonic
    self._SyncObj__transport.send = lambda peer, message: None
    try:
        STOCK._SyncObj__sendAppendEntries(self)
    finally:
        syncobj.monotonicTime = previous


def test_stale_leader_learns_the_current_term(bench: Bench, guard: Any) -> None:
    """n2, in term 7, receives an append of term 1. PySyncObj would not respond, so n1 would never step down."""
    guard.remove(Core, "_reject_stale_leader", lambda self, node: None)
    bench.elect("n1")
    with bench.nodes["n2"]._context:
        bench.nodes["n2"]._core._become_follower(7)
    with guard.verdict():
        bench.now += 0.2
        bench.settle()
        status = bench.nodes["n1"].status
        assert (status.role, status.term) == (Role.FOLLOWER, 7)


def test_node_with_a_higher_term_rejoins_the_cluster(bench: Bench) -> None:
    bench.elect("n1")
    with bench.nodes["n2"]._context:
        bench.nodes["n2"]._core._become_follower(7)
    bench.run(4.0)
    statuses = [node.status for node in bench.nodes.values()]
    assert len({(status.leader, status.term) for status in statuses}) == 1
    assert statuses[0].leader is not None
    assert statuses[0].term > 7


def test_reentrant_call_during_a_step_is_fatal(bench: Bench, guard: Any) -> None:
    guard.remove(adapter.LibraryContext, "__enter__", lambda self: _enter_again(self))
    guard.remove(adapter.LibraryContext, "__exit__", lambda self, *error: None)
    bench.elect("n1")
    node = bench.nodes["n1"]
    connection = bench.connections["n2", "n1"]
    node._outbox.put = lambda *_: node.peer_disconnected("n2", connection=connection)
    bench.propose("n1", 1)
    try:
        with guard.verdict(), must_raise(LogFatalError):
            bench.settle()
    finally:
        adapter._active = None


def _enter_again(context: Any) -> None:
    adapter._active = context


def test_send_only_collects_known_message_types(bench: Bench) -> None:
    """Network effects happen later, outside PySyncObj's loops."""
    bench.elect("n1")
    outbox = bench.nodes["n1"]._outbox
    outbox.put("n2", Vote(term=1))
    assert outbox.take() == ([], [("n2", Vote(term=1))])
    with must_raise(LogFatalError):
        outbox.put("n2", DiskReport(low=True))
    with must_raise(LogFatalError):
        bench.nodes["n1"]._core._SyncObj__transport.send("n2", {"type": "transfer", "term": 1})


class FailsAt:
    """An applier that writes entry `index` and then fails."""

    def __init__(self, inner: Any, index: int) -> None:
        self.inner = inner
        self.index = index

    def applied_index(self, transaction: Any) -> int:
        return self.inner.applied_index(transaction)

    def apply(self, transaction: Any, *, index: int, proposal: Any, **hinting: Any) -> Applied:
        applied: Applied = self.inner.apply(transaction, index=index, proposal=proposal)
        if index == self.index:
            raise ZeroDivisionError("a broken invariant")
        return applied


def test_failed_tick_is_not_partially_committed(tmp_path: Any, guard: Any) -> None:
    guard.remove(RaftNode, "close", lambda self: None)
    bench = Bench(tmp_path, 1)
    bench.now += 2
    for _ in range(3):
        bench.step("n1")
    node = bench.nodes["n1"]
    node._applier = FailsAt(bench.appliers["n1"], 4)
    for seq in (1, 2):
        bench.propose("n1", seq)
    bench.step("n1")
    with guard.verdict():
        with must_raise(ZeroDivisionError):
            node.step()
        with contextlib.suppress(LogFatalError):
            node.commit()
        bench.crash("n1")
        bench.start("n1")
        assert bench.nodes["n1"].status.applied_index == 2, "entry 4 was half applied"
        assert bench.nodes["n1"].status.last_index == 4
    bench.close()


def test_failed_node_rejects_every_call(bench: Bench) -> None:
    node = bench.elect("n1")
    node._applier = FailsAt(bench.appliers["n1"], 3)
    bench.propose("n1", 1)
    with must_raise(ZeroDivisionError):
        bench.settle()
    for call in (node.step, node.commit, lambda: node.peer_connected("n2"), lambda: node.request_read_index(1)):
        with must_raise(LogFatalError):
            call()


def test_core_properties_are_not_read_before_initialization(tmp_path: Any, guard: Any) -> None:
    """PySyncObj's constructor reads every name in dir(self), so a property would run too early."""
    guard.remove(Core, "__dir__", object.__dir__)
    with guard.verdict():
        try:
            Bench(tmp_path, 1).close()
        except AttributeError as error:
            raise AssertionError(f"a property was read: {error}") from error


def test_pysyncobj_membership_entry_does_not_change_the_quorum(bench: Bench, guard: Any) -> None:
    """Such entries are pickled, and reverting them relies on a truncation that this journal does not perform."""
    guard.remove(guards, "is_payload", lambda payload, config: True)
    guard.remove(adapter, "library_settings", _with_membership)
    bench.crash("n2")
    bench.start("n2")  # the settings are read when a node starts
    bench.connect_all()
    bench.elect("n1")
    core = bench.nodes["n2"]._core
    members = set(core._SyncObj__otherNodes)
    add_n9 = b"\x02" + b"(lp0\nS'add'\np1\naS'127.0.0.1:9'\np2\na."
    message = {"type": "append_entries", "term": 1, "commit_index": 2, "prevLogIdx": 2, "prevLogTerm": 1, "seq": 99}
    with guard.verdict():
        with contextlib.suppress(MessageRejected, NotImplementedError):
            content = message | {"entries": [[add_n9, 3, 1]], "last_index": 3, "confirmed_seq": 0}
            bench.inject("n1", "n2", content)
        assert set(core._SyncObj__otherNodes) == members
        assert bench.nodes["n2"]._journal.last_index == 2


def _with_membership(config: RaftConfig) -> Any:
    settings = LIBRARY_SETTINGS(config)
    settings.dynamicMembershipChange = True
    return settings


def test_leader_without_responses_steps_down_promptly(bench: Bench, guard: Any) -> None:
    """n1's heartbeats arrive, but the responses do not. PySyncObj's default timeout is 30 seconds."""
    guard.remove(adapter, "library_settings", _with_fallback_of_30_s)
    bench.elect("n1")
    if guard.removed:  # the settings are read when a node starts
        bench.crash("n1")
        bench.start("n1")
        bench.connect_all()
        bench.elect("n1")
    term = bench.nodes["n1"].status.term
    with guard.verdict():
        while bench.now < 1002.0 and bench.nodes["n1"].status.term == term:
            bench.now += 0.05
            for follower in ("n2", "n3"):
                bench.links[follower, "n1"].clear()
                bench.deliver("n1", follower)
                bench.step(follower)
            if bench.step("n1").status.role is not Role.LEADER:
                break
        assert bench.nodes["n1"].status.role is not Role.LEADER
        assert bench.now - 1000.0 <= bench.config.leader_fallback_s + 0.1


def _with_fallback_of_30_s(config: RaftConfig) -> Any:
    settings = LIBRARY_SETTINGS(config)
    settings.leaderFallbackTimeout = 30.0
    return settings


def test_long_leader_fallback_is_rejected() -> None:
    with pytest.raises(ValueError, match="leader_fallback_s <= 3"):
        RaftConfig(leader_fallback_s=30.0).validate()


def test_leader_that_steps_down_restarts_its_election_timer(bench: Bench, guard: Any) -> None:
    """Its timer expired long ago, so it would campaign immediately and disturb the election."""
    guard.remove(Core, "_SyncObj__setState", STOCK._SyncObj__setState)
    bench.elect("n1")
    bench.now += bench.config.leader_fallback_s + 0.1
    bench.step("n1")
    with guard.verdict():
        bench.now += 0.001
        ready = bench.step("n1")
        assert (ready.status.role, ready.status.term) == (Role.FOLLOWER, 1)
        assert not ready.immediate, "it must not request pre-votes yet"


def test_dropped_forwarded_proposal_is_resent(bench: Bench, guard: Any) -> None:
    """The receiver had just lost leadership or was overloaded, so no response will come."""
    guard.remove(LocalProposals, "_due_at", lambda self, pending: -1.0 if pending.sent_at is None else float("inf"))
    bench.elect("n1")
    bench.propose("n2", 1)
    bench.step("n2")
    assert [message.kind for message in bench.links["n2", "n1"]] == ["propose"]
    bench.links["n2", "n1"].clear()
    with guard.verdict():
        bench.run(bench.config.retry_s + 0.2)
        assert [result.seq for result in bench.results["n2"]] == [1]


def test_forwarded_proposal_is_resent_on_a_new_connection(bench: Bench, guard: Any) -> None:
    guard.remove(RaftNode, "_route", lambda self: (self._core.leader, self._core.current_term, 0))
    bench.elect("n1")
    bench.propose("n2", 1)
    bench.step("n2")
    bench.connect("n1", "n2")
    with guard.verdict():
        bench.settle()
        assert [result.seq for result in bench.results["n2"]] == [1]


def test_proposal_with_a_lost_result_is_applied_once(bench: Bench) -> None:
    """n2 is disconnected when its proposal commits, and retries with the same ID."""
    bench.elect("n1")
    bench.propose("n2", 1, b"once")
    bench.step("n2")
    bench.deliver("n2", "n1")
    bench.step("n1")
    bench.disconnect("n1", "n2")
    bench.settle()
    assert bench.nodes["n1"].status.applied_index == 3
    bench.connect("n1", "n2")
    bench.run(1.0)
    assert [list(result.replies) for result in bench.results["n2"]] == [[b"1"]]
    transaction = bench.disks["n3"].transaction
    assert bench.appliers["n3"].count(transaction) == 1


def test_pysyncobj_wakeup_pipe_is_not_used(bench: Bench, guard: Any) -> None:
    """With appendEntriesUseBatch=False, PySyncObj wakes itself through a pipe that fills after 65,536 commands."""
    guard.remove(adapter, "library_settings", _without_batch)
    with guard.verdict():
        bench.crash("n1")
        try:
            bench.start("n1")
        except AttributeError as error:
            raise AssertionError("a pipe was subscribed") from error
        assert not hasattr(bench.nodes["n1"]._core, "_SyncObj__pipeNotifier")


def _without_batch(config: RaftConfig) -> Any:
    settings = LIBRARY_SETTINGS(config)
    settings.appendEntriesUseBatch = False
    return settings


def test_bytes_in_flight_to_a_lagging_follower_are_limited(bench: Bench, guard: Any) -> None:
    """PySyncObj would queue the whole missing log at once."""
    config = RaftConfig(append_batch_bytes=300 * 1024, in_flight_bytes_max=400 * 1024)
    bench.elect("n1")
    node = bench.nodes["n1"]
    node._core._config = config if not guard.removed else dataclasses.replace(config, in_flight_bytes_max=1 << 40)
    bench.disconnect("n1", "n2")
    for seq in range(1, 31):
        bench.propose("n1", seq, bytes(100 * 1024))
        bench.settle()
    bench.connect("n1", "n2")
    with guard.verdict():
        largest = 0
        for _ in range(40):
            bench.now += 0.05
            bench.step("n1")
            largest = max(largest, len(entries_sent(bench, "n1", "n2")))
            bench.deliver("n1", "n2")
            bench.step("n2")
            bench.deliver("n2", "n1")
        assert bench.nodes["n2"].status.last_index == bench.nodes["n1"].status.last_index == 32
        assert largest <= 7, "two batches of three, and one entry over each"
