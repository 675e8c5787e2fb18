"""A simulated node: the two processes of `horae serve` on a simulated disk, clock and network.

It wires together the same components as horae/server/serve.py, without sockets, HTTP or threads.
"""

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from chaos.recording.archived import missing_files
from chaos.sim.environment.channels import ArchiveTransport
from chaos.sim.environment.disk import SimulatedLogFolder, SimulatedMachine
from chaos.sim.environment.network import NO_PROCESS
from chaos.sim.environment.targets import (
    ScriptedReceiver,
)
from chaos.sim.environment.virtual_loop import Process
from chaos.sim.environment.world import World
from chaos.sim.hosts.host import SHUTDOWN_TIMEOUT_S, Host
from chaos.sim.hosts.raft_process import CrashPoint, RaftProcess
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
from raftlog.base.messages import Message
from raftlog.ipc.client import LogClient
from raftlog.storage.meta import MetaStore
from statemachine.model.limits import ARCHIVE_AFTER_MS
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

CLIENT = Caller(caller_id="chaos", name="chaos", role="admin")
"""The identity of every client. Writes are audited under it, as if they came through the API."""

START_RETRY_S = 1.0
"""Delay before retrying a failed start."""
ARCHIVE = ArchiveSettings(after_s=ARCHIVE_AFTER_MS / 1000, wait_s=2.0, file_runs_min=10, merge_files=3, grace_s=5.0)


