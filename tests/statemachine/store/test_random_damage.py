"""Random damage to the LMDB file of a populated state. Each case runs in a child process, because LMDB may crash."""

import faulthandler
import os
import random
import resource
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from enum import IntEnum
from functools import partial
from pathlib import Path
from typing import Any

import lmdb
import pytest

from statemachine.reader import StateMissing, StateReader
from statemachine.store.tables import TABLE_NAMES, State
from tests.support.statemachine.corruption import raw_table, read_snapshot
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, scratch_environment, tick

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning"),
    pytest.mark.parametrize("cases", [50, pytest.param(200, marks=pytest.mark.long)]),
]

PAGE_BYTES = 4096
REPORTED = (lmdb.Error, StateMissing, MemoryError)
Rows = dict[str, dict[bytes, bytes]]


class Result(IntEnum):
    HARMLESS = 10
    """No read returned wrong data or missed a row, and verification or a complete snapshot succeeded."""
    REPORTED = 11
    """Every read returned the original data or raised, and verification and the snapshot failed."""
    ROWS_HIDDEN = 12
    """The same, except that reads found some rows missing."""
    WRONG_DATA = 13
    UNDETECTED = 14
    CRASHED = 15
    TEST_ERROR = 16


class Original:
    """A compacted data file, so that every page is in use, and what it contains."""

    def __init__(self, root: Path) -> None:
        driver = Driver(root / "source")
        driver.open(slots=20, ahead=20)
        driver.own_all()
        job_ids = [f"JOB{number:03}" for number in range(80)]
        for number, job_id in enumerate(job_ids):
            driver.apply(put_job(job_id, key=job_id, args=b'"%s"' % (b"x" * (5000 if number == 7 else number))))
        driver.apply(fire(*(tick(NOW_MS + 1000, NOW_MS + 9000, job_id=job_id) for job_id in job_ids[:50])))
        with driver.machine.begin(write=True) as transaction:  # They would be most of the rows.
            for key in list(driver.table("buckets"))[10:]:
                transaction.delete(key, db=transaction.tables.buckets)
        self.rows: Rows = {name: rows for name in TABLE_NAMES if (rows := driver.table(name))}
        self.chunks = read_snapshot(driver.reader)
        self.stored: list[bytes] = []
        for name in self.rows:
            with raw_table(driver, name) as cursor:
                self.stored += [key + stored if len(stored) < 2000 else stored for key, stored in cursor]
        self.directory = root / "copy"
        self.directory.mkdir()
        driver.environment.copy(str(self.directory), compact=True)
        driver.environment.close()
        self.data = (self.directory / "data.mdb").read_bytes()

    def try_damage(self, offset: int | None, mask: int = 0, edit: Callable[[Any], None] | None = None) -> Result:
        """Check a copy in which the byte at `offset` is XORed with `mask`, or that `edit` has changed through LMDB."""
        data = bytearray(self.data)
        data[offset or 0] ^= mask
        (self.directory / "data.mdb").write_bytes(data)
        (self.directory / "lock.mdb").unlink(missing_ok=True)
        if (pid := os.fork()) == 0:
            result = Result.TEST_ERROR
            try:
                faulthandler.disable()
                resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(60)
                result = self._check(edit)
            finally:
                os._exit(result)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert code != -signal.SIGALRM, f"reading hangs after damage at offset {offset}"
        return Result.CRASHED if code < 0 else Result(code)

    def _check(self, edit: Callable[[Any], None] | None) -> Result:
        try:
            environment = scratch_environment(self.directory)
            if edit is not None:
                edit(environment)
            state = State(environment)
            transaction = state.active(environment.begin())
        except REPORTED:
            return Result.REPORTED
        seen = {_attempt(read) for read in self._reads(transaction)}
        verified = _attempt(lambda: StateReader(environment).verify() or Result.HARMLESS)
        copied = _attempt(lambda: _judge(read_snapshot(StateReader(environment)) == self.chunks))
        if Result.WRONG_DATA in (*seen, copied):
            return Result.WRONG_DATA
        if Result.ROWS_HIDDEN in seen and Result.HARMLESS in (verified, copied):
            return Result.UNDETECTED
        return max(seen | {copied}) if verified is copied is Result.REPORTED else Result.HARMLESS

    def _reads(self, transaction: Any) -> Iterator[Callable[[], Result]]:
        def get(name: str, key: bytes) -> Result:
            value = transaction.get(key, db=getattr(transaction.tables, name))
            return _judge(value == self.rows[name][key], hidden=value is None)

        def seek(name: str, key: bytes) -> Result:
            cursor = transaction.cursor(db=getattr(transaction.tables, name))
            cursor.set_range(key)
            return _judge(cursor.item() == (key, self.rows[name][key]), hidden=cursor.key() != key)

        def scan(name: str) -> Result:
            rows = list(transaction.cursor(db=getattr(transaction.tables, name)))
            return _judge(rows == list(self.rows[name].items()), hidden=set(rows) < set(self.rows[name].items()))

        for name, rows in self.rows.items():
            yield partial(scan, name)
            yield from (partial(read, name, key) for key in rows for read in (get, seek))


