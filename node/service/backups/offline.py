"""Operations on a stopped node's data directory: recover, back up and defragment. All raise StoreUnusable."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import cast

from node.archive.folder import FOLDER_NAME, ArchiveFolder
from node.base.clock import Clock, rfc3339
from node.service.backups.format import backup_parts
from raftlog.base.interface import Applier
from raftlog.offline import StoppedStore, StorePosition, StoreUnusable, open_stopped
from statemachine.machine import Machine
from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.reader import StateReader
from statemachine.upgrade.member import StateConverter


@dataclass(frozen=True, kw_only=True, slots=True)
class Survivor:
    """A verified data directory."""

    position: StorePosition
    jobs: int
    last_write_at: str | None
    """The cluster's time at the last applied entry."""


def inspect(data_dir: Path, *, ignore_alarm: bool = False) -> Survivor:
    """Verify a data directory and describe it, without changing it."""
    with _opened(data_dir, ignore_alarm) as (store, machine):
        return _verified(store, machine)


def recover(data_dir: Path, *, pause: bool, ignore_alarm: bool = False) -> tuple[Survivor, str]:
    """Make the directory's node the only member of a new cluster. Return what it held before and the new cluster ID."""
    with _opened(data_dir, ignore_alarm) as (store, machine):
        survivor = _verified(store, machine)
        with store.forcing_new_cluster(cast(Applier, machine)) as (transaction, cluster_id):
            machine.skip_fencing_tokens(transaction)
            machine.forget_old_cluster(transaction)
            if pause:
                machine.pause_restored(transaction, f"recovered from node {survivor.position.node}")
    return survivor, cluster_id


@contextmanager
def reading_backup(data_dir: Path, clock: Clock) -> Iterator[tuple[StorePosition, Iterator[bytes]]]:
    """Yield the store's position and the parts of a backup of its applied state, verified as they are read."""
    with _opened(data_dir) as (store, machine):
        position = store.position(cast(Applier, machine))
        snapshot = machine.open_snapshot()
        try:
            yield position, backup_parts(snapshot, position.cluster_id, position.term, clock.wall_ms())
        finally:
            snapshot.close()


def defragment(data_dir: Path) -> tuple[int, int]:
    """Rewrite the data file without its free pages. Return its size in bytes before and after."""
    with _opened(data_dir) as (store, machine):
        position, before = store.position(cast(Applier, machine)), store.sizes()[0]
        with store.defragmenting() as copy:
            if _verified(copy, Machine(copy.environment)).position != position:
                raise StoreUnusable("the copy differs from the original, which was left unchanged; check the disk")
            return before, copy.sizes()[0]


@contextmanager
def _opened(data_dir: Path, ignore_alarm: bool = False) -> Iterator[tuple[StoppedStore, Machine]]:
    try:
        with open_stopped(data_dir, StateConverter(), ignore_alarm=ignore_alarm) as store:
            yield store, Machine(store.environment)
    except UnsupportedVersion as error:
        raise StoreUnusable(str(error)) from None


def _verified(store: StoppedStore, machine: Machine) -> Survivor:
    reader = StateReader(store.environment)
    reader.verify()
    with reader.read_view() as view:
        jobs, clock_ms = view.counters().jobs, view.clock_ms()
    return Survivor(
        position=store.position(cast(Applier, machine)),
        jobs=jobs,
        last_write_at=None if clock_ms is None else rfc3339(clock_ms),
    )


def count_missing_history(data_dir: Path, *, ignore_alarm: bool = False) -> int:
    """Return the number of history files that belong on the node's disk and are not there."""
    with _opened(data_dir, ignore_alarm) as (store, _), StateReader(store.environment).read_view() as view:
        sizes = ArchiveFolder(data_dir / FOLDER_NAME).sizes()
        return sum(file.store is None and sizes.get(file.path) != file.size_bytes for file in view.history_files())
