"""No tick of release 0.6.0 is lost in the conversion, and none that it had withdrawn comes back.

The rows have the shapes that the release writes. Job A ticks every 10 s, and a tick is due 8 s later.
"""

from struct import pack
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from node.policy.resume_point import resume_point
from node.policy.timeline import spec_of, timeline_of
from statemachine.model.records import Job, Run, RunKind, RunState, SkipReason, Withdrawal
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run, encode
from statemachine.runs.lifecycle import skip
from statemachine.store.job_rows import pack_row
from statemachine.store.keys import RunKey, archive_key, run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, a_job, fire, tick
from tests.support.statemachine.old_rows import clear_tables, convert_from, put_rows, set_fields, unshelve
from tests.support.statemachine.timeline import Timeline

EVERY_10_S = {"expressions": ("@every 10s",)}
TICK_MS, NEXT_MS = NOW_MS, NOW_MS + 10_000
DUE_MS = TICK_MS + 8000
CHANGE_MS = TICK_MS + 3000
EDIT_MS = NOW_MS - 5000
RUN = run_id_of("A", TICK_MS)
PAUSED, SUPERSEDED = SkipReason.PAUSED, SkipReason.SUPERSEDED
NOWHERE = {"zone": "none"}


def job_of(driver: Driver) -> Job:
    with driver.read_view() as view:
        return view.job("A")


def store_as_version_6(driver: Driver, old_fields: dict[str, Any], **fields: Any) -> None:
    """Change job A, and give it fields that a job no longer has."""
    unshelve(driver)
    stored = encode(replace(job_of(driver), **fields))
    value = msgspec.msgpack.decode(stored[1:]) | old_fields
    put_rows(driver, "jobs", {b"A": stored[:1] + msgspec.msgpack.encode(value)})


def fire_ahead(driver: Driver, **fields: Any) -> Run:
    """Fire a tick that waits for its jitter, and return its run. Version 6 stored no `jitter_until_ms` for it."""
    driver.put(first_due_ms=TICK_MS, jitter_s=30, **EVERY_10_S, **fields)
    assert driver.apply(fire(tick(TICK_MS, NEXT_MS, release_ms=DUE_MS))).reply.codes == ("ok",)
    set_fields(driver, "runs", decode_run, jitter_until_ms=None)
    return driver.run(RUN)


def pause_as_version_6(driver: Driver, cutoffs: list[Any] | None, **fields: Any) -> None:
    """Pause job A, but leave its cursor after the tick and its run unvisited."""
    job = job_of(driver)
    paused = {"version": 2, "change": "pause", "paused_ms": CHANGE_MS, "updated_ms": CHANGE_MS, "first_due_ms": NEXT_MS}
    store_as_version_6(driver, {"cutoffs": cutoffs}, **(paused | fields))
    put_rows(driver, "job_archive", {archive_key("A", 1): encode(job)})
    clear_tables(driver, "due")
    put_rows(driver, "paused_jobs", {b"A": b""})


def cutoff(version: int, reason: SkipReason, at_ms: int = CHANGE_MS) -> tuple[int, str, int, int]:
    return version, reason.value, at_ms, 0


def skip_as_paused(driver: Driver) -> None:
    Timeline(driver).in_apply(lambda ctx: skip(ctx, ctx.listed_run(RUN), PAUSED.value))


