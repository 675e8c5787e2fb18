"""Request handling in the Raft process, independent of the transport (a Unix socket or a simulator's pipe)."""

import logging
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from msgspec import to_builtins

from raftlog.base.errors import CommandTooLarge, DiskFull, LogOverloaded, MembershipChangeBusy, MembershipChangeRejected
from raftlog.base.interface import NOTES, Lease, LogStatus, Proposal, Role
from raftlog.base.messages import LeasePoll
from raftlog.base.wire import WireError, pack
from raftlog.ipc import protocol
from raftlog.replica.disk_pressure import DiskMonitor
from raftlog.replica.node import RaftNode
from raftlog.replica.ready import Ready

logger = logging.getLogger(__name__)

STATUS_PERIOD_S: Final = 1.0
"""Maximum age of the indexes in the client's status. Role, leader, term and quorum changes are sent immediately."""

CLIENT_SILENCE_S: Final = 3.0
"""Time without a request after which the leader's node process counts as hung and leadership is transferred. A healthy
node process sends a request every second; a hung one cannot expire sessions or move buckets.
"""


class FrameWriter(Protocol):
    """The transport for frames to the client."""

    def write(self, content: bytes) -> None: ...

    def flush(self) -> None: ...


class LogService:
    """The server for one client. Requests arrive through `frame_received`, and results leave through `deliver`."""

    def __init__(self, *, node: DiskMonitor | RaftNode, clock: Callable[[], float]) -> None:
        self._node = node
        self._clock = clock
        self._writer: FrameWriter | None = None
        self._greeted = False
        self._topics: set[str] = set()
        self._status = node.status
        self._status_sent_s = float("-inf")
        self._heard_s = float("-inf")
        self._was_leader = node.status.role is Role.LEADER

    def attach(self, writer: FrameWriter) -> None:
        """Attach the only client."""
        self._writer = writer
        self._node.leases.listener = self

    def votes_counted(self, poll_id: int, accepted: Sequence[bool], is_final: bool) -> None:
        self._send_now(protocol.POLL, poll_id, accepted, is_final)

    def note_received(self, note: bytes) -> None:
        if NOTES in self._topics:
            self._send_now(protocol.EVENTS, self._status.applied_index, NOTES, [note])

    def deliver(self, ready: Ready) -> None:
        """Send a committed tick's events, results, read states and status to the client."""
        if self._writer is None or not self._greeted:
            return
        for applied_index, topic, bodies in ready.events:
            if topic in self._topics:
                self._send(protocol.EVENTS, applied_index, topic, list(bodies))
        for incarnation, seq, replies in ready.results:
            if incarnation == self._node.incarnation:
                self._send(protocol.REPLY, seq, list(replies))
        for read_id, read_index in ready.read_states:
            self._send(protocol.READ_INDEX, read_id, read_index)
        self._notify_status(ready.status, at_once=ready.status_changed)
        self._maybe_transfer_leadership(ready.status)
        self._writer.flush()

    def _maybe_transfer_leadership(self, status: LogStatus) -> None:
        """Transfer leadership if the node process is hung.

        A hung follower only loses its own session, but a hung leader stops all sessions from expiring. The timer
        restarts on election, because the client may have been blocked until then, waiting for a leader.
        """
        if status.role is Role.LEADER and not self._was_leader:
            self._heard_s = self._clock()
        self._was_leader = status.role is Role.LEADER
        if self._was_leader and self._clock() - self._heard_s >= CLIENT_SILENCE_S + status.extra_delay_s:
            logger.warning("no request from the node process for %g s; transferring leadership", CLIENT_SILENCE_S)
            self._heard_s = self._clock()  # retry after the same delay if no member takes over
            self._node.transfer(None)

    def _notify_status(self, status: LogStatus, *, at_once: bool) -> None:
        # An unchanged status is also sent, because it tells the client that this process is not hung.
        if at_once or self._clock() - self._status_sent_s >= STATUS_PERIOD_S:
            self._status, self._status_sent_s = status, self._clock()
            self._send(protocol.STATUS, to_builtins(status))

    def _send(self, *message: Any) -> None:
        if self._writer is not None:
            self._writer.write(pack(message))

    def _send_now(self, *message: Any) -> None:
        self._send(*message)
        if self._writer is not None:
            self._writer.flush()

    def frame_received(self, content: bytes) -> None:
        kind, fields = protocol.parse(content, _HANDLERS)
        if (kind == protocol.HELLO) == self._greeted:
            raise WireError("a local client must send hello first, and only once")
        self._heard_s = self._clock()
        _HANDLERS[kind][0](self, *fields)

    def _hello(self, version: int) -> None:
        if version != protocol.VERSION:
            raise WireError(f"unsupported local protocol version {version}; expected {protocol.VERSION}")
        self._greeted = True
        self._status, self._status_sent_s = self._node.status, self._clock()
        self._send_now(protocol.HELLO, protocol.VERSION, self._node.incarnation, to_builtins(self._status))

    def _propose(self, seq: int, acknowledged: int, commands: list[bytes]) -> None:
        if not all(type(command) is bytes for command in commands):
            raise WireError("commands in a local propose message must be bytes")
        proposal = Proposal(
            node=self._status.node,
            incarnation=self._node.incarnation,
            seq=seq,
            acknowledged=acknowledged,
            commands=commands,
        )
        try:
            self._node.propose(proposal)
        except (CommandTooLarge, DiskFull, LogOverloaded) as error:
            self._send(protocol.REJECTED, seq, type(error).__name__, str(error))

    def _cancel(self, seq: int) -> None:
        self._node.cancel(incarnation=self._node.incarnation, seq=seq)

    def _read_index(self, read_id: int) -> None:
        try:
            self._node.request_read_index(read_id)
        except LogOverloaded as error:
            self._send(protocol.READ_INDEX_REJECTED, read_id, str(error))

    def _poll(self, poll_id: int, leases: list[Any], silent_s: list[float], note: bytes) -> None:
        named = [Lease(*lease) for lease in leases]
        poll = LeasePoll((self._node.incarnation, poll_id), named, silent_s[0] if silent_s else None, note)
        self._node.leases.request(poll)

    def _transfer(self, to: str) -> None:
        self._node.transfer(to or None)

    def _change_member(self, node: str, address: str) -> None:
        try:
            self._node.change_member(node, address or None)
        except (MembershipChangeBusy, MembershipChangeRejected) as error:
            self._send(protocol.MEMBER, type(error).__name__, str(error))
        else:
            self._send(protocol.MEMBER, "", "")

    def _subscribe(self, topic: str) -> None:
        self._topics.add(topic)

    def _unsubscribe(self, topic: str) -> None:
        self._topics.discard(topic)


_HANDLERS: Final[protocol.Handlers] = {
    protocol.HELLO: (LogService._hello, (int,)),
    protocol.PROPOSE: (LogService._propose, (int, int, list)),
    protocol.CANCEL: (LogService._cancel, (int,)),
    protocol.READ_INDEX: (LogService._read_index, (int,)),
    protocol.POLL: (LogService._poll, (int, list, list, bytes)),
    protocol.TRANSFER: (LogService._transfer, (str,)),
    protocol.MEMBER: (LogService._change_member, (str, str)),
    protocol.SUBSCRIBE: (LogService._subscribe, (str,)),
    protocol.UNSUBSCRIBE: (LogService._unsubscribe, (str,)),
}
