"""Copying the differences between two states."""

from contextlib import contextmanager
from random import Random

import pytest

from statemachine.store.errors import CorruptState
from statemachine.upgrade import levelling
from tests.support.marks import long_cases, slow_cases
from tests.support.statemachine.driver import scratch_driver


@contextmanager
def state_with(**tables):
    with scratch_driver() as driver, driver.machine.begin(write=True) as state:
        for name, rows in tables.items():
            state.put_all(rows.items(), db=getattr(state.tables, name))
        state.save()
        yield state


def copy(source, target, requests_max=10**6):
    """Return the bytes that the source sent."""
    exchange, answer, sent = levelling.copy_differences(target), None, 0
    for _ in range(requests_max):
        try:
            answer = levelling.answer(source, exchange.send(answer))
        except StopIteration:
            break
        sent += len(answer)
    return sent


def rows_of(state, name):
    return dict(state.cursor(db=getattr(state.tables, name)))


@pytest.mark.parametrize("seed", [*range(4), *slow_cases(*range(4, 16)), *long_cases(*range(16, 40))])
def test_any_state_becomes_equal_even_after_an_interruption(seed, monkeypatch):
    random = Random(seed)
    for name, value in (
        ("BLOCK_ROWS", 4),
        ("SUMMARY_BLOCKS_MAX", 5),
        ("SUMMARY_BYTES_MAX", 300),
        ("ANSWER_BYTES_MAX", 90),
    ):
        monkeypatch.setattr(levelling, name, value)

    def some_rows():
        keys = [bytes([number]) for number in range(256)] + [b"\xff" * 511, b"\0\0"]
        share, changed = random.choice((0, 0.1, 0.97, 1)), random.choice((0, 0.05))
        return {key: b"x" * 30 * (random.random() < changed) for key in keys if random.random() < share}

    with (
        state_with(jobs=some_rows(), runs=some_rows()) as source,
        state_with(jobs=some_rows(), runs=some_rows()) as target,
    ):
        copy(source, target, requests_max=random.randrange(20))
        copy(source, target)
        for name in ("jobs", "runs"):
            assert rows_of(target, name) == rows_of(source, name)
        assert target.ledger.digest() == source.ledger.digest()


@pytest.mark.slow
def test_few_differences_cost_few_bytes():
    jobs = {number.to_bytes(8): b"x" * 200 for number in range(0, 40_000, 2)}
    later = jobs | {(101).to_bytes(8): b"inserted", (30_000).to_bytes(8): b"changed"}
    with state_with(jobs=later, runs=jobs) as source, state_with(jobs=jobs, runs=jobs) as target:
        assert copy(source, target) < 3 * levelling.BLOCK_ROWS * 220
        assert rows_of(target, "jobs") == later


def test_damaged_row_is_not_sent():
    with state_with(jobs={b"a": b"new"}) as source, state_with(jobs={b"a": b"old"}) as target:
        source.raw.put(b"a", b"damaged", db=source.tables.jobs.handle)
        with pytest.raises(CorruptState):
            copy(source, target)
        assert rows_of(target, "jobs") == {b"a": b"old"}
