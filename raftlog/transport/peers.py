"""Connections to the other nodes, one per peer.

The node with the smaller ID dials. The other dials only after a delay, which matters when it is new to the cluster.
Messages are delivered only from a peer's newest connection, so they are in FIFO order between two `peer_connected`
calls ("stale connection" in DESIGN.md).

Everything runs on the caller's thread. A send failure is reported by the next `turn`, never from within `send`.
"""

import logging
import selectors
import socket
from collections.abc import Callable, Mapping
from dataclasses import replace
from secrets import token_bytes
from typing import Protocol

from raftlog.base.addresses import Address, Resolver, Target, numeric_target, parse_address, stream_socket
from raftlog.base.interface import LinkQuality
from raftlog.base.members import NODE_ID_LENGTH_MAX, Members
from raftlog.base.messages import Message
from raftlog.base.wire import FrameTooLarge
from raftlog.transport.auth import NONCE_BYTES, AcceptorHandshake, Credentials, DialerHandshake
from raftlog.transport.connection import Connection, Versions
from raftlog.transport.link import PING_PERIOD_S, Link
from raftlog.transport.link_meter import SAMPLE_EVERY_S
from raftlog.transport.listener import Listener
from raftlog.transport.log_throttle import ThrottledLog
from raftlog.transport.tls import RaftTls, TlsLayer

logger = logging.getLogger(__name__)

UNAUTHENTICATED_MAX = 32
"""Maximum accepted connections still in their handshake. The oldest is closed first."""
REFRESH_CONNECTED_S, REFRESH_DISCONNECTED_S = 10.0, 1.0
"""Intervals between lookups of a peer's name."""
LEARNERS_MAX = 256
"""Maximum learners connected to this node."""


class PeerInput(Protocol):
    """The receiver of peer events: a `RaftNode` or its `DiskMonitor`, which this layer may not import."""

    def peer_connected(self, peer: str) -> int: ...

    def peer_disconnected(self, peer: str, *, connection: int) -> None: ...

    def receive(self, peer: str, message: Message, *, connection: int) -> None:
        """Validate and handle a message. Raises MessageRejected."""


