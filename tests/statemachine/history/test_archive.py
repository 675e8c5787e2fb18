"""Archiving deletes only the runs that a listed file holds, and never lets a tick fire twice."""

from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.history import archive
from statemachine.history.retention import RetentionRule, retention_rule
from statemachine.model.history_files import DAY_MS
from statemachine.model.records import AttemptOutcome, RunKind, RunState, Team
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, a_job, fire, skipped, tick
from tests.support.statemachine.history import DEAD_RUN, a_file
from tests.support.statemachine.runs import SECOND, claims, die, finish, manual, run_now

LATER_MS = NOW_MS + 3_600_000
DUES = [NOW_MS + SECOND * number for number in range(1, 4)]
FILE = a_file()


def change(driver: Driver, sequence: int, **fields: Any) -> str:
    return str(driver.apply(c.ChangeHistoryFiles(now_ms=NOW_MS, sequence=sequence, **fields)).reply.code)


def succeed(driver: Driver, dues: list[int], *, now_ms: int = NOW_MS) -> None:
    for due_ms in dues:
        driver.apply(fire(tick(due_ms, due_ms + SECOND), now_ms=now_ms))
        driver.apply(finish(run_id_of("A", due_ms)))


def wait(driver: Driver, now_ms: int = LATER_MS) -> None:
    for renewal in (now_ms, now_ms + 1):
        driver.apply(c.RenewSession(now_ms=now_ms, node="n1", incarnation=1, renewal=renewal))


def archive_all(driver: Driver, now_ms: int = LATER_MS) -> c.ArchiveRuns:
    """Return a command that archives every stored run, after listing its file."""
    change(driver, 0, added=FILE)
    known = {}
    with driver.read_view() as view:
        found = sorted(view.stored_runs("", 2 * DAY_MS), key=lambda one: one.run.job_id)
        spare = [view.spare_ticks(view.stored_job(run.job_id), run, known) for run, _, _ in found]
        spare = tuple(filter(None, spare)) if view.cluster_version() >= 8 else ()
    runs = tuple((run.run_id, checksum) for run, checksum, _ in found)
    return c.ArchiveRuns(now_ms=now_ms, file=FILE, runs=runs, spare_ticks=spare)


def stored(driver: Driver) -> list[str]:
    invariants.check(driver)
    return [key.decode() for key in driver.table("runs")]


@pytest.fixture(params=[7, 8])
def driver(request, tmp_path) -> Iterator[Driver]:
    """At version 7, the apply finds the spare ticks itself."""
    driver = Driver(tmp_path, request.param)
    with closing(driver.environment):
        yield driver


@pytest.fixture
def archived(owned: Driver) -> Driver:
    """Job A, whose runs are all archived."""
    owned.put(first_due_ms=DUES[0])
    succeed(owned, DUES)
    wait(owned)
    owned.apply(archive_all(owned))
    return owned


def test_manifest_changes_are_a_compare_and_set(owned: Driver) -> None:
    assert change(owned, 0, added=FILE) == "ok"
    assert change(owned, 0, added=a_file(runs=2)) == "version_conflict"
    assert change(owned, 1, removed=(a_file(runs=2),)) == "version_conflict"
    assert change(owned, 1, added=FILE) == "malformed"
    assert change(owned, 1, added=a_file(1, until_ms=NOW_MS + DAY_MS)) == "malformed"
    assert change(owned, 1) == "ok"
    assert change(owned, 2, added=a_file(2), removed=(FILE,)) == "ok"
    with owned.read_view() as view:
        assert list(view.history_files()) == [a_file(2)]
        assert view.history_status().sequence == 3


def test_files_are_listed_by_due_time(owned: Driver) -> None:
    times = [5 * DAY_MS + 10, 3 * DAY_MS, 5 * DAY_MS + 20, 9 * DAY_MS]
    for sequence, from_ms in enumerate(times):
        change(owned, sequence, added=a_file(sequence, from_ms))
    with owned.read_view() as view:
        assert [file.sequence for file in view.history_files()] == [3, 2, 0, 1]
        assert [file.sequence for file in view.history_files(5 * DAY_MS + 11, 9 * DAY_MS)] == [2]
        assert [file.path for file in view.history_files(to_ms=times[0])] == [
            "day=1970-01-04/000000000001-0000000000000000.parquet"
        ]


def test_last_tick_leaves_a_stub_with_the_next_tick(archived: Driver) -> None:
    assert stored(archived) == []
    assert len(archived.table("job_runs")) == 1
    with archived.read_view() as view:
        assert view.next_run_ms("A") == DUES[-1] + SECOND
        assert view.runs_of_job("A").items == []
        assert view.history_status().runs_archived == view.job_stats("A").succeeded == 3


def test_next_archived_run_deletes_the_stub(archived: Driver) -> None:
    succeed(archived, [DUES[-1] + SECOND], now_ms=LATER_MS)
    wait(archived, 2 * LATER_MS - NOW_MS)
    archived.apply(archive_all(archived, 2 * LATER_MS - NOW_MS))
    assert stored(archived) == []
    assert len(archived.table("job_runs")) == 1


