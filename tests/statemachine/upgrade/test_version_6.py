"""The conversion of cluster version 6 changes its markers and its unfinished runs."""

import pytest
from msgspec.structs import asdict, replace

from chaos.fuzz import invariants
from statemachine.model.groups import GroupSpec
from statemachine.model.records import AttemptOutcome, WaitsFor
from statemachine.model.targets import HttpTarget, TaskTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run, encode
from statemachine.store.groups import CHANGED_JOBS
from statemachine.store.keys import U64, archive_key, bucket_of, due_key, pair_prefix, split_due_key, team_prefix
from statemachine.store.tables import DEAD_LIST_KEY, TABLE_NAMES, VERSIONS_KEY
from statemachine.upgrade.version_3 import UNINDEXED_RUN_KEY
from tests.support.statemachine.driver import NOW_MS, Driver, fire, open_session, put_job, tick
from tests.support.statemachine.old_rows import clear_tables, convert_from, put_rows, set_fields
from tests.support.statemachine.runs import finish, manual, run_now
from tests.support.statemachine.timeline import Timeline

RUN = manual("A", "x")


def test_the_result_is_what_version_7_would_have_written(owned: Driver) -> None:
    owned.put("A", max_retries=0)
    owned.apply(run_now("A", "x"))
    owned.apply(finish(manual("A", "x"), AttemptOutcome.FAILED))
    expected = {name: owned.table(name) for name in TABLE_NAMES}
    expected["meta"][VERSIONS_KEY] = encode([(6, 0), (7, owned.index)])
    stamp = owned.run(manual("A", "x")).death.stamp
    put_rows(owned, "meta", {UNINDEXED_RUN_KEY: b"", DEAD_LIST_KEY: encode((stamp, ""))})
    convert_from(owned, 6)
    assert {name: owned.table(name) for name in TABLE_NAMES} == expected


@pytest.mark.parametrize("is_released", [False, True])
def test_backoff_goes_on_growing(owned: Driver, is_released: bool) -> None:
    owned.put("A")
    owned.apply(run_now("A", "x"))
    owned.apply(finish(RUN, AttemptOutcome.FAILED))
    if is_released:
        owned.apply(c.Release(now_ms=NOW_MS, run_id=RUN, token=1))
    set_fields(owned, "runs", decode_run, backoffs=0)
    convert_from(owned, 6)
    assert owned.run(RUN).backoffs == 1


def test_deleted_jobs_are_indexed_by_name(owned: Driver) -> None:
    for job_id in "AB":
        owned.put(job_id)
        owned.apply(c.PauseJob(now_ms=NOW_MS, job_id=job_id, expected_version=1))
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    expected = owned.table("deleted_names")
    clear_tables(owned, "deleted_names")
    assert list(expected.values()) == [b"A"] and not owned.table("deleted_names")
    convert_from(owned, 6)
    assert owned.table("deleted_names") == expected


def test_each_unfinished_run_says_what_it_waits_for(driver: Driver) -> None:
    driver.apply(open_session("n1", 1, slots=8, ahead=0))
    driver.apply(c.PutGroup(now_ms=NOW_MS, team="t", name="g", spec=GroupSpec(max_concurrent=2)))
    nowhere = {"zone": "none"}
    jobs = {
        "A": {"overlap_policy": "queue_all"},
        "B": {"group": "g"},
        "C": {"target": TaskTarget(application="shop", task="a")},
        "D": {"run_on": nowhere},
        "E": {"all_nodes": True},
        "F": {},
    }
    for job_id, fields in jobs.items():
        driver.put(job_id, first_due_ms=None, **fields)
        for nonce in "xyz"[: 3 if job_id in "AB" else 1]:
            driver.apply(run_now(job_id, nonce))
    driver.apply(finish(manual("A", "x"), AttemptOutcome.FAILED))
    lease = {"left_ms": 5000, "heartbeat_ms": 9000, "backoff_ms": 3}
    driver.apply(c.Detach(now_ms=NOW_MS, run_id=manual("F", "x"), token=1, started_ms=NOW_MS, **lease))
    expected = driver.table("runs")
    elsewhere = {WaitsFor.TIME, WaitsFor.RESUME, WaitsFor.DESTINATION}
    assert {decode_run(value).waits_for for value in expected.values()} == set(WaitsFor) - elsewhere
    convert_from(driver, 6)
    assert driver.table("runs") == expected


