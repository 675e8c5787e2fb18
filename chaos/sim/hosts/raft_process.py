"""The Raft process of a simulated node.

It drives the real RaftNode and state machine as the production driver does, between the simulated network and the
node's real LogClient. A CrashPoint kills it before a commit (only immediate messages were sent), after the commit (no
held message was sent), or halfway through sending the held messages.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from chaos.sim.environment.disk import SimulatedMachine
from chaos.sim.environment.virtual_loop import Process, VirtualHandle, VirtualLoop
from chaos.sim.environment.world import World
from raftlog.base.config import Identity, RaftConfig
from raftlog.base.messages import AppendResponse, Message, Vote, VoteRequest
from raftlog.base.wire import LOCAL_FRAME_BYTES_MAX, FrameParser, frame
from raftlog.ipc.protocol import socket_path
from raftlog.ipc.service import LogService
from raftlog.replica.node import RaftNode
from raftlog.replica.ready import Ready
from raftlog.standby import TAKEOVER_S
from statemachine.protocol.codec import decode_event
from statemachine.protocol.events import RunClaimed, SessionRenewed
from statemachine.reader import StateReader

LOCAL_S = 0.00005
"""Latency between the two processes of a node."""
APPLY_S = 0.00005
"""Virtual time to apply one entry. It advances the node's clock within a step."""

BEFORE_COMMIT = "before the commit"
AFTER_COMMIT = "after the commit"
HALF_SENT = "half sent"
MOMENTS = (BEFORE_COMMIT, AFTER_COMMIT, HALF_SENT)
ANY, VOTE, ACKNOWLEDGEMENT, APPLY, LEASE, CLAIM, RESULT = "any step", "vote", "ack", "apply", "lease", "claim", "result"
APPEND = "append"
EDGES = (ANY, VOTE, ACKNOWLEDGEMENT, APPLY, LEASE, CLAIM, RESULT, APPEND)


class CrashPoint(NamedTuple):
    """A point at which to crash. `edge` selects the next Raft step that commits such a change (a vote, a claim, ...),
    and `moment` selects when in that step.
    """

    edge: str
    moment: str

    def __str__(self) -> str:
        return f"{self.moment} of {self.edge}"


BEFORE_APPEND = CrashPoint(APPEND, BEFORE_COMMIT)


