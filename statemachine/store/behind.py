"""Record that the cluster is behind, once instead of in the health of every job that waits for it.

A tick or a run *waits for the cluster* if it only needs to be fired, released, given a slot or reported. The cluster is
*behind* while the scans keep finding BEHIND_JOBS_MIN jobs that have waited for it for STALL_MIN_MS. No such wait makes
a job late meanwhile. A wait with a cause of the job's own, such as a missing tag or a full group, always does.
"""

from collections.abc import Iterable
from struct import Struct
from typing import NamedTuple

from statemachine.model.limits import BEHIND_CHECK_MS, BEHIND_JOBS_MIN, BEHIND_KEPT_MS, CLOCK_SKEW_MAX_MS, STALL_MIN_MS
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.interruptions import last_resume_ms, read_outages
from statemachine.store.tables import BEHIND_KEY, Tables

_TIMES = Struct(">QQ")


class Behind(NamedTuple):
    """When a scan first and last found the cluster behind."""

    since_ms: int
    seen_ms: int


def read_behind(transaction: Transaction, tables: Tables) -> Behind | None:
    """Return the record, or None if the cluster keeps up."""
    return transaction.read(BEHIND_KEY, tables.meta, lambda value: Behind(*_TIMES.unpack(value)))


def is_behind(ctx: ApplyContext) -> bool:
    return read_behind(ctx.transaction, ctx.tables) is not None


def was_just_seen_behind(ctx: ApplyContext) -> bool:
    """Return whether the record is so recent that no scan needs to confirm it."""
    behind = read_behind(ctx.transaction, ctx.tables)
    return behind is not None and abs(ctx.now_ms - behind.seen_ms) < BEHIND_CHECK_MS


def note_waiting_jobs(ctx: ApplyContext, job_ids: Iterable[str]) -> None:
    """Note the jobs that one step of a scan has found to have waited for the cluster for STALL_MIN_MS."""
    if ctx.version < 8:
        return
    if len(set(job_ids)) < BEHIND_JOBS_MIN or ctx.now_ms - recovered_ms(ctx) < STALL_MIN_MS:
        return
    known = read_behind(ctx.transaction, ctx.tables)
    since_ms = ctx.now_ms if known is None else min(known.since_ms, ctx.now_ms)
    ctx.transaction.put(BEHIND_KEY, _TIMES.pack(since_ms, ctx.now_ms), db=ctx.tables.meta)


def end_if_caught_up(ctx: ApplyContext) -> None:
    """Delete the record if no scan has confirmed it for BEHIND_KEPT_MS."""
    behind = read_behind(ctx.transaction, ctx.tables)
    if behind is not None and abs(ctx.now_ms - behind.seen_ms) >= BEHIND_KEPT_MS:
        ctx.transaction.delete(BEHIND_KEY, db=ctx.tables.meta)


def recovered_ms(ctx: ApplyContext) -> int:
    """Return the end of the last pause or outage, or 0. The nodes need time to catch up after it."""
    # A cluster whose work is stuck is idle, which can look like a short outage.
    outages = [(item.since_ms, item.until_ms or 0) for item in read_outages(ctx.transaction, ctx.tables)]
    outages_ms = [until_ms for from_ms, until_ms in outages if until_ms - from_ms > CLOCK_SKEW_MAX_MS]
    ends_ms = [last_resume_ms(ctx.transaction, ctx.tables), *outages_ms]
    return max((end_ms for end_ms in ends_ms if end_ms <= ctx.now_ms), default=0)