def resume(driver: Driver, since: Any, now_ms: int) -> None:
    Timeline(driver).wait((now_ms - NOW_MS) // 1000)
    job = job_of(driver)
    with driver.read_view() as view:
        point = resume_point(view, job, since, now_ms)
    command = c.ResumeJob(now_ms=now_ms, job_id="A", expected_version=job.version, **point._asdict())
    assert driver.apply(command).reply.code == "ok"


# A pause


@pytest.mark.parametrize("is_visited", [False, True])
@pytest.mark.parametrize("cutoffs", [[cutoff(2, PAUSED)], None], ids=["version 6", "version 5"])
def test_tick_that_waited_for_its_jitter_runs_after_a_resume_from_the_pause(
    owned: Driver, is_visited: bool, cutoffs: list[Any] | None
) -> None:
    fire_ahead(owned, all_nodes=True)
    pause_as_version_6(owned, cutoffs)
    if is_visited:
        skip_as_paused(owned)
    convert_from(owned, 6)
    assert job_of(owned).first_due_ms == TICK_MS
    resume(owned, "paused_at", TICK_MS + 4000)
    owned.apply(fire(tick(TICK_MS, NEXT_MS, release_ms=DUE_MS, version=3), now_ms=TICK_MS + 4000))
    run = owned.run(RUN)
    assert (run.state, run.job_version, run.withdrawal) == (RunState.SCHEDULED, 3, None)
    invariants.check(owned)


def test_plain_resume_skips_the_withdrawn_tick_and_records_it_once(owned: Driver) -> None:
    fire_ahead(owned, all_nodes=True)
    pause_as_version_6(owned, [cutoff(2, PAUSED)])
    convert_from(owned, 6)
    resume(owned, "now", NEXT_MS + 9999)
    owned.apply(c.Release(now_ms=NEXT_MS + 9999, run_id=RUN, token=0))
    records = [(run.due_ms, run.reason, run.count) for run in map(decode_run, owned.table("runs").values())]
    assert records == [(TICK_MS, "paused", 1), (NEXT_MS, "paused", 1)]


def test_tick_that_was_due_at_the_pause_is_kept(owned: Driver) -> None:
    fire_ahead(owned, run_on=NOWHERE)
    pause_as_version_6(owned, [cutoff(2, PAUSED, DUE_MS)], paused_ms=DUE_MS)
    convert_from(owned, 6)
    assert (owned.run(RUN).withdrawal, job_of(owned).first_due_ms) == (None, NEXT_MS)


def test_new_end_of_a_pause_still_moves_the_cursor_back(owned: Driver) -> None:
    fire_ahead(owned)
    pause_as_version_6(owned, [cutoff(2, PAUSED)], version=3, updated_ms=CHANGE_MS + 1, paused_until_ms=NEXT_MS)
    convert_from(owned, 6)
    assert job_of(owned).first_due_ms == TICK_MS


def test_new_end_of_a_pause_does_not_bring_back_the_time_of_a_moved_job(owned: Driver) -> None:
    fire_ahead(owned)
    moved = {"expressions": (), "run_at_ms": NEXT_MS + 5000, "first_due_ms": NEXT_MS + 5000}
    pause_as_version_6(owned, [cutoff(2, PAUSED), cutoff(3, SUPERSEDED, CHANGE_MS + 1)], version=4, **moved)
    convert_from(owned, 6)
    assert owned.run(RUN).is_withdrawn
    assert job_of(owned).first_due_ms == NEXT_MS + 5000


@pytest.mark.parametrize("is_visited", [False, True])
def test_second_pause_does_not_bring_back_what_a_resume_has_dropped(owned: Driver, is_visited: bool) -> None:
    fire_ahead(owned, run_on=NOWHERE)
    drop = (3, PAUSED.value, -1, -1)
    pause_as_version_6(owned, [cutoff(2, PAUSED), drop, cutoff(4, PAUSED, NEXT_MS)], version=4, paused_ms=NEXT_MS)
    if is_visited:
        skip_as_paused(owned)
    convert_from(owned, 6)
    assert job_of(owned).first_due_ms == NEXT_MS
    assert owned.run(RUN).is_withdrawn != is_visited


def test_job_that_was_created_paused_has_no_cutoff(owned: Driver) -> None:
    owned.put(**EVERY_10_S)
    pause_as_version_6(owned, [], change="edit")
    convert_from(owned, 6)
    assert job_of(owned).first_due_ms == NEXT_MS


# Runs that a node held


def fire_again(driver: Driver) -> None:
    """Let version 2 fire the held tick with a later release."""
    set_fields(driver, "runs", decode_run, rearm_release_ms=DUE_MS + 500)
    with driver.read_view() as view:
        row_key = view.job_rows("A").key_of(RunKey(TICK_MS, "A", RunKind.SCHEDULED, ""))
    put_rows(driver, "job_runs", {row_key: pack_row(2, NEXT_MS)})


def hand_back(driver: Driver) -> Run:
    assert driver.apply(c.Withdraw(now_ms=NOW_MS, run_id=RUN, token=1)).reply.code == "ok"
    return driver.run(RUN)


@pytest.mark.parametrize("is_fired_again", [False, True])
def test_withdrawn_claim_runs_only_if_its_tick_was_fired_again(owned: Driver, is_fired_again: bool) -> None:
    assert fire_ahead(owned).state is RunState.CLAIMED
    store_as_version_6(owned, {"cutoffs": [cutoff(2, SUPERSEDED)]}, version=2, first_due_ms=NEXT_MS)
    if is_fired_again:
        fire_again(owned)
    convert_from(owned, 6)
    run = hand_back(owned)
    if is_fired_again:
        assert (run.state, run.release_ms) == (RunState.SCHEDULED, DUE_MS + 500)
    else:
        assert (run.state, run.reason) == (RunState.SKIPPED, "superseded")


def test_claim_that_was_fired_again_and_then_paused_is_not_lost(owned: Driver) -> None:
    fire_ahead(owned)
    fire_again(owned)
    pause_as_version_6(owned, [cutoff(2, SUPERSEDED), cutoff(3, PAUSED)], version=3)
    convert_from(owned, 6)
    assert owned.run(RUN).withdrawal == Withdrawal(PAUSED)
    assert job_of(owned).first_due_ms == TICK_MS


# Jitter


def test_run_keeps_the_jitter_that_an_edit_has_removed(owned: Driver) -> None:
    fire_ahead(owned, all_nodes=True)
    put_rows(owned, "job_archive", {archive_key("A", 1): encode(job_of(owned))})
    store_as_version_6(owned, {"cutoffs": [(2, SUPERSEDED.value, CHANGE_MS, CHANGE_MS)]}, version=2, jitter_s=0)
    convert_from(owned, 6)
    run = owned.run(RUN)
    assert (run.first_release_ms, run.withdrawal) == (DUE_MS, None)


@pytest.mark.parametrize("change", ["pause", "edit"])
def test_change_after_the_upgrade_loses_none_of_the_ticks_that_wait_at_once(owned: Driver, change: str) -> None:
    """Jitter did not wrap at the next tick."""
    ticks_ms = range(TICK_MS - 20_000, NEXT_MS, 10_000)
    owned.put(first_due_ms=ticks_ms[0], jitter_s=30, all_nodes=True, **EVERY_10_S)
    for tick_ms in ticks_ms:
        owned.apply(fire(tick(tick_ms, tick_ms + 10_000, release_ms=tick_ms + 25_000)))
    set_fields(owned, "runs", decode_run, jitter_until_ms=None)
    convert_from(owned, 6)
    if change == "pause":
        owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
        assert job_of(owned).first_due_ms == ticks_ms[0]
    else:
        assert owned.put(version=2, first_due_ms=NEXT_MS, ticks_after_ms=NOW_MS, all_nodes=True).code == "ok"
    expected = RunState.SKIPPED if change == "pause" else RunState.SCHEDULED
    assert [owned.run(run_id_of("A", tick_ms)).state for tick_ms in ticks_ms] == [expected] * 3


# Edits of a job with unfired ticks


def convert_edited(driver: Driver, is_job_paused: bool, old_fields: dict[str, Any], **fields: Any) -> Job:
    """Convert a job that was edited 35 s after its first unfired tick, in its own pause or in the cluster's."""
    first_ms = EDIT_MS - 35_000
    driver.put(first_due_ms=first_ms, ticks_after_ms=first_ms - 1, **EVERY_10_S)
    cutoffs = [cutoff(2, PAUSED, first_ms - 1), cutoff(3, SUPERSEDED, EDIT_MS)]
    if is_job_paused:
        pause_as_version_6(driver, cutoffs, paused_ms=first_ms - 1, first_due_ms=first_ms)
    store_as_version_6(driver, {"cutoffs": cutoffs} | old_fields, version=3, change="edit", **fields)
    convert_from(driver, 6)
    return job_of(driver)


def ticks_of(job: Job) -> list[float]:
    """Return the ticks from the cursor to 10 s after the edit, in seconds from the edit."""
    ticks_ms = timeline_of(job).ticks.between(job.first_due_ms - 1, EDIT_MS + 10_000, 100)
    return [(tick_ms - EDIT_MS) / 1000 for tick_ms in ticks_ms]


def settings_at(job: Job, offset_s: int) -> tuple[tuple[str, ...], int | None]:
    part = next((one for one in job.earlier_schedules if EDIT_MS + offset_s * 1000 <= one.until_ms), job)
    return part.exclude_calendars, part.max_runs


REPLACED = {"earlier_schedules": [(EDIT_MS - 35_001, EDIT_MS, msgspec.json.encode(spec_of(a_job(**EVERY_10_S))))]}
in_either_pause = pytest.mark.parametrize("is_job_paused", [True, False], ids=["job pause", "cluster pause"])


@in_either_pause
def test_new_schedule_starts_at_its_edit(owned: Driver, is_job_paused: bool) -> None:
    job = convert_edited(owned, is_job_paused, REPLACED, expressions=("@every 4s",), jitter_s=3)
    assert ticks_of(job) == [-35, -25, -15, -5, 1, 5, 9]
    assert job.earlier_schedules[0].jitter_s == 3


@in_either_pause
def test_new_calendar_and_lower_limit_start_at_their_edits(owned: Driver, is_job_paused: bool) -> None:
    old = {"calendars_added": [("new", EDIT_MS - 20_000)], "earlier_max_runs": [(EDIT_MS, None)]}
    job = convert_edited(owned, is_job_paused, old, exclude_calendars=("old", "new"), max_runs=1)
    assert ticks_of(job) == [-35, -25, -15, -5, 5]
    expected = [(("old",), None), (("old", "new"), None), (("old", "new"), 1)]
    assert [settings_at(job, offset_s) for offset_s in (-25, -15, 5)] == expected


@pytest.mark.parametrize(("run_at_s", "expected"), [(-15, [-35, -25, -15, -5]), (-20, [-35, -25, -20, -15, -5])])
def test_run_at_among_the_unfired_ticks_counts_once(owned: Driver, run_at_s: int, expected: list[int]) -> None:
    old = REPLACED | {"calendars_added": [("new", EDIT_MS + 2000)]}
    one_off = {"expressions": (), "run_at_ms": EDIT_MS + run_at_s * 1000, "exclude_calendars": ("new",)}
    job = convert_edited(owned, True, old, **one_off)
    assert ticks_of(job) == expected
    assert settings_at(job, run_at_s) == ((), None)


def test_one_off_job_that_was_moved_into_the_past_keeps_its_tick(owned: Driver) -> None:
    run_at_ms = EDIT_MS - 35_000
    assert ticks_of(convert_edited(owned, False, {}, expressions=(), run_at_ms=run_at_ms)) == [-35]


# max_runs


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize("stopped_ms", [NEXT_MS, None], ids=["version 6", "version 5"])
def test_cancelling_the_reserved_run_restarts_a_stopped_job(
    owned: Driver, is_paused: bool, stopped_ms: int | None
) -> None:
    fire_ahead(owned, max_runs=1, run_on=NOWHERE)
    put_rows(owned, "run_counts", {b"A": pack(">QQQQ", 1, 1, 1, NEXT_MS)})
    store_as_version_6(owned, {}, stopped_ms=stopped_ms)
    if is_paused:
        pause_as_version_6(owned, [cutoff(2, PAUSED, DUE_MS)], first_due_ms=None)
    convert_from(owned, 6)
    assert owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=RUN)).reply.code == "ok"
    assert owned.table("run_counts") == {b"A": pack(">QQ", 0, 1)}
    assert (job_of(owned).first_due_ms, len(owned.table("due"))) == (NEXT_MS, not is_paused)


def test_stop_of_an_earlier_version_does_not_restart_the_job(owned: Driver) -> None:
    fire_ahead(owned, max_runs=1, run_on=NOWHERE)
    put_rows(owned, "run_counts", {b"A": pack(">QQQQ", 1, 1, 1, NEXT_MS)})
    store_as_version_6(owned, {"cutoffs": []}, version=2, stopped_ms=None)
    convert_from(owned, 6)
    assert job_of(owned).stopped_ms is None
