"""Records and commands can be exchanged between versions that differ by an optional field."""

from typing import Any

import msgspec
import pytest

from statemachine.model import records
from statemachine.model.job_spec import Notify
from statemachine.model.records import Attempt, AttemptOutcome, Job, Record, Run, RunKind, RunState, Team
from statemachine.model.targets import HttpTarget, NoopTarget
from statemachine.protocol import commands, events
from statemachine.protocol.codec import Undecodable, decode_command, decode_job, decoder_of, encode
from tests.support.statemachine.driver import VERSION, a_job, tick

ATTEMPT = Attempt(attempt=1, node="n1", outcome=AttemptOutcome.FAILED)
SAMPLES = [
    a_job(),
    HttpTarget(url="http://a/"),
    Notify(url="http://a/"),
    Team(team="t"),
    ATTEMPT,
    Run(
        run_id="r",
        job_id="A",
        job_version=1,
        team="t",
        kind=RunKind.MANUAL,
        due_ms=1,
        release_ms=1,
        priority=5,
        state=RunState.QUEUED,
        created_ms=1,
        attempts=(ATTEMPT,),
    ),
    tick(1),
    commands.PutJob(now_ms=1, job=a_job()),
    commands.JobReply(job_id="A"),
    events.JobDeleted(job_id="A"),
]
samples = pytest.mark.parametrize("value", SAMPLES, ids=lambda value: type(value).__name__)


def next_version(kind: Any) -> Any:
    """Return `kind` as the next version might declare it, with one more optional field."""
    fields = [("added", int, 7)]
    return msgspec.defstruct(kind.__name__, fields, bases=(kind,), kw_only=True, tag=kind.__struct_config__.tag)


@samples
def test_new_version_reads_old_bytes_with_the_default(value: Any) -> None:
    newer = next_version(type(value))
    assert decoder_of(newer)(encode(value)) == newer(**msgspec.structs.asdict(value), added=7)


@samples
def test_old_version_reads_new_bytes_and_drops_the_field_on_rewrite(value: Any) -> None:
    newer = next_version(type(value))
    old = decoder_of(type(value))(encode(newer(**msgspec.structs.asdict(value), added=1)))
    assert old == value
    assert decoder_of(newer)(encode(old)).added == 7


def test_no_stored_or_replicated_type_forbids_unknown_fields() -> None:
    kinds = [kind for module in (records, commands, events) for kind in vars(module).values() if isinstance(kind, type)]
    structs = [kind for kind in kinds if issubclass(kind, msgspec.Struct) and kind is not msgspec.Struct]
    assert {Job, Record, commands.Fire} <= set(structs)
    assert [kind for kind in structs if kind.__struct_config__.forbid_unknown_fields] == []


def test_unused_new_job_field_leaves_the_bytes_unchanged() -> None:
    assert encode(next_version(Job)(**msgspec.structs.asdict(a_job()))) == encode(a_job())


def test_deeply_nested_unknown_field_is_undecodable() -> None:
    data = encode(next_version(commands.Redrive)(now_ms=1, run_id="r", added=0))
    with pytest.raises(Undecodable):
        decode_command(data[:-1] + b"\x91" * 1_000_000 + b"\xc0")


def test_job_defaults_never_change() -> None:
    """Stored jobs omit their defaults, so a changed default would change existing jobs."""
    stored = {"name": "a", "team": "t", "target": {"type": "noop"}, "job_id": "A", "created_ms": 1, "updated_ms": 1}
    expected = stored | {
        "target": NoopTarget(),
        "tz": "UTC",
        "args": b"null",
        "timeout_s": 60,
        "kill_grace_s": 10,
        "lease_s": 60,
        "delivery": "at_least_once",
        "max_retries": 3,
        "backoff_base_s": 10,
        "backoff_multiplier": 2,
        "backoff_max_s": 3600,
        "backoff_jitter": 0.1,
        "priority": 5,
        "overlap_policy": "allow",
        "misfire_policy": "skip",
        "misfire_grace_s": 60,
        "jitter_s": 0,
        "dst_gap": "after",
        "dst_fold": "default",
        "after_completion": "keep",
        "version": 1,
    }
    job = decode_job(VERSION + msgspec.msgpack.encode(stored))
    assert {name: getattr(job, name) for name in expected} == expected
    limits = ("max_concurrent", "start_deadline_s", "run_timeout_s", "misfire_window_s", "max_runs", "keep_runs")
    assert {getattr(job, name) for name in (*limits, "keep_days", "pause_on_failure", "notify")} == {None}


def test_stored_job_outside_the_current_limits_is_readable() -> None:
    assert decode_job(encode(a_job(max_retries=1_000_000))).max_retries == 1_000_000
