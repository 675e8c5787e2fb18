"""An overlay behaves like a write transaction, and leaves the state as it was."""

from random import Random
from typing import Any

import pytest

from statemachine.machine import apply_to_overlay
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.store.checksums import Transaction
from statemachine.store.tables import CLOCK_KEY
from tests.support.statemachine.driver import NOW_MS, Driver, put_job

KEYS = [b"a", b"a\0", b"a\0\0", b"ab", b"b", b"c", b"ca", b"d"]


def exercise(state: Transaction, seed: int) -> list[Any]:
    """Read and write at random, and return everything that was seen."""
    random, db, seen = Random(seed), state.tables.calendar_jobs, []
    for _ in range(25):
        key, keys, value = random.choice(KEYS), sorted(random.sample(KEYS, 3)), random.randbytes(random.randrange(2))
        cursor = state.cursor(db=db)
        match random.randrange(6):
            case 0:
                seen.append(state.put(key, value, db=db))
            case 1:
                seen.append(state.delete(key, db=db))
            case 2:
                state.put_all([(one, value) for one in keys], db=db)
            case 3:
                state.delete_all(keys, db=db)
            case 4 if state.get(key, db=db) is None:
                state.insert_all([key], [value], db=db)
            case _:
                seen += [cursor.set_range(key) and cursor.delete(), cursor.item()]
        seen += [state.count(db), state.get_all(keys, db=db), list(state.cursor(db=db))]
        seen += [list(state.rows(b"", key, db=db)), list(state.rows_before(b"", key, db=db))]
        seen += [(move(), cursor.item()) for move in (cursor.first, cursor.next, cursor.last, cursor.prev)]
    return seen


@pytest.mark.parametrize("seed", range(0, 40, 4))
def test_overlays_match_lmdb(driver: Driver, seed: int) -> None:
    with driver.machine.begin(write=True) as state:
        exercise(state, seed)
        outer = state.overlay()
        seen = [exercise(outer, seed + 1), exercise(outer.overlay(), seed + 2)]
        assert seen == [exercise(state, seed + 1), exercise(state, seed + 2)]
        state.delete_all(KEYS, db=state.tables.calendar_jobs)


def test_a_command_sees_the_earlier_ones_of_its_overlay(owned: Driver) -> None:
    commands = [*(encode_command(put_job(job_id, name="a")) for job_id in "AB"), b"?"]
    with owned.read_view() as view:
        overlay = view.overlay()
        codes = [decode_reply(apply_to_overlay(overlay, "n1", data)).code for data in commands]
        assert (codes, view.job("A")) == (["ok", "name_taken", "malformed"], None)


@pytest.mark.parametrize(
    "command",
    [
        put_job("B", now_ms=NOW_MS + 500),
        put_job(version=2, now_ms=NOW_MS + 500),
        c.PauseJob(now_ms=NOW_MS + 500, job_id="A"),
        c.DeleteJob(now_ms=NOW_MS + 500, job_id="A"),
    ],
)
def test_an_overlay_predicts_the_reply_the_jobs_and_the_clock(owned: Driver, command: c.Command) -> None:
    owned.apply(c.SetClock(now_ms=NOW_MS), put_job())
    with owned.read_view() as view:
        state = view.overlay()
        reply = decode_reply(apply_to_overlay(state, "n1", encode_command(command)))
        predicted = reply, dict(state.rows(b"", db=state.tables.jobs)), state.get(CLOCK_KEY, db=state.tables.meta)
    assert predicted == (owned.apply(command).reply, owned.table("jobs"), owned.table("meta")[CLOCK_KEY])
