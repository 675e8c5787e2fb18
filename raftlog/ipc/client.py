"""The node process's client for its Raft process."""

import asyncio
import contextlib
import logging
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final, cast

from msgspec import convert

from raftlog.base import errors
from raftlog.base.config import RaftConfig
from raftlog.base.errors import DiskFull, LogClosed, LogError, LogOverloaded, NoQuorum, OutcomeUnknown
from raftlog.base.interface import EventListener, Lane, Lease, LogStatus, Role, StatusListener
from raftlog.base.load import Load
from raftlog.base.wire import LOCAL_FRAME_BYTES_MAX, FrameParser, WireError, frame, pack
from raftlog.ipc import protocol
from raftlog.ipc.batcher import Batcher, PendingCommand

logger = logging.getLogger(__name__)

HELLO_TIMEOUT_S: Final = 10.0
TIMER_RESOLUTION_S: Final = 0.001
EXTENSION_S: Final = 0.5
"""The step by which a timeout is extended while disks are slow."""
HUNG_S: Final = 3.0
"""Time without a status, which is sent every second, after which a timeout is blamed on the Raft process."""
HUNG_CHECKS, HUNG_CHECK_S = 20, 0.01
"""Checks that confirm the silence. They are counted, because time also passes while both processes are stopped."""
READS_IN_FLIGHT_MAX: Final = 4
"""Maximum read index requests in flight. Further readers share the next request."""
LATE_VOTES_S: Final = 0.1
"""Time that a poll waits for the remaining members after a majority has voted without accepting every lease."""


