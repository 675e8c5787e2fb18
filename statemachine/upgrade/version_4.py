"""Add the rows and fields that cluster version 4 did not write. A later version may have added some of them."""

from collections.abc import Iterator
from itertools import chain, groupby, pairwise
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from statemachine.model.records import TickCheck
from statemachine.protocol.codec import decode_job, decoder_of, encode
from statemachine.store.apply_context import ApplyContext, read_clock_ms
from statemachine.store.checksums import Transaction
from statemachine.store.expired_ticks import UNTRACKED, add_expired
from statemachine.store.keys import archive_key
from statemachine.store.sessions import decode_worker, pool_key
from statemachine.store.tables import TICK_CHECK_KEY
from statemachine.store.version_history import read_version
from statemachine.upgrade.batches import batches
from statemachine.upgrade.old_tables import OldTables

_NEVER_CHECKED = TickCheck(epoch=-1, tzdata="")
"""No cluster has this epoch, so the leader checks the next ticks of all jobs."""


class _Version(msgspec.Struct, gc=False):
    """The fields of a Job that show a pause or a resume. Decoding only these is faster."""

    job_id: str
    version: int = 1
    paused_ms: int | None = None
    deleted_ms: int | None = None
    change: str | None = None


_decode_version = decoder_of(_Version)


def convert(old: OldTables, state: Transaction) -> None:
    _end_untracked_time(state)
    state.put(TICK_CHECK_KEY, encode(_NEVER_CHECKED), db=state.tables.meta, overwrite=False)
    _add_pool_workers(state)
    _name_pauses(state)


def _end_untracked_time(state: Transaction) -> None:
    """Note that deleted runs have left no trace so far. The rise to version 5 did the same."""
    clock_ms = read_clock_ms(state, state.tables)
    if clock_ms is not None and read_version(state, state.tables) < 5:
        add_expired(ApplyContext(state, state.tables, ""), UNTRACKED, (0, clock_ms))


def _add_pool_workers(state: Transaction) -> None:
    for _, value in state.cursor(db=state.tables.workers):
        state.put(pool_key(decode_worker(value)), b"", db=state.tables.pool_workers)


def _name_pauses(state: Transaction) -> None:
    """Set `change` in the job versions that differ from the previous one by a pause or a resume."""
    tables = state.tables
    for versions in _histories(state):
        for before, version in pairwise(versions):
            if version.change is not None or version.paused_ms == before.paused_ms:
                continue
            is_live = version is versions[-1] and version.deleted_ms is None
            table = tables.jobs if is_live else tables.job_archive
            key = version.job_id.encode() if is_live else archive_key(version.job_id, version.version)
            change = "resume" if version.paused_ms is None else "pause"
            state.put(key, encode(replace(decode_job(state.get(key, db=table)), change=change)), db=table)


def _histories(state: Transaction) -> Iterator[list[_Version]]:
    """Yield all versions of each job that has an archived one, oldest first."""
    rows = chain.from_iterable(batches(state, state.tables.job_archive))
    for job_id, archived in groupby((_decode_version(value) for _, value in rows), attrgetter("job_id")):
        versions = list(archived)
        if versions[-1].deleted_ms is None and (
            live := state.read(job_id.encode(), state.tables.jobs, _decode_version)
        ):
            versions.append(live)
        yield versions
