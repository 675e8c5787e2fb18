"""Decode the records of the build before cluster versions as today's records.

Each was a format byte and a MessagePack array. Most have only gained fields at their end since, and decode as they are.
"""

from collections.abc import Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from statemachine.model.records import Counters, IdempotencyEntry, Job, Run, Session
from statemachine.model.targets import CommandTarget
from statemachine.store.errors import CorruptState

_FORMAT = b"\x01"
_OLD_KIND_MASK = 0x0F
_JOB_FIELDS = """
    job_id name team expressions run_at_ms tz target args timeout_s max_retries backoff_base_s backoff_multiplier
    backoff_max_s backoff_jitter priority overlap_policy misfire_policy misfire_grace_s jitter_s dst_gap dst_fold
    starts_at_ms ends_at_ms labels version created_ms updated_ms deleted_ms first_due_ms run_on paused_ms pause_reason
    max_runs misfire_window_s exclude_calendars max_concurrent start_deadline_s run_timeout_s notify pause_on_failure
    after_completion keep_runs keep_days
"""
_RUN_FIELDS = """
    run_id job_id job_version team kind due_ms release_ms priority state reason attempt attempts_max token node session
    ahead args created_ms claimed_ms started_ms finished_ms retry_at_ms until_ms count log_bytes attempts exclusive
    lease lane run_on stop waits_for catch_up overlap_policy start_by_ms end_by_ms late_noted
"""
"""`waits_for` was the flag `parked`, as in version 6."""
_SESSION_FIELDS = """
    node incarnation live http raft slots ahead held_due held_ahead renewal wall_ms opened_ms version tzdata draining
    applied_index running suspect alone takes_buckets kind_slots tags kinds_due kinds_ahead down
"""
_COUNTERS_FIELDS = """
    fenced_writes sessions_expired runs_succeeded runs_dead runs_skipped runs_cancelled attempts_retried jobs
    ticks_skipped dead_by_team runs_pruned notifications_sent notifications_failed healed
"""


def decoder_of[T](kind: type[T], old_fields: str | None = None) -> Callable[[bytes], T]:
    """Return a function that decodes an old row, or raises CorruptState. Pass `old_fields` if the order differs."""
    layout: Any = kind if old_fields is None else _old_layout(kind, old_fields.split())
    decode = msgspec.msgpack.Decoder(layout).decode

    def decode_old(data: bytes) -> T:
        if data[:1] != _FORMAT:
            raise CorruptState(f"a stored {kind.__name__} record has a wrong format byte")
        try:
            record: Any = decode(data[1:])
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise CorruptState(f"a stored {kind.__name__} record is damaged") from error
        return record if old_fields is None else kind(**msgspec.structs.asdict(record))

    return decode_old


def _old_layout(kind: Any, names: list[str]) -> type:
    fields = {one.name: (one.name, one.type, _default_of(one)) for one in msgspec.structs.fields(kind)}
    return msgspec.defstruct(kind.__name__, [fields[name] for name in names], array_like=True, kw_only=True)


def _default_of(field: msgspec.structs.FieldInfo) -> Any:
    if field.default_factory is msgspec.NODEFAULT:
        return msgspec.field(default=field.default)
    return msgspec.field(default_factory=field.default_factory)


_decode_job = decoder_of(Job, _JOB_FIELDS)
_decode_run = decoder_of(Run, _RUN_FIELDS)
_decode_idempotency = decoder_of(IdempotencyEntry)
decode_session = decoder_of(Session, _SESSION_FIELDS)
decode_counters = decoder_of(Counters, _COUNTERS_FIELDS)


def decode_job(data: bytes) -> Job:
    """Decode a job, with the settings that keep its behaviour where today's defaults would change it."""
    job = _decode_job(data)
    target = job.target
    if isinstance(target, CommandTarget) and not target.cwd:
        target = replace(target, cwd="/")
    # A lost attempt used a retry, so a job without retries never ran a tick twice.
    delivery = "at_least_once" if job.max_retries else "at_most_once"
    return replace(job, target=target, delivery=delivery, ticks_after_ms=_ticks_after_ms(job))


def _ticks_after_ms(job: Job) -> int:
    after_ms = job.updated_ms
    if job.paused_ms == job.updated_ms:  # A resume may take up the ticks that were waiting for their jitter.
        after_ms = max(job.created_ms, after_ms - round(job.jitter_s * 1000))
    return after_ms if job.first_due_ms is None else min(after_ms, job.first_due_ms - 1)


def decode_run(data: bytes) -> Run:
    """Decode a run. Its lane keeps only the priority and the target type, because the flags have other meanings now."""
    run = _decode_run(data)
    lane = run.lane and bytes((9 - run.priority, run.lane[1] & _OLD_KIND_MASK))
    # Every earlier attempt counted towards the retries and the backoff, even a lost one.
    return replace(run, lane=lane, retries=run.attempt - 1)


def decode_idempotency(data: bytes) -> IdempotencyEntry:
    """Decode an idempotency key without the digest of its request, which today's nodes compute differently."""
    return replace(_decode_idempotency(data), digest=b"")
