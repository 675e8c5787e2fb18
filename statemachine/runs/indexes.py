"""Compute the index rows that an unfinished run should have. lifecycle.py writes them."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from statemachine.model.records import FINAL_STATES, Run, RunKind, RunState
from statemachine.runs.lifecycle import (
    active_key,
    catch_up_value,
    claim_key,
    deadline_ms,
    has_timer,
    is_held,
    outstanding_key,
    timer_key,
    timer_value,
)
from statemachine.runs.node_runs import pending_key
from statemachine.store.keys import (
    SEPARATOR,
    U64,
    bucket_of,
    due_key,
    overlap_scope,
    parked_key,
    split_due_key,
    waiting_key,
)

Row = tuple[str, bytes, bytes]
"""(table, key, value)"""


def rows_of(run: Run) -> Iterator[Row]:
    """Yield the run's index rows. A finished run has none."""
    if run.state in FINAL_STATES:
        return
    yield from _state_rows(run)
    at_ms = deadline_ms(run)
    if at_ms is not None:
        yield "deadlines", due_key(at_ms, bucket_of(run.job_id), run.run_id), b""
    if run.exclusive:
        yield "active_by_job", active_key(run), catch_up_value(run)
    if run.kind is RunKind.BACKFILL:
        yield "backfill_runs", outstanding_key(run), b""


def _state_rows(run: Run) -> Iterator[Row]:
    if run.fan_out is not None:
        if (key := pending_key(run)) is not None:
            yield "fan_outs", key, b""
    elif is_held(run):
        yield "claims", claim_key(run), U64.pack(run.token)
        if run.stop is not None:
            yield "stops", claim_key(run), U64.pack(run.token)
    elif has_timer(run):
        yield "timers", timer_key(run), timer_value(run)
    elif run.parked:
        yield "parked", parked_key(overlap_scope(run), run.release_ms, run.run_id), catch_up_value(run)
    else:
        assert run.state is RunState.QUEUED
        yield "waiting", waiting_key(run.lane, run.team, run.release_ms, run.run_id), b""


def _after_time(key: bytes) -> str:
    return split_due_key(key)[2]


def _after_number(key: bytes) -> str:
    return key.partition(SEPARATOR)[2][U64.size :].decode()


def _after_name(key: bytes) -> str:
    return key.partition(SEPARATOR)[2].decode()


RUN_ID_AT: dict[str, Callable[[bytes], str]] = {
    "timers": _after_time,
    "deadlines": _after_time,
    "stops": _after_number,
    "claims": _after_number,
    "parked": _after_number,
    "active_by_job": _after_name,
    "backfill_runs": _after_name,
}
"""For each run index, the function that extracts the run id from a key."""
