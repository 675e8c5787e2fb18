"""The protocol between a stateless worker and the gateway of a member: MessagePack frames on an ordered channel.

    worker                                    gateway
    Hello                               ─▶
                                        ◀─    Welcome, once the member has reached a quorum   |   Rejected
    [Propose | Renew | Output, …]       ─▶    (the first list makes this the worker's connection)
                                        ◀─    [Response | Pending | Update | Members | Drain | TakeBack, …]

A worker may be older or newer than the member. New fields are appended with a default; any other change needs a new
PROTOCOL_VERSION.
"""

from collections.abc import Callable
from typing import Annotated, Any, Protocol

import msgspec
from msgspec import Meta

from statemachine.model.records import Backfill, Job, Run
from statemachine.protocol.commands import Count, Down, NodeId, RunId, Slots, TimeMs

PROTOCOL_VERSION = 1
CLUSTER_ID_HEADER = "Horae-Cluster-Id"
CONNECT_PATH = "/v1/workers:connect"
WORKER_FRAME_BYTES_MAX = 256 * 1024
PROPOSE_WAIT_S = 60.0
"""Longest time for which a Propose keeps its place in the queue of a busy member."""
WORKER_MESSAGES_MAX = 512
"""Messages in one frame from a worker."""
GATEWAY_FRAME_BYTES_MAX = 64 * 1024 * 1024
COMMAND_BYTES_MAX = 16 * 1024


class ChannelClosed(Exception):
    """The channel has closed, or could not be opened."""


class JoinRejected(Exception):
    """The cluster will never admit this worker, for example because its token was revoked."""


class ProtocolError(Exception):
    """The peer sent something that the protocol does not allow."""


class Channel(Protocol):
    """An ordered, reliable transport of frames, such as a WebSocket."""

    @property
    def is_backlogged(self) -> bool:
        """Whether a frame has arrived, but the caller of `receive` is still waiting for CPU time."""
        ...

    async def send(self, frame: bytes) -> None:
        """Send a frame, waiting while the peer is behind. Raises ChannelClosed."""
        ...

    async def receive(self) -> bytes:
        """Return the next frame. Raises ChannelClosed."""
        ...

    def close(self) -> None:
        """Close the channel without waiting for the peer. Idempotent."""
        ...


class Message(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Base class of messages."""


# From the worker


class Hello(Message, frozen=True, kw_only=True, tag="hello"):
    protocol: Count
    node: NodeId


class Propose(Message, frozen=True, kw_only=True, tag="propose"):
    """A request to commit an encoded command: a report, OpenSession or ExpireSession."""

    request_id: Count
    command: Annotated[bytes, Meta(max_length=COMMAND_BYTES_MAX)]


class Renew(Message, frozen=True, kw_only=True, tag="renew"):
    """A request to renew the session. The fields are those of WorkerRenewal."""

    request_id: Count
    incarnation: Count
    renewal: Count
    wall_ms: TimeMs
    draining: bool
    running: Slots
    down: Down


class Output(Message, frozen=True, kw_only=True, tag="output"):
    """A piece of an attempt's output. Each connection receives the output from offset 0; a gap was truncated."""

    run_id: RunId
    attempt: Count
    offset: Count
    data: bytes
    is_last: bool
    is_repeat: bool
    """True if an earlier connection may have received part of the output."""


class Ping(Message, frozen=True, kw_only=True, tag="ping"):
    """A request for a Pong, which shows that the member has read the earlier messages."""


WorkerMessage = Propose | Renew | Output | Ping


# From the gateway


class Members(Message, frozen=True, kw_only=True, tag="members"):
    """The API addresses (HOST:PORT) of the other members. Empty if the cluster is behind a reverse proxy."""

    addresses: tuple[str, ...]
    workers: int = 0
    """The number of workers in the cluster, rounded up to a power of two so that it rarely changes."""


class Welcome(Message, frozen=True, kw_only=True, tag="welcome"):
    member: str
    wall_ms: int
    api_url: str
    """Base URL at which targets reach the API."""
    is_shared: bool = False
    """True if the operator chose `api_url` for targets, so that they must not be given the addresses in `Members`."""
    timeout_scale: int = 1
    """The member's timeout scale, which the worker uses for its next session."""


class Pong(Message, frozen=True, kw_only=True, tag="pong"):
    """The response to a Ping."""


class Rejected(Message, frozen=True, kw_only=True, tag="rejected"):
    """A refusal of the connection. Unless it is `final`, another member or a later try may succeed."""

    reason: str
    final: bool = False


class Response(Message, frozen=True, kw_only=True, tag="response"):
    """The encoded reply to a request, or None if its outcome is unknown. `wall_ms` is the member's time."""

    request_id: int
    reply: bytes | None
    wall_ms: int
    is_guess: bool = False
    """True if the member has just started, and has not learned the cluster's time yet."""


class Pending(Message, frozen=True, kw_only=True, tag="pending"):
    """A request is slow, but the member is in touch with the cluster, so moving to another would not help."""


class Assigned(Message, frozen=True, kw_only=True):
    """A claim of the worker, with all that its attempt needs."""

    run: Run
    job: Job
    """The run's version of the job or, if that is no longer stored, the latest."""
    weight: int = 1
    backfill: Backfill | None = None
    superseded_by: int | None = None
    """The job version that makes the claim obsolete if it has not started."""
    denial: str | None = None
    """The error message if the team may not use the target type."""
    secrets: dict[str, str] = {}
    secret_errors: dict[str, str] = {}
    """The values of the secrets that the target refers to, and the error for each missing one, by name."""
    completion_token: str | None = None

    def __repr__(self) -> str:
        """Omit the secrets."""
        return f"Assigned({self.run.run_id})"


class Update(Message, frozen=True, kw_only=True, tag="update"):
    """Changes to the worker's claims. A new connection starts by sending all claims again."""

    assigned: list[Assigned]
    removed: list[str]
    """Run IDs."""
    paused: bool
    complete: bool
    """True if the worker now has all its claims as of the following session."""
    incarnation: int
    """The worker's latest session, or 0."""
    live: bool
    cluster_version: int
    """A worker that is newer than the cluster must not use what this version lacks."""


class Drain(Message, frozen=True, kw_only=True, tag="drain"):
    """An operator's request to stop or resume taking claims."""

    on: bool
    deadline_s: float | None


class TakeBack(Message, frozen=True, kw_only=True, tag="take_back"):
    """A hint to withdraw a claim unless it is already due."""

    run_id: str
    token: int


GatewayMessage = Pong | Response | Pending | Update | Members | Drain | TakeBack

encode_frame: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode


def _decoder(kind: Any) -> Callable[[bytes], Any]:
    decode = msgspec.msgpack.Decoder(kind).decode

    def decode_checked(frame: bytes) -> Any:
        try:
            return decode(frame)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise ProtocolError("malformed message") from None  # The cause may quote a secret.

    return decode_checked


decode_hello: Callable[[bytes], Hello] = _decoder(Hello)
decode_greeting: Callable[[bytes], Welcome | Rejected] = _decoder(Welcome | Rejected)
decode_worker_frame: Callable[[bytes], list[WorkerMessage]] = _decoder(
    Annotated[list[WorkerMessage], Meta(max_length=WORKER_MESSAGES_MAX)]
)
decode_gateway_frame: Callable[[bytes], list[GatewayMessage]] = _decoder(list[GatewayMessage])
