"""The recent periods in which the cluster clock stood still, which explain missed ticks afterwards.

Every session renewal advances the clock, so it stands still only while the cluster commits nothing.
"""

from __future__ import annotations

from statemachine.model.limits import OUTAGE_MIN_MS, OUTAGES_KEPT_MAX
from statemachine.model.records import Interruption
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.tables import OUTAGES_KEY, Tables

_decode = decoder_of(tuple[Interruption, ...])


def note_clock_step(transaction: Transaction, tables: Tables, from_ms: int, to_ms: int) -> None:
    """Record a step of the cluster clock if it is long enough to be an outage."""
    if to_ms - from_ms >= OUTAGE_MIN_MS:
        outages = (*read_outages(transaction, tables), Interruption(kind="outage", since_ms=from_ms, until_ms=to_ms))
        transaction.put(OUTAGES_KEY, encode(outages[-OUTAGES_KEPT_MAX:]), db=tables.meta)


def read_outages(transaction: Transaction, tables: Tables) -> tuple[Interruption, ...]:
    """Return the recent outages, oldest first."""
    value = transaction.get(OUTAGES_KEY, db=tables.meta)
    outages: tuple[Interruption, ...] = () if value is None else _decode(value)
    return outages
