"""PySyncObj defects that could lose or corrupt data. DESIGN.md defines each one.

A test that takes `guard` runs a second time with the guard removed, and its scenario must then fail.
"""

import contextlib
from typing import Any

import msgspec
import pytest
from pysyncobj import syncobj

from raftlog.base import messages
from raftlog.base.errors import CommandTooLarge, LogFatalError, MessageRejected
from raftlog.base.interface import Applied, Role
from raftlog.base.messages import Message
from raftlog.consensus import adapter, elections, guards, outbox
from raftlog.consensus.core import Core
from raftlog.replica.node import RaftNode
from raftlog.storage.journal import LmdbJournal
from tests.support.raftlog.bench import Bench, must_raise

EVERY_TYPE = outbox.IMMEDIATE | outbox.HELD


def with_unverified_tail(bench: Bench) -> None:
    """Leave the deposed n1 with an unreplicated entry 3, while n2 leads term 2 and has committed another entry 3."""
    bench.elect("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    bench.propose("n1", 1)
    bench.step("n1")
    bench.nodes["n1"].cancel(incarnation=1, seq=1)
    bench.elect("n2")
    bench.connect("n1", "n2")
    assert bench.log("n1")[-1] == (3, 1)
    assert bench.log("n2")[-1] == (3, 2)
    assert bench.nodes["n2"].status.commit_index == 3


def append(term: int, commit_index: int, **more: Any) -> dict[str, Any]:
    message = {"type": "append_entries", "term": term, "commit_index": commit_index, "seq": 1, "last_index": 3}
    return message | {"confirmed_seq": 0} | more


def committed_by(bench: Bench, name: str) -> int:
    return bench.step(name).status.commit_index


def _pass_dicts_to_the_library(guard: Any) -> None:
    """Remove the typed decoder and the adapter's translation."""
    guard.remove(messages, "_DECODER", msgspec.msgpack.Decoder())
    guard.remove(Core, "receive", syncobj.SyncObj._SyncObj__onMessageReceived)


def test_append_without_a_consistency_check_commits_nothing(bench: Bench, guard: Any) -> None:
    with_unverified_tail(bench)
    _pass_dicts_to_the_library(guard)
    with guard.verdict():
        with contextlib.suppress(MessageRejected):
            bench.inject("n2", "n1", append(2, 3, entries=[]))
        assert committed_by(bench, "n1") == 2
        with must_raise(MessageRejected):
            bench.inject("n2", "n1", append(2, 3, entries=[]))


def test_append_does_not_commit_past_verified_entries(bench: Bench, guard: Any) -> None:
    """A heartbeat carries a commit index beyond its prevLogIdx, where the follower has a different entry."""
    guard.remove(guards, "verified_commit_index", lambda request: request.leader_commit)
    with_unverified_tail(bench)
    with guard.verdict():
        heartbeat = append(2, 3, prevLogIdx=2, prevLogTerm=1, entries=[])
        bench.inject("n2", "n1", heartbeat)
        assert committed_by(bench, "n1") == 2


def test_stale_term_response_is_ignored(bench_of_five: Bench, guard: Any) -> None:
    """n2's acknowledgement of entries 3 to 5 in term 1 arrives when n1 leads term 3 and has a different entry 5."""
    guard.remove(guards, "is_current_term", lambda message, term: True)
    bench = bench_of_five
    stale = _acknowledgement_of_replaced_entries(bench)
    _lead_with(bench, "n1", ["n4", "n5"])
    bench.propose("n1", 4)
    bench.step("n1")
    bench.deliver("n1", "n4")
    bench.step("n4")
    bench.deliver("n4", "n1")
    assert bench.log("n1")[-1] == (5, 3)
    with guard.verdict():
        bench.inject("n2", "n1", stale)
        assert committed_by(bench, "n1") < 5, "committed on two nodes of five"


def _acknowledgement_of_replaced_entries(bench: Bench) -> Message:
    bench.elect("n1")
    for other in ("n3", "n4", "n5"):
        bench.disconnect("n1", other)
    for seq in (1, 2, 3):
        bench.propose("n1", seq)
    bench.step("n1")
    bench.deliver("n1", "n2")
    bench.step("n2")
    (stale,) = bench.links["n2", "n1"]
    assert (stale.term, stale.next_index, stale.success) == (1, 6, True)
    for seq in (1, 2, 3):
        bench.nodes["n1"].cancel(incarnation=1, seq=seq)
    bench.disconnect("n1", "n2")
    bench.elect("n3")
    for other in ("n2", "n3", "n4", "n5"):
        bench.connect("n1", other)
    bench.now += 0.2
    bench.settle()
    assert bench.log("n1")[-1] == bench.log("n2")[-1] == (3, 2)
    return stale


def _lead_with(bench: Bench, name: str, voters: list[str]) -> None:
    """Elect `name` with the votes of `voters`, delivering nothing else."""
    bench.campaign(name)
    bench.step(name)
    for voter in voters:
        bench.deliver(name, voter)
        bench.step(voter)
        bench.deliver(voter, name)
    assert bench.step(name).status.role is Role.LEADER


def test_acknowledgement_is_sent_after_the_commit(bench: Bench, guard: Any) -> None:
    """n2 crashes between its step and its commit and loses the entry, so it must not have acknowledged it."""
    _hold_back_nothing(guard)
    bench.elect("n1")
    bench.disconnect("n1", "n3")
    bench.propose("n1", 1)
    bench.step("n1")
    bench.deliver("n1", "n2")
    with guard.verdict():
        _step_and_crash(bench, "n2")
        bench.step("n1")
        acknowledged = bool(bench.results["n1"])
        bench.start("n2")
        assert bench.log("n2")[-1] == (2, 1), "the crash must lose the entry"
        assert not acknowledged, "acknowledged while on only one disk"


def test_vote_is_sent_after_the_commit(bench: Bench, guard: Any) -> None:
    """n3 votes for n1, crashes before its commit and votes for n2 in the same term. n1 must not get the vote."""
    _hold_back_nothing(guard)
    bench.disconnect("n1", "n2")
    for candidate in ("n1", "n2"):
        bench.campaign(candidate)
        bench.step(candidate)
    request = bench.links["n2", "n3"].popleft()
    bench.deliver("n1", "n3")
    with guard.verdict():
        _step_and_crash(bench, "n3")
        bench.start("n3")
        bench.connect("n2", "n3")
        bench.inject("n2", "n3", request)
        bench.step("n3")
        bench.deliver("n3", "n2")
        statuses = [bench.step(name).status for name in ("n1", "n2")]
        assert [(status.role, status.term) for status in statuses].count((Role.LEADER, 1)) == 1


def _hold_back_nothing(guard: Any) -> None:
    guard.remove(outbox, "HELD", frozenset())
    guard.remove(outbox, "IMMEDIATE", EVERY_TYPE)


def _step_and_crash(bench: Bench, name: str) -> None:
    """Step, deliver only the immediate messages and crash before the commit."""
    ready = bench.nodes[name].step()
    for target, message in ready.immediate:
        if (name, target) in bench.connections:
            bench.inject(name, target, message)
    bench.crash(name)


def test_matching_entries_are_not_truncated(bench: Bench, guard: Any) -> None:
    """A repeated append_entries must not remove later entries that were acknowledged."""
    guard.remove(adapter._Journal, "deleteEntriesFrom", _truncate_unconditionally)
    bench.elect("n1")
    for seq in (1, 2, 3):
        bench.propose("n1", seq)
    bench.step("n1")
    (message,) = bench.deliver("n1", "n2")
    bench.step("n2")
    (response,) = bench.links["n2", "n1"]
    assert response.next_index == 6
    with guard.verdict():
        again = msgspec.structs.replace(message, entries=message.entries[:1])
        bench.inject("n1", "n2", again)
        bench.step("n2")
        assert bench.log("n2")[-1] == (5, 1)


def _truncate_unconditionally(journal: Any, position: int) -> None:
    journal._log._truncate_from(journal._log.first_index + position)


def test_large_entry_is_not_split(bench: Bench, guard: Any) -> None:
    """PySyncObj splits an entry that fills a batch, using pickle and a wrong end marker."""
    bench.elect("n1")
    large = bytes(bench.config.command_bytes_max)
    guard.remove(Core, "send_pending_appends", lambda self, seq: syncobj.SyncObj._SyncObj__sendAppendEntries(self))
    with guard.verdict():
        for name in bench.members:
            bench.nodes[name]._core._SyncObj__conf.appendEntriesBatchSizeBytes = 1000
        bench.propose("n1", 1, large)
        bench.settle()
        assert bench.nodes["n3"]._journal.entry(3)[0].endswith(large)
        assert bench.nodes["n3"].status.applied_index == 3


def test_entry_larger_than_an_envelope_is_rejected(bench: Bench, guard: Any) -> None:
    guard.remove(guards, "is_payload", lambda payload, config: True)
    bench.elect("n1")
    with guard.verdict():
        with must_raise(CommandTooLarge):
            bench.propose("n1", 1, bytes(bench.config.command_bytes_max + 1))
        with must_raise(CommandTooLarge):
            bench.propose("n1", 1, *[bytes(bench.config.command_bytes_max)] * 2)
        oversized = [b"\x00" + bytes(bench.config.envelope_bytes_max + 1), 3, 1]
        message = append(1, 2, prevLogIdx=2, prevLogTerm=1, entries=[oversized])
        with must_raise(MessageRejected):
            bench.inject("n1", "n2", message)


def test_duplicate_vote_counts_once(bench_of_five: Bench, guard: Any) -> None:
    """n1's own vote and two from n2 are not a quorum of five."""
    guard.remove(elections.VoteTracker, "is_first", lambda self, voter: True)
    bench = bench_of_five
    bench.campaign("n1")
    bench.step("n1")
    bench.deliver("n1", "n2")
    bench.step("n2")
    (vote,) = bench.deliver("n2", "n1")
    with guard.verdict():
        bench.inject("n2", "n1", vote)
        assert bench.step("n1").status.role is Role.CANDIDATE


class FailsOnce:
    """An applier that fails once at each index in `failures`, after writing to the state."""

    def __init__(self, inner: Any, failures: list[int]) -> None:
        self.inner = inner
        self.failures = failures

    def applied_index(self, transaction: Any) -> int:
        return self.inner.applied_index(transaction)

    def digest(self, transaction: Any) -> bytes:
        return self.inner.digest(transaction)

    def apply(self, transaction: Any, *, index: int, proposal: Any, **hinting: Any) -> Applied:
        applied: Applied = self.inner.apply(transaction, index=index, proposal=proposal)
        if index in self.failures:
            self.failures.remove(index)
            raise ZeroDivisionError("a broken invariant")
        return applied


def test_apply_error_does_not_cause_a_double_apply(bench: Bench, guard: Any) -> None:
    """The node closes instead of retrying, and after a restart it applies the entry to the unmodified state."""
    bench.elect("n1")
    node = bench.nodes["n2"]
    guard.remove(node._call_guard, "_close", lambda: None)
    node._applier = FailsOnce(bench.appliers["n2"], [4])
    for seq in (1, 2):
        bench.propose("n1", seq)
    bench.step("n1")
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.step("n1")
    bench.deliver("n1", "n2")
    with guard.verdict():
        with must_raise(ZeroDivisionError):
            node.step()
        with must_raise(LogFatalError):
            node.step()
        with must_raise(LogFatalError):
            node.commit()
        bench.crash("n2")
        bench.start("n2")
        assert bench.nodes["n2"].status.applied_index == 2
        bench.connect_all()
        bench.now += 0.2
        bench.settle()
        assert len(set(bench.digests().values())) == 1


def test_stale_connection_delivers_no_messages(bench: Bench, guard: Any) -> None:
    """Messages from a replaced connection would arrive out of order."""
    guard.remove(RaftNode, "receive", _receive_from_any_connection)
    bench.elect("n1")
    bench.propose("n1", 1)
    bench.step("n1")
    (message,) = bench.links["n1", "n2"]
    old = bench.connections["n1", "n2"]
    with guard.verdict():
        bench.connect("n1", "n2")
        bench.nodes["n2"].receive("n1", message, connection=old)
        assert bench.step("n2").status.last_index == 2
        bench.nodes["n2"].peer_disconnected("n1", connection=old)
        assert bench.nodes["n2"]._core.is_connected("n1"), "losing a replaced connection has no effect"


_RECEIVE = RaftNode.receive


def _receive_from_any_connection(node: RaftNode, peer: str, message: Any, *, connection: int) -> None:
    _RECEIVE(node, peer, message, connection=node._connections.last(peer))


def test_stored_commit_index_past_the_log_is_capped(bench: Bench, guard: Any) -> None:
    guard.remove(LmdbJournal, "_stored_commit_index", lambda journal: journal._meta.commit_index())
    bench.elect("n1")
    bench.nodes["n1"]._journal._meta.put_commit_index(99)
    bench.disks["n1"].commit()
    bench.crash("n1")
    with guard.verdict():
        bench.start("n1")
        assert bench.step("n1").status.commit_index == 2


@pytest.mark.parametrize(
    "kind", ["apply_command", "apply_command_response", "transfer", "status", "add", "set_version"]
)
def test_pysyncobj_remote_commands_are_rejected(bench: Bench, guard: Any, kind: str) -> None:
    bench.elect("n1")
    _pass_dicts_to_the_library(guard)
    before = bench.nodes["n2"].status
    message = {"type": kind, "term": 1, "request_id": 1, "command": b"\x03", "log_idx": 9, "log_term": 1}
    with guard.verdict():
        with must_raise(MessageRejected):
            bench.inject("n1", "n2", message)
        assert bench.step("n2").status == before, "a rejection leaves the node unchanged and running"


@pytest.mark.parametrize("type_byte", [b"\x02", b"\x03", b"\x80", b""])
def test_pickled_entries_are_rejected(bench: Bench, guard: Any, type_byte: bytes) -> None:
    guard.remove(guards, "is_payload", lambda payload, config: True)
    bench.elect("n1")
    entry = [type_byte + (b"cbuiltins\nprint\n(tR." if type_byte else b""), 3, 1]
    message = append(1, 2, prevLogIdx=2, prevLogTerm=1, entries=[entry])
    with guard.verdict():
        with must_raise(MessageRejected):
            bench.inject("n1", "n2", message)
        assert bench.nodes["n2"]._journal.last_index == 2


def test_pysyncobj_membership_code_version_and_transfer_are_disabled(bench: Bench) -> None:
    bench.elect("n1")
    node = bench.nodes["n1"]
    assert node._core._SyncObj__transport._onUtilityMessageCallbacks == {}
    with node._context:
        with must_raise(LogFatalError):
            node._core.setCodeVersion(0)
        with must_raise(Exception):
            node._core.addNodeToCluster("n9")
        with must_raise(LogFatalError):
            node._core.transferLeadership()


def test_single_node_commits_its_no_op_only_once_it_is_durable(tmp_path: Any, guard: Any) -> None:
    """A single node is elected in mid-tick. Its no-op must not be committed in that tick."""
    guard.remove(Core, "_SyncObj__onBecomeLeader", syncobj.SyncObj._SyncObj__onBecomeLeader)
    bench = Bench(tmp_path, 1)
    bench.now += 2
    with guard.verdict():
        status = bench.step("n1").status
        assert (status.role, status.last_index, status.commit_index) == (Role.LEADER, 2, 1)
        assert bench.step("n1").status.commit_index == 2
    bench.close()


def test_committing_an_entry_before_it_is_durable_is_fatal(bench: Bench, guard: Any) -> None:
    """This invariant check protects against future changes to the order of a tick."""
    guard.remove(guards, "is_durable", lambda commit_index, durable_index: True)
    bench.elect("n1")
    bench.propose("n1", 1)
    bench.step("n1")
    bench.deliver("n1", "n2")
    bench.step("n2")
    bench.deliver("n2", "n1")
    bench.nodes["n1"]._core.durable_index = 2
    with guard.verdict(), must_raise(LogFatalError):
        bench.nodes["n1"].step()
