"""Replay the log of a live run through a local state machine, to get its history events and reference digests."""

import os
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import get_args

import msgspec

from chaos.history.events import Truth
from chaos.recording.recorder import RecordingMachine, TruthLog
from chaos.recording.replica_log import SharedLog
from executor.base.helper_process import module_command
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.log_reader import LoggedEntry
from statemachine.protocol.codec import decode_command
from statemachine.protocol.commands import RaiseVersion
from statemachine.reader import StateReader

COMMIT_EVERY = 500
"""Entries per transaction, to limit the dirty pages held in memory."""
_TRUTH_TYPES = {kind.__name__: kind for kind in get_args(Truth)}


@dataclass(frozen=True, kw_only=True, slots=True)
class Replayed:
    truth: list[Truth]
    digests: Mapping[int, str]
    """State digests at the requested indexes, up to the first gap in the log."""
    last_index: int


def replay_across_upgrade(shared: SharedLog, root: Path, marks: set[int], build: Mapping[str, str]) -> Replayed:
    """Like `replay`, but if the cluster version rises, replay on the build that the environment variables select.

    Both builds must reach the same state before the version rises. If not, add that to `shared.divergences`.
    """
    raised = _first_raise(shared) if build else None
    if raised is None:
        return replay(shared, root, marks)
    last = raised - 1
    before = replay(shared, root.with_name(f"{root.name}-before"), {last}, until=last)
    replayed = _replay_on(build, shared, root, {*marks, last})
    if replayed.digests.get(last) != before.digests.get(last):
        shared.divergences.append(f"the two builds have different states at index {last}, before the version rises")
    return replayed


def _replay_on(build: Mapping[str, str], shared: SharedLog, root: Path, marks: set[int]) -> Replayed:
    entries = [(entry, shared.applied_s(index)) for index, entry in sorted(shared.entries.items())]
    request = msgspec.msgpack.encode((entries, shared.recoveries, str(root), marks))
    response = subprocess.check_output(module_command(__name__), input=request, env={**os.environ, **build})
    events, digests, last_index = msgspec.msgpack.decode(response)
    truth = [msgspec.convert(value, _TRUTH_TYPES[name]) for name, value in events]
    return Replayed(truth=truth, digests=digests, last_index=last_index)


def replay_encoded(request: bytes) -> bytes:
    """Run the replay that another build requested, and return the encoded result."""
    shared = SharedLog()
    entries, shared.recoveries, root, marks = msgspec.msgpack.decode(
        request, type=tuple[list[tuple[LoggedEntry, float]], list[int], str, set[int]]
    )
    for entry, applied_s in entries:
        shared.add("", entry)
        shared.applied(entry.index, applied_s)
    replayed = replay(shared, Path(root), marks)
    events = [(type(event).__name__, event) for event in replayed.truth]
    return msgspec.msgpack.encode((events, replayed.digests, replayed.last_index))


def _first_raise(shared: SharedLog) -> int | None:
    for index, entry in sorted(shared.entries.items()):
        proposal = entry.proposal
        if proposal and any(isinstance(decode_command(command), RaiseVersion) for command in proposal.commands):
            return index
    return None


def replay(shared: SharedLog, root: Path, marks: set[int], *, until: int = sys.maxsize) -> Replayed:
    """Apply the entries up to the first gap in a new database at `root`, taking a digest at each index in `marks`."""
    disk = LmdbDisk(root, synchronous=False)
    try:
        return _replayed(shared, disk, marks, until)
    finally:
        disk.close()


def _replayed(shared: SharedLog, disk: LmdbDisk, marks: set[int], until: int) -> Replayed:
    index = 0
    log = TruthLog(lambda: shared.applied_s(index), lambda digest: None)
    machine = RecordingMachine("replay", disk.environment, log, lambda: None)
    reader = StateReader(disk.environment)
    digests: dict[int, str] = {}
    while index < until and (entry := shared.entries.get(index + 1)) is not None:
        index += 1
        machine.apply(disk.transaction, index=index, proposal=entry.proposal)
        for _ in range(shared.recoveries.count(index)):
            machine.skip_fencing_tokens(disk.transaction)
            machine.forget_old_cluster(disk.transaction)
        if index in marks:
            disk.commit()
            with reader.read_view() as view:
                digests[index] = view.digest()
        elif index % COMMIT_EVERY == 0:
            disk.commit()
    disk.commit()
    return Replayed(truth=log.truth, digests=digests, last_index=index)


if __name__ == "__main__":
    sys.stdout.buffer.write(replay_encoded(sys.stdin.buffer.read()))
