"""The worker's link to the cluster: one connection at a time, with failover between members.

Requests outlive a connection: those without a response are sent again on the next one, which is safe because every
command is idempotent. When a renewal is slow, the worker looks for another member but keeps its connection until one
has reached a quorum. An election or an overloaded leader therefore does not make every worker reconnect.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from node.agent.clock import MemberClock
from node.agent.output import AttemptOutput, OutputQueue
from node.base.wakeup import Wakeup
from node.base.worker_protocol import (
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
    Propose,
    ProtocolError,
    Rejected,
    Renew,
    Response,
    Welcome,
    WorkerMessage,
    decode_gateway_frame,
    decode_greeting,
    encode_frame,
)
from raftlog.base.errors import OutcomeUnknown

FAILOVER_AFTER_S = 1.0
"""Time without a response to an urgent request, such as a renewal, after which other members are tried. The
worker is fenced 1.7 s later.
"""
STAGGER_S = 0.3
"""Delay before the next member is tried while an earlier one has not responded."""
CONNECT_TIMEOUT_S = 5.0
RETRY_S = 0.3
"""Delay after every member has failed. It doubles up to RETRY_S_MAX."""
RETRY_S_MAX = 2.0

logger = logging.getLogger(__name__)

Connect = Callable[[str], Awaitable[Channel]]
"""A function that opens an authenticated channel to an address. Raises ChannelClosed or JoinRejected."""


class _Greeted(NamedTuple):
    address: str
    channel: Channel
    welcome: Welcome


class _Request(NamedTuple):
    message: Propose | Renew
    is_urgent: bool
    sent_s: float
    reply: asyncio.Future[bytes | None]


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
    ) -> None:
        self._node = node
        self._addresses = addresses
        self._connect = connect
        self._address_of = address_of
        self._deliver = deliver
        self._clock = clock
        self._random = random
        self._learned: list[str] = []
        self._ids = itertools.count(1)
        self._requests: dict[int, _Request] = {}
        self._urgent: deque[int] = deque()
        self._queue: deque[int | AttemptOutput] = deque()
        """Reports and output in order, so that a log is complete on the member before its attempt is reported."""
        self._wakeup = Wakeup()
        self._is_slow = asyncio.Event()
        self.output = OutputQueue(self._enqueue)
        self.member: str | None = None
        """The ID of the member that the worker is connected to."""
        self.error = "not connected yet"
        """The reason why the last connection attempts failed."""

    # Requests

    async def request(self, make: Callable[[int], Propose | Renew], *, is_urgent: bool, timeout_s: float) -> bytes:
        """Send the message that `make` builds for a request ID, and return its reply. Raises OutcomeUnknown."""
        request_id, loop = next(self._ids), asyncio.get_running_loop()
        request = self._requests[request_id] = _Request(
            make(request_id), is_urgent, self._clock.monotonic(), loop.create_future()
        )
        (self._urgent if is_urgent else self._queue).append(request_id)
        self._wakeup.wake()
        slow = loop.call_later(FAILOVER_AFTER_S, self._is_slow.set) if is_urgent else None
        reply = None
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    reply = await request.reply
        finally:
            del self._requests[request_id]
            if slow is not None:
                slow.cancel()
        if reply is None:
            raise OutcomeUnknown(self.error if self.member is None else f"member {self.member} did not commit it")
        if is_urgent:
            self._is_slow.clear()
        return reply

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
        self.member = current.welcome.member
        self._is_slow.clear()
        self._clock.observe(current.welcome.wall_ms, CONNECT_TIMEOUT_S)
        self._deliver(current.welcome)
        self._urgent = deque(key for key, request in self._requests.items() if request.is_urgent)
        reports = (key for key, request in self._requests.items() if not request.is_urgent)
        self._queue = deque([*self.output.rewind(), *reports])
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
        while True:
            await self._is_slow.wait()
            found = await self._try_members(current.address)
            if found is not None and self._is_slow.is_set():
                return found
            if found is not None:
                found.channel.close()
            await asyncio.sleep(RETRY_S)

    async def _find_member(self, last: str | None, *, is_lost: bool = False) -> _Greeted:
        delay_s, logged = RETRY_S, None
        if is_lost:  # Spread out the workers of a failed member.
            await asyncio.sleep(self._random() * STAGGER_S)
        while (found := await self._try_members(last)) is None:
            if logged != self.error:
                logged = self.error
                logger.warning("cannot connect to any member; retrying: %s", self.error)
            await asyncio.sleep(delay_s * (0.5 + self._random() / 2))
            delay_s = min(delay_s * 2, RETRY_S_MAX)
        return found

    async def _try_members(self, last: str | None) -> _Greeted | None:
        """Return a connection to the first member that admits the worker. The address `last` is tried last."""
        known = dict.fromkeys([*self._addresses, *self._learned])
        waiting = sorted(known, key=lambda one: (one == last, one not in self._addresses, self._random()))
        errors: dict[str, str] = {}
        tasks: list[asyncio.Task[_Greeted | None]] = []
        found = None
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
        if found is None:
            self.error = "; ".join(f"{address}: {error}" for address, error in sorted(errors.items()))
        return found

    async def _greet(self, address: str, errors: dict[str, str]) -> _Greeted | None:
        channel = None
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                channel = await self._connect(address)
                await channel.send(encode_frame(Hello(protocol=PROTOCOL_VERSION, node=self._node)))
                greeting = decode_greeting(await channel.receive())
            if isinstance(greeting, Rejected):
                raise (JoinRejected if greeting.final else ChannelClosed)(greeting.reason)
            greeted, channel = _Greeted(address, channel, greeting), None
            return greeted
        except (ChannelClosed, ProtocolError, TimeoutError) as error:
            errors[address] = str(error) or "no response"
            return None
        finally:
            if channel is not None:
                channel.close()

    # Frames

    async def _receive(self, channel: Channel) -> None:
        try:
            while True:
                for message in decode_gateway_frame(await channel.receive()):
                    self._handle(message)
                await asyncio.sleep(0)  # `receive` does not yield while frames are buffered.
        except ChannelClosed:
            pass
        except ProtocolError as error:
            logger.error("member %s sent a %s; run the members' release on this worker", self.member, error)

    def _handle(self, message: GatewayMessage) -> None:
        if isinstance(message, Members):
            self._learned = [address for address in map(self._address_of, message.addresses) if address is not None]
        elif not isinstance(message, Response):
            self._deliver(message)
        elif (request := self._requests.get(message.request_id)) is not None and not request.reply.done():
            request.reply.set_result(message.reply)
            if request.is_urgent:
                self._clock.observe(message.wall_ms, self._clock.monotonic() - request.sent_s)

    async def _send(self, channel: Channel) -> None:
        with suppress(ChannelClosed):
            await channel.send(encode_frame(self._next_messages()))  # Even if it is empty, it starts the connection.
            while True:
                await self._wakeup.sleep(0 if self._urgent or self._queue else CONNECT_TIMEOUT_S)
                await channel.send(encode_frame(self._next_messages()))

    def _next_messages(self) -> list[WorkerMessage]:
        """Take the messages for one frame. It is at most half full before the last one, which then always fits."""
        messages: list[WorkerMessage] = []
        size = 0
        while len(messages) < WORKER_MESSAGES_MAX and size < WORKER_FRAME_BYTES_MAX // 2:
            message: WorkerMessage | None
            if not (queue := self._urgent or self._queue):
                break
            if isinstance(item := queue[0], AttemptOutput):
                message = item.next_piece()
                if not item.is_queued:
                    queue.popleft()
            else:
                queue.popleft()
                message = self._requests[item].message if item in self._requests else None
            if message is not None:
                messages.append(message)
                size += _size_max(message)
        return messages


def _size_max(message: WorkerMessage) -> int:
    content = message.data if isinstance(message, Output) else message.command if isinstance(message, Propose) else b""
    return len(content) + 256
