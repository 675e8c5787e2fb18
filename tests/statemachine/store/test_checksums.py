"""Row checksums and table sums, with specific damage to real LMDB files."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Any
from unittest.mock import Mock

import lmdb
import msgspec
import pytest

from statemachine.machine import Machine
from statemachine.reader import StateReader
from statemachine.store.checksums import Ledger, Table, Transaction
from statemachine.store.errors import CorruptState
from tests.support.statemachine.corruption import edit_file, raw_table, read_snapshot
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick

Read = Callable[[Transaction, Table], object]
KEYS = (b"key-1", b"key-3", b"key-5")


@pytest.fixture
def filled(driver: Driver) -> Driver:
    with driver.machine.begin(write=True) as transaction:
        for key in KEYS:
            transaction.put(key, b"value of " + key[-1:], db=transaction.tables.rotation)
    return driver


def moves(*steps: str) -> Read:
    def read(transaction: Transaction, table: Table) -> object:
        cursor = transaction.cursor(db=table)
        return [getattr(cursor, step)() for step in steps]

    return read


def test_a_changed_argument_is_never_fired_served_or_copied(owned: Driver, tmp_path: Path) -> None:
    owned.put("A", args=b'"account-1111"')
    edit_file(tmp_path, b"account-1111", b"account-9111")
    with pytest.raises(CorruptState, match="table jobs") as raised:
        owned.apply(fire(tick(NOW_MS + 1000)))
    assert "account" not in str(raised.value)
    with StateReader(owned.environment).read_view() as view:
        assert (view.applied_index(), view.counters().commands_failed) == (owned.index - 1, 0)
        with pytest.raises(CorruptState):
            view.job("A")
    with pytest.raises(CorruptState):
        read_snapshot(StateReader(owned.environment))
    with pytest.raises(CorruptState):
        Machine(owned.environment)


def test_a_suppressed_error_is_raised_again_by_the_next_read(filled: Driver, tmp_path: Path) -> None:
    edit_file(tmp_path, b"value of 3", b"value of 4")
    with filled.read_view() as view, suppress(Exception):
        view.digest()
    with pytest.raises(CorruptState), filled.read_view():
        pass
    with pytest.raises(CorruptState):
        filled.reader.raise_if_damaged()


@pytest.mark.parametrize("error", [lmdb.PageNotFoundError, lmdb.BadDbiError, lmdb.BadTxnError])
def test_lmdb_corruption_errors_are_remembered_too(driver: Driver, error: type[Exception]) -> None:
    with pytest.raises(CorruptState), driver.read_view():
        raise error("mdb_get")
    with pytest.raises(CorruptState, match="mdb_get"):
        driver.reader.verify()


def test_lmdb_rejects_a_table_without_the_checksum_layer(driver: Driver) -> None:
    with driver.machine.begin() as transaction, pytest.raises(TypeError):
        transaction.raw.get(b"A", db=transaction.tables.jobs)


@pytest.mark.each_value_once
@pytest.mark.parametrize("damage", [(b"value of 3", b"value of 4"), (b"key-3", b"key-0"), (b"key-3", b"key-9")])
@pytest.mark.parametrize(
    "read",
    [
        lambda transaction, table: transaction.get(b"key-3", db=table),
        lambda transaction, table: transaction.get_all([b"key-3"], db=table),
        lambda transaction, table: transaction.get_all([b"a", b"b", b"key-3"], db=table),
        lambda transaction, table: transaction.delete(b"key-3", db=table),
        lambda transaction, table: transaction.put(b"key-3", b"", overwrite=False, db=table),
        lambda transaction, table: transaction.cursor(db=table).set_range(b"key-3"),
        lambda transaction, table: transaction.delete_all([b"key-3"], db=table),
        lambda transaction, table: transaction.cursor(db=table).set_before(b"key-3"),
        lambda transaction, table: transaction.cursor(db=table).set_before(b"key-4"),
        lambda transaction, table: transaction.load(b"key-3", table, bytes),
        lambda transaction, table: list(transaction.cursor(db=table)),
        lambda transaction, table: transaction.scan(table, b"", 1000),
        moves("first", "next"),
        moves("last", "prev"),
    ],
)
def test_every_access_detects_a_damaged_row(
    filled: Driver, tmp_path: Path, damage: tuple[bytes, bytes], read: Read
) -> None:
    edit_file(tmp_path, *damage)
    with pytest.raises(CorruptState, match=r"rotation.*key-"), filled.machine.begin(write=True) as transaction:
        read(transaction, transaction.tables.rotation)


@pytest.mark.parametrize(
    "write",
    [
        lambda transaction, table: transaction.put(b"key-3", b"", db=table),
        lambda transaction, table: transaction.put_all([(b"key-3", b"")], db=table),
        lambda transaction, table: transaction.put_all([(b"key-1", b""), (b"key-2", b""), (b"key-3", b"")], db=table),
    ],
)
def test_overwriting_detects_a_damaged_row(filled: Driver, tmp_path: Path, write: Read) -> None:
    edit_file(tmp_path, b"value of 3", b"value of 4")
    with pytest.raises(CorruptState, match=r"rotation.*key-3"), filled.machine.begin(write=True) as transaction:
        write(transaction, transaction.tables.rotation)


@pytest.mark.parametrize(
    "read",
    [
        lambda transaction, table: list(transaction.cursor(db=table)),
        lambda transaction, table: transaction.scan(table, b"", 1000),
        moves("first", "next", "next"),
        moves("last", "prev", "prev"),
    ],
)
@pytest.mark.parametrize("copied", [0, 1], ids=["earlier key", "repeated key"])
def test_intact_rows_in_the_wrong_order_are_detected(filled: Driver, tmp_path: Path, read: Read, copied: int) -> None:
    with raw_table(filled, "rotation") as cursor:
        rows = [key + stored for key, stored in cursor]
    edit_file(tmp_path, rows[2], rows[copied])
    with pytest.raises(CorruptState, match="order"), filled.machine.begin() as transaction:
        read(transaction, transaction.tables.rotation)


def test_set_before_finds_the_previous_row(filled: Driver) -> None:
    with filled.machine.begin() as transaction:
        cursor = transaction.cursor(db=transaction.tables.rotation)
        found = [cursor.set_before(b"key-%d" % number) and cursor.key()[-1:] for number in range(7)]
    assert found == [False, False, b"1", b"1", b"3", b"3", b"5"]


def test_a_cached_record_follows_writes_and_rollbacks(filled: Driver) -> None:
    decode = Mock(wraps=bytes.upper)
    with filled.machine.begin(write=True) as transaction:
        table = transaction.tables.rotation
        assert [transaction.load(b"key-1", table, decode) for _ in range(2)] == [b"VALUE OF 1"] * 2
        assert decode.call_count == 1
        transaction.save()
        with pytest.raises(KeyError), transaction.nested(filled.environment) as child:
            child.put(b"key-1", b"new", db=table)
            assert child.load(b"key-1", table, decode) == b"NEW"
            raise KeyError
        assert transaction.load(b"key-1", table, decode) == b"VALUE OF 1"
        transaction.delete_all([b"key-1", b"key-2"], db=table)
        assert transaction.load(b"key-1", table, decode) is None


def test_a_full_record_cache_keeps_its_rows_until_it_is_renewed(
    filled: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("statemachine.store.checksums.CACHED_BYTES_MAX", 20)
    monkeypatch.setattr("statemachine.store.checksums.CACHE_TURNOVER", 2)
    with filled.machine.begin() as transaction:
        table, cached = transaction.tables.rotation, []
        for _ in range(2):
            assert [transaction.load(key, table, bytes)[-1:] for key in KEYS] == [b"1", b"3", b"5"]
            cached.append(list(table.cached))
    assert cached == [[b"key-1", b"key-3"], [b"key-5"]]


def test_reading_many_keys_gives_the_same_values_as_reading_each(filled: Driver) -> None:
    keys = [b"a", b"b", *(b"key-%d" % number for number in range(8)), b"\xff\xff", b"key-2", b"key-1"]
    with filled.machine.begin() as transaction:
        table = transaction.tables.rotation
        assert transaction.get_all(keys, db=table) == [transaction.get(key, db=table) for key in keys]


def test_writes_under_an_open_cursor_are_not_damage(filled: Driver) -> None:
    """A false alarm during apply would stop every replica."""
    with filled.machine.begin(write=True) as transaction:
        table = transaction.tables.rotation
        cursor = transaction.cursor(db=table)
        cursor.first()
        transaction.delete(b"key-1", db=table)
        transaction.put(b"key-1", b"", db=table)
        assert (cursor.prev(), cursor.key()) == (True, b"key-1")


@pytest.mark.parametrize("key", [b"\0", b"key-", b"key-3\0", b"key-3" + b"x" * 5000, b"\xff" * 511])
def test_looking_up_an_unusual_key_is_not_damage(filled: Driver, key: bytes) -> None:
    with filled.machine.begin() as transaction:
        cursor = transaction.cursor(db=transaction.tables.rotation)
        cursor.set_range(key)
        assert cursor.key() == next((stored for stored in KEYS if stored > key), b"")
        assert transaction.get(key, db=transaction.tables.rotation) is None


def test_a_row_is_valid_only_in_its_own_table(filled: Driver) -> None:
    with raw_table(filled, "rotation") as cursor:
        stored = cursor.get(b"key-3")
    with raw_table(filled, "teams") as cursor:
        cursor.put(b"key-3", stored)
    with pytest.raises(CorruptState), filled.machine.begin() as transaction:
        transaction.get(b"key-3", db=transaction.tables.teams)


def test_a_wrong_row_count_is_detected_at_start_up(filled: Driver, tmp_path: Path) -> None:
    """Apply uses LMDB's row counts for limits, and to skip empty tables."""
    record = Struct("=HQQQQ")  # Part of MDB_db: the depth, three page counts and the row count.
    edit_file(tmp_path, record.pack(1, 0, 1, 0, 3), record.pack(1, 0, 1, 0, 0))
    with pytest.raises(CorruptState, match="row count"):
        Machine(filled.environment)


