"""Entry checksums detect corruption that LMDB does not."""

from pathlib import Path
from typing import Any

import lmdb
import pytest
from hypothesis import given
from hypothesis import strategies as st

from horae.server.raft_process import start_raft_process
from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogCorrupted, LogStartError
from raftlog.storage import entry_codec
from raftlog.storage.entry_codec import read, stored
from tests.support.ports import free_port
from tests.support.raftlog import ledger
from tests.support.raftlog.bench import MAP_BYTES, Bench, must_raise

numbers = st.integers(0, 2**63 - 1)


@given(st.binary(max_size=200), numbers, numbers)
def test_entry_round_trips(command: bytes, index: int, term: int) -> None:
    assert read(index, stored((command, index, term))) == (command, index, term)


@given(st.binary(max_size=200), numbers, numbers, st.data())
def test_every_flipped_bit_is_detected(command: bytes, index: int, term: int, data: st.DataObject) -> None:
    value = bytearray(stored((command, index, term)))
    bit = data.draw(st.integers(0, 8 * len(value) - 1))
    value[bit // 8] ^= 1 << bit % 8
    with pytest.raises(LogCorrupted):
        read(index, bytes(value))


@given(st.binary(min_size=1, max_size=200), st.data())
def test_truncated_or_misplaced_entry_is_detected(command: bytes, data: st.DataObject) -> None:
    value = stored((command, 5, 1))
    with pytest.raises(LogCorrupted):
        read(5, value[: data.draw(st.integers(0, len(value) - 1))])
    with pytest.raises(LogCorrupted):
        read(6, value)


def flip(directory: Path, index: int) -> None:
    """Flip one bit in a stored entry."""
    environment = lmdb.open(str(directory), map_size=MAP_BYTES, max_dbs=64)
    database = environment.open_db(b"raft/log", create=False)
    with environment.begin(write=True) as transaction:
        key = index.to_bytes(8, "big")
        value = bytearray(transaction.get(key, db=database))
        value[-2] ^= 0x10
        transaction.put(key, bytes(value), db=database)
    environment.close()


def test_corrupt_entry_is_not_applied_or_replicated(bench: Bench, guard: Any) -> None:
    """n1 leads with a corrupt entry that n3 lacks. Without the checksum, n3 would apply it and diverge."""
    guard.remove(entry_codec, "checksum_matches", lambda check, expected: True)
    bench.elect("n1")
    bench.disconnect("n1", "n3")
    bench.disconnect("n2", "n3")
    for seq in (1, 2, 3):
        bench.propose("n1", seq)
    bench.settle()
    bench.crash("n1")
    flip(bench.root / "n1", 4)
    with guard.verdict():
        with must_raise(LogCorrupted):
            bench.start("n1")
            bench.connect_all()
            bench.campaign("n1")
            bench.settle()
        bench.crash("n1")
        bench.connect("n2", "n3")
        bench.elect("n2")
        assert len(set(bench.digests().values())) == 1


@pytest.mark.cluster
async def test_node_with_a_corrupt_last_entry_does_not_start(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    argv = ledger.argv(tmp_path, "n1", {"n1": f"127.0.0.1:{free_port()}"})
    client = await start_raft_process(argv, tmp_path, RaftConfig())
    await client.propose(b"a command")
    await client.close()
    environment = lmdb.open(str(tmp_path / "db"), readonly=True, max_dbs=64)
    with environment.begin(db=environment.open_db(b"raft/log", create=False)) as transaction:
        last = transaction.stat()["entries"]
    environment.close()
    flip(tmp_path / "db", last)
    with pytest.raises(LogStartError, match=rf"corrupt .*entry {last} .*checksum"):
        await start_raft_process(argv, tmp_path, RaftConfig())
    assert "Traceback" not in capfd.readouterr().err
