"""What rests past its deadline, and what stands where nobody would find it: judged alike by who proposes to heal it and
by who does (healing.py).

Everything is judged by the cluster's clock, which lags behind a right one (clock.py): late rather than early. The
limits are such that whoever a move is up to comes first; DESIGN.md has them as a table.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from statemachine.model.limits import (
    HEAL_HELD_AFTER_MS,
    HEAL_STOPPED_AFTER_MS,
    HEAL_UNFIRED_AFTER_MS,
    REPAIR_AFTER_MS,
)
from statemachine.model.records import BucketOwner, Job, Run, Session
from statemachine.protocol.codec import decode_job
from statemachine.runs.indexes import RUN_ID_AT, rows_of
from statemachine.runs.lifecycle import deadline_ms, timer_ms
from statemachine.store.keys import (
    archive_key,
    bucket_of,
    due_key,
    job_id_of,
    parked_prefix,
    run_id_of,
    session_prefix,
    split_due_key,
    split_session_key,
)
from statemachine.store.schedule_cursor import next_tick, tick_row
from statemachine.store.tables import Tables


class Defect(StrEnum):
    """What is healed, and how it is counted."""

    TIMER = "timer"  # nobody proposed Release: the run is released
    DEADLINE = "deadline"  # nobody proposed Deadline: the run is ended, or its holder told to
    STOP = "stop"  # who is to stop it is gone, or has not said a word for an hour: the run is taken back, and ended
    CLAIM = "claim"  # its session is gone, or holds it a day beyond its timeout: the run is taken back
    SESSION = "session"  # an ended session whose claims nobody gives back: they are
    PARKED = "parked"  # no run of the job holds it back: it is let go
    BUCKET = "bucket"  # a tick that nobody fires: another node gets its bucket
    STRAY = "stray"  # a row that leads to nothing: it is removed
    MISSING = "missing"  # a run, or the tick of a job, that stands nowhere: it is put back


@dataclass(frozen=True, kw_only=True, slots=True)
class Sight:
    """The state as it is judged: that of an apply, or what a reader sees."""

    transaction: Any
    tables: Tables
    clock_ms: int
    run: Callable[[str], Run | None]
    job: Callable[[str], Job | None]
    """Live ones."""
    session: Callable[[str], Session | None]
    """The node's last one."""
    owner: Callable[[int], BucketOwner]
    waits: Callable[[bytes], bool]
    """Whether a run waits at this key of `waiting`."""

    def has(self, place: str, key: bytes) -> bool:
        """Whether there is such a row."""
        if place == "waiting":
            return self.waits(key)
        return self.transaction.get(key, db=getattr(self.tables, place)) is not None

    def is_past(self, at_ms: int, patience_ms: int) -> bool:
        return at_ms + patience_ms < self.clock_ms

    def is_live(self, node: str | None, incarnation: int | None = None) -> bool:
        """Whether the node has a session, and it is this one."""
        session = None if node is None else self.session(node)
        return session is not None and session.live and incarnation in (None, session.incarnation)


def fault_at(sight: Sight, place: str, key: bytes) -> Defect | None:
    """What is wrong with what stands in this row; None: nothing, or there is no such row."""
    if not sight.has(place, key):
        return None
    if place != "ended_sessions" and sight.has("quarantine", job_id_of(subject_of(place, key)).encode()):
        return None
    if place in RUN_ID_AT:
        return _fault_of_row(sight, place, key)
    return _FAULTS[place](sight, key)


def _fault_of_row(sight: Sight, place: str, key: bytes) -> Defect | None:
    run = sight.run(RUN_ID_AT[place](key))
    if run is None or not any((place, key) == (other, its_key) for other, its_key, _ in rows_of(run)):
        return Defect.STRAY
    return _OVERDUE[place](sight, run)


def _overdue_timer(sight: Sight, run: Run) -> Defect | None:
    return Defect.TIMER if sight.is_past(max(timer_ms(run), run.created_ms), REPAIR_AFTER_MS) else None


def _overdue_deadline(sight: Sight, run: Run) -> Defect | None:
    at_ms = deadline_ms(run)
    assert at_ms is not None, "it stands in deadlines"
    if run.stop is not None:
        return Defect.STOP if sight.is_past(at_ms, HEAL_STOPPED_AFTER_MS) else None
    return Defect.DEADLINE if sight.is_past(max(at_ms, run.created_ms), REPAIR_AFTER_MS) else None


def _unstopped(sight: Sight, run: Run) -> Defect | None:
    return Defect.STOP if _is_forsaken(sight, run) else None


def _overdue_claim(sight: Sight, run: Run) -> Defect | None:
    assert run.node is not None
    if not sight.is_live(run.node, run.session):
        return Defect.CLAIM if _is_forsaken(sight, run) else None
    job = _definition_of(sight, run)
    begun_ms = run.started_ms if run.started_ms is not None and run.started_ms <= sight.clock_ms else 0
    since_ms = max(run.claimed_ms or 0, run.release_ms, begun_ms)
    timeout_ms = 0 if job is None else round(job.timeout_s * 1000)
    return Defect.CLAIM if sight.is_past(since_ms + timeout_ms, HEAL_HELD_AFTER_MS) else None


