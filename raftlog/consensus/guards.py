"""Message validation and safety checks that protect against PySyncObj's defects.

Each check is a separate function so that a test can disable it and confirm that the scenario then fails. Defect names
in quotes refer to the table in DESIGN.md.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final

from raftlog.base.config import RaftConfig
from raftlog.base.errors import MessageRejected
from raftlog.base.interface import REASON_LENGTH_MAX, Proposal
from raftlog.base.members import decode_change, is_members
from raftlog.base.wire import Message
from raftlog.storage.entry_codec import NO_OP, REGULAR
from raftlog.storage.envelope import NUMBER_MAX, EnvelopeMalformed, decode

SNAPSHOT_DIGEST_BYTES: Final = 16
_LIBRARY_APPEND_FIELDS: Final = ("type", "term", "commit_index", "entries", "prevLogIdx", "prevLogTerm")

_NUMBERS: Final[dict[str, tuple[str, ...]]] = {
    "append_entries": ("term", "commit_index", "prevLogIdx", "prevLogTerm", "seq", "last_index", "confirmed_seq"),
    "next_node_idx": ("term", "next_node_idx", "seq"),
    "request_vote": ("term", "last_log_index", "last_log_term"),
    "response_vote": ("term",),
    "pre_vote": ("term", "round", "last_log_index", "last_log_term"),
    "pre_vote_answer": ("term", "round"),
    "timeout_now": ("term",),
    "snapshot_offer": ("term", "snapshot", "index", "index_term"),
    "snapshot_chunk": ("term", "snapshot", "chunk"),
    "snapshot_answer": ("term", "snapshot", "chunk", "next_index"),
    "members": (),
    "hello": (),
    "position": (),
    "propose": (),
    "result": ("incarnation", "seq"),
    "barrier": ("id",),
    "barrier_result": ("id", "index"),
}
"""The accepted message types, each with its integer fields. Other types are rejected ("unsafe remote commands")."""


def check_message(message: Message, config: RaftConfig) -> None:
    """Raise MessageRejected if the message is malformed or has an unknown type."""
    kind = message.get("type")
    if not isinstance(kind, str) or kind not in _NUMBERS:
        raise MessageRejected(f"unknown message type {kind!r}")
    for name in _NUMBERS[kind]:
        number = message.get(name)
        if type(number) is not int or not 0 <= number <= NUMBER_MAX:
            raise MessageRejected(f"{kind}: {name} must be a non-negative 64-bit integer, not {number!r}")
    if "founders" in message and not is_members(message["founders"]):
        raise MessageRejected(f"{kind}: the initial members must be a map of node IDs to addresses")
    check_content = _CONTENTS.get(kind)
    if check_content is not None:
        check_content(message, config)


def _check_append(message: Message, config: RaftConfig) -> None:
    entries = message.get("entries")
    if not isinstance(entries, list) or message["prevLogTerm"] > message["term"]:
        raise MessageRejected(f"append_entries: entries must be a list, and prevLogTerm at most term {message['term']}")
    index, term = message["prevLogIdx"], message["prevLogTerm"]
    for entry in entries:
        index += 1
        if not _is_entry(entry, index, config) or not term <= entry[2] <= message["term"]:
            raise MessageRejected(f"append_entries: entry {index} is malformed, too large or out of order")
        term = entry[2]


def _is_entry(entry: Any, index: int, config: RaftConfig) -> bool:
    """Return True for a well-formed [payload, index, term] at the expected index."""
    if not isinstance(entry, list | tuple) or len(entry) != 3 or type(entry[2]) is not int:
        return False
    payload = entry[0]
    return entry[1] == index and type(payload) is bytes and is_payload(payload, config)


def is_payload(payload: bytes, config: RaftConfig) -> bool:
    """Return True if an entry's payload is within the size limit and is a proposal, no-op or membership change.

    PySyncObj would split a larger payload, and would unpickle other types.
    """
    if len(payload) > config.envelope_bytes_max + len(REGULAR):
        return False
    return payload[:1] == REGULAR or payload == NO_OP or decode_change(payload) is not None


def _check_append_response(message: Message, config: RaftConfig) -> None:
    if not all(type(message.get(name)) is bool for name in ("reset", "success", "joined")):
        raise MessageRejected("next_node_idx: reset, success and joined must be booleans")
    if message["next_node_idx"] < 1:
        raise MessageRejected("next_node_idx: the next log index that the follower requests must be at least 1")


def _check_vote_request(message: Message, config: RaftConfig) -> None:
    if type(message.get("transfer")) is not bool:
        raise MessageRejected("request_vote: transfer must be a boolean")


def _check_pre_vote_response(message: Message, config: RaftConfig) -> None:
    if type(message.get("granted")) is not bool:
        raise MessageRejected("pre_vote_answer: granted must be a boolean")


def _check_result(message: Message, config: RaftConfig) -> None:
    replies = message.get("replies")
    if not isinstance(replies, list) or not all(type(reply) is bytes for reply in replies):
        raise MessageRejected("result: replies must be a list of bytes")


def _check_propose(message: Message, config: RaftConfig) -> None:
    envelope = message.get("envelope")
    if type(envelope) is not bytes or len(envelope) > config.envelope_bytes_max:
        raise MessageRejected(f"propose: the encoded proposal is missing or exceeds {config.envelope_bytes_max} bytes")


def _check_offer(message: Message, config: RaftConfig) -> None:
    if message["index"] < 1 or message["index_term"] > message["term"]:
        raise MessageRejected(
            f"snapshot_offer: the snapshot's last index {message['index']} must be at least 1, and its last term "
            f"{message['index_term']} must not be newer than the sender's term {message['term']}"
        )
    if message.get("members") is not None:
        _check_members(message, config)


def _check_members(message: Message, config: RaftConfig) -> None:
    if not is_members(message.get("members")):
        raise MessageRejected(f"{message['type']} message: 'members' must be a non-empty map of node IDs to addresses")


def _check_chunk(message: Message, config: RaftConfig) -> None:
    data, digest = message.get("data"), message.get("digest")
    if type(data) is not bytes or len(data) > config.snapshot_chunk_bytes_max:
        raise MessageRejected(f"snapshot_chunk: data is missing or exceeds {config.snapshot_chunk_bytes_max} bytes")
    if type(digest) is not bytes or len(digest) not in (0, SNAPSHOT_DIGEST_BYTES):
        raise MessageRejected(f"snapshot_chunk: the digest must be empty or {SNAPSHOT_DIGEST_BYTES} bytes long")


def _check_snapshot_response(message: Message, config: RaftConfig) -> None:
    if type(message.get("ready")) is not bool:
        raise MessageRejected("snapshot_answer: ready must be a boolean")


def _check_hello(message: Message, config: RaftConfig) -> None:
    match message:
        case {"seen": seen, "damage": None} if seen is None or _is_position(seen):
            return
        case {"seen": seen, "damage": [int(at_ms), str(reason)]} if seen is None or _is_position(seen):
            if 0 <= at_ms <= NUMBER_MAX and len(reason) <= REASON_LENGTH_MAX:
                return
    raise MessageRejected("hello: seen must be nil or a position, and damage nil or a time and a short reason")


def _check_position(message: Message, config: RaftConfig) -> None:
    if not _is_position(message.get("position")):
        raise MessageRejected("position: expected three non-negative 64-bit integers")


def _is_position(value: Any) -> bool:
    is_triple = isinstance(value, list | tuple) and len(value) == 3
    return is_triple and all(type(number) is int and 0 <= number <= NUMBER_MAX for number in value)


_CONTENTS: Final[dict[str, Callable[[Message, RaftConfig], None]]] = {
    "append_entries": _check_append,
    "next_node_idx": _check_append_response,
    "request_vote": _check_vote_request,
    "pre_vote_answer": _check_pre_vote_response,
    "snapshot_offer": _check_offer,
    "snapshot_chunk": _check_chunk,
    "snapshot_answer": _check_snapshot_response,
    "members": _check_members,
    "hello": _check_hello,
    "position": _check_position,
    "propose": _check_propose,
    "result": _check_result,
}


def forwarded_proposal(peer: str, envelope: bytes) -> Proposal:
    """Decode a forwarded proposal. Raises MessageRejected if it is malformed or names a node other than `peer`."""
    try:
        proposal = decode(envelope)
    except EnvelopeMalformed as malformed:
        raise MessageRejected(f"propose: {malformed}") from malformed
    if proposal.node != peer:
        raise MessageRejected(f"propose: node {peer!r} sent a proposal that belongs to node {proposal.node!r}")
    return proposal


def bounded_append(message: Message) -> Message:
    """Return an append_entries that is safe to pass to PySyncObj.

    PySyncObj commits up to min(commit_index, its last entry), but only the entries that the message covers are known to
    match the leader's log. Later ones may come from an older leader ("commit past verified entries"), and without
    prevLogIdx nothing is compared at all ("commit without consistency check"). The fields `serialized` and
    `transmission` are dropped because they lead to pickle.
    """
    bounded: Message = {name: message[name] for name in _LIBRARY_APPEND_FIELDS if name in message}
    if "prevLogIdx" not in message:
        return bounded | {"commit_index": 0}
    verified = message["prevLogIdx"] + len(message["entries"])
    return bounded | {"commit_index": min(message["commit_index"], verified)}


def is_current_term(message: Message, term: int) -> bool:
    """Return True if a response belongs to `term`. Older responses must not count ("stale-term response")."""
    return bool(message["term"] == term)


def is_new_rejection(message: Message, rejection_floor: int) -> bool:
    """Return True if the rejection refers to a message sent after the last rejection was handled.

    One lost message causes a rejection for every later one. Handling each would resend the same entries repeatedly
    ("rejection storm").
    """
    return bool(message["seq"] > rejection_floor)


def next_index_after_ack(success_next: int, before: int) -> int:
    """Return the next index to send. It never decreases, or entries in flight would be resent ("next-index rewind")."""
    return max(success_next, before)


def extend_digest(digest: bytes, data: bytes) -> bytes:
    """Extend the running digest of a snapshot with one chunk."""
    return blake2b(digest + data, digest_size=SNAPSHOT_DIGEST_BYTES).digest()


def digests_match(received_digest: bytes, sent_digest: bytes) -> bool:
    """Return True if the received snapshot is intact and may be installed ("unchecked snapshot")."""
    return received_digest == sent_digest


def is_newer_snapshot(index: int, commit_index: int) -> bool:
    """Return True if the snapshot is past the commit index. An older snapshot would undo entries ("stale snapshot")."""
    return index > commit_index


def next_index_after_snapshot(index: int, last_index: int) -> int:
    """Return the index to request after installing a snapshot.

    This deliberately ignores `last_index`: retained entries after the snapshot have not been compared with the leader's
    ("unverified tail acknowledged").
    """
    return index + 1


def compaction_limit(limit: float, needed_index: float) -> float:
    """Cap compaction at the index that a follower needs, so that it needs no further snapshot ("snapshot loop")."""
    return min(limit, needed_index)


def was_sent_whole_log(next_index: int, last_index: int) -> bool:
    """Return True if a follower has been sent the whole log.

    A leadership transfer to a lagging follower would block writes until the transfer times out.
    """
    return next_index > last_index


def is_durable(commit_index: int, durable_index: int) -> bool:
    """Return True if every committed entry is on the leader's own disk. The leader counts itself in each quorum."""
    return commit_index <= durable_index