@pytest.mark.parametrize("max_runs", [None, 5])
def test_update_does_not_fire_an_archived_tick_again(archived: Driver, max_runs: int | None) -> None:
    archived.put(version=2, now_ms=LATER_MS, first_due_ms=DUES[-1], overlap_policy="skip", max_runs=max_runs)
    skip = tick(DUES[-1], version=2, runs=(), skips=(skipped(DUES[-1], DUES[-1], 1),))
    assert archived.apply(fire(skip, now_ms=LATER_MS)).reply.codes == ("not_due",)
    outcome = archived.apply(fire(tick(DUES[-1], LATER_MS, version=2), now_ms=LATER_MS))
    assert (outcome.reply.codes, claims(outcome), stored(archived)) == (("ok",), [], [])


@pytest.mark.parametrize("driver", [8], indirect=True)
def test_a_job_that_changed_after_the_scan_keeps_its_stubs_until_its_next_archived_run(owned: Driver) -> None:
    owned.put(first_due_ms=DUES[0])
    succeed(owned, DUES)
    wait(owned)
    command = archive_all(owned)
    owned.put(version=2, now_ms=LATER_MS, first_due_ms=DUES[0])
    owned.apply(command)
    assert (stored(owned), len(owned.table("job_runs"))) == ([], 3)
    for due_ms, next_ms in pairwise([*DUES, LATER_MS, LATER_MS + DAY_MS]):
        outcome = owned.apply(fire(tick(due_ms, next_ms, version=2), now_ms=LATER_MS))
    assert stored(owned) == [run_id for _, run_id in claims(outcome)] == [run_id_of("A", LATER_MS)]
    owned.apply(finish(run_id_of("A", LATER_MS)))
    wait(owned, 2 * LATER_MS)
    owned.apply(archive_all(owned, 2 * LATER_MS))
    assert (stored(owned), len(owned.table("job_runs"))) == ([], 1)


def test_a_deleted_job_keeps_no_stub(owned: Driver) -> None:
    owned.put(first_due_ms=DUES[0])
    succeed(owned, DUES)
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    wait(owned)
    owned.apply(archive_all(owned))
    assert (stored(owned), owned.table("job_runs")) == ([], {})


def test_retention_deletes_a_stub_only_when_it_is_not_needed(archived: Driver) -> None:
    prune = c.PruneRuns(
        now_ms=LATER_MS, items=(c.PruneItem(job_id="A", version=1, run_ids=(run_id_of("A", DUES[-1]),)),)
    )
    archived.apply(prune)
    assert len(archived.table("job_runs")) == 1
    archived.apply(c.DeleteJob(now_ms=LATER_MS, job_id="A"))
    with archived.read_view() as view:
        job = view.job("A")
        assert job is not None
        assert view.find_expired(job, RetentionRule(after_ms=LATER_MS, runs=None), LATER_MS).item == prune.items[0]
    archived.apply(prune)
    assert archived.table("job_runs") == {}


def test_unfinished_and_recent_runs_stay(owned: Driver) -> None:
    owned.put(first_due_ms=DUES[0])
    owned.apply(fire(tick(DUES[0], DUES[1])), run_now("A", "n"))
    owned.apply(finish(manual("A", "n")))
    succeed(owned, DUES[1:])
    owned.apply(archive_all(owned, NOW_MS))
    assert len(stored(owned)) == 4
    wait(owned)
    owned.apply(archive_all(owned))
    assert stored(owned) == [run_id_of("A", DUES[0])]


def test_last_skipped_range_stays(owned: Driver) -> None:
    owned.put(first_due_ms=NOW_MS - 9)
    owned.apply(fire(tick(NOW_MS - 9, DUES[0], runs=(), skips=(skipped(NOW_MS - 9, NOW_MS - 1, 2),))))
    wait(owned)
    owned.apply(archive_all(owned))
    assert stored(owned) == [run_id_of("A", NOW_MS - 9)]


def test_runs_stay_unless_their_file_is_listed(owned: Driver) -> None:
    die(owned, "A")
    wait(owned)
    assert owned.apply(replace(archive_all(owned), file=a_file(1))).reply.code == "version_conflict"
    assert len(stored(owned)) == 1


def test_quarantined_job_keeps_its_runs(owned: Driver) -> None:
    die(owned, "A")
    wait(owned)
    with owned.machine.begin(write=True) as transaction:
        transaction.put(b"A", b"", db=transaction.tables.quarantine)
    owned.apply(archive_all(owned))
    assert len(owned.table("runs")) == 1


def test_run_that_changed_after_it_was_written_stays(owned: Driver) -> None:
    die(owned, "A")
    wait(owned)
    command, run_id = archive_all(owned), run_id_of("A", DUES[0])
    owned.apply(c.Redrive(now_ms=LATER_MS, run_id=run_id), command)
    owned.apply(finish(run_id, AttemptOutcome.FAILED, token=2))
    wait(owned, LATER_MS + DAY_MS)
    owned.apply(replace(command, now_ms=LATER_MS + DAY_MS))
    assert (stored(owned), owned.run(run_id).state) == ([run_id], RunState.DEAD)


