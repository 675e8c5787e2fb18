"""Indexes that find runs by node and by a rare final state.

`runs_by_state` has a row for each cancelled or skipped run. A row per run and node would slow every run down, so
`run_nodes` has one row per *period* of due times, which says whether a node may have had a run in it.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from zlib import crc32

from statemachine.model.records import Run, RunState
from statemachine.store.checksums import Transaction
from statemachine.store.keys import SEPARATOR
from statemachine.store.tables import Tables

INDEXED_STATES = frozenset({RunState.CANCELLED, RunState.SKIPPED})
PERIOD_DIGITS = 8
"""A period is the runs whose ids start with the same 8 characters: 65.5 s of due times."""


def index_runs(transaction: Transaction, tables: Tables, runs: Iterable[Run]) -> None:
    """Index runs that are about to be written."""
    nodes: defaultdict[str, set[str | None]] = defaultdict(set)
    for run in runs:
        if run.state in INDEXED_STATES:
            transaction.put(_state_prefix(run.state) + run.run_id.encode(), b"", db=tables.runs_by_state)
        seen = nodes[run.run_id[:PERIOD_DIGITS]]
        seen.add(run.node)
        for attempt in run.attempts:
            seen.add(attempt.node)
    for period, seen in nodes.items():
        stored = transaction.get(period.encode(), b"", db=tables.run_nodes)
        if added := sorted(mark for node in seen if node and (mark := _mark_of(node)) not in stored):
            transaction.put(period.encode(), stored + b"".join(added), db=tables.run_nodes)


def unindex_state(transaction: Transaction, tables: Tables, run: Run) -> None:
    """Remove the row of a run that is deleted or leaves its state."""
    if run.state in INDEXED_STATES:
        transaction.delete(_state_prefix(run.state) + run.run_id.encode(), db=tables.runs_by_state)


def drop_empty_periods(transaction: Transaction, tables: Tables, periods: Iterable[str]) -> None:
    for period in map(str.encode, periods):
        if not transaction.has_prefix(period, db=tables.runs):
            transaction.delete(period, db=tables.run_nodes)


def run_ids_in_state(transaction: Transaction, tables: Tables, state: RunState, before_id: str) -> Iterator[str]:
    """Yield the ids of the runs in one of INDEXED_STATES before `before_id`, newest first."""
    prefix = _state_prefix(state)
    rows = transaction.rows_before(prefix, prefix + before_id.encode(), db=tables.runs_by_state)
    return (key[len(prefix) :].decode() for key, _ in rows)


def periods_of_node(transaction: Transaction, tables: Tables, node: str, before_id: str) -> Iterator[tuple[str, bool]]:
    """Yield, newest first, each period before `before_id` and whether the node may have a run in it."""
    mark = _mark_of(node)
    for period, marks in transaction.rows_before(b"", before_id.encode(), db=tables.run_nodes):
        yield period.decode(), mark in marks


def _state_prefix(state: RunState) -> bytes:
    return state.encode() + SEPARATOR


def _mark_of(node: str) -> bytes:
    return crc32(node.encode()).to_bytes(4, "big")
