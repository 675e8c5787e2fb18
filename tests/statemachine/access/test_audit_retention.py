"""A flood of requests removes neither earlier audit entries nor those of others, and the log stays bounded."""

from collections.abc import Callable

import pytest

from statemachine.access import audit_retention
from statemachine.model import limits
from statemachine.model.history_files import DAY_MS
from statemachine.model.records import AuditEntry
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.marks import long_cases
from tests.support.statemachine.driver import NOW_MS, Driver, put_job

DAILY, OVERFLOW, CALLERS = 16, 6, 6
NOTE = c.NoteAction(now_ms=NOW_MS, verb="note")


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = {"DAILY_MAX": DAILY, "OVERFLOW_MAX": OVERFLOW, "CALLERS_MAX": CALLERS, "CALLER_DAILY_MIN": 1}
    for name, value in sizes.items():
        monkeypatch.setattr(audit_retention, f"AUDIT_{name}", value)


@pytest.fixture
def old(driver: Driver) -> Driver:
    """A state with two entries that belong to no series, as after a conversion."""
    send(driver, NOTE, NOTE)
    [series] = driver.table("audit_series")
    with driver.machine.begin(write=True) as state:
        state.delete(series, db=state.tables.audit_series)
    return driver


def send(driver: Driver, *commands: c.Command, token: str = "T", team: str | None = "t", at_ms: int = NOW_MS) -> None:
    caller = {"caller_id": token, "caller": "ci", "address": "", "caller_team": team}
    driver.apply(*(c.Audited(now_ms=at_ms, command=encode_command(command), **caller) for command in commands))


def entries(driver: Driver) -> list[AuditEntry]:
    with driver.read_view() as view:
        return list(view.audit_entries_after(0))


def numbers(driver: Driver) -> list[int]:
    return [entry.number for entry in entries(driver)]


def removed(driver: Driver) -> dict[int, int]:
    with driver.read_view() as view:
        return {number: total for number in numbers(driver) if (total := view.audit_removed_after(number))}


def batch(*creates: c.PutJob) -> c.CreateJobs:
    return c.CreateJobs(now_ms=NOW_MS, creates=creates)


def delete(job_id: str) -> c.DeleteJob:
    return c.DeleteJob(now_ms=NOW_MS, job_id=job_id)


