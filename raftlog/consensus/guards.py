"""Message validation and the checks that protect against PySyncObj's defects.

Each check is a separate function so that a test can disable it and confirm that the scenario then fails. Defect names
in quotes refer to the table in DESIGN.md.
"""

from hashlib import blake2b
from typing import Final

from raftlog.base.config import RaftConfig
from raftlog.base.errors import MessageRejected
from raftlog.base.interface import Proposal
from raftlog.base.members import Members, decode_change, is_members
from raftlog.base.messages import (
    AppendEntries,
    AppendResponse,
    MembersReport,
    Message,
    PreVoteRequest,
    Propose,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotResponse,
)
from raftlog.storage.entry_codec import NO_OP, REGULAR
from raftlog.storage.envelope import EnvelopeMalformed, decode

SNAPSHOT_DIGEST_BYTES: Final = 16


def check_message(message: Message, config: RaftConfig) -> None:
    """Raise MessageRejected if a decoded message exceeds a limit or contradicts itself."""
    match message:
        case AppendEntries():
            _check_entries(message, config)
            _check_members(message.initial_members)
        case Propose() if len(message.envelope) > config.envelope_bytes_max:
            raise MessageRejected(f"propose: the encoded proposal exceeds {config.envelope_bytes_max} bytes")
        case SnapshotOffer() if message.index_term > message.term:
            raise MessageRejected(f"snapshot_offer: the snapshot is newer than the sender's term {message.term}")
        case SnapshotChunk() if len(message.data) > config.snapshot_chunk_bytes_max:
            raise MessageRejected(f"snapshot_chunk: the data exceeds {config.snapshot_chunk_bytes_max} bytes")
        case SnapshotChunk() if len(message.digest) not in (0, SNAPSHOT_DIGEST_BYTES):
            raise MessageRejected(f"snapshot_chunk: the digest must be empty or {SNAPSHOT_DIGEST_BYTES} bytes long")
        case PreVoteRequest(initial_members=members) | MembersReport(members=members) | SnapshotOffer(members=members):
            _check_members(members)


def _check_entries(message: AppendEntries, config: RaftConfig) -> None:
    if message.prev_log_term > message.term:
        raise MessageRejected(f"append_entries: the previous entry is newer than the sender's term {message.term}")
    previous_term = message.prev_log_term
    for expected_index, (payload, index, term) in enumerate(message.entries, message.prev_log_index + 1):
        if index != expected_index or not previous_term <= term <= message.term or not is_payload(payload, config):
            raise MessageRejected(f"append_entries: entry {expected_index} is malformed, too large or out of order")
        previous_term = term


def _check_members(members: Members | None) -> None:
    if members is not None and not is_members(members):
        raise MessageRejected("members must be a non-empty map of node IDs to addresses")


def is_payload(payload: bytes, config: RaftConfig) -> bool:
    """Return True if an entry's payload is within the size limit and is a proposal, no-op or membership change.

    PySyncObj would split a larger payload, and would unpickle other types.
    """
    if len(payload) > config.envelope_bytes_max + len(REGULAR):
        return False
    return payload[:1] == REGULAR or payload == NO_OP or decode_change(payload) is not None


def forwarded_proposal(peer: str, envelope: bytes) -> Proposal:
    """Decode a forwarded proposal. Raises MessageRejected if it is malformed or names a node other than `peer`."""
    try:
        proposal = decode(envelope)
    except EnvelopeMalformed as malformed:
        raise MessageRejected(f"propose: {malformed}") from malformed
    if proposal.node != peer:
        raise MessageRejected(f"propose: node {peer!r} sent a proposal that belongs to node {proposal.node!r}")
    return proposal


def verified_commit_index(request: AppendEntries) -> int:
    """Return the index up to which a follower may commit once the consistency check has passed.

    PySyncObj commits up to its own last entry, but only the entries that the request covers are known to match the
    leader's log. Later ones may come from an older leader ("commit past verified entries").
    """
    return min(request.leader_commit, request.prev_log_index + len(request.entries))


def is_current_term(response: AppendResponse | SnapshotResponse, term: int) -> bool:
    """Return True if a response belongs to `term`. Older responses must not count ("stale-term response")."""
    return response.term == term


def is_new_rejection(response: AppendResponse, rejection_floor: int) -> bool:
    """Return True if the rejection refers to a message sent after the last rejection was handled.

    One lost message causes a rejection for every later one. Handling each would resend the same entries repeatedly
    ("rejection storm").
    """
    return response.seq > rejection_floor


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
