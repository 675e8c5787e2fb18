"""Start the real Raft process, with the real state machine, on randomly damaged copies of one data file.

Arguments: DIRECTORY FIRST_SEED COUNT. Each start is a forked child, which reads all jobs, writes more
and reads everything again. A third of the seeds damage the file only after the process has opened it.
The output is a JSON object that maps each outcome to its seeds.
"""

import json
import logging
import mmap
import os
import random
import re
import shutil
import signal
import sys
import traceback
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import lmdb

from chaos.live.disk import flip_bits, truncate
from raftlog import process
from raftlog.base.interface import Proposal
from raftlog.base.messages import Hello, Position
from raftlog.driver import Driver
from raftlog.storage.damage import pending_damage
from raftlog.storage.disk import LmdbDisk
from statemachine.machine import Machine
from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.protocol.codec import encode_command
from statemachine.reader import StateReader
from statemachine.store.errors import CorruptState
from statemachine.store.tables import TABLE_NAMES
from tests.support.ports import free_port
from tests.support.statemachine.driver import put_job

HANG_S = 60
STATE_DATABASES = [f"state/{slot:08}/{name}".encode() for slot in (1, 2) for name in (*TABLE_NAMES, "ledger")]
ADDRESS = f"127.0.0.1:{free_port()}"

Damage = Callable[[], None]


class Session:
    """A replacement for the Raft process's loop, on a virtual clock. It writes what it reads to a file."""

    def __init__(self, data_dir: Path, jobs: range, seen: list[int] | None, damage: Damage | None) -> None:
        self._damage = damage
        self._output = data_dir / "output"
        self._jobs = jobs
        self._seen = seen
        self.now_s = 0.0

    def run(self, driver: Driver) -> str:
        node: Any = driver._node
        hello = Hello(seen=Position(*self._seen) if self._seen else None, damage=None)
        node.receive("w", hello, connection=node.peer_connected("w"))
        self._step(node)
        reader = StateReader(node._disk.environment)
        if self._damage:
            self._damage()
        self._read(reader, node)
        for seq, number in enumerate(self._jobs, 1):
            command = encode_command(put_job(f"J{number}", name=f"account-{number}"))
            node.propose(
                Proposal(node="n1", incarnation=node.incarnation, seq=seq, acknowledged=seq - 1, commands=[command])
            )
            self._step(node)
        self._read(reader, node)
        reader.verify()
        self._write([node._journal.entry(index) for index in range(1, node.status.last_index + 1)])
        self._output.with_name("position").write_text(json.dumps(node._rollback._position))
        return "done"

    def _step(self, node: Any) -> None:
        while True:
            self.now_s += 0.5
            status = node.step().status
            node.commit()
            if status.leader and status.applied_index == status.last_index and not status.proposals_pending:
                return

    def _read(self, reader: StateReader, node: Any) -> None:
        try:
            reader.space()
            with reader.read_view() as view:
                jobs = view.jobs(after_id="", limit=1000)
        except CorruptState:
            raise
        except lmdb.Error as error:  # The Raft process would take it for damage, but the API responds with 500.
            raise AssertionError(f"a reader raised {error!r}") from None
        self._write((node.status.term, node.status.members, node.incarnation, jobs))

    def _write(self, value: object) -> None:
        with self._output.open("a") as file:
            file.write(f"{value!r}\n")


def start(data_dir: Path, jobs: range, seen: list[int] | None, damage: Damage | None = None) -> int:
    """Run the Raft process in a forked child and return its exit code, which is negative for a signal."""
    if pid := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    try:
        log = os.open(data_dir / "log", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        os.dup2(log, 1)
        os.dup2(log, 2)
        logging.basicConfig(level=logging.WARNING)
        signal.alarm(HANG_S)
        session = Session(data_dir, jobs, seen, damage)
        Driver.run = lambda driver: session.run(driver)  # type: ignore[method-assign,assignment]
        process.LmdbDisk = partial(LmdbDisk, synchronous=False)  # type: ignore[attr-defined,misc,assignment]
        settings = process.RaftProcessSettings(
            data_dir=data_dir,
            node="n1",
            listen=ADDRESS,
            peers={"n1": ADDRESS},
            keyring_id="campaign",
            secrets=lambda: [bytes(32)],
            bootstrap=True,
        )
        errors = {"damage_errors": (CorruptState,), "version_errors": (UnsupportedVersion,)}
        code = process.run_raft_process(settings, Machine, monotonic=lambda: session.now_s, **errors)  # type: ignore[arg-type]
    except BaseException:
        traceback.print_exc()
        code = 1
    os._exit(code)


def flip_catalog_bit(data: Path, rng: random.Random) -> None:
    """Flip a bit in a database's name or in the 8-byte header before it, in every copy that LMDB's catalog has kept."""
    with data.open("r+b") as file, mmap.mmap(file.fileno(), os.lseek(file.fileno(), 0, os.SEEK_HOLE)) as content:
        name = rng.choice([b"raft/log", b"raft/meta", b"state/meta", *STATE_DATABASES])
        offset, bit = rng.randrange(-8, len(name)), 1 << rng.randrange(8)
        for start in [found.start() for found in re.finditer(name, content)]:
            content[start + offset] ^= bit


def outcome(data_dir: Path, code: int, expected: str) -> str:
    output, log = data_dir / "output", (data_dir / "log").read_text(errors="replace")
    served = output.read_text() if output.exists() else ""
    if not expected.startswith(served):
        return "wrong value"
    if "Traceback" in log:
        return f"traceback: {log.strip().splitlines()[-1]}"
    if (damage := pending_damage(data_dir)) is not None:
        return "detected after a crash" if "crashed" in damage.reason else "detected"
    return "harmless" if (code, served) == (0, expected) else f"exit code {code}: {log.strip()[-200:]}"


def main(root: Path, first_seed: int, count: int) -> None:
    original, copy = root / "original", root / "copy"
    original.mkdir(parents=True)
    assert start(original, range(100), None) == 0, (original / "log").read_text()
    seen = json.loads((original / "position").read_text())
    data = (original / "db/data.mdb").read_bytes()
    written, length = data[: len(data.rstrip(b"\0"))], len(data)
    outcomes, expected = defaultdict(list), ""
    for seed in [None, *range(first_seed, first_seed + count)]:
        shutil.rmtree(copy, ignore_errors=True)
        (copy / "db").mkdir(parents=True)
        file = copy / "db/data.mdb"
        file.write_bytes(written)
        os.truncate(file, length)
        damage = None
        if seed is not None:
            kind = {0: truncate, 1: flip_catalog_bit, 2: flip_catalog_bit}.get(seed % 10, flip_bits)
            damage = partial(kind, file, random.Random(seed))
            if seed % 3:
                damage()
                damage = None
        code = start(copy, range(100, 110), seen, damage)
        if seed is None:
            assert code == 0, (copy / "log").read_text()
            expected = (copy / "output").read_text()
        else:
            outcomes[outcome(copy, code, expected)].append(seed)
    print(json.dumps(outcomes))


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
