"""The recent pauses, quarantines and outages that have ended, which explain missed ticks afterwards.

In an *outage* the cluster clock stood still. Every command advances it, so the cluster committed nothing.
"""

from typing import Literal

from msgspec.structs import replace

from statemachine.model.limits import (
    INTERRUPTION_REASON_LENGTH_MAX,
    INTERRUPTIONS_KEPT_MAX,
    OUTAGE_MIN_MS,
    OUTAGES_KEPT_MAX,
)
from statemachine.model.records import Interruption
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.tables import INTERRUPTIONS_KEY, OUTAGES_KEY, Tables

_decode = decoder_of(tuple[Interruption, ...])


def with_interruption(
    earlier: tuple[Interruption, ...],
    kind: Literal["job_paused", "quarantined", "cluster_paused"],
    *,
    since_ms: int,
    until_ms: int,
    by: str | None = None,
    reason: str | None,
) -> tuple[Interruption, ...]:
    """Return the most recent interruptions, including a new one."""
    reason = reason and reason[:INTERRUPTION_REASON_LENGTH_MAX]
    ended = Interruption(kind=kind, since_ms=since_ms, until_ms=until_ms, by=by, reason=reason)
    return (*earlier, ended)[-INTERRUPTIONS_KEPT_MAX:]


def read_cluster_pauses(transaction: Transaction, tables: Tables) -> tuple[Interruption, ...]:
    """Return the cluster's recent pauses that have ended, oldest first."""
    return transaction.read(INTERRUPTIONS_KEY, tables.meta, _decode) or ()


def last_resume_ms(transaction: Transaction, tables: Tables) -> int:
    """Return when the cluster was last resumed, or 0."""
    return max((pause.until_ms or 0 for pause in read_cluster_pauses(transaction, tables)[-1:]), default=0)


def note_clock_step(transaction: Transaction, tables: Tables, from_ms: int, to_ms: int) -> None:
    """Record a step of the cluster clock if it is long enough to be an outage."""
    if to_ms - from_ms >= OUTAGE_MIN_MS:
        outages = (*read_outages(transaction, tables), Interruption(kind="outage", since_ms=from_ms, until_ms=to_ms))
        transaction.put(OUTAGES_KEY, encode(outages[-OUTAGES_KEPT_MAX:]), db=tables.meta)


def cut_interruptions(transaction: Transaction, tables: Tables, now_ms: int) -> None:
    """Remove the parts of the cluster's pauses and outages that a step back of the clock has put in the future."""
    for key in (INTERRUPTIONS_KEY, OUTAGES_KEY):
        stored = transaction.read(key, tables.meta, _decode) or ()
        past = (item for item in stored if item.since_ms < now_ms)
        kept = tuple(replace(item, until_ms=min(item.until_ms or 0, now_ms)) for item in past)
        if kept != stored:
            transaction.put(key, encode(kept), db=tables.meta)


def read_outages(transaction: Transaction, tables: Tables) -> tuple[Interruption, ...]:
    """Return the recent outages, oldest first."""
    return transaction.read(OUTAGES_KEY, tables.meta, _decode) or ()
