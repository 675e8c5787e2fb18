"""Give the unfinished runs of cluster versions 4 to 6 their backoff, and the fields and rows of their waits."""

import msgspec
from msgspec.structs import replace

from statemachine.model.health import REPLACED
from statemachine.model.records import FINAL_STATES, Run, RunState, SkipReason, WaitsFor
from statemachine.protocol.codec import decode_job, decode_run, decoder_of, encode
from statemachine.queries.run_index import RunIndex
from statemachine.runs.lanes import taker_of
from statemachine.runs.lifecycle import deadline_ms
from statemachine.store.apply_context import read_clock_ms
from statemachine.store.checksums import Transaction
from statemachine.store.destinations import DestinationId, Destinations, destination_of
from statemachine.store.groups import CHANGED_JOBS
from statemachine.store.keys import SEPARATOR, TAGS_BYTES, U64, bucket_of, due_key
from statemachine.upgrade.batches import batches

_WAIT_MS = 86_400_000
"""In version 6, a waiting run had a deadline this long after its wait began."""


class _OldDestination(msgspec.Struct, array_like=True):
    """The first fields of a destination. The others described an outage, which the first probes find again."""

    team: str
    name: str
    error: str = ""


_decode_destination = decoder_of(_OldDestination)


def rekey_waiting_runs(state: Transaction) -> None:
    """Remove the node's digest from the keys of `destination_queue_by_job`, so that every step can list the runs."""
    table = state.tables.destination_queue_by_job
    old_keys = [key for key, _ in state.cursor(db=table)]
    state.delete_all(old_keys, db=table)
    for key in old_keys:
        digest_at = key.index(SEPARATOR) + 1 + U64.size
        state.put(key[:digest_at] + key[digest_at + TAGS_BYTES :], b"", db=table)


def convert(state: Transaction) -> None:
    tables = state.tables
    now_ms = read_clock_ms(state, tables) or 0
    run_ids = sorted(set(filter(None, RunIndex(state, tables).unfinished(set(RunState) - FINAL_STATES))))
    errors = _remove_destinations(state)
    destinations = Destinations(state, tables)
    for run_id in run_ids:
        old = state.read(run_id.encode(), tables.runs, decode_run)
        if old is None or old.state in FINAL_STATES:  # The repair scan removes such an orphaned row.
            continue
        run = replace(old, backoffs=old.retries + (old.state is RunState.RETRYING))
        run = replace(with_waits_for(run), displaced_by=_successor_id(run))
        if run.lease is not None:
            run = replace(run, lease=replace(run.lease, times_out=run.lease.until_ms >= run.lease.ends_ms))
        if run.destination_wait is not None:
            destination = _destination(state, run)
            run = replace(run, destination_wait=replace(run.destination_wait, connection=destination.connection))
            destinations.note_refusal(run.team, destination, errors.get((run.team, destination.name), ""), now_ms)
            destinations.index(run, 1)
            _replace_deadline(state, run)
        if run != old:
            state.put(run_id.encode(), encode(run), db=tables.runs)
    destinations.flush(now_ms)


def with_waits_for(run: Run) -> Run:
    """Return an unfinished run with `waits_for` in place of the flags that told it, unless it has that already."""
    if isinstance(run.waits_for, WaitsFor):
        return run
    turn = run.turn and replace(run.turn, is_lock=False)
    run = replace(run, waits_for=_waits_for(run), turn=turn)
    return replace(run, reason=None) if run.parked else run  # The reason said why it might still be skipped.


def _waits_for(old: Run) -> WaitsFor:
    is_parked = old.waits_for  # These two flags had the places of today's fields.
    is_in_group_queue = old.turn is not None and old.turn.is_lock
    if old.fan_out is not None:
        return WaitsFor.NODE_RUNS
    if old.lease is not None:
        return WaitsFor.COMPLETION
    if old.state is not RunState.QUEUED:
        return {RunState.SCHEDULED: WaitsFor.TIME, RunState.RETRYING: WaitsFor.BACKOFF}.get(old.state, WaitsFor.HOLDER)
    if is_parked:
        return WaitsFor.RESUME if old.reason == SkipReason.PAUSED else WaitsFor.EARLIER_RUN
    if old.destination_wait is not None and old.destination_wait.released_ms is None:
        return WaitsFor.DESTINATION
    return WaitsFor.GROUP if is_in_group_queue else taker_of(old.lane)


def _successor_id(run: Run) -> str | None:
    """Return the run that is replacing this one. Only the reason of the stop named it."""
    code, _, run_id = (run.stop or "").partition(": ")
    return run_id if code == REPLACED else None


def _remove_destinations(state: Transaction) -> dict[tuple[str, str], str]:
    """Delete the destinations and their queues, whose keys have changed. Return their errors by team and name."""
    tables = state.tables
    known = (_decode_destination(value) for _, value in state.cursor(db=tables.destinations))
    errors = {(one.team, one.name): one.error for one in known}
    changed_jobs = list(state.rows(CHANGED_JOBS, db=tables.destination_timers))
    for table in (
        tables.destinations,
        tables.destination_counts,
        tables.destination_queue,
        tables.destination_queue_counts,
        tables.destination_timers,
    ):
        for rows in batches(state, table):
            state.delete_all([key for key, _ in rows], db=table)
    state.put_all(changed_jobs, db=tables.destination_timers)
    return errors


def _destination(state: Transaction, run: Run) -> DestinationId:
    """Return the destination of a waiting run. If its job has changed, the run is about to move anyway."""
    assert run.destination_wait is not None
    job = state.read(run.job_id.encode(), state.tables.jobs, decode_job)
    return DestinationId(run.destination_wait.name, 0 if job is None else destination_of(job, run).connection)


def _replace_deadline(state: Transaction, run: Run) -> None:
    assert run.destination_wait is not None
    if run.waits_for is not WaitsFor.DESTINATION:
        return
    bucket = bucket_of(run.job_id)
    deadlines = state.tables.deadlines
    state.delete(due_key(run.destination_wait.since_ms + _WAIT_MS, bucket, run.run_id), db=deadlines)
    if (at_ms := deadline_ms(run)) is not None:
        state.put(due_key(at_ms, bucket, run.run_id), b"", db=deadlines)
