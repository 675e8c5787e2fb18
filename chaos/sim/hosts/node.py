"""A simulated node: the two processes of `horae serve` on a simulated disk, clock and network.

It wires together the same components as horae/server/serve.py, without sockets, HTTP or threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Protocol

from chaos.recording.archived import missing_files
from chaos.recording.recorder import TruthLog
from chaos.sim.environment.channels import ArchiveTransport
from chaos.sim.environment.disk import SimulatedLogFolder, SimulatedMachine
from chaos.sim.environment.network import NO_PROCESS, Network
from chaos.sim.environment.supervisor import ScriptedCommands, Supervisor
from chaos.sim.environment.targets import (
    RecordingReceiver,
    RecordingTarget,
    ScriptedHttp,
    ScriptedNoop,
    ScriptedReceiver,
)
from chaos.sim.environment.virtual_loop import Process, VirtualLoop
from chaos.sim.hosts.raft_process import CrashPoint, RaftProcess
from chaos.sim.plan import Plan
from chaos.workload.requests import Call, NodeUnreachable
from node.base.config import ArchiveSettings, NodeConfig
from node.base.keyring import Keyring, KeyStore
from node.composition import Node, NodeDependencies, compose
from node.interface.access import CALLER, Caller
from node.runlogs.store import RunLogs
from node.service.core.base import Identity
from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, LogStatus, Role
from raftlog.base.wire import Message
from raftlog.ipc.client import LogClient
from raftlog.storage.meta import MetaStore
from statemachine.model.limits import ARCHIVE_AFTER_MS
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

CLIENT = Caller(caller_id="chaos", name="chaos", role="admin")
"""The identity of every client. Writes are audited under it, as if they came through the API."""

DOWNTIME_S_MAX = 20.0
RESTART_S = 0.2
"""Restart delay after the faults are healed."""
START_RETRY_S = 1.0
"""Delay before retrying a failed start."""
SHUTDOWN_TIMEOUT_S = 5.0
ARCHIVE = ArchiveSettings(after_s=ARCHIVE_AFTER_MS / 1000, wait_s=2.0, file_runs_min=10, merge_files=3, grace_s=5.0)
STROBE_S = 0.05
"""Interval between the jumps of a strobing clock."""


class Simulation(Protocol):
    """The parts of SimulatedCluster that a node uses."""

    loop: VirtualLoop
    plan: Plan
    seed: int
    members: tuple[str, ...]
    network: Network
    truth: TruthLog
    recorder: RecordingTarget
    receiver: RecordingReceiver

    @property
    def is_healed(self) -> bool: ...

    def trace_event(self, *facts: object) -> None: ...

    async def call_node(self, node: str, call: Call) -> Any: ...


class SimulatedClock:
    """A node's wall and monotonic clocks, each with its own offset or drift."""

    def __init__(self, loop: VirtualLoop, epoch_ms: int, *, rate: float, offset_s: float, booted_s: float) -> None:
        self._loop = loop
        self._epoch_ms = epoch_ms
        self.rate = rate
        self._booted_s = booted_s
        self.offset_s = offset_s
        """Seconds by which the wall clock is ahead of true time."""
        self.strobe_s = 0.0
        """Extra offset applied during every other STROBE_S interval."""
        self.frozen_s: float | None = None
        """The true time at which the wall clock stopped, or None."""

    @classmethod
    def draw(cls, loop: VirtualLoop, plan: Plan, rng: random.Random) -> SimulatedClock:
        rate = 1.0 + rng.uniform(-plan.drift, plan.drift)
        offset_s = rng.uniform(-plan.clock_offset_s, plan.clock_offset_s)
        return cls(loop, plan.epoch_ms, rate=rate, offset_s=offset_s, booted_s=rng.uniform(0.0, 1e6))

    def wall_ms(self) -> int:
        now_s = self._loop.now_s if self.frozen_s is None else self.frozen_s
        strobe_s = self.strobe_s if self.strobe_s and int(self._loop.now_s / STROBE_S) % 2 else 0.0
        return self._epoch_ms + int((now_s + self.offset_s + strobe_s) * 1000)

    def monotonic(self) -> float:
        return self._booted_s + self._loop.now_s * self.rate

    boottime = monotonic

    def repair(self) -> None:
        """Reset the wall clock to true time."""
        self.offset_s = self.strobe_s = 0.0
        self.frozen_s = None


