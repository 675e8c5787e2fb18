"""Queries of `ReadView`."""

from typing import Any

import pytest

from statemachine.model.limits import INT_MAX, RUNS_SCAN_MAX
from statemachine.model.records import AttemptOutcome, BucketOwner, RunKind, RunState
from statemachine.protocol.commands import (
    AssignBuckets,
    BucketMove,
    DeleteJob,
    ExpireSession,
    Finish,
    RunNow,
)
from statemachine.queries.read_view import ReadView
from statemachine.store.due_keys import stripe_of
from statemachine.store.keys import bucket_of, run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, a_job, fire, missed, put_job, skipped, tick
from tests.support.statemachine.runs import finish

SECOND = 1000


def ids(view: ReadView, **query: object) -> list[str]:
    return [job.job_id for job in view.jobs(**query)]  # type: ignore[arg-type]


# Jobs


@pytest.fixture
def five_jobs(driver: Driver) -> Driver:
    for job_id, team, name in (
        ("A", "red", "one"),
        ("B", "blue", "one"),
        ("C", "red", "two"),
        ("D", "reds", "two"),
        ("E", "red", "three"),
    ):
        driver.put(job_id, team=team, name=name)
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="E"))
    return driver


def test_jobs_are_listed_in_order_of_id_page_by_page(five_jobs: Driver) -> None:
    with five_jobs.read_view() as view:
        assert ids(view) == ["A", "B", "C", "D"]
        assert ids(view, limit=2) == ["A", "B"]
        assert ids(view, limit=2, after_id="B") == ["C", "D"]
        assert ids(view, after_id="D") == []
        assert ids(view, after_id="Bx") == ["C", "D"]


def test_jobs_are_filtered_by_team_and_name(five_jobs: Driver) -> None:
    with five_jobs.read_view() as view:
        assert ids(view, team="red") == ["A", "C"]
        assert ids(view, team="red", after_id="A") == ["C"]
        assert ids(view, team="reds") == ["D"]
        assert ids(view, team="re") == []
        assert ids(view, name="one") == ["A", "B"]
        assert ids(view, name="one", after_id="A") == ["B"]
        assert ids(view, name="one", limit=1) == ["A"]
        assert ids(view, team="red", name="two") == ["C"]
        assert ids(view, team="red", name="three") == []


def test_a_deleted_job_is_still_found_by_its_id(five_jobs: Driver) -> None:
    with five_jobs.read_view() as view:
        deleted = view.job("E")
        assert deleted is not None and deleted.deleted_ms == NOW_MS
        assert view.next_run_ms("E") is None
        assert view.job("Z") is None
        assert view.next_run_ms("Z") is None


def test_run_is_superseded_by_a_later_version_or_a_deletion(driver):
    driver.put("A")
    run = driver.run(driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="n")).reply.run_id)

    def superseded_by():
        with driver.read_view() as view:
            return view.superseded_by(run)

    assert superseded_by() is None
    driver.put("A", version=2, timeout_s=2.0)
    assert superseded_by() == 2
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="A"))
    assert superseded_by() == INT_MAX


def test_earlier_versions_are_kept_for_runs_that_are_retried(driver: Driver) -> None:
    for version in range(1, 19):
        assert driver.put("A", version=version, timeout_s=float(version)).code == "ok"
    with driver.read_view() as view:
        kept = {version: view.job_version("A", version) for version in (1, 2, 17, 18, 19)}
        assert view.job_version("Z", 1) is None
    assert {version: job and job.timeout_s for version, job in kept.items()} == {
        1: 1.0,
        2: 2.0,
        17: 17.0,
        18: 18.0,
        19: None,
    }


def test_invalid_ids_are_not_found(five_jobs: Driver) -> None:
    with five_jobs.read_view() as view:
        for text in ("", "x" * 1000, "ä" * 600):
            assert view.job(text) is None
            assert view.run(text) is None
            assert view.session(text) is None
            assert view.next_run_ms(text) is None
            assert view.runs_of_job(text).items == []
            assert ids(view, team=text) == []
            assert ids(view, name=text) == []
            assert len(ids(view, after_id=text)) in (0, 4)


# Runs


