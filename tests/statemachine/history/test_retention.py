"""Retention deletes expired records, and none that a job or a run still needs."""

from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.history import retention
from statemachine.history.retention import RetentionRule
from statemachine.model.limits import PRUNE_AFTER_MS
from statemachine.model.records import AttemptOutcome, RunState, SkipReason
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.store.shelves import without_shelf
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome, fire, skipped, tick
from tests.support.statemachine.runs import die

SECOND = 1000
HOUR = 3_600_000
LATER_MS = NOW_MS + HOUR
DUES = [NOW_MS + SECOND * number for number in range(1, 7)]


def run_id(due_ms: int, job_id: str = "A") -> str:
    return f"{due_ms:012x}-{job_id}"


def create_history(driver: Driver, job_id: str = "A", dues: list[int] = DUES, **fields: Any) -> None:
    """Create a job with a succeeded run at each of the ticks."""
    driver.put(job_id, first_due_ms=dues[0], **fields)
    version = fields.get("version", 1)
    for due_ms in dues:
        driver.apply(fire(tick(due_ms, due_ms + SECOND, job_id=job_id, version=version)))
        driver.apply(finish(run_id(due_ms, job_id)))


def finish(ended_id: str) -> c.Finish:
    fields: dict[str, Any] = {"token": 1, "outcome": AttemptOutcome.SUCCEEDED}
    return c.Finish(now_ms=NOW_MS, run_id=ended_id, started_ms=NOW_MS, finished_ms=NOW_MS, **fields)


def wait(driver: Driver, now_ms: int = LATER_MS) -> None:
    """Advance the cluster clock and run the rollup."""
    for renewal in (1, 2):
        driver.apply(c.RenewSession(now_ms=now_ms, node="n1", incarnation=1, renewal=renewal))


def expired(driver: Driver, keep: RetentionRule, job_id: str = "A", now_ms: int = LATER_MS) -> c.PruneItem | None:
    with driver.read_view() as view:
        job = view.job(job_id)
        assert job is not None
        return view.find_expired(job, keep, now_ms).item


def prune(driver: Driver, *items: c.PruneItem | None, now_ms: int = LATER_MS) -> Outcome:
    outcome = driver.apply(c.PruneRuns(now_ms=now_ms, items=tuple(item for item in items if item is not None)))
    invariants.check(driver)
    return outcome


def kept(driver: Driver, job_id: str = "A") -> list[int]:
    with driver.read_view() as view:
        return [run.due_ms for run in reversed(view.runs_of_job(job_id).items)]


EVERYTHING = RetentionRule(after_ms=LATER_MS, runs=None)


def test_runs_expire_by_age(owned: Driver) -> None:
    create_history(owned)
    wait(owned)
    prune(owned, expired(owned, RetentionRule(after_ms=DUES[2], runs=None)))
    assert kept(owned) == DUES[2:]


def test_unstarted_tick_is_kept_until_its_jitter_has_passed(owned: Driver) -> None:
    owned.put(first_due_ms=DUES[0], jitter_s=3600)
    for due_ms in DUES[:3]:
        owned.apply(fire(tick(due_ms, due_ms + SECOND)))
    owned.apply(finish(run_id(DUES[0])))
    owned.apply(c.Withdraw(now_ms=NOW_MS, run_id=run_id(DUES[1]), token=1, reason=SkipReason.PAUSED))
    passed_ms = DUES[1] + 3600 * SECOND + PRUNE_AFTER_MS
    for now_ms, dues in ((passed_ms - 1, DUES[:1]), (passed_ms, DUES[:2])):
        item = expired(owned, EVERYTHING, now_ms=now_ms)
        assert item is not None and item.run_ids == tuple(map(run_id, dues))


def test_the_oldest_runs_of_any_kind_expire_by_count(owned: Driver) -> None:
    owned.put()
    created = owned.apply(c.RunNow(now_ms=NOW_MS, job_id="A", nonce="x")).reply.run_id
    owned.apply(finish(created))
    create_history(owned, version=2)
    wait(owned)
    prune(owned, expired(owned, RetentionRule(after_ms=0, runs=4)))
    assert kept(owned) == DUES[2:]


