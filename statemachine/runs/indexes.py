"""Where a run that is not final stands: the rows that its next mover finds it by. lifecycle.py writes them."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from statemachine.model.records import FINAL_STATES, Run, RunKind, RunState
from statemachine.runs.lifecycle import (
    active_key,
    claim_key,
    deadline_ms,
    has_timer,
    is_held,
    outstanding_key,
    timer_key,
    timer_value,
    turn_value,
)
from statemachine.store.keys import SEPARATOR, U64, bucket_of, due_key, parked_key, split_due_key, waiting_key

Row = tuple[str, bytes, bytes]
"""(table, key, value)"""


def rows_of(run: Run) -> Iterator[Row]:
    """The rows that say where the run stands and what ends it; none of a final one."""
    if run.state in FINAL_STATES:
        return
    yield from _place_of(run)
    at_ms = deadline_ms(run)
    if at_ms is not None:
        yield "deadlines", due_key(at_ms, bucket_of(run.job_id), run.run_id), b""
    if run.exclusive:
        yield "active_by_job", active_key(run), turn_value(run)
    if run.kind is RunKind.BACKFILL:
        yield "backfill_runs", outstanding_key(run), b""


def _place_of(run: Run) -> Iterator[Row]:
    if is_held(run):
        yield "claims", claim_key(run), U64.pack(run.token)
        if run.stop is not None:
            yield "stops", claim_key(run), U64.pack(run.token)
    elif has_timer(run):
        yield "timers", timer_key(run), timer_value(run)
    elif run.parked:
        yield "parked", parked_key(run.job_id, run.release_ms, run.run_id), turn_value(run)
    else:
        assert run.state is RunState.QUEUED
        yield "waiting", waiting_key(run.lane, run.team, run.release_ms, run.run_id), b""


def _timed(key: bytes) -> str:
    return split_due_key(key)[2]


def _behind_number(key: bytes) -> str:
    return key.partition(SEPARATOR)[2][U64.size :].decode()


def _behind_name(key: bytes) -> str:
    return key.partition(SEPARATOR)[2].decode()


RUN_ID_AT: dict[str, Callable[[bytes], str]] = {
    "timers": _timed,
    "deadlines": _timed,
    "stops": _behind_number,
    "claims": _behind_number,
    "parked": _behind_number,
    "active_by_job": _behind_name,
    "backfill_runs": _behind_name,
}
"""Of the tables whose rows are of runs: the run that a key is of."""
