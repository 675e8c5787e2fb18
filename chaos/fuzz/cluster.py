"""Three real nodes that share one state machine, on virtual time.

A fake log applies each proposal once, after a short delay, while there is a leader. Without Raft, networks and disks
(chaos/sim has those), a minute of cluster time takes a fraction of a second.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any, NoReturn

from chaos.fuzz.target import Alerts, Notification, Webhooks
from chaos.history.events import Outage
from chaos.recording.recorder import RecordingMachine, TruthLog
from chaos.sim.environment.channels import ArchiveTransport, SimulatedChannel
from chaos.sim.environment.network import NO_PROCESS, Link
from chaos.sim.environment.virtual_loop import Process, VirtualLoop
from chaos.sim.hosts.host import SimulatedClock
from chaos.workload.requests import NodeUnreachable
from executor.base.interface import Executor
from executor.base.watchdog import Stall
from node.archive.folder import ArchiveFolder
from node.base import worker_protocol as wire
from node.base.config import NodeConfig
from node.base.keyring import Keyring, KeyStore
from node.base.worker_protocol import Channel, ChannelClosed
from node.composition import Node, NodeDependencies, compose
from node.interface.access import CALLER
from node.runlogs.local import LogFolder
from node.runlogs.store import RunLogs
from node.service.core.base import Identity
from node.service.scheduler import Scheduler
from node.worker.worker import Worker
from raftlog.base.errors import NoQuorum, OutcomeUnknown
from raftlog.base.interface import (
    NOTES,
    EventListener,
    Lane,
    Lease,
    LogStatus,
    Proposal,
    Proposer,
    Role,
    StatusListener,
)
from raftlog.base.load import Load
from raftlog.storage.disk import LmdbDisk
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import Command, OpenSession
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

NAMES = ("n1", "n2", "n3")
CLUSTER_SECRET = b"in-memory cluster"
ELECTION_S = 1.0
"""Time without a leader after the leader dies."""
POLL_S = 0.05
LINK_S = 0.001
"""Mean latency between nodes, outside the log."""
CALL_S = 30.0
"""Client request timeout, in virtual seconds."""


class MemoryCluster:
    """An in-memory cluster. Time passes only in `run` and `wait_for`. Call `close` when done."""

    cut: frozenset[Link] = frozenset()
    """The broken links: none."""

    def __init__(
        self,
        root: Path,
        executors: Callable[[str], Mapping[str, Executor]],
        *,
        epoch_ms: int,
        size: int = len(NAMES),
        **settings: Any,
    ) -> None:
        """`executors` returns the executors of a node by target type. `epoch_ms` is the wall clock at time 0.

        `size` is the number of members, at most three. `settings` are fields of the members' NodeConfig.
        """
        self.settings = settings
        self.notifications: list[Notification] = []
        self.executors = executors
        self.epoch_ms = epoch_ms
        self.latency_s = 0.002
        """Delay from a proposal to its commit, and again from the commit to the reply."""
        self.latency_max_s = self.latency_s
        self.has_instant_reads = False
        """Whether a client's read takes no time, so that an extra one does not move the steps of a scenario."""
        self.loop = VirtualLoop()  # type: ignore[abstract]  # no sockets, signals or child processes
        self.root = root
        self.disk = LmdbDisk(root / "db", synchronous=False)
        self.truth = TruthLog(self.loop.time, lambda digest: None)
        self.machine = RecordingMachine("log", self.disk.environment, self.truth, lambda: None)
        self.outages: list[Outage] = []
        self.reader = StateReader(self.disk.environment)
        self.index = 0
        self.term = 1
        self.quorum_since_s = 0.0
        self.leader: str | None = NAMES[0]
        self.members = NAMES[:size]
        self.nodes = {name: MemoryNode(name, self) for name in self.members}
        self._client_process = Process("clients")
        self._worker_process = Process("workers")
        for node in self.nodes.values():
            node.start()

    @property
    def now_s(self) -> float:
        return self.loop.time()

    @property
    def now_ms(self) -> int:
        return self.epoch_ms + int(self.now_s * 1000)

    @property
    def has_quorum(self) -> bool:
        return 2 * sum(node.is_up for node in self.nodes.values()) > len(self.nodes)

    @property
    def serving(self) -> list[MemoryNode]:
        """The nodes that have started and are not shutting down."""
        return [node for node in self.nodes.values() if node.node is not None and node.restart_after_s is None]

    def run(self, seconds: float) -> None:
        """Let time pass. Raises any exception that a node did not handle."""
        self.loop.run_until(self.now_s + seconds)

    def crash(self, name: str, downtime_s: float) -> None:
        """Kill a node, as with SIGKILL, and restart it after `downtime_s`."""
        self.nodes[name].crash(downtime_s)

    def stop(self, name: str, downtime_s: float) -> None:
        """Drain a node, as with SIGTERM, and restart it `downtime_s` after it exits."""
        self.nodes[name].stop(downtime_s)

    def start_worker(self, node: str, token_id: str) -> None:
        """Start the stateless worker NAME or TEAM/NAME, with the tag `host=NAME`. It runs until the cluster closes."""
        name = node.rpartition("/")[2]
        rng = random.Random(name)

        async def connect(address: str) -> Channel:
            return self._connect(name, token_id, self.nodes[address.partition(":")[0]], self._worker_process, rng)

        async def work() -> None:
            await Worker(
                config=NodeConfig(node=name, http="", raft="", tags={"host": name}),
                addresses=[f"{member}:80" for member in self.nodes],
                connect=connect,
                executors=self.executors(node),
                clock=SimulatedClock(self.loop, self.epoch_ms, rate=1.0, offset_s=0.0, booted_s=1000.0),
                random=rng.random,
                version="0",
            ).run()

        self.loop.create_task(work(), context=self._worker_process.context).add_done_callback(asyncio.Task.result)

    def _connect(self, name: str, token_id: str, member: MemoryNode, process: Process, rng: random.Random) -> Channel:
        """Return a worker's channel to a member's gateway. Raises ChannelClosed if the member is down."""
        if member.node is None:
            raise ChannelClosed("connection refused")
        near, far = (
            SimulatedChannel(self.loop, self, (name, member.name), one, rng, lambda: LINK_S)
            for one in (process, member.process)
        )
        near.peer, far.peer = far, near
        self.loop.create_task(member.node.service.workers.serve(far, token_id), context=member.process.context)
        return near

    async def send_as_worker(self, name: str, token_id: str, commands: Sequence[Command]) -> list[str]:
        """Open a worker's session and send commands. Return the code of each reply, or none if it is rejected."""
        channel = self._connect(name, token_id, self.serving[0], self._client_process, random.Random(name))
        fields: dict[str, Any] = {"http": "", "raft": "", "version": "0", "tzdata": "t", "version_max": VERSION_MAX}
        session = OpenSession(now_ms=self.now_ms, node=name, incarnation=self.index, slots=1, ahead=1, **fields)
        codes: list[str] = []
        with closing(channel):
            await channel.send(wire.encode_frame(wire.Hello(protocol=wire.PROTOCOL_VERSION, node=name)))
            if isinstance(wire.decode_greeting(await channel.receive()), wire.Rejected):
                return codes
            for number, command in enumerate((session, *commands)):
                request = wire.Propose(request_id=number, command=encode_command(command))
                await channel.send(wire.encode_frame([request]))
                while len(codes) == number:
                    messages = wire.decode_gateway_frame(await channel.receive())
                    replies = [one.reply for one in messages if isinstance(one, wire.Response)]
                    codes += ["unknown" if reply is None else decode_reply(reply).code for reply in replies]
        return codes

    def report_stall(self, team: str, job_id: str) -> None:
        """Report a job's stall from a member, as its watchdog would. No step takes CPU time on a virtual clock."""
        member = self.serving[0]
        assert member.node is not None
        stall = Stall(team, job_id, "scenario")
        self.loop.call_soon(member.node.runtime.runner.report_stall, stall, context=member.process.context)
        self.run(0.2)

    async def call_node[T](self, name: str, call: Callable[[Scheduler], Awaitable[T]]) -> T:
        """Call a node's services from another node. Raises NodeUnreachable."""
        if (node := self.nodes[name].node) is None:
            raise NodeUnreachable(definite=True)
        return await call(node.service)

    def wait_for[T](self, request: Coroutine[Any, Any, T]) -> T | None:
        """Let time pass until a client's request has finished. Returns None after CALL_S."""
        task: asyncio.Task[T] = self._client_process.context.run(self.loop.create_task, request)
        deadline_s = self.now_s + CALL_S
        if self.has_instant_reads:
            self.run(0)
        while not task.done() and self.now_s < deadline_s:
            self.run(0.001)
        return task.result() if task.done() else None

    def read_view(self) -> AbstractContextManager[ReadView]:
        return self.reader.read_view()

    def table(self, name: str) -> dict[bytes, bytes]:
        """Return the raw rows of a table."""
        with self.machine.begin() as transaction:
            return dict(transaction.cursor(db=getattr(transaction.tables, name)))

    def elect(self) -> None:
        """Elect the first running node if there is a quorum and no leader."""
        up = [name for name, node in self.nodes.items() if node.is_up]
        if self.leader is None and self.has_quorum:
            self.leader, self.term = up[0], self.term + 1
        for node in self.nodes.values():
            node.publish_status()

    def apply(self, node: MemoryNode, command: bytes) -> bytes:
        """Apply a command to the shared state, queue its events for the subscribed nodes, and return the reply."""
        self.index += 1
        node.seq += 1
        proposal = Proposal(
            node=node.name,
            incarnation=node.incarnation,
            seq=node.seq,
            acknowledged=node.seq - 1,
            commands=[command],
        )
        with self.disk.environment.begin(write=True) as transaction:
            applied = self.machine.apply(transaction, index=self.index, proposal=proposal)
        for event in applied.events:
            for one in self.nodes.values():
                one.publish(event.topic, self.index, [event.body])
        return bytes(applied.replies[0])

    def close(self) -> None:
        self._client_process.alive = self._worker_process.alive = False
        for node in self.nodes.values():
            node.crash(downtime_s=1e9)
            node.close_tasks()
        self._client_process.close_tasks()
        self._worker_process.close_tasks()
        self.disk.close()