FLOODS: dict[str, Callable[[int], list[c.Command]]] = {
    "rejected creates": lambda n: [batch(put_job(f"F{n}", name="job A"), put_job(f"G{n}", name="job A"))],
    "accepted creates": lambda n: [batch(put_job(f"F{n}"), put_job(f"G{n}"))],
    "single creates": lambda n: [put_job(f"F{n}")],
    "repeated idempotency keys": lambda n: [put_job(f"F{n}", key="k", name="same")],
    "edits that change nothing": lambda n: [put_job("A", version=n + 2)],
    "pauses and resumes": lambda n: [
        c.PauseJob(now_ms=NOW_MS, job_id="A", expected_version=2 * n + 1),
        c.ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2 * n + 2, first_due_ms=None),
    ],
    "manual runs": lambda n: [c.RunNow(now_ms=NOW_MS, job_id="A", nonce=f"n{n}")],
    "rejected deletes": lambda n: [delete(f"F{n}")],
    "creates and deletes": lambda n: [put_job(f"F{n}"), delete(f"F{n}")],
    "huge values": lambda n: [put_job("F" * 5000, name="\U0001f4a3" * 5000, team="t" * 5000)],
}


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("flood", FLOODS)
@pytest.mark.parametrize("tokens", [50, *long_cases(1)])
@pytest.mark.parametrize("team", ["t", None])
def test_a_flood_removes_no_earlier_entry(
    driver: Driver, small: None, flood: str, tokens: int, team: str | None
) -> None:
    send(driver, put_job("A"), put_job("victim"), delete("victim"), token="T0", team=team)
    send(driver, *[NOTE] * (DAILY // 2 + OVERFLOW), team="other")
    send(driver, put_job("B"), token="admin", team=None)
    before = entries(driver)
    for number in range(100):
        send(driver, *FLOODS[flood](number), token=f"T{number % tokens}", team=team)
    assert entries(driver)[: len(before)] == before
    if team is not None or tokens == 1:  # Each token without a team has its own series.
        assert len(entries(driver)) <= len(before) + 2 * (DAILY + CALLERS + OVERFLOW)


@pytest.mark.slow
@pytest.mark.parametrize("flood", sorted(FLOODS.keys() - {"creates and deletes"}))
def test_a_deletion_between_two_floods_is_kept(driver: Driver, small: None, flood: str) -> None:
    send(driver, put_job("A"), put_job("victim"))
    for number in range(100):
        send(driver, *FLOODS[flood](number), *([delete("victim")] if number == 50 else []))
    assert ("delete_job", "victim", "ok") in [(entry.verb, entry.about, entry.code) for entry in entries(driver)]


@pytest.mark.long
def test_a_deletion_survives_90_000_rejected_creates_at_the_real_limits(driver: Driver) -> None:
    send(driver, put_job("A"), put_job("victim"), delete("victim"))
    rejected = batch(*[put_job("F", name="job A")] * 250)
    for _ in range(360):
        send(driver, rejected)
    kept = limits.AUDIT_DAILY_MAX // 2
    assert (entries(driver)[2].verb, len(entries(driver))) == ("delete_job", 3 + kept + limits.AUDIT_OVERFLOW_MAX)
    assert removed(driver) == {3 + kept: 90_000 - kept - limits.AUDIT_OVERFLOW_MAX}


def test_the_first_and_the_newest_entries_stay_and_the_rest_are_counted(driver: Driver, small: None) -> None:
    send(driver, batch(*(put_job(f"J{number}") for number in range(30))))
    send(driver, put_job("K"))
    assert numbers(driver) == [*range(1, 9), *range(26, 32)]
    assert removed(driver) == {8: 17}


def test_a_flooding_token_leaves_an_allowance_for_the_others_of_its_team(driver: Driver, small: None) -> None:
    for token in "ABCDEFG":
        send(driver, *[NOTE] * 20, token=token)
    send(driver, *[NOTE] * 20, token="A")
    assert "".join(entry.caller_id for entry in entries(driver)) == "AAAAAAAABBBBCCDEF" + "A" * OVERFLOW
    assert list(removed(driver).values()) == [26, 16, 18, 19, 19, 19]


def test_the_allowance_is_renewed_once_a_day(driver: Driver, small: None) -> None:
    for at_ms in (DAY_MS - 1, DAY_MS, DAY_MS - 1, DAY_MS):
        send(driver, *[NOTE] * 20, at_ms=at_ms)
    assert numbers(driver) == [*range(1, 9), *range(21, 29), *range(75, 81)]


def test_the_allowance_is_renewed_after_the_time_returns_from_the_future(driver: Driver, small: None) -> None:
    for at_ms in (100 * DAY_MS, NOW_MS):
        send(driver, *[NOTE] * 20, at_ms=at_ms)
    assert numbers(driver) == [*range(1, 9), *range(21, 29), *range(35, 41)]


def test_expiry_leaves_no_rows_behind(old: Driver, small: None) -> None:
    send(old, *[NOTE] * 20)
    for _ in range(DAILY // 2):
        send(old, NOTE, team="later", at_ms=NOW_MS + limits.AUDIT_KEPT_MS)
    assert {entry.caller_team for entry in entries(old)} == {"later"}
    sizes = [len(old.table(f"audit_{name}")) for name in ("series", "overflow", "removed")]
    assert sizes == [1, 0, 0]


def test_entries_without_a_series_survive_a_flood(old: Driver, small: None) -> None:
    send(old, *[NOTE] * 100)
    assert numbers(old)[:2] == [1, 2]


@pytest.mark.parametrize(
    ("flood", "command"),
    [
        ("single creates", put_job("victim", version=2)),
        ("edits that change nothing", put_job("new")),
        ("rejected creates", put_job("new")),
        ("single creates", put_job("new", name="job A")),
    ],
)
def test_creates_edits_and_rejections_do_not_displace_each_other(
    driver: Driver, small: None, flood: str, command: c.PutJob
) -> None:
    send(driver, put_job("A"), put_job("victim"), *(one for n in range(DAILY) for one in FLOODS[flood](n)), command)
    entry = entries(driver)[-1]
    send(driver, *(one for n in range(DAILY, 2 * DAILY) for one in FLOODS[flood](n)))
    assert entry in entries(driver)
