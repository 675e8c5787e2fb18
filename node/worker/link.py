"""The worker's link to the cluster: one connection at a time, with failover between members.

Requests outlive a connection: those without a response are sent again on the next one, which is safe because every
command is idempotent. When a renewal is slow and the member does not report progress, the worker looks for another
member, but keeps its connection until one has reached a quorum. An election or an overloaded cluster therefore does not
make every worker reconnect.
"""

import asyncio
import itertools
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from node.base.tasks import Wakeup
from node.base.worker_protocol import (
    PROPOSE_WAIT_S,
    PROTOCOL_VERSION,
    WORKER_FRAME_BYTES_MAX,
    WORKER_MESSAGES_MAX,
    Channel,
    ChannelClosed,
    GatewayMessage,
    Hello,
    JoinRejected,
    Members,
    Output,
    Pending,
    Ping,
    Pong,
    Propose,
    ProtocolError,
    Rejected,
    Renew,
    Response,
    Update,
    Welcome,
    WorkerMessage,
    decode_gateway_frame,
    decode_greeting,
    encode_frame,
)
from node.worker.clock import MemberClock
from node.worker.output import AttemptOutput, OutputQueue
from raftlog.base.errors import LogError, OutcomeUnknown

FAILOVER_AFTER_S = 1.0
"""Time without a response to an urgent request, such as a renewal, after which other members are tried. The
worker is fenced 1.7 s later.
"""
FAILOVER_AFTER_S_MAX = 2.5
"""The limit to which slow responses extend that time. The session lapses 1.1 s later."""
PROGRESS_GAP_S_MAX = 1.5
"""The most time that a sign of progress adds beyond that. A busy member sends one every second."""
FAILOVER_ROUND_TRIPS = 4
FAILOVER_DECAY = 0.9
"""The factor by which each fast response shortens an extended time."""
STAGGER_S = 0.3
"""Delay before the next member is tried while an earlier one has not responded."""
CONNECT_TIMEOUT_S = 5.0
IDLE_S = 3600.0
RETRY_S = 0.3
"""Delay after every member has failed. It doubles up to RETRY_S_MAX."""
RETRY_S_MAX = 2.0
SLOW_SEARCH_S = 1.0
"""A search for a member that takes this long suggests overload, to which every handshake adds."""
SLOW_FAILOVER_S = 2 * FAILOVER_AFTER_S
"""Responses that extend the failover time beyond this suggest overload too."""
SEARCHES_PER_S = 25
"""The rate to which all workers together then slow down, as the senders of RTCP reports do (RFC 3550, 6.2)."""
SEARCH_DELAY_S_MAX = 60.0
WINDOW_BYTES = 512 * 1024
"""Reports and output that the member may have yet to read. Renewals cannot overtake them, and sockets buffer more
than a busy member reads within a lease.
"""

logger = logging.getLogger(__name__)

Connect = Callable[[str], Awaitable[Channel]]
"""A function that opens an authenticated channel to an address. Raises ChannelClosed or JoinRejected."""


class _Greeted(NamedTuple):
    address: str
    channel: Channel
    welcome: Welcome


@dataclass(slots=True)
class _Batch:
    """Requests that are awaited together."""

    is_urgent: bool
    sent_s: float
    done: asyncio.Future[None]
    replies: dict[int, bytes | None] = field(default_factory=dict)
    size: int = 0

    def finish(self) -> None:
        if not self.done.done():
            self.done.set_result(None)


