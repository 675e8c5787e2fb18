"""The recent pauses and quarantines that have ended, which explain missed ticks afterwards."""

from __future__ import annotations

from typing import Literal

from statemachine.model.limits import INTERRUPTION_REASON_LENGTH_MAX, INTERRUPTIONS_KEPT_MAX
from statemachine.model.records import Interruption
from statemachine.protocol.codec import decoder_of
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.tables import INTERRUPTIONS_KEY, Tables

_decode = decoder_of(tuple[Interruption, ...])


def with_interruption(
    ctx: ApplyContext,
    earlier: tuple[Interruption, ...],
    kind: Literal["job_paused", "quarantined", "cluster_paused"],
    *,
    since_ms: int,
    by: str | None = None,
    reason: str | None,
) -> tuple[Interruption, ...]:
    """Return the most recent interruptions, with one that ends now."""
    reason = reason and reason[:INTERRUPTION_REASON_LENGTH_MAX]
    ended = Interruption(kind=kind, since_ms=since_ms, until_ms=ctx.now_ms, by=by, reason=reason)
    return (*earlier, ended)[-INTERRUPTIONS_KEPT_MAX:]


def read_cluster_pauses(transaction: Transaction, tables: Tables) -> tuple[Interruption, ...]:
    """Return the cluster's recent pauses that have ended, oldest first."""
    value = transaction.get(INTERRUPTIONS_KEY, db=tables.meta)
    pauses: tuple[Interruption, ...] = () if value is None else _decode(value)
    return pauses
