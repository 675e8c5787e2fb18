"""The messages between nodes.

On the wire, a message is a msgpack map whose `type` is the struct's tag. The tags and field names are a stored format:
several differ from the names used here, and none may change. Unknown fields are ignored. `decode_message` checks types
and ranges; `guards.check_message` checks what depends on the settings or on other fields.
"""

from typing import Annotated, NamedTuple, Union

from msgspec import DecodeError, Meta, Struct, field, msgpack

from raftlog.base.errors import MessageRejected
from raftlog.base.interface import REASON_LENGTH_MAX, Lease
from raftlog.base.members import Members

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Index = Annotated[int, Meta(ge=1, le=2**63 - 1)]
Name = Annotated[str, Meta(pattern=r"^[\w.-]{0,64}\Z")]


class Message(Struct):
    """The base of every message. A direct subclass is accepted from peers."""

    @property
    def kind(self) -> str:
        """The message's `type` on the wire."""
        return str(self.__struct_config__.tag)


# Replication.


class AppendEntries(Message, tag="append_entries", omit_defaults=True):
    term: Number
    leader_commit: Number = field(name="commit_index")
    entries: list[tuple[bytes, int, int]]
    """The (payload, index, term) of each entry. Empty in a heartbeat."""
    prev_log_index: Number = field(name="prevLogIdx")
    prev_log_term: Number = field(name="prevLogTerm")
    seq: Number
    """Increases with every AppendEntries that the leader sends. The response echoes it."""
    last_index: Number
    confirmed_seq: Number
    """The highest `seq` to which a quorum has responded."""
    initial_members: Members | None = field(default=None, name="founders")
    """Sent until the follower has joined."""
    hints: dict[Index, bytes] = {}
    """The leader's hints for committed entries, by index."""

    @property
    def payload_bytes(self) -> int:
        return sum(len(entry[0]) for entry in self.entries) + sum(map(len, self.hints.values()))


class AppendResponse(Message, tag="next_node_idx"):
    term: Number
    seq: Number
    next_index: Index = field(name="next_node_idx")
    rejected: bool = field(name="reset")
    """True if the consistency check failed. Neither this nor `success` is set in the response to a stale leader, or
    by a follower that will handle the request after its commit.
    """
    success: bool
    joined: bool
    """True if the sender may count toward a quorum (see `Joining`)."""


class MembersReport(Message, tag="members"):
    """The sender's view of the membership."""

    members: Members


# Elections.


class VoteRequest(Message, tag="request_vote", omit_defaults=True):
    term: Number
    last_log_index: Number
    last_log_term: Number
    transfer: bool
    """True in a leadership transfer, which overrides leader stickiness."""
    round: Number = 0
    """Increases when the candidate asks again in the same term. The vote echoes it."""


class Vote(Message, tag="response_vote", omit_defaults=True):
    """A granted vote. A denied request gets no response."""

    term: Number
    round: Number = 0
    timeout_scale: Index = 1
    """The voter's. It determines how long the voter would wait before voting again if it lost its disk."""


class PreVoteRequest(Message, tag="pre_vote"):
    term: Number
    """The sender's current term, not the one in which it would campaign."""
    round: Number
    initial_members: Members = field(name="founders")
    last_log_index: Number
    last_log_term: Number


class PreVoteResponse(Message, tag="pre_vote_answer"):
    term: Number
    round: Number
    granted: bool


class TimeoutNow(Message, tag="timeout_now"):
    """The leader's request to campaign at once, which completes a leadership transfer."""

    term: Number


# Snapshots. A snapshot is identified by `term` and its number, `snapshot`.


class SnapshotOffer(Message, tag="snapshot_offer"):
    index: Index
    index_term: Number
    term: Number
    snapshot: Number
    members: Members | None = None
    """The membership at `index`, or None for the initial members."""


class SnapshotChunk(Message, tag="snapshot_chunk", omit_defaults=True):
    term: Number
    snapshot: Number
    chunk: Number
    data: bytes
    digest: bytes
    """Empty except in the last chunk."""
    percent: Annotated[int, Meta(ge=0, le=100)] | None = None
    """The share of the snapshot that precedes this chunk."""


class SnapshotResponse(Message, tag="snapshot_answer"):
    term: Number
    snapshot: Number
    ready: bool
    chunk: Number
    """The next chunk that the follower needs."""
    next_index: Number
    """The next entry that the follower needs, or 0 while it needs a snapshot."""


