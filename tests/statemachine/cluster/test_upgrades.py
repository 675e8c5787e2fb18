"""Raising the cluster version, rejecting newer commands, and halting on a version that the build does not support."""

from collections.abc import Callable, Iterator
from typing import Annotated

import msgspec
import pytest
from msgspec.structs import replace

from statemachine.machine import Machine
from statemachine.model import cluster_version
from statemachine.model.cluster_version import VERSION_FIRST, UnsupportedVersion, since
from statemachine.protocol import commands as c
from statemachine.protocol.codec import command_version, encode, encode_command
from statemachine.store.tables import VERSIONS_KEY
from tests.support.statemachine.driver import NOW_MS, Driver, Proposal, open_session, put_job, scratch_driver

Install = Callable[[int, int], None]
MEMBERS = ("n1", "n2")


class NewerRedrive(c.Redrive, frozen=True, kw_only=True, tag="redrive"):
    force: Annotated[bool, since(8)] = False


@pytest.fixture
def driver() -> Iterator[Driver]:
    """The state of a new cluster, which has no version yet."""
    with scratch_driver(None) as new:
        yield new


@pytest.fixture(autouse=True)
def install(monkeypatch: pytest.MonkeyPatch) -> Install:
    """Return a function that sets the versions that the build supports. They start as 7 to 8."""

    def supports(lowest: int, highest: int) -> None:
        monkeypatch.setattr(cluster_version, "VERSION_MIN", lowest)
        monkeypatch.setattr(cluster_version, "VERSION_MAX", highest)

    supports(7, 8)
    return supports


def start(driver: Driver, *nodes: str, newest: int = 8, incarnation: int = 1) -> None:
    for node in nodes:
        driver.apply(replace(open_session(node, incarnation, slots=1, ahead=1), version_min=7, version_max=newest))


def stop(driver: Driver, node: str) -> None:
    driver.apply(c.ExpireSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=0))


def raise_to(driver: Driver, version: int) -> tuple[str, int]:
    """Return the reply's code and the resulting cluster version."""
    code = driver.apply(c.RaiseVersion(now_ms=NOW_MS, version=version, members=MEMBERS)).reply.code
    with driver.read_view() as view:
        return code, view.cluster_version()


def codes(driver: Driver, *commands: bytes) -> list[str]:
    driver.seq += 1
    return [reply.code for reply in driver.propose(Proposal(seq=driver.seq, commands=commands)).replies]


def audited(command: bytes) -> bytes:
    return encode_command(c.Audited(now_ms=NOW_MS, caller_id="1", caller="ann", address="", command=command))


def test_version_waits_for_every_member_even_if_it_is_down(driver: Driver) -> None:
    start(driver, "n1")
    assert raise_to(driver, 8) == ("upgrade_required", 7)
    start(driver, "n2", newest=7)
    stop(driver, "n2")
    assert raise_to(driver, 8) == ("upgrade_required", 7)
    start(driver, "n2", incarnation=2)
    assert raise_to(driver, 8) == ("ok", 8)
    assert raise_to(driver, 7) == ("ok", 8)


def test_version_waits_for_a_worker_only_while_it_is_live(driver: Driver) -> None:
    start(driver, *MEMBERS)
    start(driver, "w1", newest=7)
    assert raise_to(driver, 8) == ("upgrade_required", 7)
    stop(driver, "w1")
    assert raise_to(driver, 8) == ("ok", 8)


def test_new_cluster_rejects_commands_until_its_first_session_sets_the_version(driver: Driver) -> None:
    assert codes(driver, encode_command(put_job()), b"junk") == ["upgrade_required"] * 2
    assert driver.machine.versions() == (7, 8, 0)
    driver.apply(replace(open_session("n1", 1, slots=1, ahead=1), version_min=8, version_max=8))
    start(driver, "n2")
    assert driver.machine.versions() == (7, 8, 8)
    assert driver.put().code == "ok"


