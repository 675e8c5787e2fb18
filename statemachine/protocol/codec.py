"""Encoding of commands, replies, events and records: one format version byte, then MessagePack.

A command that needs a cluster version above the first is prefixed with that version, which every build can read.

Jobs are maps without their defaults, and runs are arrays, because those were the smallest encodings: 214 instead of 260
bytes for a typical job, and 186 instead of 273 for a run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from struct import Struct
from typing import Any

import msgspec

from statemachine.model.cluster_version import (
    VERSION_FIRST,
    VERSION_MAX,
    as_of_version,
    may_omit_fields,
    newest_feature,
)
from statemachine.model.records import (
    FORMAT_VERSION,
    Alarm,
    AuditEntry,
    Backfill,
    BackupStatus,
    BucketOwner,
    Calendar,
    Counters,
    DueEntry,
    IdempotencyEntry,
    Job,
    JobStats,
    Notification,
    NotificationFailure,
    Proposer,
    ReplicaCheck,
    RollupEntry,
    Run,
    Scheduling,
    Secret,
    Session,
    TargetScore,
    Team,
    TimerEntry,
    Token,
    Unreachable,
)
from statemachine.protocol.commands import (
    AnyCommand,
    AnyEvent,
    AnyReply,
    Command,
    Reply,
)

_VERSION = bytes((FORMAT_VERSION,))
_pack = msgspec.msgpack.Encoder().encode
_NEWER = b"v"
_NEWER_PREFIX = Struct(">cH")

APPLYING_VERSION = ContextVar("applying_version", default=VERSION_MAX)
"""The cluster version of the entry being applied. Newer fields are not encoded, so all builds store the same bytes."""


_RUN_STARTS = [_VERSION + b"\xdc" + (len(Run.__struct_fields__) - omitted).to_bytes(2) for omitted in range(15)]
"""The format version and a MessagePack `array 16` header, by the number of omitted fields."""


class Undecodable(ValueError):
    """The bytes have an unknown format version or are malformed."""


def encode(value: Any) -> bytes:
    """Encode a record, command, reply or event."""
    if may_omit_fields(value.__class__):
        value = as_of_version(value, APPLYING_VERSION.get())
    return _VERSION + _pack(value)


def encode_all(values: Iterable[Any]) -> list[bytes]:
    """Return `encode` of each value, at a lower cost per value."""
    return [_VERSION + _pack(value) for value in as_of_version(list(values), APPLYING_VERSION.get())]


def encode_run(run: Run) -> bytes:
    """Return `encode(run)`, several times faster: if no field depends on the version, the last few are cut off."""
    is_special = run.lease or run.fan_out or run.attempt_lease or run.death or run.pull or run.earlier_claims
    is_new = run.destination_wait or run.backoffs or run.jitter_until_ms or run.outage_retries
    has_waited = run.waits_for_resume or run.inherited_ms is not None or run.grace_from_ms is not None
    if is_special or is_new or has_waited or run.previous_success_ms is not None:
        return encode(run)
    omitted = 9 if run.turn else 12 if run.waits else 14  # Each of these defaults takes one byte.
    return _RUN_STARTS[omitted] + _pack(run)[3:-omitted]


def decoder_of(kind: Any) -> Callable[[bytes], Any]:
    """Return a function that decodes bytes as `kind` and raises Undecodable on failure."""
    decode = msgspec.msgpack.Decoder(kind).decode

    def decode_checked(data: bytes) -> Any:
        if data[:1] != _VERSION:
            raise Undecodable(
                f"format version {data[:1].hex() or 'missing'} is not supported; expected {FORMAT_VERSION:02x}"
            )
        try:
            return decode(data[1:])
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise Undecodable(str(error)) from error

    return decode_checked


def encode_command(command: Command) -> bytes:
    data, version = encode(command), newest_feature(command).version
    return data if version == VERSION_FIRST else _NEWER_PREFIX.pack(_NEWER, version) + data


def command_version(data: bytes) -> int:
    """Return the cluster version that an encoded command needs, even if this build cannot decode the command."""
    return int.from_bytes(data[1 : _NEWER_PREFIX.size]) if data[:1] == _NEWER else VERSION_FIRST


def decode_command(data: bytes) -> AnyCommand:
    """Decode a command. Raise Undecodable on failure."""
    return _decode_command(data[_NEWER_PREFIX.size :] if data[:1] == _NEWER else data)


encode_reply: Callable[[Reply], bytes] = encode


def encode_event(event: AnyEvent) -> bytes:
    """Encode an event. It is not stored, so it does not depend on the cluster version."""
    return _VERSION + _pack(event)


_decode_command: Callable[[bytes], AnyCommand] = decoder_of(AnyCommand)
decode_reply: Callable[[bytes], AnyReply] = decoder_of(AnyReply)
decode_event: Callable[[bytes], AnyEvent] = decoder_of(AnyEvent)

decode_job: Callable[[bytes], Job] = decoder_of(Job)
decode_run: Callable[[bytes], Run] = decoder_of(Run)
decode_session: Callable[[bytes], Session] = decoder_of(Session)
decode_replica_check: Callable[[bytes], ReplicaCheck] = decoder_of(ReplicaCheck)
decode_checkpoints: Callable[[bytes], list[tuple[int, bytes]]] = decoder_of(list[tuple[int, bytes]])
decode_target_score: Callable[[bytes], TargetScore] = decoder_of(TargetScore)
decode_unreachable: Callable[[bytes], tuple[Unreachable, ...]] = decoder_of(tuple[Unreachable, ...])
decode_team: Callable[[bytes], Team] = decoder_of(Team)
decode_backfill: Callable[[bytes], Backfill] = decoder_of(Backfill)
decode_calendar: Callable[[bytes], Calendar] = decoder_of(Calendar)
decode_token: Callable[[bytes], Token] = decoder_of(Token)
decode_secret: Callable[[bytes], Secret] = decoder_of(Secret)
decode_audit_entry: Callable[[bytes], AuditEntry] = decoder_of(AuditEntry)
decode_bucket: Callable[[bytes], BucketOwner] = decoder_of(BucketOwner)
decode_due: Callable[[bytes], DueEntry] = decoder_of(DueEntry)
decode_timer: Callable[[bytes], TimerEntry] = decoder_of(TimerEntry)
decode_alarms: Callable[[bytes], tuple[Alarm, ...]] = decoder_of(tuple[Alarm, ...])
decode_backup_status: Callable[[bytes], BackupStatus] = decoder_of(BackupStatus)
decode_scheduling: Callable[[bytes], Scheduling] = decoder_of(Scheduling)
decode_counters: Callable[[bytes], Counters] = decoder_of(Counters)
decode_idempotency: Callable[[bytes], IdempotencyEntry] = decoder_of(IdempotencyEntry)
decode_proposer: Callable[[bytes], Proposer] = decoder_of(Proposer)
decode_rollup_entry: Callable[[bytes], RollupEntry] = decoder_of(RollupEntry)
decode_stats: Callable[[bytes], JobStats] = decoder_of(JobStats)
decode_notification_failures: Callable[[bytes], list[NotificationFailure]] = decoder_of(list[NotificationFailure])
decode_notification: Callable[[bytes], Notification] = decoder_of(Notification)
decode_replies: Callable[[bytes], Sequence[bytes]] = decoder_of(tuple[bytes, ...])
decode_depth: Callable[[bytes], list[int]] = decoder_of(list[int])
