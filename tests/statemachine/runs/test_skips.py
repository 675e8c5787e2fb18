"""Ranges of skipped ticks: one record each, and no tick is counted by two (I1, I2)."""

from __future__ import annotations

from statemachine.protocol.commands import FireRun, PauseJob, RenewSession, ResumeJob
from statemachine.runs.supersede import is_rearmed_by
from statemachine.store.keys import run_id_of
from statemachine.store.schedule_cursor import skipped_until
from tests.support.statemachine.driver import NOW_MS, Driver, a_job, fire, skipped, tick

SECOND = 1000


def at(seconds: int) -> FireRun:
    return FireRun(due_ms=NOW_MS + seconds * SECOND, release_ms=NOW_MS + seconds * SECOND)


def test_no_definition_comes_to_a_range_of_skipped_ticks_once_more(owned: Driver) -> None:
    """I2, found by a simulated seed: an update that was computed before an outage came to the ticks that the outage
    had cost, after they were recorded; the next range counted them again."""
    owned.put("A")
    late_ms = NOW_MS + 100 * SECOND
    owned.apply(RenewSession(now_ms=late_ms, node="n1", incarnation=1, renewal=1))
    missed = skipped(NOW_MS + SECOND, NOW_MS + 50 * SECOND, 50)
    item = tick(NOW_MS + SECOND, NOW_MS + 52 * SECOND, runs=(at(51),), skips=(missed,))
    assert owned.apply(fire(item, now_ms=late_ms)).reply.codes == ("ok",)
    assert owned.put("A", now_ms=late_ms, version=2, first_due_ms=NOW_MS + SECOND).code == "not_due"
    assert owned.put("A", now_ms=late_ms, version=2, first_due_ms=NOW_MS + 50 * SECOND).code == "not_due"
    with owned.read_view() as view:
        assert view.skipped_until_ms("A", NOW_MS + SECOND) == NOW_MS + 50 * SECOND
        assert view.skipped_until_ms("A", NOW_MS + 51 * SECOND) is None
    assert owned.put("A", now_ms=late_ms, version=2, first_due_ms=NOW_MS + 51 * SECOND).code == "ok"


def test_a_range_does_not_count_what_has_a_record_of_its_own(owned: Driver) -> None:
    """I2: a run that an earlier definition had made in the middle of the range stays its tick's record."""
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 4 * SECOND, runs=(at(1), at(3)))))
    owned.put("A", version=2, first_due_ms=NOW_MS + 2 * SECOND)
    late_ms = NOW_MS + 100 * SECOND
    owned.apply(RenewSession(now_ms=late_ms, node="n1", incarnation=1, renewal=1))
    missed = skipped(NOW_MS + 2 * SECOND, NOW_MS + 50 * SECOND, 49, recorded=1)
    item = tick(NOW_MS + 2 * SECOND, NOW_MS + 51 * SECOND, version=2, runs=(), skips=(missed,))
    assert owned.apply(fire(item, now_ms=late_ms)).reply.codes == ("ok",)
    assert owned.run(run_id_of("A", NOW_MS + 2 * SECOND)).count == 48
    assert owned.run(run_id_of("A", NOW_MS + 3 * SECOND)).until_ms is None
    # The run in its middle does not hide the range from an update that was computed before it.
    assert owned.put("A", now_ms=late_ms, version=3, first_due_ms=NOW_MS + 4 * SECOND).code == "not_due"


def test_a_range_never_overwrites_a_record(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.put("A", version=2, first_due_ms=NOW_MS + SECOND)
    blind = skipped(NOW_MS + SECOND, NOW_MS + 2 * SECOND, 2, "calendar")
    item = tick(NOW_MS + SECOND, NOW_MS + 3 * SECOND, version=2, runs=(), skips=(blind,))
    assert owned.apply(fire(item)).reply.codes == ("not_due",)


def test_the_search_for_a_range_does_not_read_old_history(owned: Driver) -> None:
    owned.put("A", first_due_ms=at(-300).due_ms)
    owned.apply(fire(tick(at(-300).due_ms, at(1).due_ms, runs=(at(-300), at(-200), at(-100)))))
    read: list[str] = []
    with owned.environment.begin() as transaction:
        assert skipped_until(transaction, owned.machine.tables(transaction), read.append, "A", NOW_MS) is None
    assert len(read) == 2


def test_a_resumed_job_does_not_come_to_a_range_of_skipped_ticks_once_more(owned: Driver) -> None:
    """I2: its calendar had closed some ticks ahead of their time, before it was paused."""
    owned.put("A")
    closed = skipped(NOW_MS + SECOND, NOW_MS + 3 * SECOND, 3, "calendar")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 4 * SECOND, runs=(), skips=(closed,))))
    owned.apply(PauseJob(now_ms=NOW_MS, job_id="A"))
    resume = ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=NOW_MS + 2 * SECOND)
    assert owned.apply(resume).reply.code == "not_due"
    resume = ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=NOW_MS + 4 * SECOND)
    assert owned.apply(resume).reply.code == "ok"


def test_a_range_is_never_made_anew(owned: Driver) -> None:
    """A job of an older build may stand inside a range of its own."""
    owned.put("A")
    closed = skipped(NOW_MS + SECOND, NOW_MS + 3 * SECOND, 3, "paused")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 4 * SECOND, runs=(), skips=(closed,))))
    assert not is_rearmed_by(owned.run(run_id_of("A", NOW_MS + SECOND)), a_job(version=2))