class Peers:
    """All peer links of this node. Raises OSError if it cannot listen.

    `addresses` are the configured peers. Without `listen`, the node is a learner and dials all members. `random`
    returns jitter in [0, 1). `timeout_s` limits handshakes and idle time.
    """

    def __init__(
        self,
        *,
        credentials: Credentials,
        listen: Address | None,
        addresses: Mapping[str, Address],
        node: PeerInput,
        selector: selectors.BaseSelector,
        clock: Callable[[], float],
        random: Callable[[], float],
        timeout_s: float,
        tls: RaftTls | None,
        versions: Callable[[], Versions],
    ) -> None:
        self._credentials = credentials
        self._node = node
        self._selector = selector
        self._clock = clock
        self._random = random
        self._timeout_s = timeout_s
        self._tls = tls
        self._versions = versions
        self._stopping = False
        self._isolated = False
        self._warnings = ThrottledLog(logger, clock)
        self._listens = listen is not None
        self._given = addresses
        self._reached: Members = {}
        self._links: dict[str, Link] = {}
        self.reach(dict.fromkeys(addresses, ""))
        self._unauthenticated: dict[Connection, None] = {}
        self._listeners = [Listener(listen, selector, clock, self._warnings, self._accepted)] if listen else []
        self._resolver = Resolver()
        self._refresh_at_s = 0.0
        self.dns_error = ""
        """The DNS error for the name of a connected peer, or empty."""
        self._measure_at_s = 0.0
        self.qualities: dict[str, LinkQuality] = {}
        """The last measurement of each link."""
        selector.register(self._resolver.wakeup, selectors.EVENT_READ, self._on_resolved)

    def errors(self) -> dict[str, str | None]:
        """Return why each peer is not connected, or None for a peer that is."""
        return {peer: None if link.live else link.failure or "not connected yet" for peer, link in self._links.items()}

    def reach(self, members: Members) -> None:
        """Set the nodes to keep connections to. Other connected nodes stay connected as learners."""
        if members == self._reached:
            return
        self._reached = members
        for peer in sorted((members.keys() | self._links.keys()) - {self._credentials.node}):
            link = self._link_to(peer)
            link.addresses = self._addresses_of(peer, members[peer]) if peer in members else ()
            self._maybe_remove(link)

    def _link_to(self, peer: str) -> Link:
        if peer not in self._links:
            self._links[peer] = Link(peer=peer, dials=not self._listens or self._credentials.node < peer)
            self._links[peer].dial_after(self._clock())
        return self._links[peer]

    def _addresses_of(self, peer: str, logged: str) -> tuple[Address, ...]:
        """Return both the configured address and the one in the log, since either may be newer."""
        candidates = (self._given.get(peer), parse_address(logged) if logged else None)
        return tuple(dict.fromkeys(address for address in candidates if address is not None))

    def _maybe_remove(self, link: Link) -> None:
        if link.peer not in self._reached and link.connection is None and link.epoch is None and not link.resolving:
            del self._links[link.peer]

    # --- output ------------------------------------------------------------------------------------------------------

    def send(self, peer: str, message: Message) -> None:
        """Queue a message, or drop it if the peer is not connected. Raft resends as needed."""
        link = self._links.get(peer)
        if link is None or (connection := link.live) is None:
            return
        try:
            connection.send(message)
        except FrameTooLarge as error:
            logger.error("failed to send a %s message to %s: %s", message.kind, peer, error)

    def flush(self) -> None:
        """Write queued messages, as far as the sockets accept them."""
        for link in self._links.values():
            if connection := link.live:
                connection.flush()

    # --- input -------------------------------------------------------------------------------------------------------

    def turn(self) -> None:
        """Report lost connections, close idle ones and dial.

        Call this before each Raft step but after the selector's callbacks, so that data that arrived while this process
        was paused prevents an idle timeout.
        """
        now_s = self._clock()
        if self._tls is not None:
            self._tls.turn(now_s)
        if now_s >= self._refresh_at_s:
            self._refresh_names(now_s)
        if now_s >= self._measure_at_s:
            self._measure_at_s = now_s + SAMPLE_EVERY_S
            self.qualities = {peer: link.measure(now_s) for peer, link in self._links.items()}
        secrets = self._credentials.secrets()
        for link in [*self._links.values()]:
            if (live := link.live) and live.session and live.session.secret not in secrets:
                live.close("the cluster secret that authenticated it was removed")
            self._keep_alive(link, now_s)
            self._report_loss(link)
            self._maybe_remove(link)
            if link.may_dial(now_s) and not self._isolated:
                self._find_and_dial(link)
        for connection in [*self._unauthenticated]:
            if now_s >= connection.deadline_s(self._timeout_s):
                connection.close("handshake timed out", rejected=True)
        for listener in self._listeners:
            listener.turn(now_s)

    def next_turn_s(self) -> float:
        """Return the time by which `turn` must be called, even without input."""
        links = [] if self._isolated else self._links.values()
        moments = [link.next_turn_s(self._timeout_s) for link in links]
        moments += [connection.deadline_s(self._timeout_s) for connection in self._unauthenticated]
        moments += [listener.next_turn_s() for listener in self._listeners]
        return min(moments, default=float("inf"))

    def set_cluster_id(self, cluster_id: str) -> None:
        """Reject nodes of other clusters from now on, before they can replace a member's connection."""
        if cluster_id != self._credentials.cluster_id:
            self._credentials = replace(self._credentials, cluster_id=cluster_id)

    def set_isolated(self, isolated: bool) -> None:
        """Disconnect from all peers and stay disconnected, or resume connecting."""
        if isolated and not self._isolated:
            self._close_all("this node's disk is full")
        self._isolated = isolated

    def reset(self, reason: str) -> None:
        """Close every established connection and discard its unsent data. The peers connect again as usual."""
        for link in [*self._links.values()]:
            if connection := link.live:
                connection.reset(reason)

    def close(self) -> None:
        self._stopping = True
        self._close_all("this node is shutting down")
        for listener in self._listeners:
            listener.close()
        self._selector.unregister(self._resolver.wakeup)
        self._resolver.close()

    def _close_all(self, reason: str) -> None:
        for connection in [
            *self._unauthenticated,
            *(link.connection for link in self._links.values() if link.connection),
        ]:
            connection.close(reason)

    # --- connection callbacks ----------------------------------------------------------------------------------------

    def _on_established(self, connection: Connection) -> None:
        assert connection.peer is not None
        link = self._link_to(connection.peer)
        self._unauthenticated.pop(connection, None)
        if link.connection is not None and link.connection is not connection:
            link.connection.close("replaced by a newer connection")
        self._report_loss(link)
        link.established(connection, self._node.peer_connected(link.peer))
        logger.info("connected %s", connection)

    def _on_message(self, connection: Connection, message: Message) -> None:
        assert connection.peer is not None
        link = self._links[connection.peer]
        if link.connection is connection and link.epoch is not None:
            self._node.receive(link.peer, message, connection=link.epoch)

    def _on_closed(self, connection: Connection, reason: str, rejected: bool) -> None:
        self._unauthenticated.pop(connection, None)
        link = next((link for link in self._links.values() if link.connection is connection), None)
        repeated = link is not None and connection.session is None and reason == link.failure
        if not repeated and not self._stopping:
            self._warnings.warning(f"connection {connection} {'rejected' if rejected else 'closed'}: {reason}")
        if link is not None:
            lasted_s = self._clock() - connection.opened_s if connection.session else 0.0
            link.failed(reason, self._clock(), self._random(), lasted_s=lasted_s)

    def _report_loss(self, link: Link) -> None:
        if link.epoch is not None and link.live is None:
            epoch, link.epoch = link.epoch, None
            self._node.peer_disconnected(link.peer, connection=epoch)

    def _keep_alive(self, link: Link, now_s: float) -> None:
        connection = link.connection
        if connection is None:
            return
        if now_s >= connection.deadline_s(self._timeout_s):
            connection.close(
                f"no data received for {self._timeout_s:g} s" if connection.session else "handshake timed out"
            )
        elif connection.session and now_s - connection.sent_s >= PING_PERIOD_S:
            connection.ping()
            connection.flush()

    # --- dialling and accepting --------------------------------------------------------------------------------------

    def _refresh_names(self, now_s: float) -> None:
        """Resolve the peers' names ahead of time, so that either side can reconnect while DNS is down."""
        self._refresh_at_s, self.dns_error = now_s + REFRESH_DISCONNECTED_S, ""
        for link in self._links.values():
            age_s = REFRESH_CONNECTED_S if link.live else REFRESH_DISCONNECTED_S
            names = [address for address in link.addresses if numeric_target(address) is None]
            failures = [self._resolver.refresh(name, now_s, age_s).failure for name in names]
            # A stopped pod has no DNS record, and one of two addresses may be obsolete.
            if link.live and names and sum(map(bool, failures)) == len(link.addresses):
                self.dns_error = failures[0]

    def _find_and_dial(self, link: Link) -> None:
        if target := numeric_target(link.address):
            self._dial(link, target)
        elif targets := self._resolver.refresh(link.address, self._clock()).targets:
            self._dial(link, link.next_target(targets))
        else:
            link.resolving = True

    def _on_resolved(self, mask: int) -> None:
        self._resolver.collect()
        for link in self._links.values():
            if link.connection is not None or not link.addresses:
                link.resolving = False  # the peer connected meanwhile, or is no longer needed
            elif link.resolving and not (lookup := self._resolver.lookup(link.address)).is_pending:
                link.resolving = False
                if lookup.failure:  # Otherwise the next turn dials.
                    self._not_dialled(link, lookup.failure)

    def _dial(self, link: Link, target: Target) -> None:
        """Start a non-blocking connect. The result is known when the socket becomes writable."""
        try:
            sock = stream_socket(target.family)
        except OSError as error:
            self._not_dialled(link, str(error.strerror))
            return
        sock.connect_ex(target.address)
        handshake = DialerHandshake(self._credentials, link.peer, token_bytes(NONCE_BYTES))
        layer = None if self._tls is None else self._tls.dialing(link.address.host)
        link.connection = self._open(sock, handshake, str(link.address), layer)

    def _open(
        self, sock: socket.socket, handshake: DialerHandshake | AcceptorHandshake, remote: str, layer: TlsLayer | None
    ) -> Connection:
        return Connection(
            sock,
            self._selector,
            handshake,
            self._clock,
            on_established=self._on_established,
            on_message=self._on_message,
            on_closed=self._on_closed,
            remote=remote,
            layer=layer,
            versions=self._versions,
        )

    def _not_dialled(self, link: Link, reason: str) -> None:
        if reason != link.failure:
            self._warnings.warning(f"cannot dial {link.peer}: {reason}")
        link.failed(reason, self._clock(), self._random())

    def _may_dial(self, node: str) -> bool:
        """Return True if `node` may connect.

        If this node is the side that normally dials, the peer may not replace a working connection. A node that is not
        a member connects as a learner.
        """
        link = self._links.get(node)
        if link is not None and node in self._reached:
            return not link.dials or link.live is None
        learners = self._links.keys() - self._reached.keys()
        is_another = 0 < len(node) <= NODE_ID_LENGTH_MAX and node != self._credentials.node
        return is_another and (node in learners or len(learners) < LEARNERS_MAX)

    def _accepted(self, sock: socket.socket, host: str) -> None:
        if self._isolated:
            sock.close()
            return
        handshake = AcceptorHandshake(self._credentials, self._may_dial, token_bytes(NONCE_BYTES))
        layer = None if self._tls is None else self._tls.accepting()
        self._unauthenticated[self._open(sock, handshake, host, layer)] = None
        if len(self._unauthenticated) > UNAUTHENTICATED_MAX:
            next(iter(self._unauthenticated)).close("too many unauthenticated connections", rejected=True)
