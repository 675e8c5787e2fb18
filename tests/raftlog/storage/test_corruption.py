"""An unusable store fails at startup with a one-line message, and damage is recorded for the rebuild."""

import asyncio
import errno
import os
import random
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

from horae.server.raft_process import start_raft_process
from raftlog.base.config import MIB, RaftConfig
from raftlog.base.errors import LogCorrupted, LogError, LogStartError
from raftlog.base.interface import Proposal
from raftlog.process import RaftProcessSettings
from raftlog.replica.node import RaftNode
from raftlog.storage import disk as disk_module
from raftlog.storage.corruption import describe_storage_error
from raftlog.storage.damage import pending_damage
from raftlog.storage.disk import AHEAD_BYTES, LmdbDisk
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import MetaStore
from raftlog.transport.auth import keyring_id_of
from tests.support.marks import long_cases
from tests.support.ports import free_port
from tests.support.raftlog import ledger
from tests.support.raftlog.small_disk import SmallDisk

PAGE_BYTES = 4096
NOBODY = 65534
ADDRESS = "127.0.0.1:1"
MDB_DUPSORT = 0x04


async def start(data_dir: Path) -> None:
    """Start a node, write some commands and stop it."""
    argv = ledger.argv(data_dir, "n1", {"n1": f"127.0.0.1:{free_port()}"})
    client = await start_raft_process(argv, data_dir, RaftConfig())
    try:
        for number in range(20):
            await client.propose(b"%d" % number + bytes(10_000))
    finally:
        await client.close()


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """The data file of a node that has run and stopped.

    The node runs on a fake clock, because the page layout depends on the number of commits.
    """
    settings = RaftProcessSettings(
        data_dir=tmp_path,
        node="n1",
        listen=ADDRESS,
        peers={"n1": ADDRESS},
        keyring_id=keyring_id_of(ledger.SECRET),
        secrets=lambda: [ledger.SECRET],
        bootstrap=True,
    )
    disk, now_s = LmdbDisk(tmp_path / "db", synchronous=False), 0.0
    applier = ledger.LedgerApplier(disk.environment)
    node = RaftNode(
        identity=settings.identity,
        config=settings.raft,
        disk=disk,
        applier=applier,
        clock=lambda: now_s,
        random=random.Random(0),
    )
    for seq in range(1, 21):
        command = b"%d" % seq + bytes(10_000)
        node.propose(Proposal(node="n1", incarnation=1, seq=seq, acknowledged=seq - 1, commands=[command]))
        for _ in range(2):
            now_s += 0.1
            node.step()
            node.commit()
    assert applier.count(disk.transaction) == 20
    node.close()
    disk.close()
    return tmp_path / "db" / "data.mdb"


def empty(data: Path) -> None:
    os.truncate(data, 0)


def truncate_to_meta_pages(data: Path) -> None:
    os.truncate(data, 2 * PAGE_BYTES)


def truncate_last_page(data: Path) -> None:
    environment = lmdb.open(str(data.parent), readonly=True, max_dbs=64)
    last = environment.info()["last_pgno"]
    environment.close()
    os.truncate(data, last * PAGE_BYTES)


def overwrite_meta_pages(data: Path) -> None:
    with data.open("r+b") as file:
        file.write(random.Random(1).randbytes(2 * PAGE_BYTES))


def set_dupsort_flag(data: Path) -> None:
    """Set a flag on the log database that makes appends fail with MDB_BAD_VALSIZE. The record follows its name."""
    name = b"raft/log" + bytes(4)
    data.write_bytes(data.read_bytes().replace(name + b"\0", name + bytes([MDB_DUPSORT])))


def renaming(old: bytes, new: bytes) -> Callable[[Path], None]:
    """Return a function that changes the name of a database in place."""

    def rename(data: Path) -> None:
        data.write_bytes(data.read_bytes().replace(old, new))

    return rename


