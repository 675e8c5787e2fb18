"""The columns of a history file, and the conversion between runs and rows.

The columns are a public interface (docs/concepts/history.md). Times other than `due_at` are stored as differences,
which compress to about a byte each. Fields without a column go into the JSON column `extra`, so a new field of `Run`
needs no change here.
"""

from collections.abc import Iterable
from operator import attrgetter
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from node.archive.selection import TickEntry
from statemachine.model.records import Attempt, AttemptOutcome, Run, RunKind, RunState

SCHEMA = pa.schema(
    {
        "job_id": pa.string(),
        "due_at": pa.timestamp("ms", "UTC"),
        "id_suffix": pa.string(),
        "team": pa.string(),
        "kind": pa.string(),
        "state": pa.string(),
        "reason": pa.string(),
        "ticks": pa.int64(),
        "until_offset_ms": pa.int64(),
        "job_version": pa.int64(),
        "node": pa.string(),
        "attempt": pa.int64(),
        "retries": pa.int64(),
        "created_offset_ms": pa.int64(),
        "claim_delay_ms": pa.int64(),
        "release_offset_ms": pa.int64(),
        "start_delay_ms": pa.int64(),
        "duration_ms": pa.int64(),
        "outcome": pa.string(),
        "status": pa.int64(),
        "detail": pa.string(),
        "log_bytes": pa.int64(),
        "attempts": pa.string(),
        "extra": pa.string(),
    }
)
KEY = ("job_id", "due_at", "id_suffix")
"""The columns that make up the run id, in the sort order of a file."""
ENDED = ("due_at", "release_offset_ms", "start_delay_ms", "duration_ms", "until_offset_ms")
TICK = (
    *KEY,
    *("until_offset_ms", "ticks", "job_version", "created_offset_ms", "retries", "state", "reason", "outcome", "extra"),
)

_FIELDS_WITH_COLUMNS = {
    *("run_id", "job_id", "due_ms", "team", "kind", "state", "reason", "job_version", "node", "attempt", "retries"),
    *("created_ms", "claimed_ms", "release_ms", "started_ms", "finished_ms", "log_bytes", "attempts"),
    *("count", "until_ms"),
}
_DUE_DIGITS = 12


def _json_struct(name: str, fields: Iterable[msgspec.structs.FieldInfo]) -> Any:
    """Return a struct with the given fields of a record, which is encoded as an object without default values."""

    def declare(field: msgspec.structs.FieldInfo) -> tuple[str, Any, Any]:
        if field.default_factory is not msgspec.NODEFAULT:
            return field.name, field.type, msgspec.field(default_factory=field.default_factory)
        return field.name, field.type, None if field.required else field.default

    return msgspec.defstruct(name, map(declare, fields), omit_defaults=True)


_Extra = _json_struct("Extra", (f for f in msgspec.structs.fields(Run) if f.name not in _FIELDS_WITH_COLUMNS))
_JsonAttempt = _json_struct("JsonAttempt", msgspec.structs.fields(Attempt))
_extra_values = attrgetter(*_Extra.__struct_fields__)
_decode_extra = msgspec.json.Decoder(_Extra).decode
_decode_attempts = msgspec.json.Decoder(list[_JsonAttempt]).decode  # type: ignore[valid-type]


def table_of(runs: Iterable[Run]) -> pa.Table:
    """Return finished runs as rows, in the same order."""
    columns = list(zip(*map(_row_of, runs), strict=True)) or [()] * len(SCHEMA)
    return pa.table(
        [pa.array(values, field.type) for values, field in zip(columns, SCHEMA, strict=True)], schema=SCHEMA
    )


def runs_of(rows: pa.Table) -> list[Run]:
    """Return the runs in `rows`, in the same order."""
    columns = [rows[name].cast(pa.int64()) if name == "due_at" else rows[name] for name in SCHEMA.names]
    return [_run_of(*row) for row in zip(*(column.to_pylist() for column in columns), strict=True)]


def last_tick_ms_of(rows: pa.Table) -> pa.ChunkedArray:
    """Return the due time of each run, or the last tick of a skipped range."""
    return pc.add(rows["due_at"].cast(pa.int64()), rows["until_offset_ms"].fill_null(0))


def tick_entries_of(rows: pa.Table) -> list[TickEntry]:
    """Return `TickEntry.of` for each row, without building the runs. Needs the columns in TICK."""
    due_ms, states = rows["due_at"].cast(pa.int64()), rows["state"].cast(pa.string()).to_pylist()
    created_ms = pc.add(due_ms, rows["created_offset_ms"])
    numbers = [
        one.to_pylist()
        for one in (due_ms, last_tick_ms_of(rows), rows["ticks"], rows["job_version"], created_ms, rows["retries"])
    ]

    def has_executed(row: int) -> bool:
        if rows["outcome"][row].is_valid:
            return True
        fan_out = _decode_extra(rows["extra"][row].as_py()).fan_out
        return fan_out is not None and fan_out.has_executed

    ran = [state == "succeeded" or (state != "skipped" and has_executed(row)) for row, state in enumerate(states)]
    is_backfill = pc.not_equal(rows["id_suffix"], "").to_pylist()
    return list(map(TickEntry, *numbers, states, rows["reason"].to_pylist(), ran, is_backfill, strict=False))