class MemoryNode(Proposer):
    """A node across all its restarts. It also implements the Log interface for that node."""

    def __init__(self, name: str, cluster: MemoryCluster) -> None:
        self.name = name
        self.node: Node | None = None
        self.incarnation = 0
        self.seq = 0
        self.is_up = False
        self.started_s = 0.0
        self.restart_after_s: float | None = None
        """Set while the node drains."""
        self.tzdata = "t"
        """The version that the node reports from its next start."""
        self._cluster = cluster
        self.clock = SimulatedClock(cluster.loop, cluster.epoch_ms, rate=1.0, offset_s=0.0, booted_s=1000.0)
        self.process = Process(name)
        self._dead: list[Process] = []
        self._listeners: dict[str, list[EventListener]] = {}
        self._status_listeners: list[StatusListener] = []

    def start(self) -> None:
        self.started_s = self._cluster.now_s
        if not self._cluster.has_quorum:
            self._cluster.quorum_since_s = self.started_s
        self.is_up = True
        self.incarnation += 1
        self.seq = 0
        self.process = Process(f"{self.name} {self.incarnation}")
        self._listeners, self._status_listeners = {}, []
        self.process.context.run(self._cluster.loop.call_soon, self._boot)
        self._cluster.loop.call_later(ELECTION_S, self._cluster.elect)

    def _boot(self) -> None:
        cluster = self._cluster
        dependencies = NodeDependencies(
            archive_folder=ArchiveFolder(cluster.root / f"{self.name}-history"),
            archive_transport=ArchiveTransport(self.name, cluster, LINK_S, cluster.call_node),
            log=self,
            reader=cluster.reader,
            executors=cluster.executors(self.name),
            logs=RunLogs(LogFolder(cluster.root / self.name, bytes_max=10**9), node=self.name),
            sender=Webhooks(cluster.notifications, self.clock.wall_ms),
            alerts=Alerts(cluster.notifications, self.clock.wall_ms),
            clock=self.clock,
            random=random.Random(f"{self.name} {self.incarnation}"),
        )
        config = NodeConfig(
            node=self.name,
            http=f"{self.name}:80",
            raft=f"{self.name}:81",
            tags={"host": self.name},
            keys=KeyStore(Keyring.of_secret(CLUSTER_SECRET)),
            **cluster.settings,
        )
        identity = Identity(node=self.name, raft_addresses={}, tzdata=self.tzdata)
        self.node = compose(config, dependencies, identity, version="0")
        cluster.loop.create_task(self.node.runtime.run()).add_done_callback(self._exited)

    def stop(self, downtime_s: float) -> None:
        if self.node is not None:
            self.restart_after_s = downtime_s
            self._cluster.loop.call_soon(self.node.runtime.stop, context=self.process.context)

    def _exited(self, runtime: asyncio.Task[None]) -> None:
        runtime.result()
        assert self.restart_after_s is not None, "a node must not exit unless it was stopped"
        self._cluster.loop.call_soon(self.crash, self.restart_after_s, context=NO_PROCESS)

    def crash(self, downtime_s: float) -> None:
        if not self.is_up:
            return
        cluster = self._cluster
        self.is_up, self.node, self.restart_after_s = False, None, None
        self.process.kill()
        cluster.outages.append(
            Outage(node=self.name, from_s=cluster.now_s, until_s=cluster.now_s + downtime_s, kind="down")
        )
        self._dead.append(self.process)
        if cluster.leader == self.name or not cluster.has_quorum:
            cluster.leader = None
            cluster.loop.call_later(ELECTION_S, cluster.elect)
        cluster.loop.call_later(downtime_s, self.start)

    def close_tasks(self) -> None:
        for process in self._dead:
            process.close_tasks()

    def publish(self, topic: str, index: int, bodies: Sequence[bytes]) -> None:
        for listener in self._listeners.get(topic, ()):
            self.process.context.run(self._cluster.loop.call_soon, listener, index, bodies)

    def publish_status(self) -> None:
        for listener in self._status_listeners:
            self.process.context.run(self._cluster.loop.call_soon, listener, self.status)

    # The Log interface

    @property
    def status(self) -> LogStatus:
        leader, index = self._cluster.leader, self._cluster.index
        return LogStatus(
            node=self.name,
            role=Role.LEADER if leader == self.name else Role.FOLLOWER,
            leader=leader,
            term=self._cluster.term,
            commit_index=index,
            applied_index=index,
            last_index=index,
            quorum=leader is not None,
            members=self._cluster.members,
        )

    @property
    def load(self) -> Load:
        return Load(commit_s=2 * self._cluster.latency_s)

    async def propose(
        self, command: bytes, *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> bytes:
        await asyncio.sleep(self._cluster.latency_s)
        if not await self._wait_for_leader(timeout_s):
            raise OutcomeUnknown
        reply = self._cluster.apply(self, command)
        await asyncio.sleep(self._cluster.latency_s)
        return reply

    async def read_index(self, *, timeout_s: float = 5.0) -> int:
        if not (self._cluster.has_instant_reads and CALLER.get()):
            await asyncio.sleep(self._cluster.latency_s)
        if not await self._wait_for_leader(timeout_s):
            raise NoQuorum
        return self._cluster.index

    async def poll_leases(
        self, leases: Sequence[Lease], *, silent_s: float | None = None, note: bytes = b"", timeout_s: float = 2.0
    ) -> Sequence[bool]:
        """The leader hears every heartbeat here, so it is never wrong about `silent_s`."""
        cluster = self._cluster
        await asyncio.sleep(cluster.latency_s)
        for node in cluster.nodes.values() if note else ():
            node.publish(NOTES, cluster.index, [note])
        accepted = cluster.machine.check_leases(leases, to_renew=silent_s is None)
        return accepted if cluster.has_quorum else [False] * len(leases)

    async def _wait_for_leader(self, timeout_s: float) -> bool:
        deadline_s = self._cluster.now_s + timeout_s
        while self._cluster.leader is None:
            if self._cluster.now_s >= deadline_s:
                return False
            await asyncio.sleep(POLL_S)
        return True

    async def transfer_leadership(self, to: str | None = None, *, timeout_s: float = 2.0) -> bool:
        return self._cluster.leader != self.name

    async def change_member(self, *args: object, **kwargs: object) -> NoReturn:
        raise NoQuorum("the members of an in-memory cluster are fixed")

    def subscribe(self, topic: str, listener: EventListener) -> None:
        self._listeners.setdefault(topic, []).append(listener)

    def unsubscribe(self, topic: str) -> None:
        self._listeners.pop(topic, None)

    def on_status(self, listener: StatusListener) -> None:
        self._status_listeners.append(listener)

    async def close(self) -> None:
        """Do nothing; there are no resources to release."""
