"""Repair changes only overdue or inconsistent rows. See also testdata/repair_*.txt."""

import pytest
from hypothesis import given, settings
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, REPAIR_AFTER_MS, REPAIR_ITEMS_MAX
from statemachine.model.records import Run, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run, encode, encode_command
from statemachine.protocol.commands import HEALTHY, RepairItem
from statemachine.repair.defects import Defect
from statemachine.store.keys import U64, session_prefix, split_session_key
from statemachine.store.tables import TABLE_NAMES
from tests.support.marks import example_count, long_cases
from tests.support.statemachine.damage import REPAIR_TABLES, drop, find_stuck, put, repair_everything
from tests.support.statemachine.driver import NOW_MS, Driver, Proposal, fire, scratch_driver, tick
from tests.support.statemachine.random_histories import PROPOSALS, SLOW, proposals, random_history

HOUR_MS = 3_600_000
PROPOSAL_TABLES = ("results", "proposers")
"""The tables that record the proposal itself."""


def tables_after(driver: Driver, sent: list[c.Command]) -> dict[str, dict[bytes, bytes]]:
    """Return all tables as these commands would leave them, without committing."""
    proposal = Proposal(seq=driver.seq + 1, acknowledged=driver.seq, commands=[encode_command(item) for item in sent])
    with driver.environment.begin(write=True) as raw:
        driver.machine.apply(raw, index=driver.index + 1, proposal=proposal)
        transaction = driver.machine.wrap(raw)
        tables = transaction.tables
        found = {
            name: dict(transaction.cursor(db=getattr(tables, name)))
            for name in TABLE_NAMES
            if name not in PROPOSAL_TABLES
        }
        raw.abort()
    return found


def repair_codes(driver: Driver, now_ms: int) -> list[tuple[RepairItem, str]]:
    """Propose a repair of every row, and return each item with its code."""
    sent = repair_everything(driver, now_ms)
    outcome = driver.apply(*sent)
    return [
        pair
        for repair, reply in zip(sent, outcome.replies, strict=True)
        for pair in zip(repair.items, reply.codes, strict=True)
    ]


def is_overdue(driver: Driver, item: RepairItem, clock_ms: int) -> bool:
    """Return whether the row is past REPAIR_AFTER_MS, using only keys and sessions."""
    if item.table in ("timers", "deadlines", "due"):
        return U64.unpack_from(item.key)[0] + REPAIR_AFTER_MS < clock_ms
    if item.table == "ended_sessions":
        node, incarnation = split_session_key(item.key)
        with driver.read_view() as view:
            session = view.session(node)
        assert session is not None
        ended_ms = session.wall_ms if session.incarnation == incarnation else session.opened_ms
        return ended_ms + REPAIR_AFTER_MS < clock_ms
    return False


def play(history: list[list[int]]) -> None:
    """Apply a history, proposing a repair of every row periodically and again hours after its end."""
    with scratch_driver() as driver:
        for number, (sent, node, now_ms) in enumerate(proposals(driver, history), start=-1):
            driver.apply(*sent, node=node)
            if number % 10 == 0:
                check_healthy_rows_unchanged(driver, now_ms)
        check_repair_hours_later(driver, now_ms)


def check_healthy_rows_unchanged(driver: Driver, now_ms: int) -> None:
    sent = repair_everything(driver, now_ms)
    before = tables_after(driver, [replace(repair, items=()) for repair in sent])
    after = tables_after(driver, sent)
    with driver.read_view() as view:
        clock_ms = view.clock_ms() or 0
    if not any(is_overdue(driver, item, max(clock_ms, now_ms)) for repair in sent for item in repair.items):
        assert before == after


def check_repair_hours_later(driver: Driver, now_ms: int) -> None:
    with driver.read_view() as view:
        live = [session for session in view.sessions() if session.live]
    for hours in range(1, 4):
        at_ms = now_ms + hours * HOUR_MS
        # A larger step would not count as time that has passed.
        steps = [c.SetClock(now_ms=step_ms) for step_ms in range(at_ms - HOUR_MS, at_ms + 1, CLOCK_SKEW_MAX_MS)]
        renewals = [
            c.RenewSession(now_ms=at_ms, node=item.node, incarnation=item.incarnation, renewal=item.renewal + hours)
            for item in live
        ]
        driver.apply(*steps, *renewals)
        with driver.read_view() as view:
            clock_ms = view.clock_ms() or 0
        due = {(item.table, item.key): is_overdue(driver, item, clock_ms) for item in items_of(driver, at_ms)}
        for item, code in repair_codes(driver, at_ms):
            assert code == HEALTHY or due[item.table, item.key], (code, item)
            assert code not in (Defect.STRAY, Defect.MISSING, Defect.PARKED)
        invariants.check(driver)
    stuck = {table for table in REPAIR_TABLES if any(table == other for other, _ in found(driver))}
    assert stuck <= {"due"}, "only a tick without an eligible owner may stay stuck"


