"""Jobs that are due together keep their rows together, and a move changes nothing else."""

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.limits import SHELVED_ROWS_MAX
from statemachine.model.records import AttemptOutcome
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from statemachine.store.shelves import shelf_of, without_shelf
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job
from tests.support.statemachine.runs import finish, manual, run_now

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
FIRST_MS = NOW_MS + 1000


def fire_tick(driver: Driver, due_ms: int, gap_ms: int | None, job_id: str = "A", version: int = 1) -> None:
    run = c.FireRun(due_ms=due_ms, release_ms=due_ms)
    next_ms = gap_ms and due_ms + gap_ms
    item = c.FireItem(job_id=job_id, expected_ms=due_ms, version=version, epoch=1, runs=(run,), next_ms=next_ms)
    assert driver.apply(fire(item)).reply.codes == ("ok",)


def shelf(driver: Driver) -> bytes | None:
    return driver.table("shelves").get(b"A")


@pytest.mark.parametrize("period_ms", [1000, MINUTE_MS, HOUR_MS, DAY_MS, 7 * DAY_MS])
def test_every_tick_of_a_regular_job_gives_the_same_shelf(period_ms: int) -> None:
    ticks_ms = range(FIRST_MS, FIRST_MS + 30 * period_ms, period_ms)
    assert len({shelf_of(tick_ms, tick_ms + period_ms) for tick_ms in ticks_ms}) == 1


def test_daily_jobs_share_a_shelf_only_if_they_share_their_minute() -> None:
    assert len({shelf_of(at_ms, at_ms + DAY_MS) for at_ms in range(0, DAY_MS, MINUTE_MS)}) == 24 * 60
    assert shelf_of(HOUR_MS, DAY_MS) == shelf_of(0, DAY_MS) == shelf_of(-2 * DAY_MS, DAY_MS)
    assert shelf_of(DAY_MS - HOUR_MS, DAY_MS) != shelf_of(0, DAY_MS)


def test_rows_are_in_order_of_shelf(owned: Driver) -> None:
    for job_id, gap_ms in zip("ABCD", (DAY_MS, DAY_MS + HOUR_MS) * 2, strict=True):
        owned.put(job_id, first_due_ms=FIRST_MS)
        fire_tick(owned, FIRST_MS, gap_ms, job_id)
    assert b"".join(without_shelf(key)[:1] for key in owned.table("job_runs")) in (b"ACBD", b"BDAC")


def test_a_job_takes_its_runs_and_statistics_to_its_shelf(owned: Driver) -> None:
    owned.put("A", first_due_ms=FIRST_MS)
    owned.apply(run_now("A", "x"))
    owned.apply(finish(manual("A", "x"), AttemptOutcome.SUCCEEDED))
    owned.renew(renewal=1)
    fire_tick(owned, FIRST_MS, DAY_MS)
    assert {key[:6] for table in ("jobs", "job_runs", "job_stats") for key in owned.table(table)} == {shelf(owned)}
    with owned.read_view() as view:
        assert [run.run_id for run in view.runs_of_job("A").items] == [run_id_of("A", FIRST_MS), manual("A", "x")]
        assert (view.job_stats("A").succeeded, view.next_run_ms("A")) == (1, FIRST_MS + DAY_MS)
    invariants.check(owned)


def test_only_an_edit_moves_a_job_again(owned: Driver) -> None:
    owned.put("A", first_due_ms=FIRST_MS)
    fire_tick(owned, FIRST_MS, 1000)
    first = shelf(owned)
    fire_tick(owned, FIRST_MS + 1000, 1000 + MINUTE_MS)
    assert shelf(owned) == first
    owned.put("A", version=2, first_due_ms=FIRST_MS + 2000, expressions=("@daily",))
    fire_tick(owned, FIRST_MS + 2000, DAY_MS, version=2)
    assert shelf(owned) == shelf_of(FIRST_MS + 2000, FIRST_MS + 2000 + DAY_MS) != first
    invariants.check(owned)


