"""The snapshot contract of `Applier`, checked against the real state machine and the test applier."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Protocol, cast

import pytest

from raftlog.base.interface import Applier, Proposal
from raftlog.storage.disk import LmdbDisk
from statemachine.model.records import Job
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import PutJob
from statemachine.reader import StateReader
from tests.support.raftlog.applier import ChainApplier
from tests.support.statemachine.driver import versioned_machine

MAP_BYTES = 64 * 1024 * 1024
SIZES = [1, 100, 1 << 20]


class Side(Protocol):
    """An applier with its own disk."""

    applier: Applier
    disk: LmdbDisk

    def write(self) -> None:
        """Apply one more entry that changes the state."""

    def content(self) -> object:
        """Return a value that is equal for equal states."""


class ChainSide:
    def __init__(self, path: Path) -> None:
        self.disk = LmdbDisk(path, map_bytes=MAP_BYTES, synchronous=False)
        self.chain = ChainApplier(self.disk)
        self.applier: Applier = self.chain
        self.index = 0

    def command(self, number: int) -> bytes:
        return b"%d" % number

    def write(self) -> None:
        self.index = self.applier.applied_index(self.disk.transaction) + 1
        commands = [self.command(self.index)]
        proposal = Proposal(node=f"n{self.index}", incarnation=1, seq=self.index, acknowledged=0, commands=commands)
        self.applier.apply(self.disk.transaction, index=self.index, proposal=proposal)
        self.disk.commit()

    def content(self) -> object:
        with self.disk.environment.begin() as transaction:
            return self.chain.applied_index(transaction), self.chain.digest(transaction)


class MachineSide(ChainSide):
    def __init__(self, path: Path) -> None:
        self.disk = LmdbDisk(path, map_bytes=MAP_BYTES, synchronous=False)
        self.applier = cast(Applier, versioned_machine(self.disk.environment))
        self.reader = StateReader(self.disk.environment)

    def command(self, number: int) -> bytes:
        job = Job(job_id=f"J{number}", name=f"job {number}", team="t", target=NoopTarget(), created_ms=1, updated_ms=1)
        return encode_command(PutJob(now_ms=number, job=job, expected_version=0))

    def content(self) -> object:
        with self.reader.read_view() as view:
            return view.applied_index(), view.digest(), [job.name for job in view.jobs()]


@pytest.fixture(params=[ChainSide, MachineSide])
def sides(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Any, Any]]:
    """A source with ten entries applied and a target with two."""
    source, target = request.param(tmp_path / "source"), request.param(tmp_path / "target")
    for side, entries in ((source, 10), (target, 2)):
        for _ in range(entries):
            side.write()
    yield source, target
    source.disk.close()
    target.disk.close()


def chunks_of(side: Side, bytes_max: int) -> list[bytes]:
    snapshot = side.applier.open_snapshot()
    chunks = []
    position: bytes | None = b""
    while position is not None:
        chunk, position = snapshot.read(position, bytes_max)
        chunks.append(chunk)
    snapshot.close()
    return chunks


def clear_staging(side: Side) -> int:
    steps = 1
    while not side.applier.discard(side.disk.transaction):
        side.disk.commit()
        steps += 1
    side.disk.commit()
    return steps


def received(side: Side, chunks: list[bytes]) -> None:
    clear_staging(side)
    for chunk in chunks:
        assert side.applier.receive(side.disk.transaction, chunk)
        side.disk.commit()


@pytest.mark.parametrize("bytes_max", SIZES)
def test_installed_snapshot_reproduces_the_state(sides: tuple[Side, Side], bytes_max: int) -> None:
    source, target = sides
    chunks = chunks_of(source, bytes_max)
    assert len(chunks) > 10 if bytes_max == 1 else chunks
    received(target, chunks)
    before = target.content()
    assert before != source.content(), "staged data must not affect the state"
    assert target.applier.install(target.disk.transaction, index=10)
    target.disk.commit()
    assert target.content() == source.content()
    source.write()
    target.write()
    assert target.content() == source.content(), "applying must continue from the snapshot"


def test_snapshots_can_be_installed_repeatedly(sides: tuple[Side, Side]) -> None:
    """Each installation turns the previous state into the next staging area."""
    source, target = sides
    for index in range(11, 16):
        source.write()
        received(target, chunks_of(source, 100))
        assert target.applier.install(target.disk.transaction, index=index)
        target.disk.commit()
        assert target.content() == source.content()


def test_snapshot_is_isolated_from_later_writes(sides: tuple[Side, Side]) -> None:
    source, target = sides
    snapshot = source.applier.open_snapshot()
    assert snapshot.index == 10
    expected = source.content()
    chunk, position = snapshot.read(b"", 50)
    source.write()
    chunks = [chunk]
    while position is not None:
        chunk, position = snapshot.read(position, 50)
        source.write()
        chunks.append(chunk)
    snapshot.close()
    received(target, chunks)
    assert target.applier.install(target.disk.transaction, index=10)
    target.disk.commit()
    assert target.content() == expected


def test_chunk_can_be_read_again(sides: tuple[Side, Side]) -> None:
    snapshot = sides[0].applier.open_snapshot()
    first, position = snapshot.read(b"", 100)
    assert position is not None
    second = snapshot.read(position, 100)
    assert snapshot.read(b"", 100) == (first, position)
    assert snapshot.read(position, 100) == second
    snapshot.close()
    snapshot.close()


def test_incomplete_snapshot_or_wrong_index_is_not_installed(sides: tuple[Side, Side]) -> None:
    source, target = sides
    before = target.content()
    received(target, chunks_of(source, 100)[:-1])
    for index in (9, 11):
        assert not target.applier.install(target.disk.transaction, index=index)
    clear_staging(target)
    assert not target.applier.install(target.disk.transaction, index=10)
    target.disk.commit()
    assert target.content() == before


@pytest.mark.parametrize("junk", [b"", b"junk", b"\xc1", b"\x81\x01\x02", b"\x91\x92\xa4none\x90"])
def test_malformed_chunk_is_rejected(sides: tuple[Side, Side], junk: bytes) -> None:
    _, target = sides
    before = target.content()
    clear_staging(target)
    assert not target.applier.receive(target.disk.transaction, junk)
    target.disk.commit()
    assert target.content() == before


def test_repeated_chunk_is_rejected(sides: tuple[Side, Side]) -> None:
    source, target = sides
    chunks = chunks_of(source, 1)
    received(target, chunks[:4])
    assert not target.applier.receive(target.disk.transaction, chunks[3])


def test_partial_snapshot_can_be_discarded(sides: tuple[Side, Side]) -> None:
    source, target = sides
    received(target, chunks_of(source, 100)[:2])
    clear_staging(target)
    received(target, chunks_of(source, 300))
    assert target.applier.install(target.disk.transaction, index=10)
    target.disk.commit()
    assert target.content() == source.content()