@pytest.mark.parametrize("name", [b"state/00000001/rotation", b"state/00000001/ledger", b"state/meta", b"generation"])
def test_a_lost_table_is_not_replaced_by_an_empty_one(filled: Driver, tmp_path: Path, name: bytes) -> None:
    filled.environment.close()
    edit_file(tmp_path, name, name[:-1] + b"~")
    with pytest.raises(CorruptState):
        Driver(tmp_path)


@pytest.mark.parametrize("name", [b"sTate/00000001/groups", b"state/00000003/groups", b"state/00000001/gro\0ps"])
def test_a_table_name_that_changes_while_the_node_runs_is_damage(driver: Driver, tmp_path: Path, name: bytes) -> None:
    edit_file(tmp_path, b"state/00000001/groups", name)
    with pytest.raises(CorruptState):
        driver.reader.space()
    with pytest.raises(CorruptState):
        driver.reader.raise_if_damaged()


def test_the_digest_depends_only_on_the_rows(filled: Driver) -> None:
    with filled.machine.begin(write=True) as transaction:
        before, table = transaction.ledger.digest(), transaction.tables.rotation
        transaction.put(b"other", b"", db=transaction.tables.teams)
        transaction.put(b"key-3", b"changed", db=table)
        assert not transaction.put(b"key-3", b"", overwrite=False, db=table)
        transaction.save()
        assert transaction.ledger.digest() != before
        with suppress(KeyError), transaction.nested(filled.environment) as child:
            child.delete(b"key-1", db=table)
            raise KeyError
        with transaction.nested(filled.environment) as child:
            child.put(b"key-3", b"value of 3", db=table)
            cursor = child.cursor(db=transaction.tables.teams)
            assert (cursor.first(), cursor.delete(), cursor.delete()) == (True, True, False)
    with filled.machine.begin() as transaction:
        assert transaction.ledger.digest() == before
    filled.reader.verify()


