"""Dispatch to stateless workers."""

import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from chaos.fuzz import invariants
from statemachine.model.records import AttemptLease, AttemptOutcome, RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run
from statemachine.store.checksums import Cursor, Transaction
from tests.support.marks import long_cases
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome, fire, put_job, tick
from tests.support.statemachine.runs import claims, finish, manual, open_node, run_now, teams_of
from tests.support.statemachine.workers import expire, from_worker, open_worker, renew_workers, worker_token

HTTP = HttpTarget(url="http://a")


@pytest.fixture
def cluster(driver: Driver) -> Iterator[Driver]:
    """A member without slots, the worker token W and the HTTP job A."""
    open_node(driver, slots=0)
    driver.apply(worker_token(), put_job(target=HTTP))
    yield driver
    invariants.check(driver)


def start_runs(driver: Driver, count: int, job_id: str = "A", first: int = 0) -> Outcome:
    return driver.apply(*(run_now(job_id, str(nonce)) for nonce in range(first, first + count)))


def nodes(outcome: Outcome) -> list[str]:
    return [node for node, _ in claims(outcome)]


def test_workers_take_turns_across_applies_whatever_they_offer(cluster: Driver) -> None:
    cluster.apply(open_worker("w1", slots=1_000_000), open_worker("w2", slots=50, tags={"a": "b"}))
    cluster.apply(open_worker("w3", slots=50))
    got = [node for first in range(0, 30, 2) for node in nodes(start_runs(cluster, 2, first=first))]
    assert Counter(got) == {"w1": 10, "w2": 10, "w3": 10}


def test_members_get_runs_once_no_worker_has_a_spare_slot(cluster: Driver) -> None:
    open_node(cluster, "n2", slots=2)
    cluster.apply(open_worker("w1"))
    assert nodes(start_runs(cluster, 5)) == ["w1", "w1", "n2", "n2"]
    assert nodes(cluster.apply(from_worker("w1", finish(manual("A", "0"))))) == ["w1"]


@pytest.mark.parametrize(
    ("members", "workers", "expected"), [([], [], "w1"), ([], ["w2"], "w2"), (["n2"], [], "n2"), (["n2"], ["w2"], "n2")]
)
def test_returned_run_goes_to_another_node_if_there_is_one(
    cluster: Driver, members: list[str], workers: list[str], expected: str
) -> None:
    cluster.apply(open_worker("w1"))
    start_runs(cluster, 1)
    for node in members:
        open_node(cluster, node)
    returned = from_worker("w1", c.Withdraw(now_ms=NOW_MS, run_id=manual("A", "0"), token=1))
    assert nodes(cluster.apply(*map(open_worker, workers), returned)) == [expected]


def test_claims_ahead_of_time_fill_spare_slots_first_and_then_queue_on_workers(cluster: Driver) -> None:
    cluster.own_all()
    cluster.apply(open_worker("w1", slots=1, ahead=2), open_worker("w2", slots=2, ahead=2))
    cluster.apply(*(put_job(job_id, target=HTTP) for job_id in "BCDE"))
    outcome = cluster.apply(fire(*(tick(NOW_MS + 1000, job_id=job_id) for job_id in "ABCDE")))
    assert nodes(outcome) == ["w1", "w2", "w2", "w1"]


@pytest.mark.parametrize(
    "make_unfit",
    [
        renew_workers("w1", draining=True),
        renew_workers("w1", down=("http",)),
        open_worker("w1", 2, kind_slots={"http": 0}),
        c.SuspectSession(now_ms=NOW_MS, node="w1", incarnation=1, renewal=0),
        expire("w1"),
    ],
)
def test_unfit_worker_is_passed_over(cluster: Driver, make_unfit: c.Command) -> None:
    cluster.apply(open_worker("w1"), open_worker("w2"), make_unfit)
    assert nodes(start_runs(cluster, 3)) == ["w2", "w2"]


def test_limit_per_target_type_applies(cluster: Driver) -> None:
    cluster.apply(open_worker("w1", kind_slots={"http": 1}), put_job("B"))
    assert nodes(start_runs(cluster, 2)) == nodes(start_runs(cluster, 2, "B")) == ["w1"]