def saved(job_id: str, gap_ms: int, **fields) -> c.PutJob:
    return replace(put_job(job_id, **{"first_due_ms": FIRST_MS} | fields), second_due_ms=FIRST_MS + gap_ms)


def test_a_new_job_is_on_its_shelf_before_its_first_tick(owned: Driver) -> None:
    creates = (saved("A", DAY_MS), put_job("B"), saved("C", DAY_MS, first_due_ms=None), saved("D", HOUR_MS))
    owned.apply(c.CreateJobs(now_ms=NOW_MS, creates=creates))
    daily, hourly = shelf_of(FIRST_MS, FIRST_MS + DAY_MS), shelf_of(FIRST_MS, FIRST_MS + HOUR_MS)
    stored = owned.table("jobs")
    assert list(stored) == [b"B", b"C", daily + b"A", hourly + b"D"]
    fire_tick(owned, FIRST_MS, DAY_MS)
    assert owned.table("jobs") == stored
    invariants.check(owned)


def test_commands_around_a_create_in_its_entry_find_its_shelf(owned: Driver) -> None:
    outcome = owned.apply(run_now("A", "early"), saved("A", DAY_MS), run_now("A", "x"))
    assert [reply.code for reply in outcome.replies] == ["unknown_job", "ok", "ok"]
    assert [key[:6] for key in owned.table("job_runs")] == [shelf(owned)]
    invariants.check(owned)


@pytest.mark.parametrize("create", [saved("A", HOUR_MS), put_job("A")], ids=["shelved", "from an older release"])
def test_an_edit_takes_a_job_and_its_runs_to_its_new_shelf(owned: Driver, create: c.PutJob) -> None:
    owned.apply(create, run_now("A", "x"))
    assert owned.apply(saved("A", DAY_MS, version=2, expressions=("@daily",))).reply.code == "ok"
    daily = shelf_of(FIRST_MS, FIRST_MS + DAY_MS)
    assert {key[:6] for table in ("jobs", "job_runs") for key in owned.table(table)} == {daily}
    invariants.check(owned)


def test_a_one_off_job_gets_no_shelf(owned: Driver) -> None:
    owned.put("A", first_due_ms=FIRST_MS)
    fire_tick(owned, FIRST_MS, None)
    assert shelf(owned) is None


def test_a_job_with_many_runs_stays_where_it_is(owned: Driver) -> None:
    owned.put("A", first_due_ms=FIRST_MS)
    owned.apply(*[run_now("A", str(number)) for number in range(SHELVED_ROWS_MAX + 1)])
    fire_tick(owned, FIRST_MS, DAY_MS)
    assert shelf(owned) == b""
    assert all(key.startswith(b"A\0") for key in owned.table("job_runs"))
    invariants.check(owned)


def test_jobs_are_listed_in_order_of_id_whatever_their_shelves(owned: Driver) -> None:
    for job_id, gap_ms in zip("ABCDE", (DAY_MS, None, 1000, HOUR_MS, None), strict=True):
        owned.put(job_id, first_due_ms=FIRST_MS)
        fire_tick(owned, FIRST_MS, gap_ms, job_id)
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="D"))
    with owned.read_view() as view:
        assert [job.job_id for job in view.jobs()] == list("ABCE")
        assert list(view.job_index().matching(None, after_id="A")) == [(job_id, True) for job_id in "BCE"]
        assert [run.run_id for run in view.runs_of_job("D").items] == [run_id_of("D", FIRST_MS)]
    invariants.check(owned)


def test_the_id_of_a_shelved_job_is_taken_and_its_key_is_no_id(owned: Driver) -> None:
    owned.put("A", first_due_ms=FIRST_MS)
    fire_tick(owned, FIRST_MS, DAY_MS)
    created = owned.apply(c.CreateJobs(now_ms=NOW_MS, creates=(put_job("A", name="other"),)))
    assert [reply.code for reply in created.reply.replies] == ["version_conflict"]
    [key] = owned.table("jobs")
    with owned.read_view() as view:
        assert view.job(key.decode()) is None
    assert owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id=key.decode())).reply.code != "ok"
    invariants.check(owned)