# Requests that a node forwards to the leader.


class Propose(Message, tag="propose"):
    envelope: bytes
    """An encoded proposal; see storage/envelope.py."""


class ProposeResult(Message, tag="result"):
    incarnation: Number
    seq: Number
    replies: list[bytes]


class ReadIndexRequest(Message, tag="barrier"):
    round: Number = field(name="id")


class ReadIndexResponse(Message, tag="barrier_result"):
    round: Number = field(name="id")
    read_index: Number = field(name="index")


# Leases; see replica/leases.py.


class LeasePoll(Message, tag="lease_poll"):
    id: tuple[Number, Number]
    """The sender's incarnation and a number that is unique within it."""
    leases: list[Lease]
    silent_s: Annotated[float, Meta(ge=0)] | None
    """None to renew the leases, or the time without a renewal that their expiry requires."""
    note: bytes
    members: tuple[str, ...] = ()
    """The sorted members that the sender counts. A voter with another membership accepts nothing."""


class LeaseVotes(Message, tag="lease_votes"):
    id: tuple[Number, Number]
    accepted: list[bool]


# Reports about the sender's store.


class StatePoint(NamedTuple):
    """A state that was converted from an old format."""

    applied_index: Number
    digest: bytes


class UpgradeReport(Struct, frozen=True):
    """A store whose conversion is not committed yet; see upgrade/plan.py."""

    point: StatePoint
    has_joined: bool
    """False if the store replaces a lost one and has not caught up, so that the lost one may have been further."""
    members: tuple[Name, ...]
    """The members at `point`."""
    added: tuple[Name, ...]
    """The learners that were running, and the nodes that become members in later entries of the log."""
    changed_members: Members | None
    """`members` with their addresses, or None if they are the initial members."""


class StoreReport(Message, tag="cluster"):
    """The sender's cluster and store; see replica/founding.py."""

    cluster_id: Name
    """Empty if the store belongs to no cluster yet."""
    store_id: Name
    origin: Name
    """The checksum of the backup that the store was restored from, or empty."""
    may_found: bool
    members: tuple[Name, ...]
    """The initial members."""
    founding_stores: tuple[Name, ...] = ()
    """The stores that the founder saw. Sent only before the first election, after which they may have voted."""
    is_rebuilding: bool = False
    """True if the store replaces a damaged one, which shows that a cluster already exists."""
    upgrade: UpgradeReport | None = None
    """Set while the store has an old format. Its node then takes no part in Raft."""
    upgraded_at: StatePoint | None = None
    """The state with which the store left an old format, if it ever had one."""


class StateRequest(Message, tag="state_request"):
    """A request for a part of the recipient's converted state, during an upgrade. The state machine encodes it."""

    data: bytes


class StateResponse(Message, tag="state_response"):
    data: bytes


class Position(NamedTuple):
    """A point in the history of a node's database; see replica/rollback.py."""

    incarnation: Number
    start_id: Number
    """A random number chosen at each start, because an older copy counts through the same incarnations again."""
    writes: Number
    """The number of commits, over all starts, that changed the term, the vote or the log."""


class Hello(Message, tag="hello"):
    """Opens a connection."""

    seen: Position | None
    """The recipient's last position that the sender knows."""
    damage: tuple[Number, Annotated[str, Meta(max_length=REASON_LENGTH_MAX)]] | None
    """The `Damage` from which the sender is rebuilding."""


class PositionReport(Message, tag="position"):
    position: Position


class DiskReport(Message, tag="disk", forbid_unknown_fields=True):
    """The sender's disk pressure; see replica/disk_pressure.py."""

    low: bool


class LatencyReport(Message, tag="latency"):
    """The duration of the sender's commits, or 0 if its disk is no longer slow; see replica/disk_latency.py."""

    commit_ms: Number


_DECODER: msgpack.Decoder[Message] = msgpack.Decoder(Union[*Message.__subclasses__()])

encode_message = msgpack.Encoder().encode


def decode_message(content: bytes) -> Message:
    """Raise MessageRejected for a malformed message or an unknown type ("unsafe remote commands" in DESIGN.md)."""
    try:
        return _DECODER.decode(content)
    except (DecodeError, UnicodeError, RecursionError) as error:
        raise MessageRejected(f"malformed message: {error}") from None