def test_selector_reaches_only_matching_workers_including_those_that_join_later(cluster: Driver) -> None:
    cluster.apply(put_job("B", run_on={"zone": "b"}), *(open_worker(zone, tags={"zone": zone}) for zone in "acdef"))
    assert nodes(start_runs(cluster, 5, "B")) == []
    assert nodes(cluster.apply(open_worker("b1", tags={"zone": "b"}))) == ["b1", "b1"]
    assert nodes(cluster.apply(open_worker("b2", tags={"zone": "b", "gpu": "1"}))) == ["b2", "b2"]


def test_token_of_a_team_gets_only_its_runs(cluster: Driver) -> None:
    cluster.apply(worker_token("U", team="u"), open_worker("u/w1", token_id="U"), put_job("B", team="u", target=HTTP))
    assert nodes(start_runs(cluster, 1)) == []
    assert nodes(start_runs(cluster, 1, "B")) == ["u/w1"]


def test_token_with_tags_gets_only_runs_that_ask_for_them(cluster: Driver) -> None:
    cluster.apply(worker_token("U", tags={"zone": "dmz"}), put_job("B", run_on={"zone": "dmz"}))
    cluster.apply(open_worker("w1", token_id="U", tags={"zone": "vault", "gpu": "1"}))
    cluster.apply(put_job("C", run_on={"zone": "vault"}), put_job("D", run_on={"gpu": "1"}))
    assert [nodes(start_runs(cluster, 1, job_id)) for job_id in "ABCD"] == [[], ["w1"], [], []]


def test_reserved_slots_of_a_worker_go_to_other_teams(cluster: Driver) -> None:
    cluster.apply(open_worker("w1", slots=12), put_job("B", team="u", target=HTTP))
    assert len(claims(start_runs(cluster, 20))) == 8
    assert teams_of(cluster, start_runs(cluster, 1, "B")) == ["u"]


def test_teams_share_the_workers_equally(cluster: Driver) -> None:
    cluster.apply(put_job("B", team="u", target=HTTP))
    start_runs(cluster, 20), start_runs(cluster, 20, "B")
    outcomes = [cluster.apply(open_worker(f"w{number}", slots=1)) for number in range(10)]
    assert Counter(team for outcome in outcomes for team in teams_of(cluster, outcome)) == {"t": 5, "u": 5}


@pytest.mark.parametrize(("others", "expected"), [((), "w1"), (("w2",), "w2")])
def test_retry_avoids_its_last_worker_if_there_is_another(cluster: Driver, others: tuple[str], expected: str) -> None:
    run_id = manual("A", "0")
    cluster.apply(open_worker("w1"), *map(open_worker, others))
    start_runs(cluster, 2)  # The next turn is w1's again.
    cluster.apply(from_worker("w1", finish(run_id, AttemptOutcome.FAILED)))
    assert nodes(cluster.apply(c.Release(now_ms=NOW_MS, run_id=run_id, token=1))) == [expected]


@pytest.mark.slow
def test_rows_read_by_an_apply_do_not_depend_on_the_number_of_workers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads: Counter[int] = Counter()

    def counted(method: Any) -> Any:
        return lambda *args, **options: reads.update([workers]) or method(*args, **options)

    def counted_rows(cursor: Cursor, rows: Any = Cursor.__iter__) -> Iterator[Any]:
        return (reads.update([workers]) or row for row in rows(cursor))

    for workers in (20, 400):
        driver = Driver(tmp_path / str(workers))
        open_node(driver, slots=0)
        driver.apply(worker_token(), put_job(), put_job("B", run_on={"zone": "a"}))
        driver.apply(*(open_worker(f"w{number:03}", tags={"zone": "a"}) for number in range(workers)))
        start_runs(driver, workers, first=10)
        with monkeypatch.context() as patch:
            patch.setattr(Transaction, "get", counted(Transaction.get))
            patch.setattr(Cursor, "set_range", counted(Cursor.set_range))
            patch.setattr(Cursor, "__iter__", counted_rows)
            outcome = driver.apply(run_now("A", "0"), run_now("B", "0"), renew_workers("w001"), expire("w002"))
        assert len(claims(outcome)) == 3
        driver.environment.close()
    assert reads[20] == reads[400]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *long_cases(1, 2, 3)])