def ended_ms_of(rows: pa.Table) -> pa.ChunkedArray:
    """Return `retention.ended_ms` for each row. Needs the columns in ENDED."""
    release, start, duration, until = (rows[name] for name in ENDED[1:])
    finished = pc.add(pc.add(release, start.fill_null(0)), duration)
    return pc.add(rows["due_at"].cast(pa.int64()), pc.max_element_wise(finished, until.fill_null(0)))


def nodes_of(rows: pa.Table) -> set[str]:
    """Return the nodes of the runs and of all their attempts."""
    attempts: Iterable[Any] = map(_decode_attempts, rows["attempts"].drop_null().to_pylist())
    earlier = {attempt.node for of_run in attempts for attempt in of_run}
    return earlier.union(pc.unique(rows["node"]).drop_null().to_pylist())


def ran_on(rows: pa.Table, node: str) -> pa.ChunkedArray:
    """Return whether each run or one of its attempts has this node. Needs the columns `node` and `attempts`."""
    member = '"node":' + msgspec.json.encode(node).decode()  # In a detail, the quotes would be escaped.
    return pc.or_(
        pc.is_in(rows["node"], pa.array([node])), pc.match_substring(rows["attempts"], member).fill_null(False)
    )


def _row_of(run: Run) -> tuple[object, ...]:
    extra = _Extra(*_extra_values(run))
    outcome = status = detail = attempts = None
    if run.attempts:
        last = run.attempts[-1]
        outcome, status, detail = last.outcome, last.status, last.detail
        if run.attempts != _single_attempt(run, outcome, status, detail):
            attempts = msgspec.json.encode([_JsonAttempt(*msgspec.structs.astuple(item)) for item in run.attempts])
    started_ms = run.release_ms if run.started_ms is None else run.started_ms
    return (
        run.job_id,
        run.due_ms,
        run.run_id[_DUE_DIGITS + 1 + len(run.job_id) :],
        run.team,
        run.kind,
        run.state,
        run.reason,
        run.count,
        None if run.until_ms is None else run.until_ms - run.due_ms,
        run.job_version,
        run.node,
        run.attempt,
        run.retries,
        run.created_ms - run.due_ms,
        None if run.claimed_ms is None else run.claimed_ms - run.created_ms,
        run.release_ms - run.due_ms,
        None if run.started_ms is None else run.started_ms - run.release_ms,
        None if run.finished_ms is None else run.finished_ms - started_ms,
        outcome,
        status,
        detail,
        run.log_bytes,
        attempts,
        msgspec.json.encode(extra),
    )


def _run_of(*values: Any) -> Run:
    row = dict(zip(_NAMES, values, strict=True))
    due_ms = row["due_at"]
    created_ms, release_ms = due_ms + row["created_offset_ms"], due_ms + row["release_offset_ms"]
    started_ms = _add(release_ms, row["start_delay_ms"])
    run = Run(
        run_id=f"{due_ms:012x}-{row['job_id']}{row['id_suffix']}",
        due_ms=due_ms,
        kind=RunKind(row["kind"]),
        state=RunState(row["state"]),
        count=row["ticks"],
        until_ms=_add(due_ms, row["until_offset_ms"]),
        created_ms=created_ms,
        claimed_ms=_add(created_ms, row["claim_delay_ms"]),
        release_ms=release_ms,
        started_ms=started_ms,
        finished_ms=_add(release_ms if started_ms is None else started_ms, row["duration_ms"]),
        **{name: row[name] for name in _COPIED},
        **msgspec.structs.asdict(_decode_extra(row["extra"])),
    )
    if row["attempts"] is not None:
        attempts = tuple(Attempt(**msgspec.structs.asdict(item)) for item in _decode_attempts(row["attempts"]))
    elif row["outcome"] is not None:
        attempts = _single_attempt(run, AttemptOutcome(row["outcome"]), row["status"], row["detail"])
    else:
        return run
    return msgspec.structs.replace(run, attempts=attempts)


_NAMES = tuple(SCHEMA.names)
_COPIED = ("job_id", "team", "reason", "job_version", "node", "attempt", "retries", "log_bytes")


def _single_attempt(run: Run, outcome: AttemptOutcome, status: int | None, detail: str | None) -> tuple[Attempt, ...]:
    """Return the attempts that a row implies when its `attempts` column is null."""
    attempt = Attempt(
        attempt=run.attempt,
        node=run.node or "",
        outcome=outcome,
        status=status,
        detail=detail,
        started_ms=run.started_ms,
        finished_ms=run.finished_ms,
        log_bytes=run.log_bytes or 0,
    )
    return (attempt,)


def _add(base_ms: int, difference_ms: int | None) -> int | None:
    return None if difference_ms is None else base_ms + difference_ms