def test_the_checksum_and_digest_formats_are_stable() -> None:
    """Nodes of different versions exchange rows and compare digests."""
    assert Table("jobs", None, []).seal(b"key", b"value").hex() == "76616c7565c920584b"
    assert Ledger(sums={"runs": 2, "jobs": 1}).digest().hex() == "b8d17bb6873ba800"


@pytest.mark.parametrize("drop", [lambda chunk: chunk[:-1], lambda chunk: chunk[1:]], ids=["digest", "rows"])
def test_an_incomplete_snapshot_is_not_installed(filled: Driver, drop: Callable[[Any], Any]) -> None:
    [chunk] = read_snapshot(filled.reader)
    with filled.environment.begin(write=True) as transaction:
        assert filled.machine.receive(transaction, msgspec.msgpack.encode(drop(msgspec.msgpack.decode(chunk))))
        assert not filled.machine.install(transaction, index=0)
        assert filled.machine.discard(transaction)
        assert filled.machine.receive(transaction, chunk)
        assert filled.machine.install(transaction, index=0)
    filled.reader.verify()


def test_invalid_keys_and_newly_opened_tables_are_not_damage(filled: Driver) -> None:
    with filled.read_view() as view:
        filled.reader.space()
        for job_id in ("", "x" * 10_000):
            with suppress(lmdb.BadValsizeError):
                view.job(job_id)
        view.digest()
    filled.reader.raise_if_damaged()