def test_random_history_keeps_the_indexes_exact_and_leaves_no_slot_idle(cluster: Driver, seed: int) -> None:
    rng = random.Random(seed)
    cluster.apply(put_job("B", team="u", run_on={"zone": "a"}), put_job("C", team="u"))
    for step in range(120):
        outcome = cluster.apply(*(random_command(cluster, rng, f"{step}-{index}") for index in range(3)))
        assert all(reply.code != "internal_error" for reply in outcome.replies)
        invariants.check(cluster)
        with cluster.read_view() as view:
            assert view.counters().commands_failed == 0
            idle = [worker for worker in view.workers() if worker.is_available and not worker.claims]
            for run in map(cluster.run, view.waiting_run_ids()):
                assert not any(run.run_on.items() <= worker.tags.items() for worker in idle)


def random_command(driver: Driver, rng: random.Random, nonce: str) -> c.Command:
    node = f"w{rng.randrange(5)}"
    with driver.read_view() as view:
        session = view.session(node)
    incarnation, renewal = (0, 0) if session is None else (session.incarnation, session.renewal)
    runs = [run for run in map(decode_run, driver.table("runs").values()) if run.state is not RunState.SUCCEEDED]
    held = [run for run in runs if run.node == node]
    offer = {
        "slots": rng.choice((1, 6)),
        "tags": {"zone": rng.choice("ab")},
        "kind_slots": rng.choice(({}, {"http": 1})),
    }
    commands = [
        run_now(rng.choice("ABC"), nonce),
        open_worker(node, incarnation + 1, **offer),
        renew_workers(node, incarnation=incarnation, renewal=renewal + 1, draining=rng.random() < 0.2),
        expire(node, rng.randint(max(incarnation - 2, 0), incarnation), renewal),
        c.ForgetWorkers(now_ms=NOW_MS, sessions=((node, incarnation),)),
    ]
    for run in held[:2]:
        lease = AttemptLease(length_ms=10_000)
        start = c.Start(now_ms=NOW_MS, run_id=run.run_id, token=run.token, started_ms=NOW_MS, lease=lease)
        revoke = c.ExpireLeases(
            now_ms=NOW_MS, node=node, incarnation=incarnation, renewal=renewal, run_ids=(run.run_id,)
        )
        commands += [from_worker(node, start), from_worker(node, finish(run.run_id, token=run.token)), revoke]
    return rng.choice(commands)


def test_claim_ahead_of_time_does_not_queue_behind_another_team_on_a_worker_without_headroom(cluster: Driver) -> None:
    cluster.own_all()
    cluster.apply(open_worker("w1", slots=1), put_job("B", team="u", target=HTTP), put_job("C", team="u", target=HTTP))
    assert nodes(start_runs(cluster, 1)) == ["w1"]
    open_node(cluster, "n2", slots=3, ahead=1)
    outcome = cluster.apply(fire(*(tick(NOW_MS + 1000, job_id=job_id) for job_id in "BC")))
    assert nodes(outcome) == ["n2"]


@pytest.mark.parametrize(("member_slots", "expected"), [(1, ["n2"]), (0, ["w1"])])
def test_slot_claimed_ahead_on_a_worker_without_headroom_is_kept_if_members_have_slots(
    cluster: Driver, member_slots: int, expected: list[str]
) -> None:
    cluster.own_all()
    cluster.apply(open_worker("w1", slots=1), put_job("B", team="u", target=HTTP))
    assert nodes(cluster.apply(fire(tick(NOW_MS + 1000, job_id="B")))) == ["w1"]
    open_node(cluster, "n2", slots=member_slots)
    assert nodes(start_runs(cluster, 2)) == expected


@pytest.mark.parametrize("is_first_due", [True, False])
@pytest.mark.parametrize(("team", "expected"), [("t", ["w1"]), ("u", [])])
def test_a_team_queues_only_behind_itself_on_a_worker_without_headroom(
    cluster: Driver, is_first_due: bool, team: str, expected: list[str]
) -> None:
    cluster.own_all()
    open_node(cluster, "n2", slots=1, ahead=0)
    assert nodes(start_runs(cluster, 1)) == ["n2"]
    cluster.apply(open_worker("w1", slots=1), put_job("B", team=team, target=HTTP))
    commands = [run_now("A", "x"), fire(tick(NOW_MS + 1000, job_id="B"))]
    assert [nodes(cluster.apply(one)) for one in commands[:: 1 if is_first_due else -1]] == [["w1"], expected]