class SimulatedNode(Host):
    """A node across all its restarts. It implements the network's Endpoint. `call_peer` sends a request to a node."""

    def __init__(
        self,
        name: str,
        world: World,
        root: Path,
        *,
        tags: Mapping[str, str],
        call_peer: Callable[[str, Call], Awaitable[Any]],
    ) -> None:
        super().__init__(name, world, tags, world.rng("machine", name))
        self.is_learner = name not in world.members
        """True for a replica that has no vote and no buckets."""
        self.incarnation = 0
        self.starts = 0
        """The number of start attempts so far."""
        self._call_peer = call_peer
        self.machine = SimulatedMachine(root / name, world.rng("disk", name), world.trace_event)
        self.raft: RaftProcess | None = None
        self.process = Process(name)
        self.node: Node | None = None
        """None until the node process has started."""
        self._client: LogClient | None = None
        self._callers: dict[asyncio.Future[Any], None] = {}

    @property
    def processes(self) -> Sequence[Process]:
        return () if self.raft is None else (self.process, self.raft.process)

    # Lifecycle

    def boot(self) -> None:
        if self.incarnation or self.is_removed:
            return
        try:
            self.raft = self._start_raft_process()
        except Exception as error:
            if not self.machine.explains_errors():
                raise
            self._on_start_failure(error)
            return
        self.incarnation = self.starts
        self._world.trace_event("boot", self.name, self.incarnation)
        self.process = Process(f"{self.name} node process {self.incarnation}", rate=self.clock.rate)
        self._world.network.up(self.name)
        self.raft.wake()
        self._world.loop.call_soon(self._start_node_process, context=self.process.context)

    def _start_raft_process(self) -> RaftProcess:
        self.starts += 1
        return RaftProcess(
            name=self.name,
            world=self._world,
            machine=self.machine,
            process=Process(f"{self.name} Raft process {self.starts}", rate=self.clock.rate),
            rng=self._rng("log"),
            clock=self.clock.monotonic,
            ended=self._on_raft_exit,
        )

    def _on_start_failure(self, error: Exception) -> None:
        """Retry a start that a disk fault prevented. A corrupt disk is replaced first."""
        self._world.trace_event("start failed", self.name, type(error).__name__)
        if self.machine.damaged:
            self.machine.wipe()
        self._world.loop.call_later(START_RETRY_S, self.boot, context=NO_PROCESS)

    def _rng(self, stream: str) -> random.Random:
        return self._world.rng(stream, self.name, self.starts)

    def _start_node_process(self) -> None:
        self._world.loop.create_task(self._work())

    def _on_raft_exit(self, reason: str) -> None:
        self._world.loop.call_soon(self.crash, f"killed {reason}", context=NO_PROCESS)

    def crash(self, reason: str = "killed", downtime_s: float | None = None) -> None:
        if not self.incarnation or self.raft is None:
            return
        self.incarnation = 0
        self._kill(reason)
        self.raft.close()
        self._world.network.down(self.name)
        self.raft = self.node = self._client = None
        for caller in list(self._callers):
            if not caller.done():
                caller.set_exception(NodeUnreachable(definite=False))
        self._boot_later(downtime_s, self._rng("away"))

    def drain(self) -> None:
        """Drain, exit and restart, as after SIGTERM."""
        if self.node is not None:
            self._world.trace_event("leave", self.name)
            self._world.loop.call_soon(self.node.runtime.stop, context=self.process.context)

    async def _work(self) -> None:
        """Run the node process."""
        assert self.raft is not None
        self._client = log = await LogClient.connect(self.machine.directory, RaftConfig())
        self.node = node = self._compose(log, self.raft.reader)
        try:
            await node.runtime.run()
        except Exception as error:  # Left to the task, it would be reported only by a later garbage collection.
            self._world.loop.call_exception_handler({"exception": error})
            return
        self._world.loop.call_soon(self.crash, "left", context=NO_PROCESS)

    def _compose(self, log: LogClient, reader: StateReader) -> Node:
        dependencies = NodeDependencies(
            archive_folder=self.machine.archive,
            archive_transport=ArchiveTransport(
                self.name, self._world.network, self._world.plan.delay_s, self._call_peer
            ),
            log=log,
            reader=reader,
            executors=self._executors(self._rng("targets")),
            logs=RunLogs(SimulatedLogFolder(self.machine), node=self.name),
            sender=ScriptedReceiver(self.name, self._world.receiver, self._rng("receiver")),
            clock=self.clock,
            random=self._rng("node"),
            cpu_waits=lambda: [process.cpu_wait_s for process in self.processes],
        )
        identity = Identity(node=self.name, raft_addresses={}, tzdata="simulated")
        return compose(self._config(), dependencies, identity, version="simulated")

    def _config(self) -> NodeConfig:
        plan = self._world.plan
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

    # Faults

    def pause(self, which: str, seconds: float) -> None:
        """Pause a process as SIGSTOP does. `which` is "node", "log" (the Raft process) or "both"."""
        if self.raft is not None:
            paused = {"both": self.processes, "node": [self.process], "log": [self.raft.process]}
            self._pause(which, paused[which], seconds)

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
        # A disk cannot be read during a commit, which may also be the one that records the join.
        has_joined = self.raft is not None and not self.raft.disk.is_sealed and MetaStore(self.raft.disk).joined()
        return has_joined and not self.read(lambda view: missing_files(view, self.machine.archive))

    def repair(self) -> None:
        self.machine.disk_fault = None
        if self.raft is not None:
            self.raft.repair()
        super().repair()

    # Raft operations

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
                self._world.trace_event(event, self.name)

        if self._client is not None and self.incarnation:
            # Create the task in the node process's context, so that it dies with the process.
            client = self._client
            start = lambda: self._world.loop.create_task(send(client))  # noqa: E731
            self._world.loop.call_soon(start, context=self.process.context)

    # Client requests

    async def call(self, call: Call) -> Any:
        """Serve a client request. Raises NodeUnreachable, or the service's error."""
        if self.node is None:
            raise NodeUnreachable(definite=True)
        response = self._world.loop.create_future()
        self._callers[response] = None
        response.add_done_callback(self._callers.pop)
        self._world.loop.call_soon(self._serve, call, self.node, response, context=self.process.context)
        return await response

    def _serve(self, call: Call, node: Node, response: asyncio.Future[Any]) -> None:
        self._world.loop.create_task(_respond(call(node.service), response))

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
