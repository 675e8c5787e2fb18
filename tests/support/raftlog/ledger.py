"""A Raft process for tests, with a state machine that counts how often each command was applied."""

import json
import logging
import os
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import lmdb

from executor.base.helper_process import die_with_parent
from raftlog.base.config import RaftConfig
from raftlog.consensus.snapshot_receiver import SnapshotReceiver
from raftlog.process import RaftProcessSettings, database_path, run_raft_process
from raftlog.replica.disk_pressure import DiskLimits
from raftlog.transport.auth import keyring_id_of
from tests.support.raftlog.applier import ChainApplier

SECRET = b"the secret of the tests' cluster"
LEDGER = b"ledger:"
NAME_BYTES = 32
"""The length of the prefix that identifies a command."""
POISON = b"poison"
"""A command that makes the state machine raise."""
STALL_CHUNK = 10
"""The number of chunks after which a stalled snapshot transfer stops."""


class _Databases:
    """The part of `Disk` that ChainApplier needs."""

    def __init__(self, environment: Any) -> None:
        self.environment = environment

    def database(self, name: str) -> Any:
        return self.environment.open_db(name.encode())


class LedgerApplier(ChainApplier):
    def __init__(self, environment: Any) -> None:
        super().__init__(_Databases(environment))  # type: ignore[arg-type]

    def _apply_command(self, transaction: Any, command: bytes) -> bytes:
        if command == POISON:
            raise AssertionError("a broken invariant")
        key, database = LEDGER + command[:NAME_BYTES], self.database(transaction)
        times = int(transaction.get(key, b"0", db=database)) + 1
        transaction.put(key, b"%d" % times, db=database)
        return super()._apply_command(transaction, command)


class ReadOnlyChain(ChainApplier):
    def __init__(self, environment: Any) -> None:
        super().__init__(_Existing(environment))  # type: ignore[arg-type]


class _Existing(_Databases):
    def database(self, name: str) -> Any:
        return self.environment.open_db(name.encode(), create=False)


class Ledger:
    """A read-only view of one node's state."""

    def __init__(self, data_dir: Path) -> None:
        self._environment = lmdb.open(str(database_path(data_dir)), readonly=True, max_dbs=64)
        self._applier = ReadOnlyChain(self._environment)

    def commands(self) -> dict[bytes, int]:
        """Return how often each command was applied."""
        with self._environment.begin() as transaction:
            cursor = transaction.cursor(db=self._applier.database(transaction))
            cursor.set_range(LEDGER)
            pairs = [*cursor.iternext()]
        return {key.removeprefix(LEDGER): int(times) for key, times in pairs if key.startswith(LEDGER)}

    def summary(self) -> tuple[int, int, bytes]:
        """Return (applied index, commands applied, digest)."""
        with self._environment.begin() as transaction:
            chain = self._applier
            return chain.applied_index(transaction), chain.count(transaction), chain.digest(transaction)

    def close(self) -> None:
        self._environment.close()


def argv(
    data_dir: Path,
    node: str,
    peers: dict[str, str],
    *,
    secret: bytes = SECRET,
    watches_disk: bool = True,
    raft: Mapping[str, int] | None = None,
    stall_snapshot_from: str | None = None,
) -> list[str]:
    """Return the command line of a Raft process, which is a learner if `node` is not in `peers`.

    Without `watches_disk`, it writes until a commit fails. `raft` overrides RaftConfig fields. A snapshot from the node
    `stall_snapshot_from` stops after STALL_CHUNK chunks.
    """
    arguments = {
        "data_dir": str(data_dir),
        "node": node,
        "peers": peers,
        "secret": secret.decode(),
        "blind": not watches_disk,
        "raft": dict(raft or {}),
        "stall_snapshot_from": stall_snapshot_from,
    }
    return [sys.executable, __file__, json.dumps(arguments)]


def _stall_snapshots(sender: str) -> None:
    received = SnapshotReceiver.received

    def drop_late_chunks(self: SnapshotReceiver, peer: str, message: Any, commit_index: int) -> Any:
        if peer == sender and message.chunk >= STALL_CHUNK:
            return None
        return received(self, peer, message, commit_index)

    SnapshotReceiver.received = drop_late_chunks  # type: ignore[method-assign]


def main() -> int:
    die_with_parent(os.getppid())
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(levelname)s %(message)s")
    arguments = json.loads(sys.argv[1])
    if sender := arguments.get("stall_snapshot_from"):
        _stall_snapshots(sender)
    settings = RaftProcessSettings(
        data_dir=Path(arguments["data_dir"]),
        node=arguments["node"],
        listen=arguments["peers"].get(arguments["node"]),
        peers=arguments["peers"],
        keyring_id=keyring_id_of(arguments["secret"].encode()),
        secrets=lambda: [arguments["secret"].encode()],
        bootstrap=arguments["node"] in arguments["peers"],
        raft=RaftConfig(**arguments.get("raft", {})),
        disk_limits=DiskLimits(share=1e-12) if arguments.get("blind") else DiskLimits(),
    )
    return run_raft_process(settings, LedgerApplier, monotonic=time.monotonic)


if __name__ == "__main__":
    sys.exit(main())
