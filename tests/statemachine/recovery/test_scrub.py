"""The background scrubber."""

import random

import pytest

from statemachine import machine
from statemachine.machine import Machine
from statemachine.recovery import scrub
from statemachine.store.checksums import Ledger
from statemachine.store.errors import CorruptState
from statemachine.store.keys import U64
from statemachine.store.tables import BEHIND_KEY
from tests.support.statemachine.corruption import raw_table
from tests.support.statemachine.driver import NOW_MS, Driver


class Scrubbed:
    """A state with 100 rows in `rotation`, of which each renewal scrubs a few."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.renewals = 0
        driver.open()
        with driver.machine.begin(write=True) as transaction:
            for number in range(100):
                transaction.put(b"%03d" % number, b"old", db=transaction.tables.rotation)

    @property
    def ledger(self) -> Ledger:
        with self.driver.machine.begin() as transaction:
            return transaction.ledger

    def renew(self) -> None:
        self.renewals += 1
        self.driver.renew(renewal=self.renewals, now_ms=NOW_MS + 1000 * self.renewals)

    def finish_scrub(self) -> None:
        before = self.ledger.scrubbed_ms
        for _ in range(100):
            self.renew()
            if self.ledger.scrubbed_ms != before:
                return
        raise AssertionError("the scrub did not finish")


@pytest.fixture
def state(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> Scrubbed:
    monkeypatch.setattr(scrub, "STEP_BYTES", 500)
    return Scrubbed(driver)


def test_a_scrub_takes_bounded_steps_and_then_pauses(state: Scrubbed) -> None:
    state.finish_scrub()
    assert state.renewals > 100 * scrub.ROW_OVERHEAD_BYTES // scrub.STEP_BYTES
    finished = state.ledger.scrub_step_ms
    for _ in range(scrub.PAUSE_MS // 1000 - 1):
        state.renew()
    assert state.ledger.scrub_step_ms == state.ledger.scrubbed_ms == finished
    state.finish_scrub()


def test_the_scrub_slows_down_while_the_cluster_is_behind(state: Scrubbed) -> None:
    with state.driver.machine.begin(write=True) as transaction:
        transaction.put(BEHIND_KEY, U64.pack(NOW_MS) * 2, db=transaction.tables.meta)
    steps_ms = set()
    for _ in range(16):
        state.renew()
        steps_ms.add(state.ledger.scrub_step_ms - NOW_MS)
    assert sorted(steps_ms) == [0, 5_000, 10_000, 15_000]


@pytest.mark.slow
def test_writes_rollbacks_and_restarts_during_a_scrub_cause_no_alarm(state: Scrubbed) -> None:
    rng, driver, completed = random.Random(1), state.driver, set()
    for number in range(150):
        with driver.machine.begin(write=True) as transaction:
            table, position = transaction.tables.rotation, transaction.ledger.scrub_key or b"000"
            with transaction.nested(driver.environment) as child:
                for key in (b"%03d" % rng.randrange(120), position):
                    child.put(key, rng.randbytes(3), db=table)
                child.put_all([(b"%03d" % rng.randrange(120), b"new"), (position, rng.randbytes(3))], db=table)
                if number % 2 and (cursor := child.cursor(db=table)).first():
                    cursor.delete()
                child.delete(rng.choice((b"%03d" % rng.randrange(120), position)), db=table)
            with pytest.raises(KeyError), transaction.nested(driver.environment) as child:
                child.put(b"0", b"rolled back", db=table)
                raise KeyError
        if number % 20 == 0:
            driver.machine = Machine(driver.environment)
        state.renew()
        completed.add(state.ledger.scrubbed_ms)
    assert len(completed) > 3


@pytest.mark.parametrize("damage", ["missing", "outdated", "resurrected"])
def test_a_scrub_finds_damage_that_checksums_cannot(
    state: Scrubbed, damage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with raw_table(state.driver, "rotation") as cursor:
        old = dict(cursor)
    with state.driver.machine.begin(write=True) as transaction:
        transaction.put(b"050", b"new", db=transaction.tables.rotation)
        transaction.delete(b"060", db=transaction.tables.rotation)
    state.finish_scrub()
    with raw_table(state.driver, "rotation") as cursor:
        key = b"060" if damage == "resurrected" else b"050"
        assert cursor.pop(key) if damage == "missing" else cursor.put(key, old[key])
    with pytest.raises(CorruptState, match="rotation"):
        Machine(state.driver.environment)
    monkeypatch.setattr(machine, "START_PAGES_MAX", 0)  # As for a table that is too large to verify at start-up.
    state.driver.machine = Machine(state.driver.environment)
    with pytest.raises(CorruptState, match="rotation"):
        state.finish_scrub()


def test_an_entry_makes_up_for_the_steps_since_the_last_one(state: Scrubbed) -> None:
    state.finish_scrub()
    steps, state.renewals = state.renewals, state.renewals + scrub.PAUSE_MS // 1000
    finished_ms = state.ledger.scrubbed_ms
    for _ in range(steps // 2):
        state.renewals += 3
        state.renew()
    assert state.ledger.scrubbed_ms != finished_ms