def test_first_version_does_not_depend_on_the_build(install: Install) -> None:
    digests = set()
    for supported in ((7, 7), (7, 8)):
        install(*supported)
        with scratch_driver(None) as driver:
            driver.put("A")
            driver.apply(put_job("B"), replace(open_session("n1", 1, slots=1, ahead=1), version_min=7, version_max=7))
            digests.add(driver.digest())
    assert len(digests) == 1


def test_newer_command_is_rejected_until_the_version_rises(driver: Driver) -> None:
    unused, used = (encode_command(NewerRedrive(now_ms=NOW_MS, run_id="r", force=force)) for force in (False, True))
    assert unused == encode_command(c.Redrive(now_ms=NOW_MS, run_id="r"))
    assert (command_version(unused), command_version(used)) == (VERSION_FIRST, 8)
    # An old build cannot decode a newer command, and must reply like a new build that can.
    unknown = used.replace(b"redrive", b"unknown")
    commands = (used, audited(used), unknown, audited(unknown))
    start(driver, *MEMBERS)
    assert codes(driver, *commands) == ["upgrade_required"] * 4
    assert not driver.table("audit")
    raise_to(driver, 8)
    assert codes(driver, *commands) == ["unknown_run", "unknown_run", "malformed", "malformed"]


def test_no_invalid_command_halts_the_node(driver: Driver) -> None:
    start(driver, *MEMBERS)
    assert codes(driver, b"v", b"v\xff\xff", b"v\0\0", b"") == [
        "malformed",
        "upgrade_required",
        "malformed",
        "malformed",
    ]
    assert raise_to(driver, 99) == ("upgrade_required", 7)


def test_rolled_back_node_halts_before_the_rise_and_resumes_once_upgraded(driver: Driver, install: Install) -> None:
    start(driver, *MEMBERS)
    before = driver.digest()
    install(7, 7)
    with pytest.raises(UnsupportedVersion, match="entry 3 requires cluster version 8, but this release supports 7;"):
        raise_to(driver, 8)
    assert driver.digest() == before
    install(7, 8)
    driver.index -= 1
    assert raise_to(driver, 8) == ("ok", 8)


@pytest.mark.parametrize("supported", [(7, 7), (9, 10)])
def test_unsupported_data_directory_is_refused(driver: Driver, install: Install, supported: tuple[int, int]) -> None:
    start(driver, *MEMBERS)
    raise_to(driver, 8)
    install(*supported)
    for use in (lambda: Machine(driver.environment), driver.reader.verify, driver.reader.open_snapshot):
        with pytest.raises(UnsupportedVersion, match="data directory"):
            use()


def test_newer_snapshot_is_refused_although_it_has_unknown_tables(driver: Driver, install: Install) -> None:
    start(driver, *MEMBERS)
    raise_to(driver, 8)
    snapshot = driver.machine.open_snapshot()
    first, *others = msgspec.msgpack.decode(snapshot.read(b"", 1 << 20).data)
    snapshot.close()
    install(7, 7)
    chunk = msgspec.msgpack.encode([first, ["a_new_table", [b"key", b"value"]], *others])
    with (
        scratch_driver(None) as old,
        old.environment.begin(write=True) as transaction,
        pytest.raises(UnsupportedVersion),
    ):
        old.machine.receive(transaction, chunk)


@pytest.mark.parametrize("version", [6, 9])
def test_state_of_another_version_is_refused(driver: Driver, version: int) -> None:
    with driver.machine.begin(write=True) as state:
        state.put(VERSIONS_KEY, encode([(version, 0)]), db=state.tables.meta)
    snapshot = driver.machine.open_snapshot()
    chunk = snapshot.read(b"", 1 << 20).data
    snapshot.close()

    def install_snapshot() -> None:
        with scratch_driver(None) as new, new.environment.begin(write=True) as transaction:
            new.machine.receive(transaction, chunk)
            new.machine.install(transaction, index=0)

    commit_id = driver.reader.commit_id()
    for use in (lambda: Machine(driver.environment), driver.reader.verify, install_snapshot):
        with pytest.raises(UnsupportedVersion, match=f"requires cluster version {version}"):
            use()
    assert driver.reader.commit_id() == commit_id
