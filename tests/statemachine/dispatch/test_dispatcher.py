"""The order of dispatch and the choice of node."""

import pytest

from statemachine.model.limits import DISPATCH_MAX
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol.commands import (
    AssignBuckets,
    BucketMove,
    DeleteJob,
    Release,
    RenewSession,
    Withdraw,
)
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import bucket_of, run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, Proposal, fire, open_session, set_version, tick
from tests.support.statemachine.runs import SECOND, claims, finish, manual, run_now


def test_the_claim_event_describes_the_run(owned: Driver) -> None:
    owned.put("A", priority=7, max_retries=2)
    item = tick(NOW_MS + SECOND, release_ms=NOW_MS + SECOND + 5)
    [(node, claim)] = owned.apply(fire(item)).sent(RunClaimed)
    assert node == "n1"
    assert claim == RunClaimed(
        run_id=run_id_of("A", NOW_MS + SECOND),
        job_id="A",
        job_version=1,
        session=1,
        token=1,
        attempt=1,
        attempts_max=3,
        priority=7,
        team="t",
        due_ms=NOW_MS + SECOND,
        release_ms=NOW_MS + SECOND + 5,
    )


def test_the_bucket_owner_is_preferred_then_the_least_busy_node(driver: Driver) -> None:
    driver.open("n1", slots=1)
    driver.open("n2", slots=3)
    driver.open("n3", slots=9)
    driver.put("A")
    move = BucketMove(bucket=bucket_of("A"), expected_epoch=0, node="n2")
    driver.apply(AssignBuckets(now_ms=NOW_MS, moves=(move,)))
    nodes = [claims(driver.apply(run_now("A", f"x{count}")))[0][0] for count in range(9)]
    assert nodes == ["n2"] * 2 + ["n3"] * 6 + ["n1"]


def test_equally_busy_nodes_are_chosen_by_name(driver: Driver) -> None:
    for node in ("n2", "n1"):
        driver.open(node, slots=2)
    driver.put("A")
    assert [claims(driver.apply(run_now("A", nonce)))[0][0] for nonce in "abcd"] == ["n1", "n2", "n1", "n2"]


def test_a_retry_prefers_another_node_but_does_not_wait_for_one(owned: Driver) -> None:
    owned.put("A")
    owned.apply(run_now("A", "x"))
    run_id = manual("A", "x")
    owned.apply(finish(run_id, AttemptOutcome.FAILED))
    assert claims(owned.apply(Release(now_ms=NOW_MS, run_id=run_id, token=1))) == [("n1", run_id)]
    owned.open("n2", slots=1)
    owned.apply(finish(run_id, AttemptOutcome.FAILED, token=2))
    assert claims(owned.apply(Release(now_ms=NOW_MS, run_id=run_id, token=2))) == [("n2", run_id)]


def test_stored_and_newly_queued_runs_are_dispatched_oldest_first(driver: Driver) -> None:
    driver.put("A")
    driver.put("B")
    driver.apply(run_now("A", "a", NOW_MS + 2), run_now("B", "b", NOW_MS + 1))
    outcome = driver.apply(
        run_now("A", "c", NOW_MS),
        run_now("B", "d", NOW_MS + 3),
        open_session("n1", 1, now_ms=NOW_MS + 3, slots=4, ahead=0),
    )
    assert [run_id for _, run_id in claims(outcome)] == [
        manual("A", "c", NOW_MS),
        manual("B", "b", NOW_MS + 1),
        manual("A", "a", NOW_MS + 2),
    ]
    assert [run_id for _, run_id in claims(driver.open_more("n2", now_ms=NOW_MS + 3))] == [manual("B", "d", NOW_MS + 3)]


def test_teams_alternate_across_applies(driver: Driver) -> None:
    for job_id, team in (("A", "red"), ("B", "blue"), ("C", "green")):
        driver.put(job_id, team=team)
        driver.apply(*(run_now(job_id, nonce) for nonce in "xyz"))
    served = []
    outcome = driver.open_more("n1", slots=1)
    while found := claims(outcome):
        served.append(driver.run(found[0][1]).team)
        outcome = driver.apply(finish(found[0][1]))
    assert served == ["blue", "green", "red"] * 3


def test_a_backlog_of_one_team_does_not_delay_another(driver: Driver) -> None:
    driver.put("A", team="crowd")
    driver.put("B", team="single")
    for first in range(0, 400, 100):
        driver.apply(*(run_now("A", f"x{count}") for count in range(first, first + 100)))
    driver.apply(run_now("B", "y", NOW_MS + 1))
    outcome = driver.open_more("n1", slots=2, now_ms=NOW_MS + 1)
    assert [driver.run(run_id).team for _, run_id in claims(outcome)] == ["crowd", "single"]


