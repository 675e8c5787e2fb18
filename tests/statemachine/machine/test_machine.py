"""The applied index, atomicity, the digest and the state format."""

import subprocess
import sys
from pathlib import Path

import pytest

from statemachine.machine import Machine
from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.protocol.codec import encode, encode_command
from statemachine.store.tables import TABLE_NAMES, create_state, open_environment
from tests.support.paths import ROOT
from tests.support.statemachine.driver import NOW_MS, Driver, Proposal, a_job, fire, put_job, tick
from tests.support.statemachine.random_histories import proposals, random_history


def test_an_empty_store_is_at_index_0(driver: Driver) -> None:
    with driver.environment.begin() as transaction:
        assert driver.machine.applied_index(transaction) == 0


def test_an_empty_entry_advances_the_index(driver: Driver) -> None:
    driver.put()
    outcome = driver.propose(None)
    assert (outcome.replies, outcome.events) == ([], [])
    with driver.environment.begin() as transaction:
        assert driver.machine.applied_index(transaction) == 2


@pytest.mark.parametrize("index", [0, 1, 3])
def test_only_the_next_entry_can_be_applied(driver: Driver, index: int) -> None:
    driver.put()
    with driver.environment.begin(write=True) as transaction, pytest.raises(AssertionError):
        driver.machine.apply(transaction, index=index, proposal=None)


def test_an_aborted_transaction_can_be_applied_again(owned: Driver, tmp_path_factory: pytest.TempPathFactory) -> None:
    """An abort or a crash before the commit must leave nothing behind, in memory either."""
    owned.put("A")
    proposals = [
        Proposal(seq=100, commands=[encode_command(fire(tick(NOW_MS + 1000, NOW_MS + 2000)))]),
        Proposal(seq=101, commands=[encode_command(put_job("B"))]),
    ]
    before = owned.digest()
    transaction = owned.environment.begin(write=True)
    for place, proposal in enumerate(proposals, 1):
        owned.machine.apply(transaction, index=owned.index + place, proposal=proposal)
    transaction.abort()
    assert owned.digest() == before
    outcomes = [owned.propose(proposal) for proposal in proposals]
    assert [outcome.reply.code for outcome in outcomes] == ["ok", "ok"]
    replica = Driver(tmp_path_factory.mktemp("replica"))
    replica.open()
    replica.own_all()
    replica.put("A")
    for proposal in proposals:
        replica.propose(proposal)
    assert replica.digest() == owned.digest()


def test_a_restarted_machine_continues_from_the_stored_state(driver: Driver) -> None:
    driver.put("A")
    driver.machine = Machine(driver.environment)
    assert driver.put("B").code == "ok"
    with driver.read_view() as view:
        assert [job.job_id for job in view.jobs()] == ["A", "B"]


def test_the_digest_covers_every_table(driver: Driver) -> None:
    digests = {driver.digest()}
    for name in TABLE_NAMES:
        with driver.machine.begin(write=True) as transaction:
            transaction.put(b"k", b"v", db=getattr(transaction.tables, name))
        digests.add(driver.digest())
    assert len(digests) == len(TABLE_NAMES) + 1


def test_the_digest_keeps_keys_and_values_apart(driver: Driver) -> None:
    digests = set()
    for key, value in ((b"ab", b"c"), (b"a", b"bc")):
        with driver.machine.begin(write=True) as transaction:
            table = transaction.tables.rotation
            transaction.delete(b"ab", db=table)
            transaction.put(key, value, db=table)
        digests.add(driver.digest())
    assert len(digests) == 2


def test_the_digest_covers_the_applied_index(driver: Driver) -> None:
    before = driver.digest()
    driver.propose(None)
    assert driver.digest() != before


REPLAY = """
import sys
from tests.statemachine.machine.test_machine import replayed_digest
print(replayed_digest(sys.argv[1]))
"""


def replayed_digest(path: str) -> str:
    """Return the digest after a random history that is the same in every process."""
    driver = Driver(path)
    for sent, node, _ in proposals(driver, random_history(7)):
        driver.apply(*sent, node=node)
    return driver.digest()


@pytest.mark.slow
def test_the_same_log_in_two_processes_gives_the_same_digest(tmp_path: Path) -> None:
    """The processes have different hash seeds."""
    digests = []
    for seed in ("1", "2"):
        (tmp_path / seed).mkdir()
        digests.append(
            subprocess.run(
                [sys.executable, "-c", REPLAY, str(tmp_path / seed)],
                cwd=ROOT,
                env={"PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)},
                check=True,
                capture_output=True,
                text=True,
            ).stdout
        )
    assert digests[0] == digests[1]
    assert len(digests[0].strip()) == 32


def test_an_unknown_state_format_is_rejected(tmp_path: Path) -> None:
    environment = open_environment(str(tmp_path))
    state = create_state(environment, lambda _: None)
    with environment.begin(write=True) as transaction:
        state.write(transaction, b"format", 99)
    with pytest.raises(UnsupportedVersion, match="another release"):
        Machine(environment)
    environment.close()


def test_an_undecodable_record_stops_the_node(owned: Driver) -> None:
    with owned.machine.begin(write=True) as transaction:
        transaction.put(b"A", b"\x09" + encode(a_job())[1:], db=transaction.tables.jobs)
    with pytest.raises(ValueError, match="format version 09"):
        owned.apply(fire(tick(NOW_MS + 1000)))


def test_a_snapshot_at_another_index_is_not_installed(owned: Driver) -> None:
    before = owned.digest()
    with owned.environment.begin(write=True) as transaction:
        assert not owned.machine.install(transaction, index=5)
    assert owned.digest() == before
