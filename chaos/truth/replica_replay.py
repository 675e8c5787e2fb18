"""Replay the log of a live run through a local state machine, to get its history events and reference digests."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from chaos.history.events import Truth
from chaos.truth.recorder import RecordingMachine, TruthLog
from chaos.truth.replica_log import SharedLog
from raftlog.storage.disk import LmdbDisk
from statemachine.reader import StateReader

COMMIT_EVERY = 500
"""Entries per transaction, to limit the dirty pages held in memory."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Replayed:
    truth: list[Truth]
    digests: Mapping[int, str]
    """State digests at the requested indexes, up to the first gap in the log."""
    last_index: int


def replay(shared: SharedLog, root: Path, marks: set[int]) -> Replayed:
    """Apply the entries up to the first gap in a new database at `root`, taking a digest at each index in `marks`."""
    disk = LmdbDisk(root, synchronous=False)
    try:
        return _replayed(shared, disk, marks)
    finally:
        disk.close()


def _replayed(shared: SharedLog, disk: LmdbDisk, marks: set[int]) -> Replayed:
    index = 0
    log = TruthLog(lambda: shared.applied_s(index), lambda digest: None)
    machine = RecordingMachine("replay", disk.environment, log, lambda: None)
    reader = StateReader(disk.environment)
    digests: dict[int, str] = {}
    while (entry := shared.entries.get(index + 1)) is not None:
        index += 1
        machine.apply(disk.transaction, index=index, proposal=entry.proposal)
        for _ in range(shared.recoveries.count(index)):
            machine.skip_fencing_tokens(disk.transaction)
        if index in marks:
            disk.commit()
            with reader.read_view() as view:
                digests[index] = view.digest()
        elif index % COMMIT_EVERY == 0:
            disk.commit()
    disk.commit()
    return Replayed(truth=log.truth, digests=digests, last_index=index)
