"""CreateJobs has the effect of its creates, applied one by one."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from statemachine.jobs.put import SCANNED_AHEAD_MAX_MS
from statemachine.model.limits import IDEMPOTENCY_KEPT_MS
from statemachine.model.records import Team
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from statemachine.protocol.events import DueChanged
from statemachine.store.tables import TABLE_NAMES
from tests.support.statemachine.driver import NOW_MS, Driver, put_job

HTTP = HttpTarget(url="http://a/")


def audited(command: c.Command, team: str | None = "t") -> c.Audited:
    data = encode_command(command)
    return c.Audited(now_ms=NOW_MS, caller_id="T1", caller="ci", address="", command=data, caller_team=team)


def create_jobs(*creates: c.PutJob) -> c.CreateJobs:
    return c.CreateJobs(now_ms=NOW_MS, creates=creates)


def test_replies_and_state_equal_those_of_single_creates(driver: Driver, tmp_path: Path) -> None:
    creates = (
        put_job("A", key="batch:1", target=HTTP),
        put_job("B", name="job A"),
        put_job("C", key="batch:1"),
        put_job("D", priority=10),
        put_job("E", team="small", target=HTTP),
        put_job("F", team="small", expressions=("@daily", "@hourly")),
        put_job("G", team="small"),
        put_job("H", team="small", target=HTTP),
    )
    singly = Driver(tmp_path / "singly")
    for each in (driver, singly):
        each.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="small", max_jobs=1, target_types=())))
    replies = driver.apply(audited(create_jobs(*creates))).reply.replies
    codes = "ok name_taken existing malformed target_not_granted ok jobs_limit target_not_granted"
    assert [reply.code for reply in replies] == codes.split()
    assert list(replies) == singly.apply(*map(audited, creates)).replies
    assert {name for name in TABLE_NAMES if driver.table(name) != singly.table(name)} == {"results"}
    singly.environment.close()


def test_expired_keys_are_reused_and_pruned_as_by_single_creates(driver: Driver, tmp_path: Path) -> None:
    later_ms, singly = NOW_MS + IDEMPOTENCY_KEPT_MS + 1, Driver(tmp_path / "singly")
    creates = [replace(put_job(f"N{number}", key=f"k:{number}"), now_ms=later_ms) for number in (9, 1, 8)]
    for each in (driver, singly):
        each.apply(create_jobs(*(put_job(f"J{number}", key=f"k:{number}") for number in range(1, 10))))
    replies = driver.apply(c.CreateJobs(now_ms=later_ms, creates=tuple(creates))).reply.replies
    assert [reply.code for reply in replies] == ["ok"] * 3
    singly.apply(*creates)
    for name, rows in (("idempotency", 4), ("idempotency_times", 6)):  # Reused keys leave their old times to expire.
        assert len(driver.table(name)) == rows and driver.table(name) == singly.table(name)
    singly.environment.close()


def test_an_update_is_rejected(driver: Driver) -> None:
    driver.put("A")
    assert driver.apply(audited(create_jobs(put_job("B"), put_job("A", version=2)))).reply.code == "malformed"
    with driver.read_view() as view:
        assert [(job.job_id, job.version) for job in view.jobs()] == [("A", 1)]
        assert [(entry.verb, entry.code) for entry in view.audit_entries()] == [("create_jobs", "malformed")]


def test_the_owner_is_told_the_earliest_first_tick(owned: Driver) -> None:
    ticks = {"A": 3000, "B": 4000, "C": 2000, "D": 2000}
    outcome = owned.apply(create_jobs(*(put_job(name, first_due_ms=NOW_MS + ms) for name, ms in ticks.items())))
    assert [event.at_ms - NOW_MS for _, event in outcome.sent(DueChanged)] == [2000]


def test_a_tick_that_no_scan_has_reached_needs_no_event(owned: Driver) -> None:
    last_ms = NOW_MS + SCANNED_AHEAD_MAX_MS
    assert not owned.apply(put_job("A", first_due_ms=last_ms + 1)).sent(DueChanged)
    assert owned.apply(put_job("B", first_due_ms=last_ms)).sent(DueChanged)


def test_ids_and_names_in_use_are_found_among_free_ones(driver: Driver) -> None:
    driver.apply(create_jobs(*map(put_job, ("BB", "D", "F"))), c.DeleteJob(now_ms=NOW_MS, job_id="D"))
    creates = [*map(put_job, ("G", "F", "D", "B", "A", "A")), put_job("C", name="job BB"), put_job("E", name="job D")]
    codes = "ok version_conflict version_conflict ok ok version_conflict name_taken ok"
    assert [reply.code for reply in driver.apply(create_jobs(*creates)).reply.replies] == codes.split()


def test_rows_on_both_sides_of_the_scrub_position_keep_its_sum(driver: Driver) -> None:
    with driver.machine.begin(write=True) as transaction:
        table, ledger = transaction.tables.names, transaction.ledger
        ledger.scrub_table, ledger.scrub_key, ledger.scrub_sum = "names", b"b", 0
        transaction.insert_all([b"c", b"a", b"b"], [b"3", b"1", b"2"], db=table)
        transaction.save()
        assert ledger.scrub_sum == table.checksum(b"a", b"1") + table.checksum(b"b", b"2")
        ledger.check(table, transaction.scan(table, b"", 100).total)
        for key in (b"a", b"b", b"c"):
            transaction.delete(key, db=table)


def test_a_batch_key_of_version_1_is_recognized(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    driver.open()
    with monkeypatch.context() as patch:
        patch.setattr("statemachine.access.idempotency._line_key", lambda *_: None)
        driver.put("A", key="batch:1")
    assert (driver.put("B", key="batch:1").job_id, driver.put("C", key="batch:01").job_id) == ("A", "C")
    later_ms = NOW_MS + IDEMPOTENCY_KEPT_MS
    for renewal in range(1, 4):
        driver.renew(renewal=renewal, now_ms=later_ms)
    assert [driver.put(name, key="batch:1", now_ms=later_ms).job_id for name in "DE"] == ["D", "D"]