def editing(database: str, key: bytes, value: bytes | None) -> Callable[[Path], None]:
    """Return a function that overwrites one key, or deletes it if `value` is None."""

    def edit(data: Path) -> None:
        disk = LmdbDisk(data.parent)
        handle = disk.database(database)
        assert disk.transaction.delete(key, db=handle) if value is None else disk.transaction.put(key, value, db=handle)
        disk.commit()
        disk.close()

    return edit


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("damage", "expected_cause"),
    [
        (empty, "data.mdb is empty"),
        (truncate_to_meta_pages, "is truncated"),
        (truncate_last_page, "is truncated"),
        (overwrite_meta_pages, "MDB_INVALID"),
        (set_dupsort_flag, "raft/log"),
        (renaming(b"raft/meta", b"rAft/meta"), "catalog entry"),
        (renaming(b"raft/log", b"raft/nog"), "catalog entry"),
        (editing("raft/log", b"\xff", b""), "log key"),
        (editing("raft/meta", b"format", None), "format version"),
        (editing("raft/meta", b"node", None), "node ID is missing"),
        (editing("raft/meta", b"term_and_vote", b"\xc1"), "term_and_vote"),
        (editing("raft/meta", b"commit_index", None), "but the commit index is 1"),
    ],
)
async def test_corrupt_data_file_is_reported_in_one_line(
    data: Path, damage: Callable[[Path], None], expected_cause: str, capfd: pytest.CaptureFixture[str]
) -> None:
    damage(data)
    with pytest.raises(LogStartError) as rejection:
        await start(data.parent.parent)
    line = str(rejection.value)
    assert expected_cause in line
    assert str(data.parent) in line
    assert "\n" not in line
    recorded = pending_damage(data.parent.parent)
    assert recorded is not None and expected_cause in recorded.reason
    assert "Traceback" not in capfd.readouterr().err


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, *long_cases(*range(2, 8))])
async def test_corrupt_pages_cause_no_traceback_or_hang(
    data: Path, seed: int, capfd: pytest.CaptureFixture[str]
) -> None:
    """LMDB has no checksums, so the node may fail to start, exit later, or never touch the corrupt pages."""
    capfd.readouterr()
    rng = random.Random(seed)
    with data.open("r+b") as file:
        for page in range(2, 40):
            file.seek(page * PAGE_BYTES + rng.randrange(0, 32))
            file.write(rng.randbytes(8))
    async with asyncio.timeout(30):
        try:
            await start(data.parent.parent)
        except LogError as error:
            assert any(part in str(error) for part in ("corrupt", "lost the connection", "exited before it was ready"))
    assert "Traceback" not in capfd.readouterr().err


def test_missing_log_entry_is_corruption(data: Path) -> None:
    editing("raft/log", (5).to_bytes(8), None)(data)
    with closing(LmdbDisk(data.parent)) as disk, pytest.raises(LogCorrupted, match="entry 5"):
        LmdbJournal(disk, MetaStore(disk), cache_bytes=0).entry(5)


@pytest.mark.cluster
async def test_missing_lock_file_is_recreated(data: Path) -> None:
    data.with_name("lock.mdb").unlink()
    await start(data.parent.parent)
    assert data.with_name("lock.mdb").exists()


@pytest.mark.cluster
async def test_read_only_file_system_is_reported(tmp_path: Path, small: SmallDisk) -> None:
    await start(small.place)
    small.read_only()
    with pytest.raises(LogStartError, match=r"[Rr]ead-only file system"):
        await start(small.place)
    assert pending_damage(small.place) is None


@pytest.fixture
def small(tmp_path: Path) -> Iterator[SmallDisk]:
    disk = SmallDisk(tmp_path / "mounted", 64 * MIB)
    yield disk
    disk.close()