def test_the_last_fired_tick_is_kept(owned: Driver) -> None:
    """Pruning history must not unschedule a job (dkron#605)."""
    create_history(owned)
    wait(owned)
    item = expired(owned, EVERYTHING)
    assert item is not None and len(item.run_ids) == 5
    every = c.PruneItem(job_id="A", version=1, run_ids=tuple(map(run_id, DUES)))
    prune(owned, every)
    assert kept(owned) == DUES[-1:]
    with owned.read_view() as view:
        assert view.next_run_ms("A") == DUES[-1] + SECOND
    assert expired(owned, EVERYTHING) is None


def test_the_last_tick_of_an_ended_schedule_is_kept(owned: Driver) -> None:
    create_history(owned, dues=DUES[:1])
    owned.apply(fire(tick(DUES[1], None)))
    owned.apply(finish(run_id(DUES[1])))
    wait(owned)
    prune(owned, expired(owned, EVERYTHING))
    assert kept(owned) == [DUES[1]]
    with owned.read_view() as view:
        assert view.next_run_ms("A") is None


def test_ticks_that_an_updated_job_may_fire_again_are_kept(owned: Driver) -> None:
    """A recreated run would reuse fencing tokens."""
    create_history(owned)
    owned.put(version=2, first_due_ms=DUES[3])
    wait(owned)
    prune(owned, c.PruneItem(job_id="A", version=2, run_ids=tuple(map(run_id, DUES))))
    assert kept(owned) == DUES[3:]


def test_ticks_from_where_max_runs_stopped_a_job_are_kept(owned: Driver) -> None:
    """A higher limit continues the schedule from there."""
    create_history(owned)
    owned.put(version=2, first_due_ms=None, stopped_ms=DUES[3])
    wait(owned)
    prune(owned, expired(owned, EVERYTHING))
    assert kept(owned) == DUES[3:]


def test_unfinished_and_just_finished_runs_are_kept(owned: Driver) -> None:
    owned.put()
    owned.apply(fire(tick(DUES[0], DUES[1])))
    owned.apply(fire(tick(DUES[1], DUES[2])), finish(run_id(DUES[1])))
    owned.apply(finish(run_id(DUES[1])))
    every = c.PruneItem(job_id="A", version=1, run_ids=tuple(map(run_id, DUES)))
    prune(owned, every, now_ms=NOW_MS + 10 * SECOND)
    assert kept(owned) == DUES[:2]


def test_an_item_for_another_job_version_is_ignored(owned: Driver) -> None:
    """The update may have changed the retention settings."""
    create_history(owned)
    item = expired(owned, EVERYTHING)
    owned.put(version=2, first_due_ms=DUES[-1] + SECOND)
    wait(owned)
    prune(owned, item, c.PruneItem(job_id="Z", version=1, run_ids=("x",)))
    assert kept(owned) == DUES


def test_a_skewed_proposer_prunes_nothing(owned: Driver) -> None:
    for node in ("n2", "n3"):
        owned.open_more(node)
    create_history(owned)
    item = expired(owned, EVERYTHING)
    prune(owned, item, now_ms=NOW_MS + 1000 * HOUR)
    assert kept(owned) == DUES


def test_pruned_runs_are_announced_to_every_node(owned: Driver) -> None:
    create_history(owned, dues=DUES[:2])
    wait(owned)
    outcome = prune(owned, expired(owned, EVERYTHING))
    assert outcome.events == [("*", ev.RunsPruned(runs=((run_id(DUES[0]), 1),), by="n1"))]


