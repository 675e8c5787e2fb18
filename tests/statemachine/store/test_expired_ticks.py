"""The record of the due times whose history files were removed."""

from typing import Any

from statemachine.model.history_files import DAY_MS
from statemachine.model.limits import EXPIRED_SPANS_MAX
from statemachine.model.records import Team
from statemachine.protocol import commands as c
from statemachine.store.expired_ticks import Span, files_scope, team_scope
from tests.support.statemachine.driver import NOW_MS, Driver
from tests.support.statemachine.history import a_file


def change(driver: Driver, at_ms: int | None, *removed: Any) -> Any:
    """Replace files with one that has a run at `at_ms`, or with none."""
    with driver.read_view() as view:
        sequence = view.history_status().sequence
    added = None if at_ms is None else a_file(sequence, at_ms, ended_ms=at_ms)
    command = c.ChangeHistoryFiles(now_ms=NOW_MS, sequence=sequence, added=added, removed=removed)
    assert driver.apply(command).reply.code == "ok"
    return added


def expired(driver: Driver, scope: str = files_scope(None)) -> list[Span]:
    with driver.read_view() as view:
        return view.tick_index().expired(scope)


def test_a_merge_expires_nothing(owned: Driver) -> None:
    merged = change(owned, 5, change(owned, 5), change(owned, 5))
    assert expired(owned) == []
    change(owned, 5, merged)
    assert expired(owned) == [(5, 5)]


def test_the_oldest_spans_are_joined(owned: Driver) -> None:
    for at_ms in range(EXPIRED_SPANS_MAX + 2):
        change(owned, None, change(owned, at_ms))
    assert expired(owned) == [(0, 2), *((at_ms, at_ms) for at_ms in range(3, EXPIRED_SPANS_MAX + 2))]


def test_a_team_keeps_what_expired_under_its_earlier_settings(owned: Driver) -> None:
    file = change(owned, 5)
    owned.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="early", keep_days=2)))
    change(owned, None, file)
    owned.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", keep_days=0.01)))
    assert (expired(owned, team_scope("early")), expired(owned, team_scope("t"))) == ([], [(5, 5)])
    owned.apply(c.DeleteTeam(now_ms=NOW_MS, team="t"))
    assert expired(owned, team_scope("t")) == [(0, NOW_MS - DAY_MS // 100)]


def test_job_ids_include_deleted_jobs(owned: Driver) -> None:
    for job_id in "ABC":
        owned.put(job_id=job_id, name=job_id)
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="B"), c.PauseJob(now_ms=NOW_MS, job_id="C"))
    with owned.read_view() as view:
        assert list(view.tick_index().job_ids(None, "")) == ["A", "B", "C"]
        assert list(view.tick_index().job_ids(None, "B")) == ["C"]
