"""Skipped ranges: each is one record, and no tick is counted twice."""

import pytest
from msgspec.structs import replace

from statemachine.jobs.skips import is_skip_from
from statemachine.protocol.commands import FireRun, PauseJob, RenewSession, Reschedule, RescheduleItem, ResumeJob
from statemachine.store.keys import run_id_of
from statemachine.store.schedule_cursor import skipped_until
from tests.support.statemachine.driver import NOW_MS, Driver, fire, skipped, tick

SECOND = 1000


def at(seconds: int) -> FireRun:
    return FireRun(due_ms=NOW_MS + seconds * SECOND, release_ms=NOW_MS + seconds * SECOND)


def test_an_update_cannot_revisit_a_skipped_range(owned: Driver) -> None:
    """Found by the simulator: an update computed before an outage made the missed ticks count twice."""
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


def test_a_range_does_not_count_ticks_that_have_a_record(owned: Driver) -> None:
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
    # The run inside the range does not hide it from a stale update.
    assert owned.put("A", now_ms=late_ms, version=3, first_due_ms=NOW_MS + 4 * SECOND).code == "not_due"


def test_a_range_never_overwrites_a_record(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.put("A", version=2, first_due_ms=NOW_MS + SECOND)
    blind = skipped(NOW_MS + SECOND, NOW_MS + 2 * SECOND, 2, "calendar")
    item = tick(NOW_MS + SECOND, NOW_MS + 3 * SECOND, version=2, runs=(), skips=(blind,))
    assert owned.apply(fire(item)).reply.codes == ("not_due",)


def test_the_search_for_a_range_does_not_read_old_history(owned: Driver) -> None:
    owned.put("A", first_due_ms=at(-990).due_ms)
    owned.apply(fire(tick(at(-990).due_ms, at(1).due_ms, runs=(at(-990), at(-900), at(-100)))))
    read: list[str] = []
    with owned.machine.begin() as transaction:
        assert skipped_until(transaction, transaction.tables, read.append, "A", NOW_MS) is None
    assert len(read) == 2


def test_a_range_is_found_behind_the_runs_that_bursts_fired_far_ahead(owned: Driver) -> None:
    owned.put("A", first_due_ms=at(200).due_ms)
    owned.apply(fire(tick(at(200).due_ms, at(600).due_ms, runs=(at(200), at(400)))))
    owned.put("A", version=2, first_due_ms=at(1).due_ms)
    closed = skipped(at(1).due_ms, at(500).due_ms, 500, "calendar", recorded=2)
    item = tick(at(1).due_ms, at(501).due_ms, version=2, runs=(), skips=(closed,))
    assert owned.apply(fire(item)).reply.codes == ("ok",)
    assert owned.put("A", version=3, first_due_ms=at(450).due_ms).code == "not_due"


def test_a_resume_cannot_revisit_a_skipped_range(owned: Driver) -> None:
    owned.put("A")
    closed = skipped(NOW_MS + SECOND, NOW_MS + 3 * SECOND, 3, "calendar")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 4 * SECOND, runs=(), skips=(closed,))))
    owned.apply(PauseJob(now_ms=NOW_MS, job_id="A"))
    resume = ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=NOW_MS + 2 * SECOND)
    assert owned.apply(resume).reply.code == "not_due"
    resume = ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=NOW_MS + 4 * SECOND)
    assert owned.apply(resume).reply.code == "ok"


def test_a_range_is_never_rearmed(owned: Driver) -> None:
    owned.put("A")
    closed = skipped(NOW_MS + SECOND, NOW_MS + 3 * SECOND, 3, "paused")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 4 * SECOND, runs=(), skips=(closed,))))
    rewind = RescheduleItem(
        job_id="A", version=1, action="rewind", stored_ms=NOW_MS + 4 * SECOND, next_ms=NOW_MS + SECOND
    )
    owned.apply(Reschedule(now_ms=NOW_MS, items=(rewind,)))
    assert owned.apply(fire(tick(NOW_MS + SECOND, version=2))).reply.codes == ("ok",)
    assert owned.run(run_id_of("A", NOW_MS + SECOND)).count == 3


@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [
        ("from_ms", 0, -1),
        ("from_ms", 19, 20),
        ("until_ms", 20, 21),
        ("count", 1, 0),
        ("count", 11, 12),
        ("recorded", 0, -1),
        ("recorded", 2, 3),
        ("offset_ms", 0, -1),
        ("offset_ms", 10, 11),
    ],
)
def test_limits_of_a_skipped_range(field: str, valid: int, invalid: int) -> None:
    ranges = [replace(skipped(10, 20, 2), **{field: value}) for value in (valid, invalid)]
    assert [is_skip_from(ticks, ticks.from_ms, 20) for ticks in ranges] == [True, False]
