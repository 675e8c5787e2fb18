"""A job's history is bounded, pauses do not push its definitions out, and each version has its author."""

from typing import Any

import pytest

from statemachine.jobs.versions import JobHistory
from statemachine.model import limits
from statemachine.model.records import Team
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.statemachine.driver import NOW_MS, Driver, put_job

RECENT = limits.JOB_VERSIONS_KEPT_MAX + 1
LARGE = b'"' + b"x" * 60_000 + b'"'


def history(driver: Driver) -> JobHistory:
    with driver.read_view() as view:
        return view.job_history("A")


def numbers(driver: Driver) -> list[int]:
    return [job.version for job in history(driver).versions]


def pause(**fields: Any) -> c.PauseJob:
    return c.PauseJob(**{"now_ms": NOW_MS, "job_id": "A"} | fields)


def resume(version: int, now_ms: int = NOW_MS) -> c.ResumeJob:
    return c.ResumeJob(now_ms=now_ms, job_id="A", expected_version=version, first_due_ms=NOW_MS + 1000)


def edit(driver: Driver, first: int, last: int, **fields: Any) -> None:
    driver.apply(*(put_job(version=n, updated_ms=NOW_MS + n, **fields) for n in range(first, last + 1)))


def toggle(driver: Driver, first: int, last: int) -> None:
    for n in range(first, last, 2):
        driver.apply(pause(now_ms=NOW_MS + n), resume(n, NOW_MS + n + 1))


def test_each_version_has_its_own_author_and_outlives_the_job(owned: Driver) -> None:
    commands = {"ann": put_job(), "bob": put_job(version=2, restored_version=1), "cat": pause()}
    for name, command in commands.items():
        owned.apply(c.Audited(now_ms=NOW_MS, caller_id=name, caller=name, address="", command=encode_command(command)))
    owned.apply(resume(3), c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    assert [(job.updated_by, job.change, job.restored_version) for job in history(owned).versions] == [
        ("token:*/ann", None, None),
        ("token:*/bob", "edit", 1),
        ("token:*/cat", "pause", None),
        (None, "resume", None),
    ]


@pytest.mark.parametrize("forged", [{"updated_by": "ann"}, {"change": "pause"}, {"paused_until_ms": NOW_MS}])
def test_a_put_cannot_set_what_the_state_machine_records(owned: Driver, forged: dict[str, Any]) -> None:
    assert owned.put(**forged).code == "malformed"


@pytest.mark.slow
def test_pauses_do_not_push_definitions_out(owned: Driver) -> None:
    edit(owned, 1, 3)
    toggle(owned, 4, 203)
    first = 204 - RECENT - limits.OLDER_PAUSES_KEPT_MAX
    assert numbers(owned) == [1, 2, 3, *range(first, 204)]
    assert (history(owned).from_ms, history(owned).complete_from_ms) == (NOW_MS + 1, NOW_MS + first)


def test_nothing_is_kept_from_before_a_dropped_definition(owned: Driver) -> None:
    edit(owned, 1, 1)
    toggle(owned, 2, 5)
    edit(owned, 6, 100)
    assert numbers(owned) == list(range(101 - RECENT - limits.OLDER_EDITS_KEPT_MAX, 101))


def test_large_versions_are_limited_by_size(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    edit(owned, 1, 10, args=LARGE)
    toggle(owned, 11, 40)
    assert numbers(owned)[:-RECENT] == [7, 8, 9, 10]
    monkeypatch.setattr("statemachine.jobs.versions.OLDER_VERSIONS_BYTES_MAX", 1)
    toggle(owned, 41, 42)
    assert numbers(owned)[:-RECENT] == [9, 10]


def test_the_end_of_a_pause_is_indexed_through_every_change(owned: Driver) -> None:
    owned.put()
    for command, until_ms in (
        (pause(until_ms=NOW_MS + 5, reason="why"), NOW_MS + 5),
        (put_job(version=3), NOW_MS + 5),
        (pause(until_ms=NOW_MS + 9), NOW_MS + 9),
        (pause(), None),
        (pause(until_ms=NOW_MS + 7), NOW_MS + 7),
        (resume(6), None),
        (pause(until_ms=NOW_MS + 8), NOW_MS + 8),
        (c.DeleteJob(now_ms=NOW_MS, job_id="A"), None),
    ):
        assert owned.apply(command).reply.code == "ok"
        with owned.read_view() as view:
            assert list(view.job_index().pause_ends()) == ([] if until_ms is None else [(until_ms, "A", "t")])
    assert history(owned).versions[5].pause_reason == "why"


def test_a_late_resume_counts_from_the_end_of_the_pause_and_needs_no_grant(owned: Driver) -> None:
    owned.apply(put_job(target=HttpTarget(url="http://a/")), pause(until_ms=NOW_MS + 500))
    owned.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", target_types=())))
    assert owned.apply(resume(2)).reply.code == "target_not_granted"
    assert owned.apply(resume(2, NOW_MS + 9000)).reply.code == "ok"
    job = history(owned).versions[-1]
    assert job.updated_ms == job.interruptions[-1].until_ms == NOW_MS + 500
