"""Healing: of what a machine can come to by itself, nothing is touched but what is truly past its deadline. What damage
does, and how it is mended, is in testdata/healing_*.txt."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.cluster.stuck import Defect
from statemachine.model.limits import REPAIR_AFTER_MS, REPAIR_ITEMS_MAX
from statemachine.model.records import Run, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run, encode, encode_command
from statemachine.protocol.commands import HEALTHY, RepairItem
from statemachine.store.keys import U64, session_prefix, split_session_key
from statemachine.store.tables import TABLE_NAMES
from tests.statemachine.machine.test_model import SLOW, random_history, scratch_driver
from tests.support.statemachine.damage import PLACES, drop, find_stuck, heal_everything, put
from tests.support.statemachine.driver import NOW_MS, Driver, Proposal, fire, tick
from tests.support.statemachine.reference.model import Model
from tests.support.statemachine.reference.moves import PROPOSALS, beginning, commands

HOUR_MS = 3_600_000
BOOKS = ("results", "proposers")
"""What is kept of a proposal itself."""


def tables_after(driver: Driver, sent: list[c.Command]) -> dict[str, dict[bytes, bytes]]:
    """All tables, as this proposal would leave them; it is not committed."""
    proposal = Proposal(seq=driver.seq + 1, acknowledged=driver.seq, commands=[encode_command(one) for one in sent])
    with driver.environment.begin(write=True) as transaction:
        driver.machine.apply(transaction, index=driver.index + 1, proposal=proposal)
        tables = driver.machine.tables(transaction)
        found = {name: dict(transaction.cursor(db=getattr(tables, name))) for name in TABLE_NAMES if name not in BOOKS}
        transaction.abort()
    return found


def verdicts(driver: Driver, now_ms: int) -> list[tuple[RepairItem, str]]:
    """Let everything be healed; what was said of each place."""
    sent = heal_everything(driver, now_ms)
    outcome = driver.apply(*sent)
    return [
        pair
        for heal, reply in zip(sent, outcome.replies, strict=True)
        for pair in zip(heal.items, reply.codes, strict=True)
    ]


def is_overdue(driver: Driver, item: RepairItem, clock_ms: int) -> bool:
    """Whether ten minutes have passed since the time that the key says; told from the keys and sessions alone."""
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
    """A history on the machine; every now and then everything is said to rest. In the end hours pass."""
    model, now_ms = Model(), 10_000_000
    with scratch_driver() as driver:
        model.apply(beginning(now_ms), "n1")
        driver.apply(*beginning(now_ms))
        for number, values in enumerate(history):
            sent, node, now_ms = commands(model, values, now_ms)
            model.apply(sent, node)
            driver.apply(*sent, node=node)
            if number % 10 == 0:
                touches_nothing_in_order(driver, now_ms)
        heals_what_hours_have_left(driver, now_ms)


def touches_nothing_in_order(driver: Driver, now_ms: int) -> None:
    sent = heal_everything(driver, now_ms)
    before = tables_after(driver, [replace(heal, items=()) for heal in sent])
    after = tables_after(driver, sent)
    with driver.read_view() as view:
        clock_ms = view.clock_ms() or 0
    if not any(is_overdue(driver, item, max(clock_ms, now_ms)) for heal in sent for item in heal.items):
        assert before == after


def heals_what_hours_have_left(driver: Driver, now_ms: int) -> None:
    with driver.read_view() as view:
        live = [session for session in view.sessions() if session.live]
    for hours in range(1, 4):
        at_ms = now_ms + hours * HOUR_MS
        for number in range(25):  # one that is alone is not believed at once
            renewals = [
                c.RenewSession(
                    now_ms=at_ms, node=one.node, incarnation=one.incarnation, renewal=one.renewal + 25 * hours + number
                )
                for one in live
            ]
            driver.apply(*renewals)
        with driver.read_view() as view:
            clock_ms = view.clock_ms() or 0
        due = {(item.table, item.key): is_overdue(driver, item, clock_ms) for item in items_of(driver, at_ms)}
        for item, code in verdicts(driver, at_ms):
            assert code == HEALTHY or due[item.table, item.key], (code, item)
            assert code not in (Defect.STRAY, Defect.MISSING, Defect.PARKED)
        invariants.check(driver)
    rests = {place for place in PLACES if any(place == other for other, _ in found(driver))}
    assert rests <= {"due"}, "a tick whose bucket nobody takes is all that can rest on"


def items_of(driver: Driver, now_ms: int) -> list[RepairItem]:
    return [item for heal in heal_everything(driver, now_ms) for item in heal.items]


def found(driver: Driver) -> list[tuple[str, str]]:
    with driver.read_view() as view:
        return list(find_stuck(view))


@pytest.mark.slow
@settings(SLOW, max_examples=40)
@given(PROPOSALS)
def test_only_what_is_past_its_deadline_is_touched(history: list[list[int]]) -> None:
    play(history)


@pytest.mark.slow
@pytest.mark.parametrize("seed", (*range(3), 40, 41, 42))
def test_so_it_is_in_a_long_history(seed: int) -> None:
    play(random_history(seed))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100, 300))
def test_so_it_is_in_hundreds_of_them(seed: int) -> None:
    play(random_history(seed))


def test_before_the_first_session_nothing_is_late(driver: Driver) -> None:
    driver.put()
    assert [code for _, code in verdicts(driver, NOW_MS + HOUR_MS)] == [HEALTHY, HEALTHY]
    assert found(driver) == []


def test_a_row_that_is_not_there_is_healthy_and_too_many_are_malformed(owned: Driver) -> None:
    item = RepairItem(table="claims", key=b"n9\0")
    assert owned.apply(c.Repair(now_ms=NOW_MS, items=(item,))).reply.codes == (HEALTHY,)
    assert owned.apply(c.Repair(now_ms=NOW_MS, items=(item,) * (REPAIR_ITEMS_MAX + 1))).reply.code == "malformed"


def test_a_look_goes_on_from_where_the_last_one_ended(owned: Driver) -> None:
    for number in range(7):
        put(owned, "active_by_job", b"A\0%d" % number, b"")
    with owned.read_view() as view:
        first = view.find_stuck("active_by_job", None, rows_max=3, keys_max=10)
        second = view.find_stuck("active_by_job", first.last_key, rows_max=10, keys_max=2)
        third = view.find_stuck("active_by_job", second.last_key, rows_max=10, keys_max=10)
    assert [len(first.keys), len(second.keys), len(third.keys)] == [3, 2, 2]
    assert third.last_key is None


def test_of_a_table_in_order_of_time_only_the_oldest_may_be_looked_at(owned: Driver) -> None:
    for at_ms in (5, 6, 7):
        put(owned, "timers", U64.pack(at_ms) + b"\0\0r", b"")
    with owned.read_view() as view:
        looked = view.find_stuck("timers", None, rows_max=10, keys_max=10, until_ms=6)
    assert (len(looked.keys), looked.last_key) == (2, None)


# --- counts beside the rows: damage that took them along


def run_of(driver: Driver, state: RunState) -> Run:
    [run] = [one for one in map(decode_run, driver.table("runs").values()) if one.state is state]
    return run


def heal_all(driver: Driver) -> set[str]:
    return {code for _, code in verdicts(driver, NOW_MS)}


def test_a_claim_that_was_never_counted_is_counted_when_it_is_put_back(owned: Driver) -> None:
    """As if it had never entered its place: the row is missing, and the counts know nothing of it."""
    owned.put(first_due_ms=NOW_MS)
    owned.apply(fire(tick(NOW_MS)))
    run = run_of(owned, RunState.CLAIMED)
    drop(owned, "claims", run.run_id)
    with owned.read_view() as view:
        session = view.session("n1")
    assert session is not None
    put(owned, "sessions", b"n1", encode(replace(session, held_due=0)))
    drop(owned, "team_use", "t")
    assert heal_all(owned) == {HEALTHY, Defect.MISSING}
    owned.apply(
        c.Finish(
            now_ms=NOW_MS, run_id=run.run_id, token=1, outcome=c.AttemptOutcome.SUCCEEDED, started_ms=1, finished_ms=1
        )
    )
    assert owned.run(run.run_id).state is RunState.SUCCEEDED


@pytest.mark.parametrize("is_counted", [True, False])
def test_so_is_one_whose_session_is_gone(owned: Driver, is_counted: bool) -> None:
    owned.put(first_due_ms=NOW_MS)
    owned.apply(fire(tick(NOW_MS)))
    run = run_of(owned, RunState.CLAIMED)
    drop(owned, "claims", run.run_id)
    drop(owned, "sessions", "n1")
    if not is_counted:
        drop(owned, "team_use", "t")
    owned.open("n2", slots=0)
    assert heal_all(owned) == {HEALTHY, Defect.MISSING}
    assert heal_all(owned) == {HEALTHY, Defect.CLAIM}
    assert owned.run(run.run_id).state is RunState.QUEUED
    with owned.read_view() as view:
        assert view.team_use("t").held == 0


def test_a_waiting_run_that_was_never_counted_is_counted_when_it_is_put_back(driver: Driver) -> None:
    driver.open(slots=0, ahead=0)
    driver.own_all()
    driver.put(first_due_ms=NOW_MS)
    driver.apply(fire(tick(NOW_MS)))
    run = run_of(driver, RunState.QUEUED)
    drop(driver, "waiting", run.run_id)
    put(driver, "meta", b"queue_depth", encode([0] * 10))
    assert heal_all(driver) == {HEALTHY, Defect.MISSING}
    invariants.check(driver)
    driver.open("n2")
    assert driver.run(run.run_id).state is RunState.CLAIMED


def test_a_detached_run_is_counted_again_if_nothing_of_its_team_is(owned: Driver) -> None:
    owned.put(first_due_ms=NOW_MS)
    owned.apply(fire(tick(NOW_MS)))
    run = run_of(owned, RunState.CLAIMED)
    detach = {"left_ms": 60_000, "heartbeat_ms": 5_000, "backoff_ms": 0, "started_ms": NOW_MS}
    owned.apply(c.Detach(now_ms=NOW_MS, run_id=run.run_id, token=1, **detach))
    drop(owned, "timers", run.run_id)
    drop(owned, "team_use", "t")
    assert heal_all(owned) == {HEALTHY, Defect.MISSING}
    owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=run.run_id))
    assert owned.run(run.run_id).state is RunState.CANCELLED


def test_a_claim_of_a_definition_that_is_forgotten_has_no_timeout(owned: Driver) -> None:
    """Its job is gone with all its versions, which takes damage: a run keeps its definition."""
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


def test_a_session_that_lives_does_not_stand_among_the_ended(owned: Driver) -> None:
    """Damage, again. Its claims are its own."""
    put(owned, "ended_sessions", session_prefix("n1", 1), b"")
    assert heal_all(owned) == {Defect.STRAY}
    assert owned.table("ended_sessions") == {}


def test_what_is_held_back_by_a_run_that_is_healed_is_let_go_by_that(owned: Driver) -> None:
    """In one command, and named by it: it is no fault of its own."""
    owned.put(first_due_ms=NOW_MS, overlap_policy="queue_all", max_retries=0)
    owned.apply(fire(tick(NOW_MS, NOW_MS + 1)), fire(tick(NOW_MS + 1, None)))
    first, second = f"{NOW_MS:012x}-A", f"{NOW_MS + 1:012x}-A"
    owned.apply(c.Release(now_ms=NOW_MS, run_id=first, token=0), c.Release(now_ms=NOW_MS, run_id=second, token=0))
    detach = {"left_ms": 60_000, "heartbeat_ms": 5_000, "backoff_ms": 0, "started_ms": NOW_MS}
    owned.apply(c.Detach(now_ms=NOW_MS, run_id=first, token=1, **detach))
    assert owned.run(second).parked
    for renewal in range(1, 25):
        owned.renew(renewal=renewal, now_ms=NOW_MS + HOUR_MS)
    found_at = {item.table: code for item, code in verdicts(owned, NOW_MS + HOUR_MS)}
    assert (found_at["timers"], found_at["parked"]) == (Defect.TIMER, HEALTHY)
    assert owned.run(second).state is RunState.CLAIMED