def test_priority_precedes_release_time_within_a_team(driver: Driver) -> None:
    driver.put("A", priority=2)
    driver.put("B", priority=8)
    driver.apply(run_now("A", "x", NOW_MS), run_now("B", "x", NOW_MS + 1), run_now("B", "y", NOW_MS + 2))
    outcome = driver.open_more("n1", slots=9, now_ms=NOW_MS + 2)
    assert [driver.run(run_id).priority for _, run_id in claims(outcome)] == [8, 8, 2]


def test_due_runs_are_dispatched_before_future_runs(driver: Driver) -> None:
    driver.open("n1", slots=1, ahead=5)
    driver.own_all()
    driver.put("A", priority=0)
    driver.put("B", priority=9, first_due_ms=NOW_MS + SECOND)
    driver.apply(run_now("A", "x"), run_now("A", "y"))
    ahead = fire(tick(NOW_MS + SECOND, job_id="B"))
    assert claims(driver.apply(ahead)) == []
    outcome = driver.apply(finish(manual("A", "x")))
    assert claims(outcome) == [("n1", manual("A", "y")), ("n1", run_id_of("B", NOW_MS + SECOND))]


def test_a_claim_made_ahead_of_time_counts_as_ahead_until_it_ends(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND)))
    late = finish(run_id_of("A", NOW_MS + SECOND))

    def held() -> tuple[int, int]:
        with owned.read_view() as view:
            session = view.session("n1")
            assert session is not None
            return session.held_due, session.held_ahead

    owned.apply(RenewSession(now_ms=NOW_MS + 2 * SECOND, node="n1", incarnation=1, renewal=1))
    assert held() == (0, 1)
    owned.apply(late)
    assert held() == (0, 0)


def test_any_command_dispatches_a_run_that_became_due(driver: Driver) -> None:
    driver.open("n1", slots=1, ahead=0)
    driver.own_all()
    driver.put("A")
    assert claims(driver.apply(fire(tick(NOW_MS + SECOND)))) == []
    outcome = driver.apply(RenewSession(now_ms=NOW_MS + SECOND, node="n1", incarnation=1, renewal=1))
    assert claims(outcome) == [("n1", run_id_of("A", NOW_MS + SECOND))]
    assert not driver.run(run_id_of("A", NOW_MS + SECOND)).ahead


def test_a_malformed_proposal_dispatches_nothing(driver: Driver) -> None:
    """It carries no time, so no run can be due."""
    driver.put("A")
    driver.apply(run_now("A", "x"))
    driver.open("n1", slots=0, ahead=5)
    assert driver.propose(Proposal(seq=99, commands=[b"nonsense"])).events == []
    assert driver.run(manual("A", "x")).state is RunState.QUEUED


def test_a_run_withdrawn_by_a_draining_node_goes_to_another(owned: Driver) -> None:
    owned.put("A")
    owned.apply(run_now("A", "x"))
    owned.apply(RenewSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=1, draining=True))
    withdrawal = Withdraw(now_ms=NOW_MS, run_id=manual("A", "x"), token=1)
    assert claims(owned.apply(withdrawal)) == []
    run = owned.run(manual("A", "x"))
    assert (run.state, run.attempt, run.token, run.node) == (RunState.QUEUED, 1, 1, None)
    assert claims(owned.open_more("n2")) == [("n2", manual("A", "x"))]
    assert owned.run(manual("A", "x")).token == 2


@pytest.mark.slow
def test_claims_per_apply_are_bounded(driver: Driver) -> None:
    """A long apply would delay heartbeats."""
    driver.put("A")
    total = DISPATCH_MAX + 10
    for first in range(0, total, 500):
        driver.apply(*(run_now("A", f"x{count}") for count in range(first, min(first + 500, total))))
    outcome = driver.open_more("n1", slots=10_000)
    assert len(claims(outcome)) == DISPATCH_MAX
    renewal = RenewSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=1)
    assert len(claims(driver.apply(renewal))) == 10


@pytest.mark.slow
def test_skips_of_a_deleted_job_per_apply_are_bounded(driver: Driver) -> None:
    set_version(driver.machine, 7)  # Later, the delete's walk skips the first runs before the dispatcher meets them.
    driver.put("A")
    total = DISPATCH_MAX + 10
    for first in range(0, total, 500):
        driver.apply(*(run_now("A", f"x{count}") for count in range(first, min(first + 500, total))))
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="A"))
    driver.put("B")
    driver.apply(run_now("B", "y"))
    assert claims(driver.open_more("n1")) == []
    renewal = RenewSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=1)
    assert claims(driver.apply(renewal)) == [("n1", manual("B", "y"))]
    with driver.read_view() as view:
        assert view.counters().runs_skipped == total
        assert sum(view.queue_depth()) == 0