def test_a_deleted_job_expires_after_its_history(owned: Driver) -> None:
    """The history of `foo_bar` must survive the deletion of `foo`."""
    for job_id in ("foo", "foo_bar"):
        create_history(owned, job_id)
        owned.put(job_id, version=2)
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="foo"))
    wait(owned)
    with owned.read_view() as view:
        assert [job_id for job_id, job in view.jobs_to_check(only_deleted=True) if job] == ["foo"]
        assert not any(job for _, job in view.jobs_to_check("foo", only_deleted=True))
    prune(owned, expired(owned, EVERYTHING, "foo"))
    assert kept(owned, "foo") == []
    item = expired(owned, EVERYTHING, "foo")
    assert item == c.PruneItem(job_id="foo", version=2, job=True)
    prune(owned, item)
    with owned.read_view() as view:
        assert view.job("foo") is None
        assert not any(job for _, job in view.jobs_to_check(only_deleted=True))
        assert view.job_stats("foo_bar").succeeded == len(DUES)
    assert kept(owned, "foo_bar") == DUES
    assert not [key for table in ("job_stats", "shelves") for key in owned.table(table) if key.endswith(b"foo")]


def test_only_jobs_whose_records_can_expire_are_checked(owned: Driver) -> None:
    for job_id in ("idle", "manual", "backfill", "restored", "updated", "deleted"):
        owned.put(job_id)
    create_history(owned, "once", DUES[:1])
    create_history(owned, "once_more", DUES[:2])
    owned.put("updated", version=2)
    run = replace(owned.run(run_id(DUES[0], "once")), state=RunState.DEAD, job_id="restored")
    owned.apply(
        c.RunNow(now_ms=NOW_MS, job_id="manual", nonce="x"),
        c.StartBackfill(now_ms=NOW_MS, backfill_id="b", job_id="backfill", from_ms=0, to_ms=SECOND),
        c.RestoreRun(now_ms=NOW_MS, run=replace(run, run_id=run_id(DUES[0], "restored")), sequence=0),
        c.DeleteJob(now_ms=NOW_MS, job_id="deleted"),
    )
    with owned.read_view() as view:
        places = list(view.jobs_to_check())
        assert list(view.jobs_to_check(places[2][0])) == places[3:]
    checked = {without_shelf(place.encode()).decode(): job is not None for place, job in places}
    names = ("backfill", "deleted", "manual", "once", "once_more", "restored", "updated")
    assert checked == {job_id: job_id != "once" for job_id in names}
    assert expired(owned, EVERYTHING, "once") is None


def test_a_recently_deleted_job_is_kept(owned: Driver) -> None:
    owned.put()
    wait(owned)
    owned.apply(c.DeleteJob(now_ms=LATER_MS, job_id="A"))
    assert expired(owned, EVERYTHING, now_ms=LATER_MS) is None
    prune(owned, c.PruneItem(job_id="A", version=1, job=True))
    with owned.read_view() as view:
        assert view.job("A") is not None


def test_an_old_version_is_kept_while_it_may_have_runs(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "JOB_VERSIONS_KEPT_MS", SECOND)
    create_history(owned)
    stands_ms, then_ms = DUES[-1] + SECOND, NOW_MS + 700 * SECOND
    owned.put(version=2, first_due_ms=stands_ms, updated_ms=stands_ms)
    wait(owned, then_ms)
    missed, run = skipped(stands_ms, then_ms - 1, 9), c.FireRun(due_ms=then_ms, release_ms=then_ms)
    item = tick(stands_ms, then_ms + SECOND, version=2, runs=(run,), skips=(missed,))
    owned.apply(fire(item, now_ms=then_ms))
    owned.apply(finish(run_id(then_ms)))
    wait(owned)
    assert expired(owned, RetentionRule(after_ms=0, runs=None)) is None
    prune(owned, c.PruneItem(job_id="A", version=2, versions=True))
    assert len(owned.table("job_archive")) == 1
    prune(owned, expired(owned, EVERYTHING))
    assert kept(owned) == [then_ms]
    last = expired(owned, EVERYTHING)
    assert last == c.PruneItem(job_id="A", version=2, versions=True)
    prune(owned, last)
    assert owned.table("job_archive") == {}


