"""Completed jobs and predicted replies. See also testdata/finished_jobs.txt."""

from typing import Any

import pytest

from statemachine.jobs import completed
from statemachine.machine import apply_to_overlay
from statemachine.model.job_spec import JobSource
from statemachine.model.records import Team
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, tick
from tests.support.statemachine.runs import finish

FINISHED: dict[str, Any] = {"after_completion": "delete", "first_due_ms": None}
SOURCE = JobSource(name="files:shop", keys=("jobs.yaml",))


def complete(driver: Driver, *names: str, **fields: Any) -> None:
    """Create a job for each name, and wait until it is deleted."""
    for name in names:
        job_id = f"J{driver.index}"
        driver.put(job_id, name=name, **fields)
        driver.put(job_id, name=name, version=2, **FINISHED, **fields)
        for _ in range(2):
            driver.renew(renewal=driver.index)
        assert driver.table("jobs") == {}


def remembered(driver: Driver) -> str:
    with driver.read_view() as view:
        return "".join(name for name in "abcd" if view.completed_job("t", name))


def test_only_the_newest_completed_jobs_are_remembered(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completed, "COMPLETED_JOBS_MAX", 3)
    complete(owned, *"abac", source=SOURCE)
    assert remembered(owned) == "abc"
    complete(owned, "d", max_runs=1)
    assert (remembered(owned), len(owned.table("completed_jobs"))) == ("acd", 6)


def test_a_job_without_a_source_or_limit_is_not_remembered(owned: Driver) -> None:
    complete(owned, "a")
    assert owned.table("completed_jobs") == {}


def test_one_off_that_was_put_by_name_is_not_created_again(owned: Driver) -> None:
    by_name: dict[str, Any] = {"is_put_by_name": True, "run_at_ms": 1000, "expressions": ()}
    first = f"J{owned.index}"
    complete(owned, "a", **by_name)
    again = owned.apply(put_job("A", name="a", **by_name, **FINISHED)).reply
    assert (again.code, again.job_id, owned.table("jobs")) == ("existing", first, {})
    complete(owned, "a", **by_name | {"run_at_ms": 2000})
    complete(owned, "b", **by_name)
    owned.put("B", name="a", after_completion="delete")
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="B"))
    with owned.read_view() as view:
        assert [view.job(job_id).is_completed for job_id in (first, "B")] == [True, False]


@pytest.mark.parametrize("at_ms", [NOW_MS - 500, NOW_MS + 1500])
@pytest.mark.parametrize("has_run", [True, False])
def test_deleted_one_off_has_completed_only_if_it_ran(owned: Driver, has_run: bool, at_ms: int) -> None:
    owned.put("A", after_completion="delete", run_at_ms=at_ms, first_due_ms=at_ms, expressions=())
    owned.apply(fire(tick(at_ms)))
    if has_run:  # perhaps early, on a node whose clock is ahead
        owned.apply(finish(run_id_of("A", at_ms)))
        owned.renew(renewal=owned.index)
    else:
        owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    with owned.read_view() as view:
        assert view.job("A").is_completed is has_run


@pytest.mark.parametrize(
    ("job_id", "fields", "code"),
    [
        ("C", {}, "ok"),
        ("C", {"name": "b"}, "name_taken"),
        ("C", {"tz": "x" * 999}, "malformed"),
        ("C", {"exclude_calendars": ("none",)}, "unknown_calendar"),
        ("C", {"target": HttpTarget(url="http://a")}, "target_not_granted"),
        ("A", {"name": "a", "version": 2, "first_due_ms": NOW_MS + 1000}, "ok"),
        ("A", {"name": "b", "version": 2}, "name_taken"),
        ("A", {"version": 2, "all_nodes": True, "overlap_policy": "skip"}, "runs_active"),
    ],
)
def test_the_predicted_reply_is_the_real_one(owned: Driver, job_id: str, fields: dict[str, Any], code: str) -> None:
    owned.put("A", name="a", overlap_policy="skip", first_due_ms=NOW_MS)
    owned.put("B", name="b")
    owned.apply(fire(tick(NOW_MS, NOW_MS + 1000)), c.PutTeam(now_ms=NOW_MS, team=Team(team="t", target_types=())))
    command = put_job(job_id, **fields)
    with owned.read_view() as view:
        predicted = decode_reply(apply_to_overlay(view.overlay(), "n1", encode_command(command)))
    assert (predicted.code, owned.apply(command).reply.code) == (code, code)
