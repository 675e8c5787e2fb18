"""A simulated stateless worker, wired like horae/server/worker.py."""

import asyncio
from collections.abc import Callable, Mapping, Sequence

from chaos.sim.environment.channels import RETRANSMIT_S, SimulatedChannel
from chaos.sim.environment.network import NO_PROCESS
from chaos.sim.environment.virtual_loop import Process
from chaos.sim.environment.world import World
from chaos.sim.hosts.host import SHUTDOWN_TIMEOUT_S, Host
from chaos.sim.hosts.node import SimulatedNode
from node.base.config import NodeConfig
from node.base.worker_protocol import Channel, ChannelClosed, JoinRejected
from node.worker.worker import Worker
from statemachine.model.limits import TOKEN_DIGEST_BYTES
from statemachine.model.records import Token
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Command, CreateToken, RevokeToken

TOKEN_POLL_S = 0.5
"""Interval at which the operator asks for a worker's token until the cluster has it."""
HEALED_DELAY_S = 0.02
"""Highest mean latency to a member after healing. A committed start crosses it three times, within the 2 s bound."""


class SimulatedWorker(Host):
    """A worker across all its restarts. It has a token of its own, and gets a new one if that is rejected."""

    def __init__(self, name: str, world: World, nodes: Mapping[str, SimulatedNode], tags: Mapping[str, str]) -> None:
        self._rng = world.rng("machine", name)
        self._slots = self._rng.choice(world.plan.worker_slots)
        super().__init__(name, world, tags, self._rng)
        self._nodes = nodes
        self.process: Process | None = None
        self.worker: Worker | None = None
        self._tokens = 1

    @property
    def processes(self) -> Sequence[Process]:
        return () if self.process is None else (self.process,)

    @property
    def member(self) -> SimulatedNode | None:
        """The member that the worker is connected to."""
        return None if self.worker is None else self._nodes.get(self.worker.link.member or "")

    # Lifecycle

    def boot(self) -> None:
        """Start the process once its token exists, unless it is running or was removed."""
        if self.process is not None or self.is_removed:
            return
        members = [self._nodes[name] for name in self._world.members if self._nodes[name].node is not None]
        if not any(member.read(lambda view: view.token(self._token_id)) for member in members):
            token = Token(token_id=self._token_id, name=self._token_id, role="worker", digest=bytes(TOKEN_DIGEST_BYTES))
            self._propose(lambda now_ms: CreateToken(now_ms=now_ms, token=token), "token")
            self._world.loop.call_later(TOKEN_POLL_S, self.boot, context=NO_PROCESS)
            return
        self._world.trace_event("boot", self.name, len(self.dead) + 1)
        self.process = Process(f"{self.name} worker process {len(self.dead) + 1}", rate=self.clock.rate)
        self._world.loop.create_task(self._work(), context=self.process.context)

    async def _work(self) -> None:
        world, rng = self._world, self._world.rng("worker", self.name, len(self.dead))
        self.worker = Worker(
            config=NodeConfig(
                node=self.name,
                http="",
                raft="",
                slots=self._slots,
                ahead=world.plan.ahead,
                tags=self.tags,
                shutdown_timeout_s=SHUTDOWN_TIMEOUT_S,
            ),
            addresses=[f"{name}:80" for name in world.members],
            connect=self._connect,
            executors=self._executors(rng),
            clock=self.clock,
            random=rng.random,
            version="simulated",
        )
        try:
            await self.worker.run()
        except* JoinRejected:
            self._tokens += 1
        except* Exception as errors:  # Left to the task, it would be reported only by a later garbage collection.
            world.loop.call_exception_handler({"exception": errors})
        world.loop.call_soon(self.crash, "left", context=NO_PROCESS)

    async def _connect(self, address: str) -> Channel:
        world, member = self._world, self._nodes[address.partition(":")[0]]
        links = (self.name, member.name), (member.name, self.name)
        await asyncio.sleep(world.plan.delay_s)
        while not world.network.cut.isdisjoint(links):  # noqa: ASYNC110  # virtual time
            await asyncio.sleep(RETRANSMIT_S)
        if member.node is None or self.process is None:
            raise ChannelClosed("connection refused")
        near, far = (
            SimulatedChannel(world.loop, world.network, link, process, self._rng, self._delay_s)
            for link, process in zip(links, (self.process, member.process), strict=True)
        )
        near.peer, far.peer = far, near
        world.loop.create_task(member.node.service.workers.serve(far, self._token_id), context=member.process.context)
        return near

    def _delay_s(self) -> float:
        return min(self._world.plan.delay_s, HEALED_DELAY_S) if self._world.is_healed else self._world.plan.delay_s

    def crash(self, reason: str = "killed", downtime_s: float | None = None) -> None:
        if self.process is not None:
            self._kill(reason)
            self.process = self.worker = None
            self._boot_later(downtime_s, self._rng)

    # Faults

    def drain(self) -> None:
        """Drain, exit and restart, as after SIGTERM."""
        if self.process is not None and self.worker is not None:
            self._world.trace_event("leave", self.name)
            self._world.loop.call_soon(self.worker.stop, context=self.process.context)

    def pause(self, seconds: float) -> None:
        if self.process is not None:
            self._pause("both", self.processes, seconds)

    def revoke_token(self) -> None:
        self._propose(lambda now_ms: RevokeToken(now_ms=now_ms, token_id=self._token_id), "revoked")

    @property
    def _token_id(self) -> str:
        return f"{self.name}-{self._tokens}"

    def _propose(self, command_at: Callable[[int], Command], event: str) -> None:
        """Propose a command through a random member. The token API is not used, because its secrets are random."""
        member = self._nodes[self._rng.choice(self._world.members)]
        member.propose_again(encode_command(command_at(member.clock.command_ms())), event)
