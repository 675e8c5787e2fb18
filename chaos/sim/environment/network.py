"""The simulated Raft network, with TCP-like ordered connections.

Messages blocked by a cut are retransmitted when it heals. Messages on a lost connection are dropped or delivered late,
possibly after a new connection has replaced it.
"""

import random
from collections import Counter, deque
from collections.abc import Callable, Iterable
from contextvars import Context
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from chaos.history.events import VoteSent
from chaos.sim.environment.virtual_loop import VirtualHandle, VirtualLoop
from chaos.sim.plan import Plan
from raftlog.base.config import RaftConfig
from raftlog.base.interface import LinkQuality
from raftlog.base.messages import (
    Message,
    PreVoteRequest,
    PreVoteResponse,
    Vote,
    VoteRequest,
    decode_message,
    encode_message,
)
from raftlog.transport.connection import OUTGOING_BYTES_MAX

Link = tuple[str, str]
"""A directed link: (source, target)."""
CONNECTION_TIMEOUT_S = RaftConfig().connection_timeout_s
DETECTION_DELAYS_S = (0.0, 0.01, 0.3, 2.0, CONNECTION_TIMEOUT_S)
"""Delays before an end notices a lost connection. Until then the connection is half-open."""
DROP_RATE = 0.5
"""Fraction of lost connections that also drop their in-flight messages."""
RECENT = 32
"""Number of messages that an old socket may deliver again."""
VOTES = (VoteRequest, Vote, PreVoteRequest, PreVoteResponse)

NO_PROCESS = Context()
"""Context for callbacks that belong to no process, so they run even if the process that scheduled them has died."""


class Endpoint(Protocol):
    """A node as seen by the network. `incarnation` changes at each start and is 0 while the node is down."""

    incarnation: int

    def connected(self, peer: str) -> int: ...

    def disconnected(self, peer: str, number: int) -> None: ...

    def deliver(self, source: str, number: int, message: Message) -> None: ...


class Queued(NamedTuple):
    """A throttled message. If throttling ends early, it arrives at `unthrottled_s`, or now if that is past."""

    handle: VirtualHandle
    arrival_s: float
    unthrottled_s: float
    message: Message


@dataclass(kw_only=True)
class Connection:
    """A connection between two nodes. `numbers` holds each end's ID for it, or None once that end sees it is lost."""

    ends: tuple[str, str]
    incarnations: dict[str, int]
    numbers: dict[str, int | None]
    arrival: dict[str, float] = field(default_factory=dict)
    """Arrival time of the last message to each end. Later messages never arrive earlier."""
    stalled: dict[str, list[Message]]
    """Messages to each end that are blocked by a cut."""
    former: dict[str, int]
    """The initial `numbers`, kept to deliver late messages after the connection is lost."""
    recent: deque[tuple[str, Message]] = field(default_factory=lambda: deque(maxlen=RECENT))
    """The last messages sent, each with its destination."""
    busy_until_s: dict[str, float] = field(default_factory=dict)
    """Time at which the last byte to each end is sent."""
    unthrottled_s: dict[str, float] = field(default_factory=dict)
    """Like `arrival`, but ignoring bandwidth limits."""
    queued: dict[str, deque[Queued]] = field(default_factory=dict)
    """Messages to each end that were sent while the link was throttled."""
    alive: bool = True
    drops_in_flight: bool = False
    """True if in-flight messages are dropped."""

    def other(self, end: str) -> str:
        return self.ends[0] if self.ends[1] == end else self.ends[1]