class RaftProcess:
    """One incarnation of a Raft process. If it crashes by itself, it calls `ended(reason)` once, outside any step."""

    def __init__(
        self,
        *,
        name: str,
        world: World,
        machine: SimulatedMachine,
        process: Process,
        rng: random.Random,
        clock: Callable[[], float],
        ended: Callable[[str], None],
    ) -> None:
        self.name = name
        self.process = process
        self.crash_point: CrashPoint | None = None
        self.slow_s = 0.0
        """Current extra latency of each commit."""
        self.slow_apply_s = 0.0
        """Current mean extra duration of each apply. It passes before the commit, and does not count as a slow disk."""
        self._applying_s = self._applied_at_s = self._applying_total_s = 0.0
        self._loop = world.loop
        self._network = world.network
        self._plan = plan = world.plan
        self._rng = rng
        self._clock = clock
        self._ended = ended
        self._charged_s = 0.0
        self._inbox: deque[tuple[str, int, Message]] = deque()
        self._busy_until_s = 0.0
        """During a commit, the time at which the standby thread takes over."""
        self._committing: tuple[VirtualHandle, Ready] | None = None
        self._wake_s = float("inf")
        self._machine = machine
        self._applied_index = self._last_index = 0
        learner = name not in world.members
        bootstrap = not machine.wiped and not learner
        identity = Identity(
            node=name, members=world.members, cluster_id="simulated", bootstrap=bootstrap, learner=learner
        )
        self.disk = machine.open()
        try:
            self.node = RaftNode(
                identity=identity,
                config=RaftConfig(
                    log_keep_entries=plan.log_keep_entries, snapshot_chunk_bytes=plan.snapshot_chunk_bytes
                ),
                disk=self.disk,
                applier=world.state_machine(name, self.disk.environment, self._charge),
                clock=lambda: self._clock() + self._charged_s,
                random=rng,
                cpu_wait=self._time_off_disk_s,
            )
        except Exception:
            self.disk.close()
            raise
        # LMDB cannot open tables during a write transaction, and one may be open at any time after the first step.
        self.reader = StateReader(self.disk.environment)
        self.reader.space()  # Its first call opens tables too.
        self._service = LogService(node=self.node, clock=self._clock)
        self._address = str(socket_path(machine.directory))
        self._loop.unix_listeners[self._address] = self._accept

    def _deliver(self, ready: Ready) -> None:
        if ready.resets_connections:
            self._network.reset_all_of(self.name)
        status = replace(ready.status, links=self._network.qualities(self.name))
        self._service.deliver(replace(ready, status=status))

    def _charge(self) -> None:
        self._charged_s += APPLY_S
        if self.slow_apply_s:
            self._applying_s += self.slow_apply_s * self._rng.uniform(0.5, 1.5)
            self._charged_s += RaftConfig().apply_slice_max_s  # The step applies no further entry.

    def _time_off_disk_s(self) -> float:
        """Return the total time for which the process has waited for a CPU or been in a slow apply."""
        return self.process.cpu_wait_s + self._applying_total_s - max(self._applied_at_s - self._loop.now_s, 0.0)

    def close(self) -> None:
        """Close the database and discard uncommitted writes."""
        self._loop.unix_listeners.pop(self._address, None)
        self.node.close()
        self.disk.close()

    def _accept(self, protocol: asyncio.BaseProtocol) -> asyncio.BaseTransport:
        pipe = LocalPipe(self._loop, self._received, self.process, cast(asyncio.Protocol, protocol))
        self._service.attach(pipe.carrier)
        return pipe

    def _received(self, content: bytes) -> None:
        self._service.frame_received(content)
        self.wake()

    # Step and commit

    def wake(self) -> None:
        self.wake_at(self._loop.now_s)

    def wake_at(self, at_s: float) -> None:
        at_s = max(at_s, self._busy_until_s)
        if at_s < self._wake_s:
            self._wake_s = at_s
            self._loop.call_at(at_s, self._step, at_s, context=self.process.context)

    def _step(self, at_s: float) -> None:
        if at_s != self._wake_s:
            return  # Superseded by an earlier wake-up.
        self._wake_s = float("inf")
        try:
            while self._inbox:
                source, number, message = self._inbox.popleft()
                self.node.receive(source, message, connection=number)
            self._charged_s = 0.0
            ready = self.node.step_during_commit() if self._committing else self.node.step()
        except Exception as error:
            self._exit_on_disk_error(error)
            return
        self._network.send(self.name, ready.immediate)
        if self._committing:
            self._deliver(ready)
            self._wake_at_deadline()
            return
        slow_s = self.slow_s if self.disk.has_writes() else 0.0
        took_s = self._charged_s + self._rng.expovariate(1 / self._plan.commit_s) + slow_s
        applying_s, self._applying_s = self._applying_s, 0.0
        self._applying_total_s += applying_s
        self._applied_at_s = self._loop.now_s + applying_s
        took_s += applying_s
        self._committing = self._commit_in(took_s, ready), ready
        self._busy_until_s = self._loop.now_s + self._charged_s + 2 * TAKEOVER_S
        if took_s > 2 * TAKEOVER_S:
            self.wake()

    def _wake_at_deadline(self) -> None:
        self.wake_at(self._loop.now_s + max(self.node.next_deadline() - self._clock(), 0.0))

    def _commit_in(self, seconds: float, ready: Ready) -> VirtualHandle:
        return self._loop.call_later(seconds, self._commit, ready, context=self.process.context)

    def repair(self) -> None:
        """Clear all faults. A slow commit in progress finishes now, or recovery would start seconds late."""
        self.crash_point = None
        if self._committing is not None:
            handle, ready = self._committing
            handle.cancel()
            self._committing = self._commit_in(0.0, ready), ready
        self.slow_s = self.slow_apply_s = 0.0

    def _exit_on_disk_error(self, error: Exception) -> None:
        """Exit if a disk fault explains the error; otherwise re-raise it."""
        if not self._machine.explains_errors():
            raise error
        self._end(f"by a disk error: {type(error).__name__}")

    def _end(self, reason: str) -> None:
        """Mark the process dead now, so that callbacks queued during a pause do not run before the node reacts."""
        self.process.alive = False
        self._busy_until_s = float("inf")
        self._ended(reason)

    def _commit(self, ready: Ready) -> None:
        self._committing = None
        crashing = self.crash_point is not None and self._reaches(self.crash_point.edge, ready)
        if crashing and self._crash_at(BEFORE_COMMIT):
            return
        self._charged_s = 0.0
        try:
            self.node.commit()
        except Exception as error:
            self._exit_on_disk_error(error)
            return
        self._busy_until_s, self._wake_s = 0.0, float("inf")
        if crashing and self._crash_at(AFTER_COMMIT):
            return
        if crashing:
            self._network.send(self.name, ready.held[: len(ready.held) // 2])
            self._crash_at(HALF_SENT)
            return
        self._network.send(self.name, ready.held)
        self._deliver(self.node.refreshed(ready))
        if self._inbox:
            self.wake()
        self._wake_at_deadline()

    def _crash_at(self, moment: str) -> bool:
        assert self.crash_point is not None
        if self.crash_point.moment == moment:
            self._end(str(self.crash_point))
            return True
        return False

    def _reaches(self, edge: str, ready: Ready) -> bool:
        """Return True if this step commits the given kind of change."""
        applied, self._applied_index = self._applied_index, ready.status.applied_index
        last, self._last_index = self._last_index, ready.status.last_index
        types = {type(message) for _, message in ready.held}
        events = {type(decode_event(body)) for _, _, bodies in ready.events for body in bodies}
        return {
            ANY: True,
            VOTE: bool(types & {VoteRequest, Vote}),
            ACKNOWLEDGEMENT: AppendResponse in types,
            APPLY: ready.status.applied_index > applied > 0,
            LEASE: SessionRenewed in events,
            CLAIM: RunClaimed in events,
            RESULT: bool(ready.results),
            APPEND: ready.status.last_index > last > 0,
        }[edge]

    # Called by the network

    def connected(self, peer: str) -> int:
        number = self.node.peer_connected(peer)
        self.wake()
        return number

    def disconnected(self, peer: str, number: int) -> None:
        self.node.peer_disconnected(peer, connection=number)
        self.wake()

    def deliver(self, source: str, number: int, message: Message) -> None:
        self._inbox.append((source, number, message))
        self.wake()


class LocalPipe(asyncio.Transport):
    """The node process's end of the local socket. It is reliable and ordered."""

    def __init__(
        self, loop: VirtualLoop, received: Callable[[bytes], None], server: Process, client: asyncio.Protocol
    ) -> None:
        super().__init__()
        self.carrier = PipeCarrier(loop, loop.process_context(), client)
        self._loop = loop
        self._received = received
        self._parser = FrameParser(LOCAL_FRAME_BYTES_MAX)
        self._server = server
        self._closing = False

    def write(self, data: Any) -> None:
        self._parser.feed(data)
        while (content := self._parser.next_frame()) is not None:
            self._loop.call_later(LOCAL_S, self._received, content, context=self._server.context)

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        self._closing = True

    def abort(self) -> None:
        """Fail the simulation. The client aborts only on a protocol error."""
        raise AssertionError("the Raft process violated the local protocol")


class PipeCarrier:
    """The Raft process's end of the local socket. Each flush arrives as one chunk."""

    def __init__(self, loop: VirtualLoop, context: Context, client: asyncio.Protocol) -> None:
        self._loop = loop
        self._context = context
        self._client = client
        self._unsent = bytearray()

    def write(self, content: bytes) -> None:
        self._unsent += frame(content, LOCAL_FRAME_BYTES_MAX)

    def flush(self) -> None:
        if self._unsent:
            data = bytes(self._unsent)
            self._loop.call_later(LOCAL_S, self._client.data_received, data, context=self._context.copy())
            self._unsent.clear()