def _is_forsaken(sight: Sight, run: Run) -> bool:
    """Its session is gone, and does not stand among those whose claims are given back."""
    assert run.node is not None and run.session is not None
    is_to_be_reaped = sight.has("ended_sessions", session_prefix(run.node, run.session))
    return not sight.is_live(run.node, run.session) and not is_to_be_reaped


def _definition_of(sight: Sight, run: Run) -> Job | None:
    job = sight.job(run.job_id)
    if job is not None and job.version == run.job_version:
        return job
    value = sight.transaction.get(archive_key(run.job_id, run.job_version), db=sight.tables.job_archive)
    return None if value is None else decode_job(value)


def _forgotten(sight: Sight, run: Run) -> Defect | None:
    cursor, prefix = sight.transaction.cursor(db=sight.tables.active_by_job), parked_prefix(run.job_id)
    is_held_back = cursor.set_range(prefix) and cursor.key().startswith(prefix)
    return None if is_held_back else Defect.PARKED


def _is_in_order(sight: Sight, run: Run) -> Defect | None:
    """What ends the run is another row's matter."""
    return None


_OVERDUE: dict[str, Callable[[Sight, Run], Defect | None]] = {
    "timers": _overdue_timer,
    "deadlines": _overdue_deadline,
    "stops": _unstopped,
    "claims": _overdue_claim,
    "parked": _forgotten,
    "active_by_job": _is_in_order,
    "backfill_runs": _is_in_order,
}


def _fault_of_session(sight: Sight, key: bytes) -> Defect | None:
    node, incarnation = split_session_key(key)
    session = sight.session(node)
    if session is None:
        return Defect.SESSION
    if sight.is_live(node, incarnation):
        return Defect.STRAY
    ended_ms = session.wall_ms if session.incarnation == incarnation else session.opened_ms
    return Defect.SESSION if sight.is_past(ended_ms, REPAIR_AFTER_MS) else None


def _fault_of_tick(sight: Sight, key: bytes) -> Defect | None:
    due_ms, bucket, job_id = split_due_key(key)
    job = sight.job(job_id)
    if job is None or tick_key(sight, job) != key:
        return Defect.STRAY
    is_served = sight.is_live(sight.owner(bucket).node)
    patience_ms = HEAL_UNFIRED_AFTER_MS if is_served else REPAIR_AFTER_MS
    if not sight.is_past(due_ms, patience_ms) or not sight.is_past(_moved_ms(sight, job), patience_ms):
        return None
    # Missed ticks that are made good wait for the parked ones before them.
    return None if _has_parked(sight, job_id) else Defect.BUCKET


def _moved_ms(sight: Sight, job: Job) -> int:
    """When the job was last changed, or moved on: it may stand in the past, and be on its way through it."""
    row = tick_row(sight.transaction, sight.tables, job)
    run = None if row is None else sight.run(run_id_of(job.job_id, row.due_ms))
    return job.updated_ms if run is None else max(job.updated_ms, run.created_ms)


def _has_parked(sight: Sight, job_id: str) -> bool:
    cursor, prefix = sight.transaction.cursor(db=sight.tables.parked), parked_prefix(job_id)
    return bool(cursor.set_range(prefix)) and bool(cursor.key().startswith(prefix))


def _fault_of_job(sight: Sight, key: bytes) -> Defect | None:
    job = sight.job(key.decode())
    place = None if job is None else tick_key(sight, job)
    return None if place is None or sight.has("due", place) else Defect.MISSING


def _fault_of_run(sight: Sight, key: bytes) -> Defect | None:
    run = sight.run(key.decode())
    rows = () if run is None else rows_of(run)
    return None if all(sight.has(place, its_key) for place, its_key, _ in rows) else Defect.MISSING


_FAULTS: dict[str, Callable[[Sight, bytes], Defect | None]] = {
    "ended_sessions": _fault_of_session,
    "due": _fault_of_tick,
    "jobs": _fault_of_job,
    "runs": _fault_of_run,
}


def subject_of(place: str, key: bytes) -> str:
    """Of whom a row is: a run, a job, or a node whose session has ended."""
    if place in RUN_ID_AT:
        return RUN_ID_AT[place](key)
    if place == "ended_sessions":
        return split_session_key(key)[0]
    return split_due_key(key)[2] if place == "due" else key.decode()


def tick_key(sight: Sight, job: Job) -> bytes | None:
    """Where the job should stand in `due`."""
    due_ms = next_tick(sight.transaction, sight.tables, job)
    return None if due_ms is None else due_key(due_ms, bucket_of(job.job_id), job.job_id)
