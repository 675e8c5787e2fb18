"""Lease polls among real Raft nodes. A lease of the test applier closes when `renewal` commands have been applied."""

from collections.abc import Sequence

import pytest

from raftlog.base.errors import MessageRejected
from raftlog.base.interface import Lease
from raftlog.base.messages import LeasePoll, LeaseVotes
from raftlog.replica import leases
from tests.support.raftlog.bench import Bench

LEASE = Lease("a", 1, 1)


class Poll:
    """A poll that a node starts in its next step, with the reports that the node has made about it."""

    started = 0

    def __init__(self, bench: Bench, name: str, *polled: Lease, silent_s: float | None = None) -> None:
        self.reports: list[tuple[list[bool], bool]] = []
        self.notes: list[bytes] = []
        Poll.started += 1
        self.id = bench.nodes[name].incarnation, Poll.started
        bench.nodes[name].leases.listener = self
        bench.nodes[name].leases.request(LeasePoll(self.id, list(polled or [LEASE]), silent_s, name.encode()))

    def votes_counted(self, poll_id: int, accepted: Sequence[bool], is_final: bool) -> None:
        self.reports.append((list(accepted), is_final))

    def note_received(self, note: bytes) -> None:
        self.notes.append(note)


def passes(bench: Bench, name: str, lease: Lease = LEASE, *, silent_s: float | None = None) -> bool:
    poll = Poll(bench, name, lease, silent_s=silent_s)
    bench.settle()
    return poll.reports[-1] == ([True], True)


def close_lease(bench: Bench) -> None:
    bench.propose("n1", 1)
    bench.settle()


@pytest.fixture
def cluster(bench: Bench) -> Bench:
    """Three members that have been led by n1 for longer than any lease in these tests."""
    bench.elect("n1")
    bench.run(4, pace=0.2)
    return bench


def test_a_renewal_needs_no_leader_and_writes_nothing(cluster: Bench) -> None:
    cluster.crash("n1")
    commits = [disk.environment.info()["last_txnid"] for disk in cluster.disks.values()]
    assert passes(cluster, "n2")
    assert [disk.environment.info()["last_txnid"] for disk in cluster.disks.values()] == commits


def test_a_leader_without_a_majority_renews_nothing(cluster: Bench) -> None:
    for peer in ("n2", "n3"):
        cluster.disconnect("n1", peer)
    assert not passes(cluster, "n1")


def test_every_node_gets_the_note(cluster: Bench) -> None:
    polls = [Poll(cluster, name) for name in cluster.nodes]
    cluster.settle()
    assert [sorted(poll.notes) for poll in polls] == [[b"n1", b"n2", b"n3"]] * 3


def test_an_open_lease_cannot_expire_and_a_closed_one_cannot_be_renewed(cluster: Bench) -> None:
    assert not passes(cluster, "n1", silent_s=3)
    close_lease(cluster)
    assert not passes(cluster, "n2")
    assert passes(cluster, "n1", silent_s=3), "a refused renewal does not count"


def test_a_renewal_that_the_leader_missed_delays_the_expiry(cluster: Bench) -> None:
    cluster.disconnect("n1", "n3")
    assert passes(cluster, "n3")
    close_lease(cluster)
    cluster.run(2.5, pace=0.25)
    assert not passes(cluster, "n1", silent_s=3)
    cluster.run(0.5, pace=0.25)
    assert passes(cluster, "n1", silent_s=3)
    cluster.connect("n1", "n3")
    assert not passes(cluster, "n3"), "the holder's replica is stale, but it is not a majority"


def test_a_restarted_member_counts_from_its_start(cluster: Bench) -> None:
    cluster.disconnect("n1", "n3")
    assert passes(cluster, "n3")
    cluster.crash("n2")
    cluster.start("n2")
    cluster.connect("n2", "n3")
    assert not passes(cluster, "n3"), "n2 has not caught up"
    cluster.connect("n1", "n2")
    close_lease(cluster)
    cluster.run(2.5, pace=0.25)
    assert not passes(cluster, "n1", silent_s=3)
    cluster.run(0.5, pace=0.25)
    assert passes(cluster, "n1", silent_s=3)


def test_a_learner_can_poll_but_not_vote(cluster: Bench) -> None:
    cluster.start("n4", bootstrap=False)
    for member in cluster.members:
        cluster.connect("n4", member)
    cluster.run(0.5)
    assert passes(cluster, "n4")
    cluster.crash("n2")
    cluster.crash("n3")
    assert not passes(cluster, "n1") and not passes(cluster, "n4")


def test_a_membership_change_restarts_the_count(cluster: Bench) -> None:
    close_lease(cluster)
    cluster.disconnect("n1", "n3")
    cluster.nodes["n1"].change_member("n3", None)
    cluster.settle()
    assert not passes(cluster, "n3", Lease("b", 1, 9)), "n2 has another membership"
    assert not passes(cluster, "n1", silent_s=3)
    cluster.run(3, pace=0.25)
    assert passes(cluster, "n1", silent_s=3)


def test_a_forgotten_renewal_still_delays_the_expiry(cluster: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "HOLDERS_MAX", 1)
    assert passes(cluster, "n1") and passes(cluster, "n1", Lease("b", 1, 1))
    close_lease(cluster)
    assert not passes(cluster, "n1", silent_s=3)


def test_a_silent_member_does_not_hold_back_the_leases_that_have_a_majority(cluster: Bench) -> None:
    poll = Poll(cluster, "n1", LEASE, Lease("closed", 1, 0))
    for source, target in (("n1", "n2"), ("n2", "n1")):
        cluster.step(source)
        cluster.deliver(source, target)
    assert poll.reports == [([True, False], False)]
    cluster.inject("n2", "n1", LeaseVotes(poll.id, [True, True]))
    assert len(poll.reports) == 1, "a member votes once"
    with pytest.raises(MessageRejected):
        cluster.inject("n3", "n1", LeaseVotes(poll.id, [True]))