@pytest.fixture
def many_runs(owned: Driver) -> Driver:
    """Job A: ticks at 1, 2 and 3 s from now, a skip from 4 to 6 s, manual runs now and at 2 s; job A_ has one tick."""
    owned.put("A")
    owned.put("A_")
    ticks = tuple(tick(NOW_MS + place * SECOND).runs[0] for place in (1, 2, 3))
    skips = (skipped(NOW_MS + 4 * SECOND, NOW_MS + 6 * SECOND, 3, "calendar"),)
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 7 * SECOND, runs=ticks, skips=skips)))
    owned.apply(fire(tick(NOW_MS + SECOND, job_id="A_")))
    owned.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    owned.apply(RunNow(now_ms=NOW_MS + 2 * SECOND, job_id="A", nonce="y"))
    owned.apply(RunNow(now_ms=NOW_MS + 2 * SECOND, job_id="A", nonce="z"))
    return owned


NEWEST_FIRST = ["4", "3", "2-mz", "2-my", "2", "1", "0-mx"]


def short(run_id: str) -> str:
    due, _, *suffix = run_id.split("-")
    return "-".join([str((int(due, 16) - NOW_MS) // SECOND), *suffix])


def test_runs_of_all_kinds_are_merged_newest_first(many_runs: Driver) -> None:
    with many_runs.read_view() as view:
        page = view.runs_of_job("A")
        assert [short(run.run_id) for run in page.items] == NEWEST_FIRST
        assert page.next_key is None
        assert [short(run.run_id) for run in view.runs_of_job("A_").items] == ["1"]


@pytest.mark.slow
@pytest.mark.parametrize("limit", range(1, 8))
def test_pages_neither_repeat_nor_lose_a_run(many_runs: Driver, limit: int) -> None:
    seen, key = [], None
    with many_runs.read_view() as view:
        for _ in range(8):
            page = view.runs_of_job("A", before_key=key, limit=limit)
            assert len(page.items) <= limit
            seen += [short(run.run_id) for run in page.items]
            key = page.next_key
            if key is None:
                break
    assert seen == NEWEST_FIRST


def test_a_page_continues_before_a_missing_run(many_runs: Driver) -> None:
    """Cursors stay valid while rows change: the key need not exist."""
    with many_runs.read_view() as view:
        for key, expected in (
            (run_id_of("A", NOW_MS + 2 * SECOND, RunKind.MANUAL, "yy"), ["2-my", "2", "1", "0-mx"]),
            (run_id_of("A", NOW_MS + 2 * SECOND + 1), ["2-mz", "2-my", "2", "1", "0-mx"]),
            ("garbage", NEWEST_FIRST),
        ):
            assert [short(run.run_id) for run in view.runs_of_job("A", before_key=key).items] == expected


def test_runs_are_filtered_by_time_and_state(many_runs: Driver) -> None:
    with many_runs.read_view() as view:

        def found(**query: object) -> list[str]:
            return [short(run.run_id) for run in view.runs_of_job("A", **query).items]  # type: ignore[arg-type]

        assert found(from_ms=NOW_MS + 2 * SECOND) == ["4", "3", "2-mz", "2-my", "2"]
        assert found(to_ms=NOW_MS + 2 * SECOND) == ["1", "0-mx"]
        assert found(from_ms=NOW_MS + SECOND, to_ms=NOW_MS + 3 * SECOND) == ["2-mz", "2-my", "2", "1"]
        assert found(to_ms=-5) == []
        assert found(to_ms=2**70) == NEWEST_FIRST
        assert found(states=(RunState.SKIPPED,)) == ["4"]
        assert found(states=(RunState.CLAIMED, RunState.SKIPPED), limit=2) == ["4", "3"]
        before = run_id_of("A", NOW_MS + 3 * SECOND)
        assert found(to_ms=NOW_MS + 2 * SECOND, before_key=before) == ["1", "0-mx"]


def test_a_page_scans_a_bounded_number_of_rows(many_runs: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    assert RUNS_SCAN_MAX == 10_000
    monkeypatch.setattr("statemachine.queries.read_view.RUNS_SCAN_MAX", 3)
    with many_runs.read_view() as view:
        page = view.runs_of_job("A", states=(RunState.DEAD,))
        assert page.items == []
        assert page.next_key == run_id_of("A", NOW_MS + 2 * SECOND, RunKind.MANUAL, "z")


def test_a_run_is_found_by_id(many_runs: Driver) -> None:
    with many_runs.read_view() as view:
        run = view.run(run_id_of("A", NOW_MS + SECOND))
        assert run is not None and (run.job_id, run.due_ms, run.kind) == ("A", NOW_MS + SECOND, RunKind.SCHEDULED)
        assert view.run(run_id_of("A", NOW_MS + 5 * SECOND)) is None
        assert view.run("no such id") is None


# Ticks and timers


def test_due_ticks_are_paged_in_time_order(driver: Driver) -> None:
    for job_id, due_ms in (("A", 3000), ("B", 1000), ("C", 2000), ("D", 1000)):
        driver.put(job_id, first_due_ms=due_ms)
    with driver.read_view() as view:
        found = list(view.due_until(2000))
        assert [(row.due_ms, row.job_id, row.version) for row in found] == [
            *sorted([(1000, "B", 1), (1000, "D", 1)], key=lambda place: stripe_of(place[1])),
            (2000, "C", 1),
        ]
        assert [row.bucket for row in found] == [bucket_of(row.job_id) for row in found]
        assert list(view.due_until(2000, limit=2)) == found[:2]
        assert list(view.due_until(2000, after=found[0][:3])) == found[1:]
        assert list(view.due_until(999)) == []
        assert [view.due_tick("C", 2000), view.due_tick("C", 1000)] == [found[2], None]
        assert len(list(view.due_until(2**47))) == 4


def test_timers_are_paged_in_time_order(owned: Driver) -> None:
    owned.put("A", misfire_policy="catch_up")
    ticks = tuple(tick(NOW_MS + place * SECOND).runs[0] for place in (1, 2, 3))
    owned.apply(fire(missed(tick(NOW_MS + SECOND, NOW_MS + 4 * SECOND, runs=ticks))))
    with owned.read_view() as view:
        found = list(view.timers_until(NOW_MS + 2 * SECOND))
        assert [(row.at_ms - NOW_MS, short(row.run_id), row.kind) for row in found] == [
            (1000, "1", "release"),
            (2000, "2", "release"),
        ]
        assert list(view.timers_until(NOW_MS + 2 * SECOND, after=found[0][:3])) == found[1:]
        assert list(view.timers_until(NOW_MS + 2 * SECOND, limit=1)) == found[:1]


# Sessions, buckets and counters


def test_an_empty_state_returns_defaults(driver: Driver) -> None:
    with driver.read_view() as view:
        assert view.applied_index() == 0
        assert view.jobs() == []
        assert view.sessions() == [] == view.ended_sessions()
        assert view.session("n1") is None
        assert view.queue_depth() == [0] * 10
        assert view.buckets() == [BucketOwner(node=None, epoch=0)] * 1024
        assert list(view.claims_of("n1", 1)) == []
        assert view.counters().jobs == 0


def test_sessions_and_their_claims_are_listed(many_runs: Driver) -> None:
    many_runs.open("n2", 5, slots=1)
    with many_runs.read_view() as view:
        assert [(session.node, session.incarnation) for session in view.sessions()] == [("n1", 1), ("n2", 5)]
        session = view.session("n1")
        assert session is not None and (session.held_due, session.held_ahead) == (3, 4)
        claims = list(view.claims_of("n1", 1))
        assert [short(run_id) for run_id, _ in claims] == ["0-mx", "1", "1", "2", "2-my", "2-mz", "3"]
        assert {token for _, token in claims} == {1}
        assert list(view.claims_of("n1", 2)) == list(view.claims_of("n", 1)) == []
    many_runs.open("n1", 2, slots=0)
    with many_runs.read_view() as view:
        assert view.ended_sessions() == [("n1", 1)]
        assert len(list(view.claims_of("n1", 1))) == 7


def test_bucket_owners_are_indexed_by_bucket(owned: Driver) -> None:
    owned.apply(AssignBuckets(now_ms=NOW_MS, moves=(BucketMove(bucket=1023, expected_epoch=1, node=None),)))
    with owned.read_view() as view:
        buckets = view.buckets()
    assert len(buckets) == 1024
    assert buckets[0] == BucketOwner(node="n1", epoch=1)
    assert buckets[1023] == BucketOwner(node=None, epoch=2)


def test_queue_depth_by_priority(driver: Driver) -> None:
    driver.put("A", priority=0)
    driver.put("B", priority=9)
    driver.apply(*(RunNow(now_ms=NOW_MS, job_id=job_id, nonce=nonce) for job_id, nonce in ("Ax", "Ay", "Bx")))
    with driver.read_view() as view:
        assert view.queue_depth() == [2, 0, 0, 0, 0, 0, 0, 0, 0, 1]


def test_counters_reflect_results_and_session_expiry(many_runs: Driver) -> None:
    outcomes = (AttemptOutcome.SUCCEEDED, AttemptOutcome.CANCELLED, AttemptOutcome.FAILED)
    for place, outcome in enumerate(outcomes, 1):
        many_runs.apply(
            Finish(
                now_ms=NOW_MS,
                run_id=run_id_of("A", NOW_MS + place * SECOND),
                token=1,
                outcome=outcome,
                started_ms=NOW_MS,
                finished_ms=NOW_MS,
            )
        )
    many_runs.apply(ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0))
    with many_runs.read_view() as view:
        counters = view.counters()
    assert (counters.runs_succeeded, counters.runs_cancelled, counters.runs_dead) == (1, 1, 0)
    assert (counters.runs_skipped, counters.ticks_skipped) == (1, {"calendar": 3})
    assert (counters.jobs, counters.sessions_expired) == (2, 1)
    # The failed attempt, plus the four claims that were due when the session expired.
    assert counters.attempts_retried == 5


def test_a_read_view_can_use_a_write_transaction(driver: Driver) -> None:
    with driver.machine.begin(write=True) as transaction:
        driver.machine.apply(transaction.raw, index=1, proposal=None)
        assert ReadView(transaction, transaction.tables).applied_index() == 1


def test_names_longer_than_an_lmdb_key_are_listed(driver: Driver) -> None:
    long_name = "\U0001f426" * 200
    assert driver.apply(put_job("A", name=long_name, team="\U0001f426" * 64)).reply.code == "ok"
    with driver.read_view() as view:
        assert ids(view, name=long_name, team="\U0001f426" * 64) == ["A"]
        assert view.job("A") == a_job("A", name=long_name, team="\U0001f426" * 64)


def test_an_idempotency_entry_is_found_by_team_and_key(driver: Driver) -> None:
    driver.apply(put_job("A", key="k"))
    with driver.read_view() as view:
        entry = view.idempotency_entry("t", "k")
        assert entry is not None and (entry.job_id, entry.digest, entry.created_ms) == ("A", b"digest", NOW_MS)
        assert view.idempotency_entry("t", "other") is None
        assert view.idempotency_entry("u", "k") is None


@pytest.mark.parametrize("fields", [{}, {"run_on": {"gpu": "a100"}}, {"all_nodes": True}])
def test_a_job_is_unfinished_while_its_last_run_is(driver: Driver, fields: dict[str, Any]) -> None:
    driver.open()
    driver.own_all()
    driver.put("A", first_due_ms=NOW_MS, **fields)
    driver.apply(fire(tick(NOW_MS)))
    with driver.read_view() as view:
        assert not view.is_finished(view.jobs()[0])
        assert set(view.job_index().maybe_unfinished()) == {"A"}


def test_a_job_is_finished_after_its_last_retry(driver: Driver) -> None:
    driver.open()
    driver.own_all()
    for job_id, retries in (("A", 0), ("B", 1)):
        driver.put(job_id, first_due_ms=NOW_MS, max_retries=retries)
        driver.apply(fire(tick(NOW_MS, job_id=job_id)))
        driver.apply(finish(run_id_of(job_id, NOW_MS), AttemptOutcome.FAILED))
    with driver.read_view() as view:
        assert list(map(view.is_finished, view.jobs())) == [True, False]
        assert set(view.job_index().maybe_unfinished()) == {"B"}