def items_of(driver: Driver, now_ms: int) -> list[RepairItem]:
    return [item for repair in repair_everything(driver, now_ms) for item in repair.items]


def found(driver: Driver) -> list[tuple[str, str]]:
    with driver.read_view() as view:
        return list(find_stuck(view))


@pytest.mark.slow
@settings(SLOW, max_examples=example_count(40))
@given(PROPOSALS)
def test_only_overdue_rows_are_repaired(history: list[list[int]]) -> None:
    play(history)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 40, *long_cases(1, 2, 41, 42)])
def test_only_overdue_rows_are_repaired_in_a_long_history(seed: int) -> None:
    play(random_history(seed))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100, 300))
def test_only_overdue_rows_are_repaired_in_many_histories(seed: int) -> None:
    play(random_history(seed))


def test_nothing_is_overdue_before_the_first_session(driver: Driver) -> None:
    driver.put()
    assert [code for _, code in repair_codes(driver, NOW_MS + HOUR_MS)] == [HEALTHY, HEALTHY]
    assert found(driver) == []


def test_a_missing_row_is_healthy_and_too_many_items_are_malformed(owned: Driver) -> None:
    item = RepairItem(table="claims", key=b"n9\0")
    assert owned.apply(c.Repair(now_ms=NOW_MS, items=(item,))).reply.codes == (HEALTHY,)
    assert owned.apply(c.Repair(now_ms=NOW_MS, items=(item,) * (REPAIR_ITEMS_MAX + 1))).reply.code == "malformed"


def test_a_scan_resumes_after_its_last_key(owned: Driver) -> None:
    for number in range(7):
        put(owned, "active_by_job", b"A\0%d" % number, b"")
    with owned.read_view() as view:
        first = view.find_stuck("active_by_job", None, rows_max=3, keys_max=10)
        second = view.find_stuck("active_by_job", first.last_key, rows_max=10, keys_max=2)
        third = view.find_stuck("active_by_job", second.last_key, rows_max=10, keys_max=10)
    assert [len(first.keys), len(second.keys), len(third.keys)] == [3, 2, 2]
    assert third.last_key is None


def test_a_scan_stops_at_until_ms(owned: Driver) -> None:
    for at_ms in (5, 6, 7):
        put(owned, "timers", U64.pack(at_ms) + b"\0\0r", b"")
    with owned.read_view() as view:
        scan = view.find_stuck("timers", None, rows_max=10, keys_max=10, until_ms=6)
    assert (len(scan.keys), scan.last_key) == (2, None)


# Corruption that also affects the counts


def run_of(driver: Driver, state: RunState) -> Run:
    [run] = [run for run in map(decode_run, driver.table("runs").values()) if run.state is state]
    return run


def repair_all(driver: Driver) -> set[str]:
    return {code for _, code in repair_codes(driver, NOW_MS)}


def test_a_restored_claim_is_counted_again(owned: Driver) -> None:
    owned.put(first_due_ms=NOW_MS)
    owned.apply(fire(tick(NOW_MS)))
    run = run_of(owned, RunState.CLAIMED)
    drop(owned, "claims", run.run_id)
    with owned.read_view() as view:
        session = view.session("n1")
    assert session is not None
    put(owned, "sessions", b"n1", encode(replace(session, held_due=0)))
    drop(owned, "team_use", "t")
    assert repair_all(owned) == {HEALTHY, Defect.MISSING}
    owned.apply(
        c.Finish(
            now_ms=NOW_MS, run_id=run.run_id, token=1, outcome=c.AttemptOutcome.SUCCEEDED, started_ms=1, finished_ms=1
        )
    )
    assert owned.run(run.run_id).state is RunState.SUCCEEDED


