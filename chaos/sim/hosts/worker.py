"""A simulated stateless worker, wired like horae/server/worker.py."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from chaos.sim.environment.channels import RETRANSMIT_S, SimulatedChannel
from chaos.sim.environment.network import NO_PROCESS
from chaos.sim.environment.supervisor import ScriptedCommands, Supervisor
from chaos.sim.environment.targets import ScriptedHttp, ScriptedNoop
from chaos.sim.environment.virtual_loop import Process
from chaos.sim.hosts.node import DOWNTIME_S_MAX, RESTART_S, SHUTDOWN_TIMEOUT_S, SimulatedClock, SimulatedNode
from node.agent.agent import Agent
from node.base.config import NodeConfig
from node.base.worker_protocol import Channel, ChannelClosed, JoinRejected
from statemachine.model.limits import TOKEN_DIGEST_BYTES
from statemachine.model.records import Token
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Command, CreateToken, RevokeToken

if TYPE_CHECKING:
    from chaos.sim.cluster import SimulatedCluster

TOKEN_POLL_S = 0.5
"""Interval at which the operator asks for a worker's token until the cluster has it."""
HEALED_DELAY_S = 0.02
"""Highest mean latency to a member after healing. A committed start crosses it three times, within the 2 s bound."""


class SimulatedWorker:
    """A worker across all its restarts. It has a token of its own, and gets a new one if that is rejected."""

    def __init__(self, name: str, sim: SimulatedCluster, tags: Mapping[str, str]) -> None:
        self.name = name
        self.tags = tags
        self._sim = sim
        self._rng = rng = random.Random(f"machine {sim.seed} {name}")
        self._slots = rng.choice(sim.plan.worker_slots)
        self.clock = SimulatedClock.draw(sim.loop, sim.plan, rng)
        commands_rng = random.Random(f"commands {sim.seed} {name}")
        self.supervisor = Supervisor(name, sim.loop, self.clock.boottime, sim.recorder, commands_rng)
        self.target_slowdown = 1.0
        self.target_crash_point: str | None = None
        self.is_removed = False
        """True if the worker must never restart."""
        self.process: Process | None = None
        self.agent: Agent | None = None
        self.dead: list[Process] = []
        self._tokens = 1

    @property
    def member(self) -> SimulatedNode | None:
        """The member that the worker is connected to."""
        return None if self.agent is None else self._sim.nodes.get(self.agent.link.member or "")

    # Lifecycle

    def boot(self) -> None:
        """Start the process once its token exists, unless it is running or was removed."""
        if self.process is not None or self.is_removed:
            return
        members = [self._sim.nodes[name] for name in self._sim.members if self._sim.nodes[name].node is not None]
        if not any(member.read(lambda view: view.token(self._token_id)) for member in members):
            token = Token(token_id=self._token_id, name=self._token_id, role="worker", digest=bytes(TOKEN_DIGEST_BYTES))
            self._propose(lambda now_ms: CreateToken(now_ms=now_ms, token=token), "token")
            self._sim.loop.call_later(TOKEN_POLL_S, self.boot, context=NO_PROCESS)
            return
        self._sim.trace_event("boot", self.name, len(self.dead) + 1)
        self.process = Process(f"{self.name} worker process {len(self.dead) + 1}", rate=self.clock.rate)
        self._sim.loop.create_task(self._work(), context=self.process.context)

    async def _work(self) -> None:
        sim, rng = self._sim, random.Random(f"worker {self._sim.seed} {self.name} {len(self.dead)}")
        self.agent = Agent(
            config=NodeConfig(
                node=self.name,
                http="",
                raft="",
                slots=self._slots,
                ahead=sim.plan.ahead,
                tags=self.tags,
                shutdown_timeout_s=SHUTDOWN_TIMEOUT_S,
            ),
            addresses=[f"{name}:80" for name in sim.members],
            connect=self._connect,
            executors={
                "http": ScriptedHttp(self, sim.recorder, rng, failing=sim.plan.failing),
                "command": ScriptedCommands(self.supervisor),
                "noop": ScriptedNoop(self.name, sim.recorder),
            },
            clock=self.clock,
            random=rng.random,
            version="simulated",
        )
        try:
            await self.agent.run()
        except* JoinRejected:
            self._tokens += 1
        except* Exception as errors:  # Left to the task, it would be reported only by a later garbage collection.
            sim.loop.call_exception_handler({"exception": errors})
        sim.loop.call_soon(self.crash, "left", context=NO_PROCESS)

    async def _connect(self, address: str) -> Channel:
        sim, member = self._sim, self._sim.nodes[address.partition(":")[0]]
        links = (self.name, member.name), (member.name, self.name)
        await asyncio.sleep(sim.plan.delay_s)
        while not sim.network.cut.isdisjoint(links):  # noqa: ASYNC110  # virtual time
            await asyncio.sleep(RETRANSMIT_S)
        if member.node is None or self.process is None:
            raise ChannelClosed("connection refused")
        near, far = (
            SimulatedChannel(sim.loop, sim.network, link, process, self._rng, self._delay_s)
            for link, process in zip(links, (self.process, member.process), strict=True)
        )
        near.peer, far.peer = far, near
        sim.loop.create_task(member.node.service.workers.serve(far, self._token_id), context=member.process.context)
        return near

    def _delay_s(self) -> float:
        return min(self._sim.plan.delay_s, HEALED_DELAY_S) if self._sim.is_healed else self._sim.plan.delay_s

    def crash(self, reason: str = "killed", downtime_s: float | None = None) -> None:
        """Kill the process. It restarts after `downtime_s` (default: random)."""
        if self.process is None:
            return
        self._sim.trace_event("crash", self.name, reason)
        self.process.kill()
        self.dead.append(self.process)
        self.process = self.agent = None
        if downtime_s is None:
            drawn_s = min(self._rng.expovariate(1 / self._sim.plan.downtime_s), DOWNTIME_S_MAX)
            downtime_s = RESTART_S if self._sim.is_healed else drawn_s
        self._sim.loop.call_later(downtime_s, self.boot, context=NO_PROCESS)

    def consists_of(self, process: Process) -> bool:
        return process is self.process

    # Faults

    def crash_in_target_call(self) -> None:
        if not self._sim.is_healed:
            self.crash("killed by its target")

    def drain(self) -> None:
        """Drain, exit and restart, as after SIGTERM."""
        if self.process is not None and self.agent is not None:
            self._sim.trace_event("leave", self.name)
            self._sim.loop.call_soon(self.agent.stop, context=self.process.context)

    def pause(self, seconds: float) -> None:
        if self.process is not None:
            self._sim.trace_event("pause", self.name, "both", round(seconds, 3))
            self._sim.loop.pause(self.process)
            self._sim.loop.call_later(seconds, self._sim.loop.resume, self.process, context=NO_PROCESS)

    def revoke_token(self) -> None:
        self._propose(lambda now_ms: RevokeToken(now_ms=now_ms, token_id=self._token_id), "revoked")

    def repair(self) -> None:
        """Clear all faults and start the worker if it is down."""
        if self.process is not None:
            self.process.pauses = 0
            self._sim.loop.resume(self.process)
        self.clock.repair()
        self.target_crash_point = None
        self.boot()

    @property
    def _token_id(self) -> str:
        return f"{self.name}-{self._tokens}"

    def _propose(self, command_at: Callable[[int], Command], event: str) -> None:
        """Propose a command through a random member. The token API is not used, because its secrets are random."""
        member = self._sim.nodes[self._rng.choice(self._sim.members)]
        member.propose_again(encode_command(command_at(member.clock.wall_ms())), event)
