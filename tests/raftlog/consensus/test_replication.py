from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from raftlog.base.messages import AppendResponse
from raftlog.consensus.elections import VoteTracker
from raftlog.consensus.guards import is_new_rejection
from raftlog.consensus.replication import Progress, ResponseBuffer


def accepted(seq: int, next_index: int, term: int = 1) -> AppendResponse:
    return AppendResponse(term=term, seq=seq, next_index=next_index, rejected=False, success=True, joined=True)


def rejected(seq: int, next_index: int = 2, term: int = 1) -> AppendResponse:
    return AppendResponse(term=term, seq=seq, next_index=next_index, rejected=True, success=False, joined=True)


def merged(*given_responses: AppendResponse) -> list[tuple[int, int, bool, bool]]:
    responses = ResponseBuffer()
    for response in given_responses:
        responses.add("n1", response)
    messages = [message for peer, message in responses.take() if peer == "n1"]
    assert responses.take() == []
    return [(m.seq, m.next_index, m.rejected, m.success) for m in messages]


def test_acknowledgements_of_a_tick_are_merged() -> None:
    assert merged(accepted(1, 5), accepted(2, 7), accepted(3, 7)) == [(3, 7, False, True)]


def test_merging_keeps_the_highest_acknowledgement() -> None:
    assert merged(accepted(1, 9), accepted(2, 4)) == [(2, 9, False, True)]


def test_acknowledgement_supersedes_an_earlier_rejection() -> None:
    assert merged(rejected(1), accepted(2, 7)) == [(2, 7, False, True)]


def test_rejection_after_an_acknowledgement_is_also_sent() -> None:
    assert merged(accepted(1, 7), rejected(2), rejected(3)) == [(1, 7, False, True), (3, 2, True, False)]


def test_new_term_discards_older_responses() -> None:
    assert merged(accepted(1, 7), rejected(1, term=2)) == [(1, 2, True, False)]


def test_each_leader_gets_its_own_response() -> None:
    responses = ResponseBuffer()
    responses.add("n1", accepted(1, 5))
    responses.add("n2", accepted(1, 6, term=2))
    assert [(peer, message.term, message.next_index) for peer, message in responses.take()] == [
        ("n1", 1, 5),
        ("n2", 2, 6),
    ]


RESPONSES = st.lists(
    st.one_of(
        st.builds(accepted, st.integers(1, 50), st.integers(2, 20)),
        st.builds(rejected, st.integers(1, 50), st.integers(2, 20)),
    ),
    min_size=1,
    max_size=10,
)


@given(RESPONSES)
def test_merging_responses_loses_no_information(responses: list[AppendResponse]) -> None:
    sent = merged(*responses)
    assert len(sent) <= 2
    furthest = max((response.next_index for response in responses if response.success), default=None)
    assert furthest == max((next_index for _, next_index, _, success in sent if success), default=None)
    assert sent[-1][2] == responses[-1].rejected
    assert sent[-1][0] == responses[-1].seq


def test_echo_releases_in_flight_bytes() -> None:
    follower = Progress()
    for seq, size in ((1, 100), (2, 0), (3, 50)):
        follower.sent(seq, size, commit_index=1)
    assert follower.in_flight_bytes == 150
    follower.echoed(replace(accepted(3, 2), joined=False))
    assert follower.in_flight_bytes == 0 and follower.echoed_seq == 0, "an empty store confirms nothing"
    follower.sent(3, 50, commit_index=1)
    follower.echoed(accepted(2, 2))
    assert (follower.in_flight_bytes, follower.echoed_seq) == (50, 2)
    follower.echoed(accepted(1, 2))
    assert follower.echoed_seq == 2, "the echoed sequence number never decreases"
    follower.echoed(replace(accepted(3, 2), success=False))
    assert (follower.in_flight_bytes, follower.echoed_seq) == (50, 3), "a follower in a commit still holds the entries"
    follower.clear_in_flight()
    assert follower.in_flight_bytes == 0


def test_rejection_is_new_only_above_the_floor() -> None:
    assert not is_new_rejection(rejected(5), rejection_floor=5)
    assert is_new_rejection(rejected(6), rejection_floor=5)


def test_vote_counts_once_per_round() -> None:
    votes = VoteTracker()
    assert votes.is_first("n2")
    assert not votes.is_first("n2")
    assert votes.is_first("n3")
    votes.start(1)
    assert votes.is_first("n2")