class Link:
    """The link of worker `node`. `addresses` are tried before the members that the worker learns of.

    `address_of` converts a member's HOST:PORT to an address for `connect`, or to None if it must not be used.
    `deliver` receives the Welcome of each connection, and then its messages other than responses.
    """

    def __init__(
        self,
        node: str,
        addresses: Sequence[str],
        *,
        connect: Connect,
        address_of: Callable[[str], str | None],
        deliver: Callable[[GatewayMessage | Welcome], None],
        clock: MemberClock,
        random: Callable[[], float],
        has_attempts: Callable[[], bool],
        attempt_log_mib: int,
    ) -> None:
        self._node = node
        self._addresses = addresses
        self._connect = connect
        self._address_of = address_of
        self._deliver = deliver
        self._clock = clock
        self._random = random
        self._has_attempts = has_attempts
        self._learned: list[str] = []
        self.next_id = itertools.count(1).__next__
        self._requests: dict[int, tuple[Propose | Renew, _Batch]] = {}
        """The requests without a response, by ID."""
        self._urgent: deque[int] = deque()
        self._queue: deque[int | AttemptOutput] = deque()
        """Reports and output in order, so that a log is complete on the member before its attempt is reported."""
        self._unread_bytes: deque[int] = deque([0])
        """The bytes before each unanswered Ping, and then those after the last."""
        self._wakeup = Wakeup()
        self._is_slow = asyncio.Event()
        self._slow_timer: asyncio.TimerHandle | None = None
        self._failover_s = FAILOVER_AFTER_S
        self._connected_s = 0.0
        self._was_search_slow = False
        self._created_s = clock.monotonic()
        self._workers: int | None = None
        """The number of workers in the cluster, once a member has sent it."""
        self.output = OutputQueue(self._enqueue, attempt_log_mib)
        self.member: str | None = None
        """The ID of the member that the worker is connected to."""
        self.timeout_scale = 1
        """The factor for timeouts, from the last member."""
        self.error = "not connected yet"
        """The reason why the last connection attempts failed."""

    # Requests

    async def request(
        self, messages: Sequence[Propose | Renew], *, is_urgent: bool, timeout_s: float
    ) -> list[bytes | LogError]:
        """Send messages that have IDs from `next_id`. Return each one's encoded reply, or OutcomeUnknown.

        A Propose outlasts `timeout_s` while the worker is connected, because the member responds when it gives up.
        """
        loop, keys = asyncio.get_running_loop(), [message.request_id for message in messages]
        batch = _Batch(is_urgent, self._clock.monotonic(), loop.create_future(), size=len(keys))
        self._requests.update((message.request_id, (message, batch)) for message in messages)
        if self.member is not None:
            (self._urgent if is_urgent else self._queue).extend(keys)
            self._wakeup.wake()
        if is_urgent and self._slow_timer is None:
            self._expect_progress()
        timer: asyncio.TimerHandle

        def on_timeout() -> None:
            nonlocal timer
            is_queued = self.member is not None and isinstance(messages[0], Propose)
            if is_queued and self._clock.monotonic() <= batch.sent_s + PROPOSE_WAIT_S:
                timer = loop.call_later(timeout_s, on_timeout)
            else:
                batch.finish()

        timer = loop.call_later(timeout_s * self.timeout_scale, on_timeout)
        try:
            await batch.done
        finally:
            timer.cancel()
            for key in keys:
                self._requests.pop(key, None)
        return [batch.replies.get(key) or self._failure() for key in keys]

    def _expect_progress(self) -> None:
        """Record that the member is working. While an urgent request waits, it must show that again in time."""
        self._is_slow.clear()
        if self._slow_timer is not None:
            self._slow_timer.cancel()
            self._slow_timer = None
        if (oldest := self._oldest_urgent()) is not None:
            delay_s = max(self._failover_s - self._waited_s(oldest), min(self._failover_s, PROGRESS_GAP_S_MAX))
            self._slow_timer = asyncio.get_running_loop().call_later(delay_s * self.timeout_scale, self._is_slow.set)

    def _on_progress(self) -> None:
        if self._slow_timer is not None:
            if (oldest := self._oldest_urgent()) is not None:
                self._adapt_failover(oldest)
            self._expect_progress()

    def _waited_s(self, batch: _Batch) -> float:
        """Return the time for which a batch has waited on this connection, divided by the timeout scale."""
        return (self._clock.monotonic() - max(batch.sent_s, self._connected_s)) / self.timeout_scale

    def _adapt_failover(self, batch: _Batch) -> None:
        """Follow the member's response time, as TCP's retransmission timeout does."""
        wanted_s = max(FAILOVER_ROUND_TRIPS * self._waited_s(batch), FAILOVER_DECAY * self._failover_s)
        self._failover_s = min(max(wanted_s, FAILOVER_AFTER_S), FAILOVER_AFTER_S_MAX)
        self._was_search_slow &= self._failover_s > FAILOVER_AFTER_S

    def _oldest_urgent(self) -> _Batch | None:
        return next((batch for _, batch in self._requests.values() if batch.is_urgent), None)

    def _failure(self) -> OutcomeUnknown:
        return OutcomeUnknown(self.error if self.member is None else f"member {self.member} did not commit it")

    def _enqueue(self, output: AttemptOutput) -> None:
        if self.member is not None:
            self._queue.append(output)
            self._wakeup.wake()

    # Connections

    async def run(self) -> None:
        """Stay connected until cancelled. Raises JoinRejected."""
        current = await self._find_member(None)
        while True:
            current = await self._use(current) or await self._find_member(current.address, is_lost=True)

    async def _use(self, current: _Greeted) -> _Greeted | None:
        """Use a connection until it closes, or return a better one."""
        logger.info("connected to member %s at %s", current.welcome.member, current.address)
        self.member, self.timeout_scale = current.welcome.member, current.welcome.timeout_scale
        self._connected_s = self._clock.monotonic()
        self._expect_progress()
        self._clock.observe(current.welcome.wall_ms, CONNECT_TIMEOUT_S)
        self._deliver(current.welcome)
        self._urgent = deque(key for key, (_, batch) in self._requests.items() if batch.is_urgent)
        reports = (key for key, (_, batch) in self._requests.items() if not batch.is_urgent)
        self._queue = deque([*self.output.rewind(), *reports])
        self._unread_bytes = deque([0])
        replacement = asyncio.create_task(self._replace_when_slow(current))
        tasks = [asyncio.create_task(self._send(current.channel)), asyncio.create_task(self._receive(current.channel))]
        try:
            await asyncio.wait([replacement, *tasks], return_when=asyncio.FIRST_COMPLETED)
            for task in filter(asyncio.Task.done, tasks):
                task.result()
            reason = "it did not commit a renewal in time" if replacement.done() else "the connection was closed"
            logger.warning("leaving member %s: %s", self.member, reason)
            return replacement.result() if replacement.done() else None
        finally:
            self.member, self.error = None, "the connection was closed"
            current.channel.close()
            for waiting in (replacement, *tasks):
                waiting.cancel()

    async def _replace_when_slow(self, current: _Greeted) -> _Greeted:
        delay_s = RETRY_S
        while True:
            delay_s = min(delay_s * 2, RETRY_S_MAX) if self._is_slow.is_set() else RETRY_S
            await self._is_slow.wait()
            await self._back_off()
            if not self._is_slow.is_set():
                continue
            found = await self._try_members(current.address, skip_last=True)
            if found is not None and self._is_slow.is_set():
                return found
            if found is not None:
                found.channel.close()
            await asyncio.sleep(delay_s)

    async def _back_off(self) -> None:
        """Wait for this worker's turn to search while the cluster seems overloaded. Running attempts cannot wait."""
        if self._has_attempts() or not self._suspects_overload():
            return
        now_s = self._clock.monotonic()
        spread_s = (now_s - self._created_s) / 2 if self._workers is None else self._workers / SEARCHES_PER_S
        until_s = now_s + self._random() * min(spread_s, SEARCH_DELAY_S_MAX)
        while self._suspects_overload() and self._clock.monotonic() + RETRY_S_MAX < until_s:  # noqa: ASYNC110
            await asyncio.sleep(RETRY_S_MAX)

    def _suspects_overload(self) -> bool:
        return self._was_search_slow or (self.member is not None and self._failover_s > SLOW_FAILOVER_S)

    async def _find_member(self, last: str | None, *, is_lost: bool = False) -> _Greeted:
        delay_s, logged = RETRY_S, None
        if is_lost:  # Spread out the workers of a failed member.
            await asyncio.sleep(self._random() * STAGGER_S)
        while (found := await self._try_members(last)) is None:
            if logged != self.error:
                logged = self.error
                logger.warning("cannot connect to any member; retrying: %s", self.error)
            await self._back_off()
            await asyncio.sleep(delay_s * (0.5 + self._random() / 2))
            delay_s = min(delay_s * 2, RETRY_S_MAX)
        return found

    async def _try_members(self, last: str | None, *, skip_last: bool = False) -> _Greeted | None:
        """Return a connection to the first member that admits the worker. `last` is tried last, or only if alone."""
        known = dict.fromkeys([*self._addresses, *self._learned])
        waiting = sorted(known, key=lambda one: (one == last, one not in self._addresses, self._random()))
        if skip_last and len(waiting) > 1 and waiting[-1] == last:
            waiting.pop()
        errors: dict[str, Exception] = {}
        tasks: list[asyncio.Task[_Greeted | None]] = []
        found, started_s = None, self._clock.monotonic()
        try:
            while found is None and (waiting or not all(task.done() for task in tasks)):
                if waiting:
                    tasks.append(asyncio.create_task(self._greet(waiting.pop(0), errors)))
                pending = [task for task in tasks if not task.done()]
                await asyncio.wait(pending, timeout=STAGGER_S if waiting else None, return_when=asyncio.FIRST_COMPLETED)
                found = next(filter(None, (task.result() for task in tasks if task.done())), None)
        finally:
            for task in tasks:
                is_open = not task.cancel() and not task.cancelled() and task.exception() is None
                if is_open and (other := task.result()) is not None and other is not found:
                    other.channel.close()
        self._was_search_slow = self._clock.monotonic() - started_s >= SLOW_SEARCH_S * self.timeout_scale
        if found is None:
            self.error = "; ".join(f"{address}: {str(errors[address]) or 'no response'}" for address in sorted(errors))
            # An address that was learned long ago may now belong to another cluster.
            if not skip_last and any(isinstance(errors.get(address), JoinRejected) for address in self._addresses):
                raise JoinRejected(self.error)
        return found

    async def _greet(self, address: str, errors: dict[str, Exception]) -> _Greeted | None:
        channel = None
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S * self.timeout_scale):
                channel = await self._connect(address)
                await channel.send(encode_frame(Hello(protocol=PROTOCOL_VERSION, node=self._node)))
                greeting = decode_greeting(await channel.receive())
            if isinstance(greeting, Rejected):
                raise (JoinRejected if greeting.final else ChannelClosed)(greeting.reason)
            greeted, channel = _Greeted(address, channel, greeting), None
            return greeted
        except (ChannelClosed, JoinRejected, ProtocolError, TimeoutError) as error:
            errors[address] = error
            return None
        finally:
            if channel is not None:
                channel.close()

    # Frames

    async def _receive(self, channel: Channel) -> None:
        try:
            while True:
                messages = decode_gateway_frame(await channel.receive())
                for message in messages:
                    self._handle(message)
                if any(map(_shows_progress, messages)):
                    self._on_progress()
                await asyncio.sleep(0)  # `receive` does not yield while frames are buffered.
        except ChannelClosed:
            pass
        except ProtocolError as error:
            logger.error("member %s sent a %s; run the members' release on this worker", self.member, error)

    def _handle(self, message: GatewayMessage) -> None:
        if isinstance(message, Members):
            self._learned = [address for address in map(self._address_of, message.addresses) if address is not None]
            self._workers = message.workers
            self._deliver(message)
        elif isinstance(message, Response):
            self._on_response(message)
        elif isinstance(message, Pong):
            self._unread_bytes.popleft()
            self._wakeup.wake()
        elif not isinstance(message, Pending):
            self._deliver(message)

    def _on_response(self, response: Response) -> None:
        if (request := self._requests.pop(response.request_id, None)) is None:
            return
        batch = request[1]
        batch.replies[response.request_id] = response.reply
        if len(batch.replies) == batch.size:
            batch.finish()
        if batch.is_urgent and response.reply is not None:
            if not response.is_guess:
                self._clock.observe(response.wall_ms, self._clock.monotonic() - batch.sent_s)
            self._adapt_failover(batch)

    async def _send(self, channel: Channel) -> None:
        with suppress(ChannelClosed):
            await channel.send(encode_frame(self._next_messages()))  # Even if it is empty, it starts the connection.
            while True:
                await self._wakeup.sleep(0 if self._next_queue() else IDLE_S)
                if messages := self._next_messages():
                    await channel.send(encode_frame(messages))

    def _next_messages(self) -> list[WorkerMessage]:
        """Take the messages for one frame. It is at most half full before the last one, which then always fits."""
        messages: list[WorkerMessage] = []
        size = 0
        while len(messages) < WORKER_MESSAGES_MAX - 1 and size < WORKER_FRAME_BYTES_MAX // 2:
            message: WorkerMessage | None
            if not (queue := self._next_queue()):
                break
            if isinstance(item := queue[0], AttemptOutput):
                message = item.next_piece()
                if not item.is_queued:
                    queue.popleft()
            else:
                queue.popleft()
                message = self._requests[item][0] if item in self._requests else None
            if message is not None:
                messages.append(message)
                size += _size_max(message)
        self._unread_bytes[-1] += size
        if self._unread_bytes[-1] >= WINDOW_BYTES // 4:
            self._unread_bytes.append(0)
            messages.append(Ping())
        return messages

    def _next_queue(self) -> deque[int] | deque[int | AttemptOutput] | None:
        return self._urgent or (self._queue if sum(self._unread_bytes) < WINDOW_BYTES else None)


def _shows_progress(message: GatewayMessage) -> bool:
    """Return whether the message shows that the member is in touch with the cluster."""
    if isinstance(message, Response):
        return message.reply is not None
    return isinstance(message, Pending) or (isinstance(message, Update) and bool(message.assigned))


def _size_max(message: WorkerMessage) -> int:
    content = message.data if isinstance(message, Output) else message.command if isinstance(message, Propose) else b""
    return len(content) + 256