def test_ticks_go_on_waiting_for_their_time_and_for_a_resume(owned: Driver) -> None:
    owned.put("A", first_due_ms=5000, run_on={"zone": "none"})
    owned.put("B", first_due_ms=50_000, all_nodes=True)
    owned.apply(fire(tick(5000, None), tick(50_000, None, job_id="B")))
    owned.apply(c.PauseJob(now_ms=6000, job_id="A", expected_version=1))
    expected = owned.table("runs")
    assert [decode_run(value).waits_for for value in expected.values()] == [WaitsFor.RESUME, WaitsFor.TIME]
    convert_from(owned, 6)
    assert owned.table("runs") == expected


def test_run_that_is_being_replaced_names_its_successor(owned: Driver) -> None:
    owned.put("A", overlap_policy="replace")
    owned.apply(run_now("A", "x"))
    owned.apply(run_now("A", "y"))
    convert_from(owned, 6)
    assert owned.run(RUN).displaced_by == manual("A", "y")


def wait_as_version_6(driver: Driver) -> None:
    """Give the waiting run and its destination the rows of version 6."""
    run, key = driver.run(RUN), team_prefix("t") + pair_prefix("host a")
    set_fields(driver, "runs", decode_run, destination_wait=replace(run.destination_wait, connection=NOW_MS))
    clear_tables(driver, "destinations", "destination_queue", "destination_queue_by_job", "destination_timers")
    put_rows(driver, "destinations", {key: encode(("t", "host a", "HTTP 503", 1, [("A", b"route", 0)]))})
    put_rows(driver, "destination_timers", {U64.pack(NOW_MS) + key: b""})
    if run.waits_for is WaitsFor.DESTINATION:
        put_rows(driver, "destination_queue", {key + b"t" + U64.pack(0) + RUN.encode(): U64.pack(0) + RUN.encode()})
        put_rows(driver, "destination_queue_by_job", {archive_key("A", 1) + b"\xb2" * 8 + RUN.encode(): b""})
    if run.waits_for is WaitsFor.DESTINATION and run.end_by_ms is None:
        put_rows(driver, "deadlines", {due_key(NOW_MS + 86_400_000, bucket_of("A"), RUN): b""})


@pytest.mark.parametrize("run_timeout_s", [None, 600])
@pytest.mark.parametrize("is_probing", [False, True])
def test_run_goes_on_waiting_for_its_destination(owned: Driver, run_timeout_s: int | None, is_probing: bool) -> None:
    timeline = Timeline(owned)
    timeline.create(target=HttpTarget(url="http://a"), run_timeout_s=run_timeout_s, first_due_ms=None)
    owned.apply(run_now("A", "x"))
    owned.apply(c.FinishUnsent(**asdict(finish(RUN, AttemptOutcome.FAILED))))
    timeline.wait(2 * is_probing)
    expected = owned.run(RUN)
    wait_as_version_6(owned)
    convert_from(owned, 6)
    invariants.check(owned)
    with owned.read_view() as view:
        assert [(one.error, one.waiting) for one in view.destinations()] == [("HTTP 503", 1)]
    assert owned.run(RUN) == expected
    timeline.wait(2)
    assert owned.run(RUN).state == "claimed"


def test_waiting_run_of_a_job_that_has_just_been_deleted_ends(owned: Driver) -> None:
    owned.put("A", target=HttpTarget(url="http://a"), first_due_ms=None)
    owned.apply(run_now("A", "x"))
    owned.apply(c.FinishUnsent(**asdict(finish(RUN, AttemptOutcome.FAILED))))
    wait_as_version_6(owned)
    clear_tables(owned, "jobs")
    put_rows(owned, "destination_timers", {CHANGED_JOBS + b"A": b""})
    convert_from(owned, 6)
    Timeline(owned).wait(0)
    assert owned.run(RUN).reason == "superseded"


def test_orphaned_index_row_does_not_stop_the_conversion(owned: Driver) -> None:
    owned.put("A")
    owned.apply(run_now("A", "x"))
    clear_tables(owned, "runs")
    convert_from(owned, 6)
    assert len(owned.table("claims")) == 1


def test_next_ticks_move_from_their_buckets_to_their_stripes(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.upgrade.batches.BATCH_ROWS", 7)
    owned.apply(*[put_job(f"J{number}", first_due_ms=NOW_MS + 1000 * (number % 3)) for number in range(300)])
    expected = owned.table("due")
    places = {split_due_key(key): value for key, value in expected.items()}
    clear_tables(owned, "due")
    put_rows(owned, "due", {due_key(at_ms, bucket_of(job), job): value for (at_ms, _, job), value in places.items()})
    convert_from(owned, 6)
    assert owned.table("due") == expected
