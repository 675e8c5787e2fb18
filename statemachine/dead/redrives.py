"""Remember which copies of a run a redrive has made stale.

History files are immutable, so the dead copy of a redriven run can outlive the newer one, which retention may delete
first. A row of `redriven_runs` keeps that copy from being shown or redriven, for as long as a file may hold it.
"""

from collections.abc import Iterator
from itertools import islice
from struct import Struct

from statemachine.model.history_files import DAY_MS
from statemachine.model.limits import PRUNE_SCAN_MAX
from statemachine.model.records import Run
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import SEPARATOR, U64, job_id_of
from statemachine.store.tables import Tables

_ROW = Struct(">QQ")
"""A value of `redriven_runs`: the lowest `retries` of a current copy, and the time of the last redrive."""


def note_redrive(ctx: ApplyContext, dead: Run) -> None:
    """Record that a dead run is being redriven, which increments its `retries`."""
    ctx.transaction.put(_key(dead.run_id), _ROW.pack(dead.retries + 1, ctx.now_ms), db=ctx.tables.redriven_runs)


def current_retries_min(transaction: Transaction, tables: Tables, run_id: str) -> int:
    """Return the value of `retries` below which an archived copy of the run is stale."""
    value = transaction.get(_key(run_id), db=tables.redriven_runs)
    return 0 if value is None else int(_ROW.unpack(value)[0])


def redriven_run_ids(transaction: Transaction, tables: Tables, job_id: str, limit: int = PRUNE_SCAN_MAX) -> list[str]:
    """Return the ids of up to `limit` of the job's redriven runs, oldest first."""
    return [run_id for run_id, _ in islice(_rows(transaction, tables, job_id), limit)]


def expired_redrives(transaction: Transaction, tables: Tables, job_id: str, now_ms: int) -> list[str]:
    """Return the ids of the job's oldest redriven runs that no longer have a copy in either tier.

    A row is kept for at least a day, because a file that was being written during the redrive is listed only later.
    """
    expired = []
    for run_id, redriven_ms in islice(_rows(transaction, tables, job_id), PRUNE_SCAN_MAX):
        has_file = transaction.has_prefix(U64.pack(int(run_id[:12], 16) // DAY_MS), db=tables.history_files)
        if has_file or redriven_ms > now_ms - DAY_MS or transaction.get(run_id.encode(), db=tables.runs) is not None:
            break
        expired.append(run_id)
    return expired


def forget_redrives(ctx: ApplyContext, run_ids: list[str]) -> None:
    ctx.transaction.delete_all([_key(run_id) for run_id in run_ids], db=ctx.tables.redriven_runs)


def _key(run_id: str) -> bytes:
    return job_id_of(run_id).encode() + SEPARATOR + run_id.encode()


def _rows(transaction: Transaction, tables: Tables, job_id: str) -> Iterator[tuple[str, int]]:
    prefix = job_id.encode() + SEPARATOR
    for key, value in transaction.rows(prefix, db=tables.redriven_runs):
        yield key[len(prefix) :].decode(), _ROW.unpack(value)[1]