class SimulatedNode:
    """A node across all its restarts. It implements the network's Endpoint."""

    def __init__(
        self, name: str, sim: Simulation, root: Path, *, tags: Mapping[str, str] | None = None, is_learner: bool = False
    ) -> None:
        rng = random.Random(f"machine {sim.seed} {name}")
        self.name = name
        self.tags = tags or {}
        self.is_learner = is_learner
        """True for a replica that has no vote and no buckets."""
        self.is_removed = False
        """True if the node must never restart."""
        self.incarnation = 0
        self._boots = 0
        self._sim = sim
        self.machine = SimulatedMachine(root / name, random.Random(f"disk {sim.seed} {name}"), sim.trace_event)
        self.target_slowdown = 1.0
        """Current multiplier for the duration of its target calls."""
        self.target_crash_point: str | None = None
        """One of TARGET_CRASH_POINTS at which the next target call kills the node, or None."""
        self.clock = SimulatedClock.draw(sim.loop, sim.plan, rng)
        commands_rng = random.Random(f"commands {sim.seed} {name}")
        self.supervisor = Supervisor(name, sim.loop, self.clock.boottime, sim.recorder, commands_rng)
        self.raft: RaftProcess | None = None
        self.process = Process(name)
        self.node: Node | None = None
        """None until the node process has started."""
        self._client: LogClient | None = None
        self._callers: dict[asyncio.Future[Any], None] = {}
        self.dead: list[Process] = []

    # Lifecycle

    def boot(self) -> None:
        """Start both processes, unless the node is running or was removed."""
        if self.incarnation or self.is_removed:
            return
        try:
            self.raft = self._start_raft_process()
        except Exception as error:
            if not self.machine.explains_errors():
                raise
            self._on_start_failure(error)
            return
        self.incarnation = self._boots
        self._sim.trace_event("boot", self.name, self.incarnation)
        self.process = Process(f"{self.name} node process {self.incarnation}", rate=self.clock.rate)
        self._sim.network.up(self.name)
        self.raft.wake()
        self._sim.loop.call_soon(self._start_node_process, context=self.process.context)

    def _start_raft_process(self) -> RaftProcess:
        self._boots += 1
        return RaftProcess(
            name=self.name,
            members=self._sim.members,
            machine=self.machine,
            bootstrap=not self.machine.wiped and not self.is_learner,
            learner=self.is_learner,
            process=Process(f"{self.name} Raft process {self._boots}", rate=self.clock.rate),
            loop=self._sim.loop,
            network=self._sim.network,
            plan=self._sim.plan,
            rng=self._rng("log"),
            clock=self.clock.monotonic,
            truth=self._sim.truth,
            ended=self._on_raft_exit,
        )

    def _on_start_failure(self, error: Exception) -> None:
        """Retry a start that a disk fault prevented. A corrupt disk is replaced first."""
        self._sim.trace_event("start failed", self.name, type(error).__name__)
        if self.machine.damaged:
            self.machine.wipe()
        self._sim.loop.call_later(START_RETRY_S, self.boot, context=NO_PROCESS)

    def _rng(self, stream: str) -> random.Random:
        return random.Random(f"{stream} {self._sim.seed} {self.name} {self._boots}")

    def _start_node_process(self) -> None:
        self._sim.loop.create_task(self._work())

    def _on_raft_exit(self, reason: str) -> None:
        self._sim.loop.call_soon(self.crash, f"killed {reason}", context=NO_PROCESS)

    def crash(self, reason: str = "killed", downtime_s: float | None = None) -> None:
        """Kill both processes, losing uncommitted writes. The node restarts after `downtime_s` (default: random)."""
        if not self.incarnation or self.raft is None:
            return
        self._sim.trace_event("crash", self.name, reason)
        if downtime_s is None:
            downtime_s = self._draw_downtime_s()
        self.incarnation = 0
        for process in (self.process, self.raft.process):
            process.kill()
            self.dead.append(process)
        self.raft.close()
        self._sim.network.down(self.name)
        self.raft = self.node = self._client = None
        for caller in list(self._callers):
            if not caller.done():
                caller.set_exception(NodeUnreachable(definite=False))
        self._sim.loop.call_later(downtime_s, self.boot, context=NO_PROCESS)

    def _draw_downtime_s(self) -> float:
        if self._sim.is_healed:
            return RESTART_S
        return min(self._rng("away").expovariate(1 / self._sim.plan.downtime_s), DOWNTIME_S_MAX)

    def drain(self) -> None:
        """Drain, exit and restart, as after SIGTERM."""
        if self.node is not None:
            self._sim.trace_event("leave", self.name)
            self._sim.loop.call_soon(self.node.runtime.stop, context=self.process.context)

    async def _work(self) -> None:
        """Run the node process."""
        assert self.raft is not None
        self._client = log = await LogClient.connect(self.machine.directory, RaftConfig())
        self.node = node = self._compose(log, self.raft.reader)
        try:
            await node.runtime.run()
        except Exception as error:  # Left to the task, it would be reported only by a later garbage collection.
            self._sim.loop.call_exception_handler({"exception": error})
            return
        self._sim.loop.call_soon(self.crash, "left", context=NO_PROCESS)

    def _compose(self, log: LogClient, reader: StateReader) -> Node:
        plan, rng = self._sim.plan, self._rng("targets")
        http = ScriptedHttp(self, self._sim.recorder, rng, failing=plan.failing)
        dependencies = NodeDependencies(
            archive_folder=self.machine.archive,
            archive_transport=ArchiveTransport(self.name, self._sim.network, plan.delay_s, self._sim.call_node),
            log=log,
            reader=reader,
            executors={
                "http": http,
                "command": ScriptedCommands(self.supervisor),
                "noop": ScriptedNoop(self.name, self._sim.recorder),
            },
            logs=RunLogs(SimulatedLogFolder(self.machine), node=self.name),
            sender=ScriptedReceiver(self.name, self._sim.receiver, self._rng("receiver")),
            clock=self.clock,
            random=self._rng("node"),
        )
        identity = Identity(node=self.name, raft_addresses={}, tzdata="simulated")
        return compose(self._config(), dependencies, identity, version="simulated")

    def crash_in_target_call(self) -> None:
        """Crash during a target call, unless the faults are healed."""
        if not self._sim.is_healed:
            self.crash("killed by its target")

    def _config(self) -> NodeConfig:
        plan = self._sim.plan
        return NodeConfig(
            node=self.name,
            http=f"{self.name}:80",
            raft="" if self.is_learner else f"{self.name}:81",
            slots=plan.slots,
            ahead=plan.ahead,
            tags=self.tags,
            takes_buckets=not self.is_learner,
            shutdown_timeout_s=SHUTDOWN_TIMEOUT_S,
            archive=ARCHIVE,
            keys=KeyStore(Keyring.of_secret(b"the secret of a simulated cluster")),
        )

    def consists_of(self, process: Process) -> bool:
        return self.raft is not None and process in (self.process, self.raft.process)

    # Faults

    def pause(self, which: str, seconds: float) -> None:
        """Pause a process as SIGSTOP does. `which` is "node", "log" (the Raft process) or "both"."""
        if self.raft is None:
            return
        self._sim.trace_event("pause", self.name, which, round(seconds, 3))
        paused = {"both": (self.process, self.raft.process), "node": (self.process,), "log": (self.raft.process,)}[
            which
        ]
        for process in paused:
            self._sim.loop.pause(process)
            self._sim.loop.call_later(seconds, self._sim.loop.resume, process, context=NO_PROCESS)

    def resume(self) -> None:
        """End all pauses."""
        if self.raft is not None:
            for process in (self.process, self.raft.process):
                process.pauses = 0
                self._sim.loop.resume(process)

    def kill_at(self, point: CrashPoint | None) -> None:
        """Crash at the given point, or immediately if it is None."""
        if self.raft is None:
            return
        if point is None:
            self.crash()
        else:
            self.raft.crash_point = point

    def replace_disk(self) -> None:
        """Kill the node and wipe its disk. It restarts under the same ID."""
        self.crash("disk wiped")
        self.supervisor.reboot()
        self.machine.wipe()

    def damage_disk(self, how: str) -> None:
        self.crash("disk corrupted")
        self.machine.damage(how)

    @property
    def is_disk_intact(self) -> bool:
        """True if the node's disk is intact, or it has rejoined, caught up and fetched the archive after a wipe."""
        if self.machine.damaged or self.machine.wipe_pending:
            return False
        if not self.machine.wiped:
            return True
        has_joined = self.raft is not None and MetaStore(self.raft.disk).joined()
        return has_joined and not self.read(lambda view: missing_files(view, self.machine.archive))

    def repair(self) -> None:
        """Clear all faults and start the node if it is down."""
        self.resume()
        self.clock.repair()
        self.machine.disk_fault = None
        self.target_slowdown, self.target_crash_point = 1.0, None
        if self.raft is not None:
            self.raft.repair()
        self.boot()

    # Raft operations

    @property
    def starts(self) -> int:
        """The number of start attempts so far."""
        return self._boots

    def transfer_leadership(self) -> None:
        """Ask the node to transfer its leadership."""
        self._submit("transfer", lambda log: log.transfer_leadership())

    def propose_again(self, command: bytes, event: str = "echo") -> None:
        """Propose an encoded command as a new proposal."""
        self._submit(event, lambda log: log.propose(command, lane=Lane.WORK))

    def _submit(self, event: str, request: Callable[[LogClient], Awaitable[object]]) -> None:
        async def send(log: LogClient) -> None:
            with contextlib.suppress(LogError):
                await request(log)
                self._sim.trace_event(event, self.name)

        if self._client is not None and self.incarnation:
            # Create the task in the node process's context, so that it dies with the process.
            client = self._client
            start = lambda: self._sim.loop.create_task(send(client))  # noqa: E731
            self._sim.loop.call_soon(start, context=self.process.context)

    # Client requests

    async def call(self, call: Call) -> Any:
        """Serve a client request. Raises NodeUnreachable, or the service's error."""
        if self.node is None:
            raise NodeUnreachable(definite=True)
        response = self._sim.loop.create_future()
        self._callers[response] = None
        response.add_done_callback(self._callers.pop)
        self._sim.loop.call_soon(self._serve, call, self.node, response, context=self.process.context)
        return await response

    def _serve(self, call: Call, node: Node, response: asyncio.Future[Any]) -> None:
        self._sim.loop.create_task(_respond(call(node.service), response))

    # Inspection

    @property
    def status(self) -> LogStatus | None:
        return None if self.raft is None else self.raft.node.status

    @property
    def is_leader(self) -> bool:
        return self.status is not None and self.status.role is Role.LEADER

    def read(self, query: Callable[[ReadView], Any]) -> Any:
        """Return the result of `query` on a read view of the committed state."""
        assert self.raft is not None
        with self.raft.reader.read_view() as view:
            return query(view)

    # Called by the network

    def connected(self, peer: str) -> int:
        assert self.raft is not None
        return self.raft.connected(peer)

    def disconnected(self, peer: str, number: int) -> None:
        assert self.raft is not None
        self.raft.disconnected(peer, number)

    def deliver(self, source: str, number: int, message: Message) -> None:
        assert self.raft is not None
        self.raft.deliver(source, number, message)


async def _respond(request: Awaitable[Any], response: asyncio.Future[Any]) -> None:
    """Run a request as CLIENT and resolve `response`. It needs its own task, because CALLER is a context variable."""
    CALLER.set(CLIENT)
    try:
        value = await request
    except Exception as error:
        if not response.done():
            response.set_exception(error)
    else:
        if not response.done():
            response.set_result(value)