class Network:
    """All connections between the nodes, and the faults that currently affect them."""

    def __init__(self, loop: VirtualLoop, plan: Plan, rng: random.Random, trace_event: Callable[..., None]) -> None:
        self._loop = loop
        self._plan = plan
        self._rng = rng
        self._trace_event = trace_event
        self.endpoints: dict[str, Endpoint] = {}
        self.connections: dict[Link, Connection] = {}
        self.votes: list[VoteSent] = []
        self._cuts: Counter[Link] = Counter()
        """Number of active cuts on each link; faults may overlap."""
        self._lag_s: Counter[Link] = Counter()
        """Current extra latency of each link."""
        self._bytes_per_s: dict[Link, float] = {}
        """Bandwidth of each throttled link."""
        self._is_healed = False

    @property
    def cut(self) -> set[Link]:
        return set(self._cuts)

    def _after(self, delay_s: float, action: Callable[..., object], *args: Any) -> None:
        self._loop.call_later(delay_s, action, *args, context=NO_PROCESS)

    # Connections

    def up(self, name: str) -> None:
        """Connect a node that has started to all others."""
        for other in self.endpoints:
            if other != name:
                self._after(self._rng.uniform(0.0, 0.2), self._dial, name, other)

    def down(self, name: str) -> None:
        """Drop the connections of a node that has stopped."""
        for connection in list(self.connections.values()):
            if name in connection.ends:
                connection.numbers[name] = None
                self._break(connection)

    def reset_all_of(self, name: str) -> None:
        """Reset the connections of a node that discards its unsent messages."""
        for connection in self.connections.values():
            if name in connection.ends:
                self._break(connection)
                connection.drops_in_flight = True

    def _dial(self, one: str, other: str) -> None:
        pair = (min(one, other), max(one, other))
        former = self.connections.get(pair)
        if former is not None and former.numbers[one] is not None:
            return
        ends = [self.endpoints[name] for name in pair]
        if not all(end.incarnation for end in ends) or pair in self._cuts or pair[::-1] in self._cuts:
            if self.endpoints[one].incarnation:
                self._after(self._rng.uniform(0.1, 0.5), self._dial, one, other)
            return
        numbers = {pair[0]: ends[0].connected(pair[1]), pair[1]: ends[1].connected(pair[0])}
        self.connections[pair] = Connection(
            ends=pair,
            incarnations={name: self.endpoints[name].incarnation for name in pair},
            numbers={**numbers},
            stalled={pair[0]: [], pair[1]: []},
            former=numbers,
        )
        self._trace_event("connected", *pair)

    # Messages

    def send(self, source: str, messages: Iterable[tuple[str, Message]]) -> None:
        for peer, message in messages:
            if isinstance(message, VOTES):
                self.votes.append(VoteSent(at_s=self._loop.now_s, node=source, message_type=message.kind))
            connection = self.connections.get((source, peer) if source < peer else (peer, source))
            if connection is None or connection.numbers[source] is None:
                continue
            packed = encode_message(message)
            if (source, peer) in self._cuts:
                connection.stalled[peer].append(decode_message(packed))
            elif connection.alive:
                self._transmit(connection, peer, decode_message(packed), len(packed))

    def _transmit(self, connection: Connection, target: str, message: Message, size: int = 0) -> None:
        delay_s = self._plan.delay_s if self._is_healed else self._rng.expovariate(1 / self._plan.delay_s)
        if self._rng.random() < 0.02:
            delay_s += self._rng.uniform(0.0, self._plan.delay_tail_s)
        link = (connection.other(target), target)
        now_s = self._loop.now_s
        delay_s += self._lag_s.get(link, 0.0)
        unthrottled_s = max(now_s + delay_s, connection.unthrottled_s.get(target, 0.0))
        delay_s += self._queued_s(connection, link, size)
        arrival_s = max(now_s + delay_s, connection.arrival.get(target, 0.0))
        connection.unthrottled_s[target], connection.arrival[target] = unthrottled_s, arrival_s
        connection.recent.append((target, message))
        handle = self._loop.call_at(arrival_s, self._arrive, connection, target, message, context=NO_PROCESS)
        if link in self._bytes_per_s:
            connection.queued.setdefault(target, deque()).append(Queued(handle, arrival_s, unthrottled_s, message))

    def qualities(self, name: str) -> dict[str, LinkQuality]:
        """Return what the node's kernel would measure on each of its connections. No single packets are lost."""
        return {
            connection.other(name): LinkQuality(round_trip_s=self._round_trip_s(connection))
            for connection in self.connections.values()
            if connection.alive and name in connection.ends
        }

    def _round_trip_s(self, connection: Connection) -> float:
        lag_s = self._lag_s[connection.ends] + self._lag_s[connection.ends[::-1]]
        queued_s = sum(max(until_s - self._loop.now_s, 0.0) for until_s in connection.busy_until_s.values())
        return lag_s + queued_s

    def _queued_s(self, connection: Connection, link: Link, size: int) -> float:
        """Return the seconds until the last byte of a message has been sent."""
        rate = self._bytes_per_s.get(link)
        if rate is None:
            return 0.0
        now_s = self._loop.now_s
        start_s = max(now_s, connection.busy_until_s.get(link[1], 0.0))
        connection.busy_until_s[link[1]] = start_s + size / rate
        if (start_s - now_s) * rate > OUTGOING_BYTES_MAX:
            self._break(connection)
        self._trace_event("narrow")
        return connection.busy_until_s[link[1]] - now_s

    def _arrive(self, connection: Connection, target: str, message: Message) -> None:
        number = connection.numbers[target]
        endpoint = self.endpoints[target]
        if endpoint.incarnation != connection.incarnations[target] or number is None:
            return
        if connection.drops_in_flight:
            self._trace_event("dropped")
            return
        if (connection.other(target), target) in self._cuts:
            connection.stalled[target].append(message)
            return
        endpoint.deliver(connection.other(target), number, message)

    # Faults

    def reset_random(self, rng: random.Random) -> None:
        """Reset a random connection."""
        self.reset_nth(rng.random())

    def reset_nth(self, which: float) -> None:
        """Reset one connection. `which` is its relative position, from 0 to 1, among the sorted connections."""
        if self.connections:
            pairs = sorted(self.connections)
            self._break(self.connections[pairs[int(which * len(pairs))]])

    def replay_old_connection(self, rng: random.Random) -> None:
        """Replace a random connection, then deliver its recent messages late, including some already delivered."""
        which, waits_s = rng.random(), [rng.uniform(0.1, 2.0) for _ in range(RECENT)]
        if not self.connections:
            return
        pairs = sorted(self.connections)
        former = self.connections[pairs[int(which * len(pairs))]]
        self._break(former)
        for end in former.ends:
            self._detect_loss(former, end)
        for wait_s, (target, message) in zip(waits_s, former.recent, strict=False):
            self._after(wait_s, self._arrive_late, former, target, message)

    def _arrive_late(self, connection: Connection, target: str, message: Message) -> None:
        now = self.connections.get(connection.ends)
        if now is connection or now is None or self.endpoints[target].incarnation != connection.incarnations[target]:
            return
        self._trace_event("old socket")
        self.endpoints[target].deliver(connection.other(target), connection.former[target], message)

    def _break(self, connection: Connection) -> None:
        """Break a connection. Each end notices after a random delay."""
        if connection.alive:
            connection.alive = False
            connection.drops_in_flight = self._rng.random() < DROP_RATE
            for end in connection.ends:
                self._after(self._rng.choice(DETECTION_DELAYS_S), self._detect_loss, connection, end)

    def _detect_loss(self, connection: Connection, end: str) -> None:
        number, connection.numbers[end] = connection.numbers[end], None
        endpoint = self.endpoints[end]
        if number is not None and endpoint.incarnation == connection.incarnations[end]:
            endpoint.disconnected(connection.other(end), number)
            self._after(self._rng.uniform(0.05, 0.5), self._dial, end, connection.other(end))

    def cut_links(self, links: set[Link], seconds: float) -> None:
        """Block the links for `seconds`. Messages wait until then. Cuts may overlap."""
        self._trace_event("cut", *sorted(links))
        self._cuts.update(links)
        self._after(seconds, self._uncut, links)
        self._after(CONNECTION_TIMEOUT_S, self._time_out_links, links)

    def _uncut(self, links: set[Link]) -> None:
        self._cuts.subtract(links)
        self._cuts = +self._cuts
        self._retransmit()

    def heal(self) -> None:
        """Remove all cuts, added delays, bandwidth limits and jitter. The plan's latency and its rare spikes remain.

        Jitter is congestion: a message waits for the slowest one before it, which doubles the latency of a busy link.
        """
        self._is_healed = True
        self._cuts.clear()
        self._lag_s.clear()
        self._unthrottle(set(self._bytes_per_s))
        self._retransmit()

    def _retransmit(self) -> None:
        for connection in list(self.connections.values()):
            for end in connection.ends:
                held, connection.stalled[end] = connection.stalled[end], []
                if (connection.other(end), end) in self._cuts:
                    connection.stalled[end] = held
                elif connection.alive:
                    for message in held:
                        self._transmit(connection, end, message)

    def delay_links(self, links: set[Link], by_s: float, seconds: float) -> None:
        """Add `by_s` of latency to the links for `seconds`."""
        self._trace_event("lag", by_s, *sorted(links))
        self._change_lag(links, by_s)
        self._after(seconds, self._change_lag, links, -by_s)

    def _change_lag(self, links: set[Link], by_s: float) -> None:
        for link in links:
            self._lag_s[link] = max(self._lag_s[link] + by_s, 0.0)  # type: ignore[assignment]  # seconds

    def throttle_links(self, links: set[Link], bytes_per_s: float, seconds: float) -> None:
        """Limit the bandwidth of the links for `seconds`."""
        self._bytes_per_s |= dict.fromkeys(links, bytes_per_s)
        self._after(seconds, self._unthrottle, links)

    def _unthrottle(self, links: set[Link]) -> None:
        for link in links:
            connection = self.connections.get((min(link), max(link)))
            if self._bytes_per_s.pop(link, None) is not None and connection is not None:
                self._flush_queue(connection, link[1])

    def _flush_queue(self, connection: Connection, target: str) -> None:
        """Deliver the messages queued by a bandwidth limit without further delay, in order."""
        now_s = self._loop.now_s
        connection.busy_until_s.pop(target, None)
        for handle, due_s, unthrottled_s, message in connection.queued.pop(target, ()):
            if due_s > now_s:
                handle.cancel()
                arrival_s = connection.arrival[target] = max(unthrottled_s, now_s)
                self._loop.call_at(arrival_s, self._arrive, connection, target, message, context=NO_PROCESS)

    def _time_out_links(self, links: set[Link]) -> None:
        """Drop the connection of each given link that is still cut."""
        for connection in list(self.connections.values()):
            if any(link in self._cuts and link in links for link in (connection.ends, connection.ends[::-1])):
                self._break(connection)

    def time_out(self, name: str) -> None:
        """Drop a node's connections, as its peers do when it is paused for CONNECTION_TIMEOUT_S."""
        for connection in list(self.connections.values()):
            if name in connection.ends:
                self._break(connection)
