import pytest

from raftlog.base.config import RaftConfig
from raftlog.base.errors import CommandTooLarge, LogOverloaded
from raftlog.base.interface import Proposal
from raftlog.replica.proposals import LeaderProposals, LocalProposals, Result
from raftlog.storage.envelope import decode

CONFIG = RaftConfig()
ROUTE = ("n2", 1, 1)


def proposal(seq: int, *commands: bytes) -> Proposal:
    return Proposal(node="n1", incarnation=3, seq=seq, acknowledged=0, commands=commands or (b"x",))


def name(seq: int) -> tuple[str, int, int]:
    return "n1", 3, seq


def sent(local: LocalProposals, now: float, route: tuple[str, int, int] = ROUTE) -> list[int]:
    return [decode(pending.envelope).seq for pending in local.take_due(now, route)]


def test_proposal_is_resent_only_when_overdue() -> None:
    local = LocalProposals(CONFIG)
    local.add(proposal(1))
    assert sent(local, 10.0) == [1]
    assert sent(local, 10.0 + CONFIG.retry_s - 0.01) == []
    assert sent(local, 10.0 + CONFIG.retry_s) == [1]


@pytest.mark.parametrize("route", [("n3", 1, 1), ("n2", 2, 1), ("n2", 1, 2)])
def test_new_route_resends_all_proposals(route: tuple[str, int, int]) -> None:
    """A route changes with the leader, the term or the connection."""
    local = LocalProposals(CONFIG)
    local.add(proposal(1))
    local.add(proposal(2))
    assert sent(local, 10.0) == [1, 2]
    assert sent(local, 10.1, route) == [1, 2]
    assert sent(local, 10.2, route) == []


def test_result_is_delivered_once() -> None:
    local = LocalProposals(CONFIG)
    local.add(proposal(1))
    assert local.resolve(name(1), [b"reply"]) == Result(3, 1, [b"reply"])
    assert local.resolve(name(1), [b"reply"]) is None
    assert sent(local, 10.0) == []


def test_cancelled_proposal_is_not_sent_and_has_no_result() -> None:
    local = LocalProposals(CONFIG)
    local.add(proposal(1))
    local.cancel(name(1))
    local.cancel(name(2))
    assert sent(local, 10.0) == []
    assert local.resolve(name(1), [b"reply"]) is None


def test_repeating_a_pending_proposal_does_nothing() -> None:
    local = LocalProposals(CONFIG)
    local.add(proposal(1))
    sent(local, 10.0)
    local.add(proposal(1))
    assert len(local) == 1
    assert sent(local, 10.1) == []


def test_proposal_limits_are_enforced() -> None:
    local = LocalProposals(CONFIG)
    with pytest.raises(CommandTooLarge):
        local.add(proposal(1, bytes(CONFIG.command_bytes_max + 1)))
    with pytest.raises(CommandTooLarge):
        local.add(proposal(1, *[bytes(1000)] * 300))
    with pytest.raises(CommandTooLarge):
        local.add(proposal(1, *[b""] * (CONFIG.envelope_commands_max + 1)))
    for seq in range(CONFIG.proposals_pending_max):
        local.add(proposal(seq))
    with pytest.raises(LogOverloaded):
        local.add(proposal(9999))
    assert len(local) == CONFIG.proposals_pending_max


def test_largest_command_is_accepted() -> None:
    local = LocalProposals(CONFIG)
    local.add(proposal(1, bytes(CONFIG.command_bytes_max)))
    assert len(local) == 1


def test_next_deadline_is_the_earliest_retry() -> None:
    local = LocalProposals(CONFIG)
    assert local.next_deadline() == float("inf")
    local.add(proposal(1))
    assert local.next_deadline() == float("-inf"), "it has not been sent yet"
    sent(local, 10.0)
    assert local.next_deadline() == 10.0 + CONFIG.retry_s


def test_leader_ignores_duplicates_until_applied() -> None:
    leader = LeaderProposals(CONFIG)
    leader.offer("n2", ("n2", 1, 1), b"envelope")
    leader.offer("n2", ("n2", 1, 1), b"envelope")
    assert leader.take() == [b"envelope"]
    leader.offer("n2", ("n2", 1, 1), b"envelope")
    assert leader.take() == [], "it is in the log and not applied"
    assert leader.applied(("n2", 1, 1)) == "n2"
    leader.offer("n2", ("n2", 1, 1), b"envelope")
    assert leader.take() == [b"envelope"], "the result may have been lost, so a retry is appended"


def test_leader_sends_no_result_for_a_proposal_it_did_not_append() -> None:
    assert LeaderProposals(CONFIG).applied(("n2", 1, 1)) is None


def test_full_leader_queue_drops_proposals() -> None:
    leader = LeaderProposals(CONFIG)
    for seq in range(CONFIG.forwarded_waiting_max + 5):
        leader.offer("n2", ("n2", 1, seq), b"%d" % seq)
    assert len(leader.take()) == CONFIG.forwarded_waiting_max
    leader.offer("n2", ("n2", 1, CONFIG.forwarded_waiting_max + 1), b"again")
    assert leader.take() == [b"again"]


def test_reset_discards_the_leaders_proposals() -> None:
    leader = LeaderProposals(CONFIG)
    leader.offer("n2", ("n2", 1, 1), b"in the log")
    leader.take()
    leader.offer("n2", ("n2", 1, 2), b"waiting")
    leader.reset()
    assert leader.take() == []
    assert leader.applied(("n2", 1, 1)) is None


def test_leader_limits_bytes_per_step_without_dropping_proposals() -> None:
    config = RaftConfig(appended_bytes_max=1000)
    leader = LeaderProposals(config)
    for seq in range(10):
        leader.offer("n1", name(seq), bytes([seq]) * 400)
    steps = [leader.take() for _ in range(4)]
    assert [len(step) for step in steps] == [3, 3, 3, 1]
    assert not leader.waits
    assert [envelope[0] for step in steps for envelope in step] == list(range(10))


def test_leader_ignores_proposals_while_its_commit_index_stands_still() -> None:
    leader = LeaderProposals(CONFIG)

    def accepts(now: int, commit_index: int, last_index: int) -> bool:
        leader.observe(now, commit_index=commit_index, last_index=last_index, patience_s=1.5)
        leader.offer("n1", name(now), b"envelope")
        return bool(leader.take())

    assert accepts(0, 5, 5) and accepts(10, 5, 5), "an idle log is not stalled"
    assert accepts(20, 5, 6) and accepts(21, 5, 7) and not accepts(22, 5, 8)
    assert accepts(23, 6, 8) and accepts(24, 6, 9) and not accepts(25, 6, 9)
    leader.reset()
    assert accepts(26, 6, 10), "a new term starts afresh"