def test_restored_run_is_redriven_with_a_new_token(owned: Driver) -> None:
    die(owned, "A")
    wait(owned)
    run = owned.run(run_id_of("A", DUES[0]))
    owned.apply(archive_all(owned))
    assert stored(owned) == []
    restore = c.RestoreRun(now_ms=LATER_MS, run=run, sequence=1)
    assert owned.apply(replace(restore, sequence=0)).reply.code == "version_conflict"
    owned.apply(restore, c.Redrive(now_ms=LATER_MS, run_id=run.run_id))
    assert owned.apply(restore).reply.code == "ok"
    assert (stored(owned), owned.run(run.run_id).token) == ([run.run_id], 2)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({}, "ok"),
        ({"state": RunState.SUCCEEDED}, "malformed"),
        ({"due_ms": 2}, "malformed"),
        ({"job_id": "B", "run_id": run_id_of("B", 1)}, "unknown_job"),
        ({"kind": RunKind.BACKFILL, "run_id": run_id_of("A", 1, RunKind.BACKFILL, "b")}, "unknown_backfill"),
    ],
)
def test_restore_is_validated(owned: Driver, fields: dict[str, Any], code: str) -> None:
    owned.put()
    assert owned.apply(c.RestoreRun(now_ms=NOW_MS, run=replace(DEAD_RUN, **fields), sequence=0)).reply.code == code


def test_scan_is_limited_by_id_and_due_time(owned: Driver) -> None:
    die(owned, "A")
    with owned.read_view() as view:
        assert list(view.stored_runs("", DUES[0])) == list(view.stored_runs("g", LATER_MS)) == []


def test_snapshot_lists_the_files_of_its_own_state(owned: Driver) -> None:
    change(owned, 0, added=FILE)
    with closing(owned.machine.open_snapshot()) as snapshot:
        change(owned, 1, removed=(FILE,))
        assert snapshot.history_files() == [FILE]


def test_only_old_enough_runs_are_archivable(owned: Driver) -> None:
    die(owned, "A")
    run = owned.run(run_id_of("A", DUES[0]))
    with owned.read_view() as view:
        assert [view.is_archivable(a_job(), run, at_ms) for at_ms in (NOW_MS, LATER_MS)] == [False, True]


def test_retention_of_a_job_overrides_its_team_and_the_cluster() -> None:
    team = Team(team="t", keep_days=2, keep_runs=5)
    assert retention_rule(a_job(), None, 3, 9 * DAY_MS, ()) == (6 * DAY_MS, None)
    assert retention_rule(a_job(), team, 3, 9 * DAY_MS, ()) == (7 * DAY_MS, 5)
    assert retention_rule(a_job(keep_days=1, keep_runs=4), team, 3, 9 * DAY_MS, ()) == (8 * DAY_MS, 4)


def test_backfill_of_a_deleted_job_is_kept_as_long_as_its_archived_runs(owned: Driver) -> None:
    owned.put(first_due_ms=None)
    owned.apply(c.StartBackfill(now_ms=NOW_MS, backfill_id="b", job_id="A", from_ms=1, to_ms=9))
    owned.apply(c.CancelBackfill(now_ms=NOW_MS, backfill_id="b"), c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    with owned.read_view() as view:
        job = view.job("A")
        assert job is not None
        kept, expired = (view.find_expired(job, RetentionRule(at_ms, None), LATER_MS).item for at_ms in (0, LATER_MS))
    assert kept is None and expired is not None and expired.backfills == ("b",)


def test_ticks_after_a_clock_jump_keep_their_stubs_in_case_it_is_undone(owned: Driver) -> None:
    dues = [due_ms + DAY_MS for due_ms in DUES]
    owned.put(first_due_ms=dues[0])
    owned.apply(c.SetClock(now_ms=NOW_MS), c.SetClock(now_ms=NOW_MS + DAY_MS, synced=("n1",)))
    succeed(owned, dues, now_ms=NOW_MS + DAY_MS)
    owned.apply(*(c.SetClock(now_ms=at_ms + DAY_MS) for at_ms in range(NOW_MS, NOW_MS + 120_001, 10_000)))
    owned.apply(archive_all(owned, NOW_MS + DAY_MS + 120_000))
    assert (stored(owned), len(owned.table("job_runs"))) == ([], len(dues))


@pytest.mark.plants_bug
def test_a_failure_quarantines_only_the_job_of_the_run(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    owned.put(first_due_ms=DUES[0])
    succeed(owned, DUES)
    command = archive_all(owned)
    monkeypatch.setattr(archive, "unchanged_run", Mock(side_effect=RuntimeError))
    owned.apply(command)
    with owned.read_view() as view:
        assert [job.job_id for job in view.quarantined_jobs()] == ["A"]
