"""Encoding of commands, replies, events and records: one format version byte, then MessagePack.

A command that needs a cluster version above the first is prefixed with that version, which every build can read.

Jobs are maps without their defaults, and runs are arrays, because those were the smallest encodings: 214 instead of 260
bytes for a typical job, and 186 instead of 273 for a run.
"""

from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from struct import Struct
from typing import Any

import msgspec

from statemachine.model.cluster_version import (
    VERSION_FIRST,
    VERSION_MAX,
    VersionedField,
    as_of_version,
    may_omit_fields,
    newest_feature,
    versioned_fields,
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
_ARRAY_16 = Struct(">BH")
"""The MessagePack header of an array with 16 items or more."""

APPLYING_VERSION = ContextVar("applying_version", default=VERSION_MAX)
"""The cluster version of the entry being applied. Newer fields are not encoded, so all builds store the same bytes."""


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


def array_encoder(kind: type[msgspec.Struct]) -> Callable[[Any], bytes]:
    """Return a function that equals `encode` for a record of many fields, and is several times faster.

    `encode` omits the last `since` fields while they have their defaults. This function packs the whole record and cuts
    off their bytes. It leaves a record to `encode` if the cluster version or a nested record could change other bytes.
    It is generated from the fields, as in `non_default_reader`, so a new field needs no change here.
    """
    versioned = {field.name: field for field in versioned_fields(kind)}
    scope: dict[str, Any] = {"encode": encode, "pack": _pack}
    lines = ["def encode_array(record):"]

    def is_set(field: VersionedField) -> str:
        scope[f"default_{field.name}"] = field.default
        return f"record.{field.name} " + ("is not None" if field.default is None else f"!= default_{field.name}")

    def cut(fields: int, size: int) -> str:
        header = _VERSION + _ARRAY_16.pack(0xDC, fields)
        return f"return {header!r} + pack(record)[{_ARRAY_16.size}:{-size or ''}]"

    converted = [field for field in versioned.values() if field.holds_structs or field.version > VERSION_FIRST]
    lines += [f"    if {is_set(field)}: return encode(record)" for field in converted]
    names, omitted_bytes = list(kind.__struct_fields__), 0
    while (last := versioned.get(names[-1])) and last.version:
        lines.append(f"    if {is_set(last)}: {cut(len(names), omitted_bytes)}")
        omitted_bytes += len(_pack(last.default))
        names.pop()
    assert len(names) >= 16, "a shorter array has another header"
    lines.append(f"    {cut(len(names), omitted_bytes)}")
    exec("\n".join(lines), scope)  # noqa: S102  (only field names and numbers are inserted)
    encode_array: Callable[[Any], bytes] = scope["encode_array"]
    return encode_array


encode_run: Callable[[Run], bytes] = array_encoder(Run)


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