def _judge(is_original: bool, *, hidden: bool = False) -> Result:
    return Result.HARMLESS if is_original else Result.ROWS_HIDDEN if hidden else Result.WRONG_DATA


def _attempt(read: Callable[[], Result]) -> Result:
    try:
        return read()
    except REPORTED:
        return Result.REPORTED


def _mask(rng: random.Random) -> int:
    """Return a mask that flips one bit, or replaces the whole byte."""
    return rng.choice((1 << rng.randrange(8), rng.randrange(1, 256)))


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Original:
    original = Original(tmp_path_factory.mktemp("damage"))
    assert original.try_damage(None) is Result.HARMLESS
    return original


def test_damage_to_a_key_value_or_checksum_is_always_reported(original: Original, cases: int) -> None:
    rng = random.Random(1)
    for row in rng.sample([row for row in original.stored if original.data.count(row) == 1], cases):
        offset = original.data.index(row) + rng.randrange(len(row))
        assert original.try_damage(offset, _mask(rng)) is Result.REPORTED, offset


def test_damage_to_lmdb_structures_never_returns_wrong_data(original: Original, cases: int) -> None:
    """Half of the cases hit a page's header or row pointers, and the others any byte that is in use."""
    rng, results = random.Random(2), Counter[Result]()
    used = [offset for offset, byte in enumerate(original.data) if byte]
    for _ in range(cases):
        header = rng.randrange(0, len(original.data), PAGE_BYTES) + rng.randrange(8, 40)
        offset = rng.choice((header, rng.choice(used)))
        result = original.try_damage(offset, _mask(rng))
        assert result not in (Result.WRONG_DATA, Result.UNDETECTED, Result.TEST_ERROR), offset
        results[result] += 1
    assert results[Result.REPORTED] > cases // 3, results


def test_deleted_and_inserted_rows_fail_verification_and_snapshots(original: Original, cases: int) -> None:
    def edit(environment: Any, *, name: str, key: bytes, insert: bool) -> None:
        state = State(environment)
        with environment.begin(write=True) as raw:
            handle = getattr(state.active(raw).tables, name).handle
            assert raw.put(key + b"+", raw.get(key, db=handle), db=handle) if insert else raw.delete(key, db=handle)

    rng = random.Random(3)
    for number in range(cases // 2):
        name, insert = rng.choice(list(original.rows)), number % 2 == 0
        key = rng.choice(list(original.rows[name]))
        result = original.try_damage(None, edit=partial(edit, name=name, key=key, insert=insert))
        assert result is (Result.REPORTED if insert else Result.ROWS_HIDDEN), (name, key)