@pytest.mark.parametrize("is_counted", [True, False])
def test_a_restored_claim_without_a_session_is_revoked(owned: Driver, is_counted: bool) -> None:
    owned.put(first_due_ms=NOW_MS)
    owned.apply(fire(tick(NOW_MS)))
    run = run_of(owned, RunState.CLAIMED)
    drop(owned, "claims", run.run_id)
    drop(owned, "sessions", "n1")
    if not is_counted:
        drop(owned, "team_use", "t")
    owned.open("n2", slots=0)
    assert repair_all(owned) == {HEALTHY, Defect.MISSING}
    assert repair_all(owned) == {HEALTHY, Defect.CLAIM}
    assert owned.run(run.run_id).state is RunState.QUEUED
    with owned.read_view() as view:
        assert view.team_use("t").held == 0


def test_a_restored_waiting_run_is_counted_again(driver: Driver) -> None:
    driver.open(slots=0, ahead=0)
    driver.own_all()
    driver.put(first_due_ms=NOW_MS)
    driver.apply(fire(tick(NOW_MS)))
    run = run_of(driver, RunState.QUEUED)
    drop(driver, "waiting", run.run_id)
    put(driver, "meta", b"queue_depth", encode([0] * 10))
    assert repair_all(driver) == {HEALTHY, Defect.MISSING}
    invariants.check(driver)
    driver.open("n2")
    assert driver.run(run.run_id).state is RunState.CLAIMED


def test_a_restored_detached_run_is_counted_again(owned: Driver) -> None:
    owned.put(first_due_ms=NOW_MS)
    owned.apply(fire(tick(NOW_MS)))
    run = run_of(owned, RunState.CLAIMED)
    detach = {"left_ms": 60_000, "heartbeat_ms": 5_000, "backoff_ms": 0, "started_ms": NOW_MS}
    owned.apply(c.Detach(now_ms=NOW_MS, run_id=run.run_id, token=1, **detach))
    drop(owned, "timers", run.run_id)
    drop(owned, "team_use", "t")
    assert repair_all(owned) == {HEALTHY, Defect.MISSING}
    owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=run.run_id))
    assert owned.run(run.run_id).state is RunState.CANCELLED


def test_a_claim_without_its_job_version_has_no_timeout(owned: Driver) -> None:
    """Only corruption can remove the version that a run refers to."""
    owned.put(first_due_ms=NOW_MS, timeout_s=86_400)
    owned.apply(fire(tick(NOW_MS)))
    run = run_of(owned, RunState.CLAIMED)
    owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    day_later_ms = NOW_MS + 24 * HOUR_MS + 1
    for renewal in range(1, 25):
        owned.renew(renewal=renewal, now_ms=day_later_ms)
    assert found(owned) == []
    drop(owned, "job_archive", "A")
    assert ("claims", run.run_id) in found(owned)


def test_a_live_session_is_removed_from_ended_sessions(owned: Driver) -> None:
    put(owned, "ended_sessions", session_prefix("n1", 1), b"")
    assert repair_all(owned) == {Defect.STRAY}
    assert owned.table("ended_sessions") == {}


@pytest.mark.slow
def test_repairing_a_run_promotes_the_run_that_it_blocked(owned: Driver) -> None:
    """The parked run is in the same command, and must not be counted as a defect."""
    owned.put(first_due_ms=NOW_MS, overlap_policy="queue_all", max_retries=0, misfire_grace_s=7200)
    owned.apply(fire(tick(NOW_MS, NOW_MS + 1)), fire(tick(NOW_MS + 1, None)))
    first, second = f"{NOW_MS:012x}-A", f"{NOW_MS + 1:012x}-A"
    owned.apply(c.Release(now_ms=NOW_MS, run_id=first, token=0), c.Release(now_ms=NOW_MS, run_id=second, token=0))
    detach = {"left_ms": 60_000, "heartbeat_ms": 5_000, "backoff_ms": 0, "started_ms": NOW_MS}
    owned.apply(c.Detach(now_ms=NOW_MS, run_id=first, token=1, **detach))
    assert owned.run(second).parked
    for at_ms in range(NOW_MS, NOW_MS + HOUR_MS + 1, 15_000):  # Longer steps would be outages.
        owned.apply(c.SetClock(now_ms=at_ms, epoch=0))
    found_at = {item.table: code for item, code in repair_codes(owned, NOW_MS + HOUR_MS)}
    assert (found_at["timers"], found_at["parked"]) == (Defect.TIMER, HEALTHY)
    assert owned.run(second).state is RunState.CLAIMED
