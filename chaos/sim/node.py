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

from chaos.sim.disk import SimulatedLogFolder, SimulatedMachine
from chaos.sim.executor import ScriptedHttp, ScriptedNoop, Witness
from chaos.sim.raft_process import Doom, LogProcess
from chaos.sim.network import WORLD, Network
from chaos.sim.plan import Plan
from chaos.sim.receiver import ReceiverWitness, ScriptedReceiver
from chaos.sim.virtual_loop import Process, VirtualLoop
from chaos.truth.recorder import TruthLog
from chaos.workload.requests import Call, NodeUnreachable
from node.base.config import NodeConfig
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
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

CLIENT = Caller(caller_id="chaos", name="chaos", role="admin")
"""The identity of every client. Writes are audited under it, as if they came through the API."""

AWAY_S_MAX = 20.0
RESTART_S = 0.2
"""Restart delay after the faults are healed."""
REFUSED_S = 1.0
"""Delay before retrying a failed start."""
STROBE_S = 0.05
"""Interval between the jumps of a strobing clock."""


class World(Protocol):
    """The parts of SimulatedCluster that a node uses."""

    loop: VirtualLoop
    plan: Plan
    seed: int
    members: tuple[str, ...]
    network: Network
    truth: TruthLog
    witness: Witness
    receiver: ReceiverWitness

    @property
    def healing(self) -> bool: ...

    def note(self, *facts: object) -> None: ...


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
        self, name: str, world: World, root: Path, *, tags: Mapping[str, str] | None = None, is_worker: bool = False
    ) -> None:
        dice = random.Random(f"machine {world.seed} {name}")
        plan = world.plan
        self.name = name
        self.tags = tags or {}
        self.is_worker = is_worker
        """True for a non-voting worker."""
        self.is_gone = False
        """True if the node must never restart."""
        self.life = 0
        self._lives = 0
        self._world = world
        self.machine = SimulatedMachine(root / name, random.Random(f"disk {world.seed} {name}"), world.note)
        self.targets_slower = 1.0
        """Current multiplier for the duration of its target calls."""
        self.dies_at_target: str | None = None
        """One of TARGET_CRASH_POINTS at which the next target call kills the node, or None."""
        self.clock = SimulatedClock(
            world.loop,
            plan.epoch_ms,
            rate=1.0 + dice.uniform(-plan.drift, plan.drift),
            offset_s=dice.uniform(-plan.clock_offset_s, plan.clock_offset_s),
            booted_s=dice.uniform(0.0, 1e6),
        )
        self.raft: LogProcess | None = None
        self.process = Process(name)
        self.node: Node | None = None
        """None until the node process has started."""
        self._client: LogClient | None = None
        self._callers: dict[asyncio.Future[Any], None] = {}
        self.dead: list[Process] = []

    # Lifecycle

    def boot(self) -> None:
        """Start both processes, unless the node is running or was removed."""
        if self.life or self.is_gone:
            return
        try:
            self.raft = self._log_process()
        except Exception as error:
            if not self.machine.explains_errors():
                raise
            self._refused(error)
            return
        self.life = self._lives
        self._world.note("boot", self.name, self.life)
        self.process = Process(f"{self.name} node process {self.life}", rate=self.clock.rate)
        self._world.network.up(self.name)
        self.raft.wake()
        self._world.loop.call_soon(self._start_worker, context=self.process.context)

    def _log_process(self) -> LogProcess:
        self._lives += 1
        return LogProcess(
            name=self.name,
            members=self._world.members,
            machine=self.machine,
            bootstrap=not self.machine.wiped and not self.is_worker,
            learner=self.is_worker,
            process=Process(f"{self.name} Raft process {self._lives}", rate=self.clock.rate),
            loop=self._world.loop,
            network=self._world.network,
            plan=self._world.plan,
            dice=self._dice("log"),
            clock=self.clock.monotonic,
            truth=self._world.truth,
            ended=self._log_ended,
        )

    def _refused(self, error: Exception) -> None:
        """Retry a start that a disk fault prevented. A corrupt disk is replaced first."""
        self._world.note("start failed", self.name, type(error).__name__)
        if self.machine.damaged:
            self.machine.wipe()
        self._world.loop.call_later(REFUSED_S, self.boot, context=WORLD)

    def _dice(self, what: str) -> random.Random:
        return random.Random(f"{what} {self._world.seed} {self.name} {self._lives}")

    def _start_worker(self) -> None:
        self._world.loop.create_task(self._work())

    def _log_ended(self, why: str) -> None:
        self._world.loop.call_soon(self.crash, f"killed {why}", context=WORLD)

    def crash(self, why: str = "killed", away_s: float | None = None) -> None:
        """Kill both processes, losing uncommitted writes. The node restarts after `downtime_s` (default: random)."""
        if not self.life or self.raft is None:
            return
        self._world.note("crash", self.name, why)
        if away_s is None:
            away_s = self._draw_away_s()
        self.life = 0
        for process in (self.process, self.raft.process):
            process.alive = False
            self.dead.append(process)
        self.raft.close()
        self._world.network.down(self.name)
        self.raft = self.node = self._client = None
        for caller in list(self._callers):
            if not caller.done():
                caller.set_exception(NodeUnreachable(definite=False))
        self._world.loop.call_later(away_s, self.boot, context=WORLD)

    def _draw_away_s(self) -> float:
        if self._world.healing:
            return RESTART_S
        return min(self._dice("away").expovariate(1 / self._world.plan.away_s), AWAY_S_MAX)

    def leave(self) -> None:
        """Drain, exit and restart, as after SIGTERM."""
        if self.node is not None:
            self._world.note("leave", self.name)
            self._world.loop.call_soon(self.node.runtime.stop, context=self.process.context)

    async def _work(self) -> None:
        """Run the node process."""
        assert self.raft is not None
        self._client = log = await LogClient.connect(self.machine.directory, RaftConfig())
        self.node = node = self._compose(log, self.raft.reader)
        await node.runtime.run()
        self._world.loop.call_soon(self.crash, "left", context=WORLD)

    def _compose(self, log: LogClient, reader: StateReader) -> Node:
        plan, dice = self._world.plan, self._dice("targets")
        http = ScriptedHttp(self, self._world.witness, dice, failing=plan.failing)
        dependencies = NodeDependencies(
            log=log,
            reader=reader,
            executors={"http": http, "noop": ScriptedNoop(self.name, self._world.witness)},
            logs=RunLogs(SimulatedLogFolder(self.machine), node=self.name),
            sender=ScriptedReceiver(self.name, self._world.receiver, self._dice("receiver")),
            clock=self.clock,
            random=self._dice("node"),
        )
        identity = Identity(node=self.name, cluster_id="simulated", raft_addresses={}, tzdata="simulated")
        return compose(self._config(), dependencies, identity, version="simulated")

    def die_by_target(self) -> None:
        """Crash during a target call, unless the faults are healed."""
        if not self._world.healing:
            self.crash("killed by its target")

    def _config(self) -> NodeConfig:
        plan = self._world.plan
        return NodeConfig(
            node=self.name,
            http=f"{self.name}:80",
            raft="" if self.is_worker else f"{self.name}:81",
            slots=plan.slots,
            ahead=plan.ahead,
            tags=self.tags,
            takes_buckets=not self.is_worker,
        )

    def consists_of(self, process: Process) -> bool:
        return self.raft is not None and process in (self.process, self.raft.process)

    # Faults

    def pause(self, which: str, seconds: float) -> None:
        """Pause a process as SIGSTOP does. `which` is "node", "log" (the Raft process) or "both"."""
        if self.raft is None:
            return
        self._world.note("pause", self.name, which, round(seconds, 3))
        paused = {"both": (self.process, self.raft.process), "node": (self.process,), "log": (self.raft.process,)}[which]
        for process in paused:
            self._world.loop.pause(process)
            self._world.loop.call_later(seconds, self._world.loop.resume, process, context=WORLD)

    def resume(self) -> None:
        """End all pauses."""
        if self.raft is not None:
            for process in (self.process, self.raft.process):
                process.pauses = 0
                self._world.loop.resume(process)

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
        self.machine.wipe()

    def damage_disk(self, how: str) -> None:
        self.crash("disk corrupted")
        self.machine.damage(how)

    @property
    def has_all(self) -> bool:
        """True if the node's disk is intact, or it has rejoined and caught up after a wipe."""
        if self.machine.damaged or self.machine.is_to_be_lost:
            return False
        if not self.machine.wiped:
            return True
        return self.raft is not None and MetaStore(self.raft.disk).joined()

    def repair(self) -> None:
        """Clear all faults and start the node if it is down."""
        self.resume()
        self.clock.repair()
        self.machine.trouble = None
        self.targets_slower, self.dies_at_target = 1.0, None
        if self.raft is not None:
            self.raft.repair()
        self.boot()

    # Raft operations

    @property
    def starts(self) -> int:
        """The number of start attempts so far."""
        return self._lives

    def hand_over(self) -> None:
        """Ask the node to transfer its leadership."""
        self._submit("transfer", lambda log: log.transfer_leadership())

    def propose_again(self, command: bytes, noted_as: str = "echo") -> None:
        """Propose an encoded command as a new proposal."""
        self._submit(noted_as, lambda log: log.propose(command, lane=Lane.WORK))

    def _submit(self, event: str, request: Callable[[LogClient], Awaitable[object]]) -> None:
        async def send(log: LogClient) -> None:
            with contextlib.suppress(LogError):
                await request(log)
                self._world.note(event, self.name)

        if self._client is not None and self.life:
            # Create the task in the node process's context, so that it dies with the process.
            client = self._client
            start = lambda: self._world.loop.create_task(send(client))  # noqa: E731
            self._world.loop.call_soon(start, context=self.process.context)

    # Client requests

    async def call(self, call: Call) -> Any:
        """Serve a client request. Raises NodeUnreachable, or the service's error."""
        if self.node is None:
            raise NodeUnreachable(definite=True)
        answer = self._world.loop.create_future()
        self._callers[answer] = None
        answer.add_done_callback(self._callers.pop)
        self._world.loop.call_soon(self._serve, call, self.node, answer, context=self.process.context)
        return await answer

    def _serve(self, call: Call, node: Node, answer: asyncio.Future[Any]) -> None:
        self._world.loop.create_task(answer_to(call(node.service), answer))

    # Inspection

    @property
    def status(self) -> LogStatus | None:
        return None if self.raft is None else self.raft.node.status

    @property
    def leads(self) -> bool:
        return self.status is not None and self.status.role is Role.LEADER

    def look(self, see: Callable[[ReadView], Any]) -> Any:
        """Return the result of `query` on a read view of the committed state."""
        assert self.raft is not None
        with self.raft.reader.read_view() as snapshot:
            return see(snapshot)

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