def test_an_old_version_without_runs_expires(owned: Driver) -> None:
    owned.put()
    owned.put(version=2)
    then_ms = NOW_MS + retention.JOB_VERSIONS_KEPT_MS
    assert expired(owned, EVERYTHING, now_ms=then_ms - 1) is None
    wait(owned, then_ms)
    prune(owned, expired(owned, EVERYTHING, now_ms=then_ms), now_ms=then_ms)
    assert owned.table("job_archive") == {}


def test_the_scan_and_the_command_are_bounded(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    create_history(owned)
    wait(owned)
    with owned.read_view() as view:
        job = view.job("A")
        assert job is not None
        item = view.find_expired(job, EVERYTHING, LATER_MS, runs_max=2).item
    assert item is not None and len(item.run_ids) == 2
    monkeypatch.setattr(retention, "PRUNED_RUNS_MAX", 2)
    assert prune(owned, item, item).reply.code == "malformed"
    monkeypatch.setattr(retention, "PRUNED_RUNS_MAX", 100)
    monkeypatch.setattr(retention, "PRUNE_SCAN_MAX", 1)
    item = expired(owned, EVERYTHING)
    assert item is not None and len(item.run_ids) == 1


def test_the_rollup_ignores_a_job_that_retention_removed(owned: Driver) -> None:
    die(owned, "A", due_ms=DUES[0])
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    later = c.OpenSession(
        now_ms=LATER_MS, node="n1", incarnation=2, http="", raft="", slots=1, ahead=1, version="", tzdata=""
    )
    owned.apply(later)
    every = c.PruneItem(job_id="A", version=1, run_ids=(run_id(DUES[0]),), job=True)
    owned.apply(c.PruneRuns(now_ms=LATER_MS, items=(every,)))
    owned.apply(c.RenewSession(now_ms=LATER_MS, node="n1", incarnation=2, renewal=1))
    assert owned.table("job_stats") == owned.table("ended") == owned.table("outbox") == {}


# Backfills

DAY = 24 * HOUR
MONTH_LATER_MS = NOW_MS + 30 * DAY + 1


def backfilled(driver: Driver, *backfill_ids: str, job_id: str = "A") -> None:
    """Start and cancel backfills of the job."""
    for backfill_id in backfill_ids:
        driver.apply(
            c.StartBackfill(now_ms=NOW_MS, backfill_id=backfill_id, job_id=job_id, from_ms=1, to_ms=2),
            c.CancelBackfill(now_ms=NOW_MS, backfill_id=backfill_id),
        )


def backfills(driver: Driver, job_id: str = "A") -> list[str]:
    with driver.read_view() as view:
        return [backfill.backfill_id for backfill in view.backfills_of(job_id)]


def wait_long(driver: Driver) -> None:
    """Advance the clock by a month. A sole session needs many renewals for that."""
    for renewal in range(1, 25):
        driver.apply(c.RenewSession(now_ms=MONTH_LATER_MS, node="n1", incarnation=1, renewal=renewal))


def expired_later(driver: Driver, now_ms: int = MONTH_LATER_MS) -> c.PruneItem | None:
    return expired(driver, RetentionRule(after_ms=0, runs=None), now_ms=now_ms)


def test_a_backfill_expires_a_month_after_it_ends(owned: Driver) -> None:
    owned.put()
    backfilled(owned, "p", "q")
    assert expired_later(owned, MONTH_LATER_MS - 1) is None
    wait_long(owned)
    item = expired_later(owned)
    assert item is not None and item.backfills == ("p", "q")
    prune(owned, item, now_ms=MONTH_LATER_MS)
    assert backfills(owned) == []
    assert expired_later(owned) is None


def test_a_backfill_with_args_is_kept_until_its_runs_are_pruned(owned: Driver) -> None:
    owned.put()
    owned.apply(
        c.StartBackfill(now_ms=NOW_MS, backfill_id="p", job_id="A", from_ms=1, to_ms=2, args=b"7"),
        c.StepBackfill(now_ms=NOW_MS, node="n1", epoch=1, backfill_id="p", job_version=1, expected_ms=1, due_ms=(1,)),
        c.CancelBackfill(now_ms=NOW_MS, backfill_id="p"),
    )
    wait_long(owned)
    prune(owned, c.PruneItem(job_id="A", version=1, backfills=("p",)), now_ms=MONTH_LATER_MS)
    assert backfills(owned) == ["p"]
    prune(owned, expired(owned, EVERYTHING, now_ms=MONTH_LATER_MS), now_ms=MONTH_LATER_MS)
    prune(owned, expired_later(owned), now_ms=MONTH_LATER_MS)
    assert backfills(owned) == []


def test_running_and_recent_backfills_are_kept(owned: Driver) -> None:
    owned.put()
    owned.apply(c.StartBackfill(now_ms=NOW_MS, backfill_id="p", job_id="A", from_ms=1, to_ms=2))
    backfilled(owned, "q")
    prune(owned, c.PruneItem(job_id="A", version=1, backfills=("p", "q", "x")))
    assert backfills(owned) == ["p", "q"]
    wait_long(owned)
    prune(owned, c.PruneItem(job_id="A", version=1, backfills=("p", "q")), now_ms=MONTH_LATER_MS)
    assert backfills(owned) == ["p"]


def test_backfills_of_another_job_are_kept(owned: Driver) -> None:
    owned.put("A")
    owned.put("B")
    backfilled(owned, "q", job_id="B")
    wait_long(owned)
    prune(owned, c.PruneItem(job_id="A", version=1, backfills=("q",)), now_ms=MONTH_LATER_MS)
    assert backfills(owned, "B") == ["q"]


def test_backfills_are_pruned_in_batches(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "PRUNED_BACKFILLS_MAX", 2)
    owned.put()
    backfilled(owned, "p", "q", "r")
    wait_long(owned)
    rounds = 0
    while (item := expired_later(owned)) is not None:
        prune(owned, item, now_ms=MONTH_LATER_MS)
        rounds += 1
    assert (rounds, backfills(owned)) == (2, [])


def test_a_deleted_job_expires_after_its_backfills(owned: Driver) -> None:
    owned.put()
    backfilled(owned, "p")
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    wait(owned)
    first = expired(owned, EVERYTHING)
    assert first is not None and (first.backfills, first.job) == (("p",), False)
    prune(owned, first)
    last = expired(owned, EVERYTHING)
    assert last is not None and (last.backfills, last.job) == ((), True)
    prune(owned, last)
    assert owned.table("job_backfills") == owned.table("backfills") == owned.table("job_archive") == {}


def test_runs_from_a_false_future_do_not_count_towards_keep_runs(owned: Driver) -> None:
    create_history(owned)
    owned.apply(c.SetClock(now_ms=NOW_MS + 2 * HOUR))
    for nonce in "abc":
        owned.apply(c.RunNow(now_ms=NOW_MS + 2 * HOUR, job_id="A", nonce=nonce))
    owned.apply(c.SetClock(now_ms=LATER_MS, step_ms=-HOUR))
    prune(owned, expired(owned, RetentionRule(after_ms=0, runs=3)))
    assert kept(owned)[:-3] == DUES[-3:]


@pytest.mark.parametrize(("limit", "expected"), [(1, ("p",)), (2, ("p", "q"))])
def test_the_scan_of_backfills_is_bounded(
    owned: Driver, monkeypatch: pytest.MonkeyPatch, limit: int, expected: tuple[str, ...]
) -> None:
    monkeypatch.setattr(retention, "BACKFILLS_SCAN_MAX", limit)
    owned.put()
    backfilled(owned, "p", "q", "r")
    wait_long(owned)
    item = expired_later(owned)
    assert item is not None and item.backfills == expected
