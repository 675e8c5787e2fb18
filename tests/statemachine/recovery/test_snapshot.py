"""Reading, receiving and installing snapshots."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from statemachine.recovery import snapshot
from statemachine.recovery.snapshot import KEY_BYTES_MAX
from statemachine.store.checksums import Table
from statemachine.store.tables import TABLE_NAMES
from tests.support.paths import ROOT
from tests.support.statemachine.driver import Driver

READ = """
import sys
from statemachine.reader import StateReader
reader = StateReader(sys.argv[1])
while True:
    with reader.read_view() as snapshot:
        names = [job.name for job in snapshot.jobs()]
        index = snapshot.applied_index()
        again = [job.name for job in snapshot.jobs()]
        print(index, *names, "|", *again, flush=True)
    if not sys.stdin.readline():
        break
reader.close()
"""


def pack(*tables: tuple[str, list[bytes]]) -> bytes:
    return msgspec.msgpack.encode(tables)


def rows(*keys: bytes) -> bytes:
    """Return a chunk with valid rows of the jobs table."""
    return pack(("jobs", [part for key in keys for part in (key, Table("jobs", None, []).seal(key, b"v"))]))


def transfer(source: Driver, target: Driver, bytes_max: int = 1000) -> None:
    """Transfer a snapshot with one transaction per chunk, as the Raft log does."""
    opened = source.machine.open_snapshot()
    position: bytes | None = b""
    while position is not None:
        chunk, position = opened.read(position, bytes_max)
        with target.environment.begin(write=True) as transaction:
            assert target.machine.receive(transaction, chunk)
    with target.environment.begin(write=True) as transaction:
        assert target.machine.install(transaction, index=opened.index)
    opened.close()


def cleared(driver: Driver) -> int:
    """Clear the standby tables, and return the number of steps."""
    for steps in range(1, 1000):
        with driver.environment.begin(write=True) as transaction:
            if driver.machine.discard(transaction):
                return steps
    raise AssertionError("not empty")


@pytest.fixture
def other(tmp_path: Path) -> Driver:
    (tmp_path / "other").mkdir()
    return Driver(tmp_path / "other")


@pytest.mark.parametrize(
    "chunk",
    [
        pack(("jobs", [b"a"])),
        pack(("jobs", [b"a", b"no checksum"])),
        rows(b""),
        rows(b"k" * (KEY_BYTES_MAX + 1)),
        rows(b"b", b"a"),
        rows(b"a", b"a"),
        pack(("unknown", [b"a", b"v"])),
        msgspec.msgpack.encode([["jobs", ["text", "text"]]]),
        b"\x00",
        b"",
    ],
)
def test_an_invalid_chunk_is_rejected_and_changes_nothing(driver: Driver, chunk: bytes) -> None:
    driver.put("A")
    before = driver.digest()
    with driver.environment.begin(write=True) as transaction:
        assert not driver.machine.receive(transaction, chunk)
    assert driver.digest() == before


def test_the_largest_key_fits(driver: Driver) -> None:
    with driver.environment.begin(write=True) as transaction:
        assert driver.machine.receive(transaction, rows(b"k" * KEY_BYTES_MAX))


def test_a_snapshot_covers_every_table(driver: Driver, other: Driver) -> None:
    with driver.machine.begin(write=True) as transaction:
        tables = transaction.tables
        for number, name in enumerate(TABLE_NAMES):
            transaction.put(b"key %d" % number, bytes(number), db=getattr(tables, name))
    transfer(driver, other, bytes_max=3)
    assert other.digest() == driver.digest()


def test_an_empty_snapshot_replaces_the_state(driver: Driver, other: Driver) -> None:
    other.put("A")
    transfer(driver, other)
    assert other.digest() == driver.digest()


@pytest.mark.parametrize("limit", ["CLEARED_PAGES_MAX", "CLEARED_ENTRIES_MAX"])
def test_the_standby_tables_are_cleared_in_steps(driver: Driver, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    """Large tables are cleared by rows, and small ones a few at a time."""
    for number in range(60):
        driver.put(f"J{number}", args=b"x" * 500)
    before = driver.digest()
    driver.install_empty_snapshot()
    monkeypatch.setattr(snapshot, "CLEARED_PAGES_MAX", 3)
    if limit == "CLEARED_ENTRIES_MAX":
        monkeypatch.setattr(snapshot, limit, 7)
    assert cleared(driver) > (10 if limit == "CLEARED_ENTRIES_MAX" else 2)
    driver.install_empty_snapshot()
    with driver.read_view() as view:
        assert view.jobs() == []
    assert cleared(driver) == 1
    assert driver.digest() != before


@pytest.mark.slow
def test_a_reader_in_another_process_survives_snapshot_installs(driver: Driver, other: Driver, tmp_path: Path) -> None:
    """The state is replaced while the reader reads. It must see either the old or the new state, never a mix."""
    command = [sys.executable, "-c", READ, str(tmp_path)]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None and process.stdout is not None
        assert process.stdout.readline().split() == ["0", "|"]
        for number in range(1, 45):
            other.put(f"J{number}", name=f"n{number}")
            cleared(driver)
            process.stdin.write("\n")
            process.stdin.flush()
            _transfer_while_reading(other, driver, process.stdout.readline, number)
        process.stdin.close()
        assert process.wait(10) == 0
    assert driver.digest() == other.digest()


def _transfer_while_reading(source: Driver, target: Driver, seen: Callable[[], str], number: int) -> None:
    transfer(source, target, bytes_max=1 << 20)
    index, *words = seen().split()
    names = words[: words.index("|")]
    assert words == [*names, "|", *names]
    assert int(index) in (number - 1, number)
    assert sorted(names) == sorted(f"n{item}" for item in range(1, int(index) + 1))


def test_progress_rises_to_the_end_of_the_snapshot(driver: Driver) -> None:
    for number in range(200):
        driver.put(f"J{number}")
    opened = driver.machine.open_snapshot()
    position: bytes | None = b""
    percents = []
    while position is not None:
        percents.append(opened.percent_before(position))
        position = opened.read(position, 1000).position
    opened.close()
    assert percents == sorted(percents)
    assert (percents[0], len(set(percents)) > 20, 70 < percents[-1] <= 100) == (0, True, True)
