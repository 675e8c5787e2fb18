"""A follower that stores the leader's rows ends where executing the entry would."""

from contextlib import contextmanager

import pytest

from scripts import recorded_log
from statemachine import hints, machine
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import PauseJob
from statemachine.recovery.scrub import verify_tables
from statemachine.store.tables import TABLE_NAMES
from tests.support.planted_bugs import plant_bug
from tests.support.statemachine.driver import Proposal, put_job, scratch_driver

CREATES = [encode_command(put_job(f"J{number}")) for number in range(hints.ROWS_MIN)]


@contextmanager
def replicas():
    with scratch_driver() as leader, scratch_driver() as follower:
        yield leader, follower


@pytest.fixture
def executed(monkeypatch):
    """The machine of each execution of an entry."""
    machines, execute = [], machine.Machine._execute_entry

    def note_and_execute(self, *arguments):
        machines.append(self)
        return execute(self, *arguments)

    monkeypatch.setattr(machine.Machine, "_execute_entry", note_and_execute)
    return machines


def apply(driver, commands, node="n1", **hinting):
    driver.index += 1
    proposal = Proposal(node=node, seq=driver.index, acknowledged=driver.index - 1, commands=commands)
    with driver.environment.begin(write=True) as transaction:
        return driver.machine.apply(transaction, index=driver.index, proposal=proposal, **hinting)


def rows_of(driver):
    with driver.machine.begin() as transaction:
        verify_tables(transaction)
    return {name: driver.table(name) for name in TABLE_NAMES}


@pytest.mark.slow
def test_hints_give_the_same_rows_and_results_for_every_command(monkeypatch, executed):
    monkeypatch.setattr(hints, "ROWS_MIN", 0)
    for log in recorded_log.load(VERSION_MAX).logs.values():
        with replicas() as (leader, follower):
            for entry in log:
                led = apply(leader, entry.commands, entry.node, makes_hint=True)
                followed = apply(follower, entry.commands, entry.node, hint=led.hint)
                assert (followed.replies, followed.events) == (entry.replies, list(led.events))
                assert (executed[-1] is follower.machine) == (leader.index % hints.EXECUTED_EVERY == 0)
                assert followed.used_hint == bool(led.hint)
            assert rows_of(follower) == rows_of(leader)


def test_only_a_large_entry_has_a_hint():
    with scratch_driver() as leader:
        assert apply(leader, CREATES[:1], makes_hint=True).hint == b""
        assert apply(leader, CREATES[1:], makes_hint=True).hint != b""


@pytest.mark.parametrize("fault", ["another state", "an outdated row", "not compressed", "another format"])
def test_a_follower_executes_an_entry_whose_hint_does_not_fit(fault, executed):
    with replicas() as (leader, follower), scratch_driver() as reference:
        with leader.machine.begin(write=True) as transaction:
            results, key = transaction.tables.results, b"n1\0" + bytes(16)  # The entry deletes this row.
            if fault == "another state":
                transaction.put(key, b"a row", db=results)
            elif fault == "an outdated row":  # The sums do not have it, as after a write that the disk lost.
                transaction.raw.put(key, results.seal(key, b"old"), db=results.handle)
        hint = apply(leader, CREATES, makes_hint=True).hint
        hint = {"not compressed": b"text", "another format": hints.zstd.compress(b"\x01")}.get(fault, hint)
        assert apply(follower, CREATES, hint=hint) == apply(reference, CREATES)
        assert follower.machine in executed
        assert rows_of(follower) == rows_of(reference)


@pytest.mark.plants_bug
def test_an_entry_that_failed_on_the_leader_has_no_hint(monkeypatch):
    plant_bug(monkeypatch, "statemachine.jobs.pause.pause_job", "BAD")
    with scratch_driver() as leader:
        assert apply(leader, [*CREATES, encode_command(PauseJob(now_ms=0, job_id="BAD"))], makes_hint=True).hint == b""