class _Poll:
    """A poll in progress: the leases that are accepted so far, and the timer that ends it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, leases: int, timeout_s: float) -> None:
        self.accepted = [False] * leases
        self.ended: asyncio.Future[None] = loop.create_future()
        self.timer = loop.call_later(timeout_s, self.end)

    def end(self) -> None:
        if not self.ended.done():
            self.ended.set_result(None)


class _Timeout:
    """A timer that calls `expire` after `timeout_s`, plus the delay that slow disks and links explain at that time."""

    def __init__(self, client: LogClient, timeout_s: float, expire: Callable[[], None]) -> None:
        self._client = client
        self._expire = expire
        self._handle = asyncio.get_running_loop().call_later(timeout_s, self._check, 0.0)

    def cancel(self) -> None:
        self._handle.cancel()

    def _check(self, extended_s: float) -> None:
        if extended_s < self._client.status.extra_delay_s:
            self._handle = asyncio.get_running_loop().call_later(EXTENSION_S, self._check, extended_s + EXTENSION_S)
        else:
            self._expire()


class LogClient(asyncio.Protocol):
    """A `Log` backed by the Raft process. Use it only from the event loop that created it.

    `closed` completes, with the reason, as soon as the Raft process is gone. The node must then exit.
    """

    def __init__(self, config: RaftConfig) -> None:
        """Create an unconnected client. Use `connect` instead."""
        self.process_id: int | None = None
        """The ID of the Raft process, if it is a child of this process."""
        self.exit_code: int | None = None
        """The exit code of the Raft process, if it is a child of this process. Set by `close`."""
        self.end = "exit status unknown"
        """A description of the Raft process's exit status, set by `close`."""
        self._loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[str] = self._loop.create_future()
        self._hello: asyncio.Future[None] = self._loop.create_future()
        self._transport: asyncio.Transport | None = None
        self._parser = FrameParser(LOCAL_FRAME_BYTES_MAX)
        self._batcher = Batcher(config)
        self._linger_timer: asyncio.TimerHandle | None = None
        self._pump_scheduled = False
        self._incarnation = 0
        self._status: LogStatus | None = None
        self._status_s = self._loop.time()
        self._listeners: defaultdict[str, list[EventListener]] = defaultdict(list)
        self._status_listeners: list[StatusListener] = []
        self._reads: dict[int, asyncio.Future[int]] = {}
        self._member_responses: deque[asyncio.Future[None]] = deque()
        self._last_read_id = self._last_poll_id = 0
        self._polls: dict[int, _Poll] = {}
        self._next_read: asyncio.Future[int] | None = None
        self._after_close: Callable[[], Awaitable[str]] | None = None

    @classmethod
    async def connect(cls, data_dir: Path, config: RaftConfig) -> LogClient:
        """Connect to the Raft process of a data directory. Raises LogClosed if it is absent or does not respond."""
        client = cls(config)
        try:
            with protocol.short_address(protocol.socket_path(data_dir)) as address:
                await client._loop.create_unix_connection(lambda: client, address)
            client._send(protocol.HELLO, protocol.VERSION)
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                await client._hello
        except (OSError, TimeoutError) as error:
            await client.close()
            raise LogClosed(f"cannot connect to the Raft process of {data_dir}: {error}") from error
        return client

    # --- the Log protocol --------------------------------------------------------------------------------------------

    @property
    def incarnation(self) -> int:
        return self._incarnation

    @property
    def status(self) -> LogStatus:
        """The last status reported by the Raft process. Its indexes are at most one second old."""
        assert self._status is not None
        return self._status

    @property
    def load(self) -> Load:
        return self._batcher.load

    async def propose(
        self, command: bytes, *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> bytes:
        """See `Log.propose`. A command that times out while still queued raises LogOverloaded and has no effect."""
        [result] = await self.propose_many([command], lane=lane, flow=flow, timeout_s=timeout_s)
        if isinstance(result, LogError):
            raise result
        return result

    async def propose_many(
        self, commands: Sequence[bytes], *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> Sequence[bytes | LogError]:
        """See `Log.propose_many`. The commands share one task and one timer."""
        pending = [self._enqueue(command, lane, flow) for command in commands]
        self._schedule_pump()
        timer = _Timeout(self, timeout_s, lambda: self._on_timeout(pending, timeout_s))
        results: list[bytes | LogError] = []
        try:
            for waiting in pending:
                try:
                    results.append(await waiting.slot)
                except LogError as error:
                    results.append(error)
        except asyncio.CancelledError:
            for waiting in pending[len(results) :]:
                waiting.slot.cancel()
                if waiting.slot.cancelled() or waiting.slot.exception() is None:
                    self._abandon(waiting)
            raise
        finally:
            timer.cancel()
        return results

    def _enqueue(self, command: bytes, lane: Lane, flow: str) -> PendingCommand:
        """Queue a command. If it is rejected, its slot holds the error."""
        slot = self._loop.create_future()
        try:
            self._check_open()
            if lane is Lane.CLIENT and self.status.rejects_clients:
                raise DiskFull(f"low disk space on {', '.join(self.status.low_disks)}")
            return self._batcher.add(command, slot, lane, flow)
        except LogError as error:
            slot.set_exception(error)
            return PendingCommand(command, slot, lane, flow)

    async def read_index(self, *, timeout_s: float = 5.0) -> int:
        """See `Log.read_index`. Concurrent readers share a request, and one reader's timeout does not cancel it."""
        self._check_open()
        future = self._shared_read()
        try:
            async with asyncio.timeout(None) as limit:
                # A reader that has its answer may still be waiting for its turn on the CPU.
                timer = _Timeout(self, timeout_s, lambda: None if future.done() else limit.reschedule(0))
                try:
                    return await asyncio.shield(future)
                finally:
                    timer.cancel()
        except TimeoutError:
            if silent_s := await self._hung_s():
                raise LogOverloaded(f"the Raft process of this node has not responded for {silent_s:.0f} s") from None
            reason = self.status.describe_slow_disks() or f"no quorum confirmed the read index within {timeout_s:g} s"
            raise NoQuorum(reason) from None

    async def _hung_s(self) -> float:
        """Return the seconds for which the Raft process has been hung, or 0."""
        for _ in range(HUNG_CHECKS):
            if (silent_s := self._loop.time() - self._status_s) < HUNG_S + self.status.extra_delay_s:
                return 0.0
            await asyncio.sleep(HUNG_CHECK_S)
        return silent_s

    async def poll_leases(
        self, leases: Sequence[Lease], *, silent_s: float | None = None, note: bytes = b"", timeout_s: float = 2.0
    ) -> Sequence[bool]:
        """See `Log.poll_leases`."""
        poll_id = self._last_poll_id = self._last_poll_id + 1
        poll = self._polls[poll_id] = _Poll(self._loop, len(leases), timeout_s)
        self._send(protocol.POLL, poll_id, leases, [] if silent_s is None else [float(silent_s)], note)
        try:
            await poll.ended
        finally:
            self._polls.pop(poll_id).timer.cancel()
        return poll.accepted

    def _on_votes(self, poll_id: int, accepted: list[bool], is_final: bool) -> None:
        if (poll := self._polls.get(poll_id)) is None:
            return
        poll.accepted = accepted
        if is_final:
            poll.end()
        else:  # A member that hangs must not delay the result.
            self._loop.call_later(LATE_VOTES_S, poll.end)

    async def transfer_leadership(self, to: str | None = None, *, timeout_s: float = 2.0) -> bool:
        """See `Log.transfer_leadership`. Returns as soon as this node learns of the new leader."""
        self._check_open()
        if to is not None and (to == self.status.node or to not in self.status.members):
            raise ValueError(f"{to!r} is not another member (members: {', '.join(self.status.members)})")
        if self.status.role is Role.LEADER:
            self._send(protocol.TRANSFER, to or "")
            await self._wait_status(lambda status: status.leader not in (None, status.node), timeout_s)
            self._check_open()
        return self.status.role is not Role.LEADER

    async def change_member(self, node: str, address: str | None, *, timeout_s: float = 5.0) -> None:
        """See `Log.change_member`."""

        def is_in_effect(status: LogStatus) -> bool:
            return (node in status.members) == (address is not None)

        self._check_open()
        assert address != "", "an empty address means removal in the local protocol"
        response = self._loop.create_future()
        self._member_responses.append(response)
        self._send(protocol.MEMBER, node, address or "")
        timeout_s += self.status.extra_delay_s
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await response
                if not is_in_effect(self.status):
                    await self._wait_status(is_in_effect, timeout_s)
        if not is_in_effect(self.status):
            raise OutcomeUnknown(f"the membership change was not committed within {timeout_s:g} s")

    def _on_member_response(self, error_name: str, reason: str) -> None:
        response = self._member_responses.popleft()
        if error_name:
            _fail([response], lambda: getattr(errors, error_name)(reason))
        elif not response.done():
            response.set_result(None)

    async def _wait_status(self, is_wanted: Callable[[LogStatus], bool], timeout_s: float) -> None:
        """Wait for a matching status, the timeout or the exit of the Raft process."""
        matched = self._loop.create_future()

        def check(status: LogStatus) -> None:
            if is_wanted(status) and not matched.done():
                matched.set_result(None)

        self._status_listeners.append(check)
        try:
            await asyncio.wait((matched, self.closed), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._status_listeners.remove(check)

    def subscribe(self, topic: str, listener: EventListener) -> None:
        if topic not in self._listeners:
            self._send(protocol.SUBSCRIBE, topic)
        self._listeners[topic].append(listener)

    def unsubscribe(self, topic: str) -> None:
        if self._listeners.pop(topic, None) is not None:
            self._send(protocol.UNSUBSCRIBE, topic)

    def on_status(self, listener: StatusListener) -> None:
        self._status_listeners.append(listener)

    def after_close(self, end: Callable[[], Awaitable[str]]) -> None:
        """Register a callback that `close` awaits. It stops the child process and returns its exit status."""
        self._after_close = end

    async def close(self) -> None:
        """Stop the Raft process and wait for it to exit. Pending calls fail with LogClosed or OutcomeUnknown."""
        if self._transport is not None:
            self._transport.close()
        self._ended("closed by this process")
        if self._after_close is not None:
            self.end = await self._after_close()

    # --- proposals ---------------------------------------------------------------------------------------------------

    def _schedule_pump(self) -> None:
        """Send on the next event loop iteration, so that commands proposed in this one share a batch."""
        if not self._pump_scheduled:
            self._pump_scheduled = True
            self._loop.call_soon(self._pump)

    def _pump(self) -> None:
        self._pump_scheduled = False
        while (batch := self._batcher.next_batch(self._loop.time())) is not None:
            self._send(protocol.PROPOSE, batch.seq, batch.acknowledged, batch.commands)
        if self._linger_timer is not None:
            self._linger_timer.cancel()
        if (at_s := self._batcher.next_batch_s()) is not None:
            self._linger_timer = self._loop.call_later(max(at_s - self._loop.time(), TIMER_RESOLUTION_S), self._pump)

    def _on_timeout(self, pending: Sequence[PendingCommand], timeout_s: float) -> None:
        disks = self.status.describe_slow_disks()
        note = f" ({disks})" if disks else ""
        for waiting in pending:
            if waiting.slot.done():
                continue
            if waiting.batch is None:
                reason = f"the command timed out after {timeout_s:g} s in the queue{note}"
                waiting.slot.set_exception(LogOverloaded(reason))
            else:
                waiting.slot.set_exception(OutcomeUnknown(f"the command had no result within {timeout_s:g} s{note}"))
            self._abandon(waiting)

    def _abandon(self, waiting: PendingCommand) -> None:
        cancelled_seq = self._batcher.abandon(waiting)
        if cancelled_seq is not None:
            self._send(protocol.CANCEL, cancelled_seq)
            self._schedule_pump()

    def _reply(self, seq: int, replies: list[bytes]) -> None:
        members = self._batcher.resolve(seq, self._loop.time())
        for waiting, reply in zip(members, replies, strict=bool(members)):
            if not waiting.slot.done():
                waiting.slot.set_result(reply)
        self._schedule_pump()

    def _on_rejected(self, seq: int, error_name: str, reason: str) -> None:
        error_class = getattr(errors, error_name, errors.LogError)
        slots = [waiting.slot for waiting in self._batcher.resolve(seq, self._loop.time())]
        _fail(slots, lambda: error_class(reason))
        self._schedule_pump()

    # --- read index --------------------------------------------------------------------------------------------------

    def _shared_read(self) -> asyncio.Future[int]:
        """Return the future of a read index request that will be sent after this call."""
        if self._next_read is None:
            self._next_read = self._loop.create_future()
            self._loop.call_soon(self._send_read)
        return self._next_read

    def _send_read(self) -> None:
        future = self._next_read
        if future is None or len(self._reads) >= READS_IN_FLIGHT_MAX:
            return
        self._next_read = None
        self._last_read_id += 1
        self._reads[self._last_read_id] = future
        self._send(protocol.READ_INDEX, self._last_read_id)

    def _on_read_index(self, read_id: int, index: int) -> None:
        future = self._reads.pop(read_id, None)
        if future is not None and not future.done():
            future.set_result(index)
        self._send_read()

    def _on_read_rejected(self, read_id: int, reason: str) -> None:
        if (future := self._reads.pop(read_id, None)) is not None:
            _fail([future], lambda: NoQuorum(reason))
        self._send_read()

    # --- messages from the Raft process ------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not asyncio.Transport, but behave as one.
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._ended(f"lost the connection to the Raft process{f' ({exc})' if exc else ''}")

    def data_received(self, data: bytes) -> None:
        self._parser.feed(data)
        try:
            while (content := self._parser.next_frame()) is not None:
                kind, fields = protocol.parse(content, _HANDLERS)
                _HANDLERS[kind][0](self, *fields)
        except WireError as error:
            logger.critical("invalid message from the Raft process: %s", error)
            if self._transport is not None:
                self._transport.abort()

    def _on_hello(self, version: int, incarnation: int, status: dict[str, Any]) -> None:
        if version != protocol.VERSION or self._hello.done():
            raise WireError(
                f"the Raft process sent a second hello, or uses protocol version {version}, not {protocol.VERSION}"
            )
        self._incarnation = incarnation
        self._status = convert(status, LogStatus)
        self._hello.set_result(None)

    def _events(self, applied_index: int, topic: str, bodies: list[bytes]) -> None:
        for listener in self._listeners.get(topic, ()):
            listener(applied_index, bodies)

    def _on_status(self, content: dict[str, Any]) -> None:
        self._status, self._status_s = convert(content, LogStatus), self._loop.time()
        self._batcher.load = Load(self.load.commit_s, self._status.apply_lag_s, self._status.extra_delay_s)
        for listener in self._status_listeners:
            listener(self._status)

    # --- shutdown ----------------------------------------------------------------------------------------------------

    def _check_open(self) -> None:
        if self.closed.done():
            raise LogClosed(self.closed.result())

    def _ended(self, reason: str) -> None:
        """Fail pending calls: with OutcomeUnknown if a write was sent, otherwise with LogClosed."""
        if self.closed.done():
            return
        self.closed.set_result(reason)
        unsent, sent = self._batcher.take_all()
        reads = [*self._reads.values(), self._next_read, self._hello]
        _fail([waiting.slot for waiting in unsent], lambda: LogClosed(reason))
        _fail([*(waiting.slot for waiting in sent), *self._member_responses], lambda: OutcomeUnknown(reason))
        _fail([read for read in reads if read is not None], lambda: LogClosed(reason))
        self._reads.clear()

    def _send(self, *message: Any) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(frame(pack(message), LOCAL_FRAME_BYTES_MAX))


def _fail(futures: list[asyncio.Future[Any]], error: Callable[[], Exception]) -> None:
    for future in futures:
        if not future.done():
            future.set_exception(error())
            future.exception()  # mark it as retrieved, since there may be no waiter


_HANDLERS: Final[protocol.Handlers] = {
    protocol.HELLO: (LogClient._on_hello, (int, int, dict)),
    protocol.REPLY: (LogClient._reply, (int, list)),
    protocol.REJECTED: (LogClient._on_rejected, (int, str, str)),
    protocol.READ_INDEX: (LogClient._on_read_index, (int, int)),
    protocol.READ_INDEX_REJECTED: (LogClient._on_read_rejected, (int, str)),
    protocol.POLL: (LogClient._on_votes, (int, list, bool)),
    protocol.MEMBER: (LogClient._on_member_response, (str, str)),
    protocol.EVENTS: (LogClient._events, (int, str, list)),
    protocol.STATUS: (LogClient._on_status, (dict,)),
}