@pytest.mark.skipif(os.geteuid() != 0, reason="switching users requires root")
@pytest.mark.parametrize("which", ["db", "db/data.mdb", "db/lock.mdb"])
def test_files_of_another_user_are_reported(tmp_path: Path, which: str) -> None:
    LmdbDisk(tmp_path / "db", map_bytes=MIB).close()
    for path in (tmp_path, tmp_path / "db", *(tmp_path / "db").iterdir()):
        os.chown(path, NOBODY, NOBODY)
    foreign = tmp_path / which
    os.chown(foreign, 0, 0)
    foreign.chmod(0o600 if foreign.is_file() else 0o755)
    for above in (tmp_path, *tmp_path.parents[:3]):
        above.chmod(above.stat().st_mode | 0o111)
    os.seteuid(NOBODY)
    try:
        with pytest.raises(LogStartError) as rejection:
            LmdbDisk(tmp_path / "db", map_bytes=MIB)
    finally:
        os.seteuid(0)
    assert f"{foreign} (owned by user 0)" in str(rejection.value)
    assert f"user {NOBODY}" in str(rejection.value)


class TestFilePadding:
    def written(self, path: Path) -> tuple[int, int]:
        """Commit transactions that allocate and free pages. Return (file length, length that LMDB expects)."""
        disk = LmdbDisk(path, map_bytes=256 * MIB, synchronous=False)
        database = disk.database("x")
        for number in range(3000):  # like compaction, or a tick that truncates its own appends
            disk.transaction.put(b"%06d" % number, bytes(1000), db=database)
            disk.transaction.delete(b"%06d" % (number - 200), db=database)
            if number % 10 == 0:
                disk.commit()
        for number in range(3000, 4000):
            disk.transaction.put(b"%06d" % number, bytes(3000), db=database)
        for number in range(3000, 4000):
            disk.transaction.delete(b"%06d" % number, db=database)
        disk.commit()
        needed = (disk.environment.info()["last_pgno"] + 1) * PAGE_BYTES
        disk.close()
        return (path / "data.mdb").stat().st_size, needed

    def test_padded_file_is_never_shorter_than_lmdb_expects(self, tmp_path: Path) -> None:
        length, needed = self.written(tmp_path)
        assert length >= needed
        LmdbDisk(tmp_path, map_bytes=256 * MIB).close()

    def test_unpadded_file_looks_truncated(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(disk_module.LmdbDisk, "_keep_ahead", lambda self, last_page: None)
        length, needed = self.written(tmp_path)
        assert length < needed
        with pytest.raises(LogCorrupted, match="truncated"):
            LmdbDisk(tmp_path, map_bytes=256 * MIB)

    def test_padding_uses_no_disk_space(self, tmp_path: Path) -> None:
        length, _ = self.written(tmp_path)
        assert (tmp_path / "data.mdb").stat().st_blocks * 512 < length - AHEAD_BYTES


@pytest.mark.parametrize(
    ("error", "expected_text"),
    [
        (OSError(errno.ENOSPC, "No space left on device"), "is full"),
        (OSError(errno.EDQUOT, "Disk quota exceeded"), "is full"),
        (OSError(errno.EIO, "Input/output error"), "I/O error"),
        (OSError(errno.EROFS, "Read-only file system"), "is read-only"),
        (lmdb.MapFullError("x"), "map size"),
        (lmdb.CorruptedError("x"), "is corrupt"),
        (lmdb.PageNotFoundError("x"), "is corrupt"),
        (lmdb.BadTxnError("x"), "is corrupt"),
        (lmdb.BadDbiError("x"), "is corrupt"),
        (lmdb.IncompatibleError("x"), "is corrupt"),
        (LogCorrupted("entry 7"), "is corrupt (entry 7)"),
    ],
)
def test_each_storage_error_is_described(tmp_path: Path, error: Exception, expected_text: str) -> None:
    line = describe_storage_error(error, tmp_path)
    assert line is not None
    assert expected_text in line
    assert str(tmp_path) in line


def test_missing_directory_is_described(tmp_path: Path) -> None:
    error = FileNotFoundError(errno.ENOENT, "No such file or directory")
    assert "is missing" in (describe_storage_error(error, tmp_path / "gone") or "")
    assert describe_storage_error(error, tmp_path) is None


@pytest.mark.parametrize(
    "error", [ValueError("x"), lmdb.BadValsizeError("x"), OSError("x"), ConnectionResetError(errno.ECONNRESET, "x")]
)
def test_other_errors_are_not_described(tmp_path: Path, error: Exception) -> None:
    assert describe_storage_error(error, tmp_path) is None
